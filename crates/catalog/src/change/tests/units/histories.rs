//! Compares the indexes with scans, and checks the rules of units, over random histories.

use super::*;
use proptest::prelude::*;
use proptest::sample::{Index, select};

/// Names that share a group, and similar ones that do not.
const SUFFIXES: [&str; 8] =
    ["", "-dlq", "-dlq-dlq", "-part-0", "-part-1", "-part-0-dlq", "-part-1-dlq", "-dlq-part-0"];

#[derive(Debug, Clone, Copy)]
enum Action {
    CreateQueue,
    CreatePartitioned,
    CreateStateless,
    Delete,
    KeepSteps,
    Schedule,
    Split,
    Release,
    Lose,
    Force,
    Claim,
    Return,
    Upgrade,
}

fn action() -> impl Strategy<Value = Action> {
    use Action::*;
    select(vec![
        CreateQueue,
        CreatePartitioned,
        CreateStateless,
        Delete,
        KeepSteps,
        Schedule,
        Schedule,
        Split,
        Release,
        Lose,
        Force,
        Claim,
        Return,
        Return,
        Upgrade,
    ])
}

fn command(catalog: &Catalog, action: Action, pick: Index, mut node: u64) -> Option<Command> {
    let new = format!("/default/{}{}", if node == 7 { "t" } else { "u" }, pick.get(&SUFFIXES));
    let all = names(catalog.topics());
    let existing = (!all.is_empty()).then(|| *pick.get(&all));
    let change: Change = match action {
        Action::CreateQueue => queue(&new).into(),
        Action::CreatePartitioned => CreateTopic { partitions: Some(2), ..create(&new) }.into(),
        Action::CreateStateless => implicit(&new).into(),
        Action::Delete => delete(&new).into(),
        Action::KeepSteps => UpdateQueue::KeepSteps { topic: record(catalog, existing?).id }.into(),
        Action::Schedule => assignment(catalog, existing?, node).into(),
        Action::Split => {
            AssignTopic { is_free: true, ..assignment(catalog, existing?, node) }.into()
        }
        Action::Release => {
            node = owner(catalog, existing?);
            release_of(catalog, existing?).into()
        }
        Action::Lose => lose(node).into(),
        Action::Force => ForceMove { broker: NodeId(node), topic: existing.map(topic) }.into(),
        Action::Claim => takeover_change(catalog, node, 40).into(),
        Action::Return => registration(LEVEL).into(),
        Action::Upgrade => FinalizeUpgrade {}.into(),
    };
    let command = Command::new(change, WallMs(5)).from_node(NodeId(node));
    catalog.check_level(&command).is_ok().then_some(command)
}

fn assert_lists<'a>(
    catalog: &Catalog,
    listed: impl IntoIterator<Item = (&'a TopicName, &'a Topic)>,
    selects: impl Fn(&TopicName, &Topic) -> bool,
) {
    let mut listed = names(listed);
    listed.sort_unstable();
    assert_eq!(listed, names(catalog.topics().filter(|(name, topic)| selects(name, topic))));
}

fn check_indexes(catalog: &Catalog) {
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(catalog));
    for node in NODES.map(NodeId) {
        assert_lists(catalog, catalog.topics_owned_by(node), |_, topic| topic.owner == node);
        assert_lists(catalog, catalog.topics_leaving(node), |_, topic| {
            topic.owner == node && topic.moving_to.is_some()
        });
        assert_lists(catalog, catalog.failovers_to(node), |_, topic| {
            topic.failover.is_some_and(|failover| failover.successor == node)
        });
    }
    for (name, topic) in catalog.topics() {
        let group = catalog.placement_group(name);
        assert_lists(catalog, catalog.group_of(topic.id), |other, _| {
            catalog.placement_group(other) == group
        });
        for selected in [name.clone(), name.base()] {
            assert_lists(catalog, catalog.topics_moving_with(&selected), |other, _| {
                catalog.moves_with(&selected, other)
            });
        }
    }
}

fn check_units(catalog: &Catalog) {
    for (name, topic) in catalog.topics() {
        for (_, member) in catalog.move_unit(topic.id) {
            assert_eq!(member.moving_to, topic.moving_to, "{name}");
            let are_stored = !member.is_stateless() && !topic.is_stateless();
            assert!(!are_stored || member.failover == topic.failover, "{name}");
        }
        if let Some(failover) = topic.failover {
            assert_eq!(catalog.unreplicated_suffix(failover.successor, topic.id), None, "{name}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn indexes_match_scans_and_no_duplicate_changes_an_owner(
        is_upgraded: bool,
        steps in prop::collection::vec((action(), any::<Index>(), 7..=9_u64), 1..50),
    ) {
        let mut catalog = if is_upgraded { cluster() } else { before_upgrade() };
        let mut duplicates = Vec::new();
        for (action, pick, node) in steps {
            let Some(command) = command(&catalog, action, pick, node) else { continue };
            if catalog.apply(&command).is_err() {
                continue;
            }
            check_indexes(&catalog);
            check_units(&catalog);
            if matches!(action, Action::Release | Action::Claim) {
                duplicates.push(command);
            }
            for duplicate in &duplicates {
                prop_assert_eq!(catalog.apply(duplicate), Ok(Outcome::BrokerChanged { moved: 0 }));
            }
        }
    }
}
