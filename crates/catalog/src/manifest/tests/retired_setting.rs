//! Tests of catalogs that have the queue setting `blame`, which release 0.4.0 could store.

use super::*;
use crate::TopicOverrides;
use danube_core::FaultKind;
use danube_core::task::QueuePolicy;

const JOBS: &str = "/default/jobs";
const QUEUES: &str = "templates:
  - {pattern: /default/made/*, intent: task_queue, queue: {dedup_window: 1m}}
topics:
  - {name: jobs, intent: task_queue, queue: {dedup_window: 1m}}
";

/// Returns the command that applies [`QUEUES`], with `blame: reported` beside each `dedup_window`.
fn stored_command() -> Command {
    let plan = plan_of(&Catalog::default(), QUEUES, &PlanOptions::default());
    let steps = plan.items.into_iter().filter_map(|item| item.step).collect();
    let apply = ApplySteps { owner: plan.owner, by: "ann".into(), steps };
    let stored = Command::new(apply.into(), WallMs(100)).encode().to_string();
    let stored = stored
        .replace(r#""dedup_window":"#, r#""blame":"reported","dedup_window":"#)
        .replace(r#""queue.dedup_window":"#, r#""queue.blame":"reported","queue.dedup_window":"#);
    Command::decode(&serde_json::from_str(&stored).expect("JSON")).expect("a command")
}

fn stored_catalog() -> Catalog {
    let mut catalog = Catalog::default();
    catalog.apply(&stored_command()).expect("the command replays");
    assert_eq!(holders(&catalog), ["topic", "template"]);
    catalog
}

fn queue_settings(catalog: &Catalog) -> &BTreeMap<String, String> {
    &catalog.topic(&topic(JOBS)).expect("it exists").overrides.queue
}

/// Returns which of the two objects of [`QUEUES`] have the setting.
fn holders(catalog: &Catalog) -> Vec<&'static str> {
    let (_, template) = catalog.templates().next().expect("it exists");
    [("topic", queue_settings(catalog)), ("template", &template.overrides.queue)]
        .into_iter()
        .filter(|(_, settings)| settings.contains_key("blame"))
        .map(|(holder, _)| holder)
        .collect()
}

fn set_queue(name: &str, value: &str) -> Change {
    let queue = [(name.to_owned(), value.to_owned())].into();
    let set = TopicOverrides { queue, ..TopicOverrides::default() };
    ConfigureTopic { topic: topic(JOBS), set, clear: vec![] }.into()
}

#[test]
fn it_stays_in_the_catalog_and_leaves_the_other_settings_in_effect() {
    let catalog = stored_catalog();
    assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog.clone()));
    let expected = QueuePolicy {
        dedup_window_ms: 60_000,
        sqs_dedup_window_ms: 60_000,
        ..QueuePolicy::default()
    };
    assert_eq!(QueuePolicy::parse(queue_settings(&catalog)), Ok(expected));
}

#[test]
fn committed_changes_set_and_clear_it() {
    let mut catalog = stored_catalog();
    let clear = vec!["queue.blame".to_owned()];
    let clear = ConfigureTopic { topic: topic(JOBS), set: TopicOverrides::default(), clear };
    apply_change(&mut catalog, clear);
    assert_eq!(holders(&catalog), ["template"]);
    apply_change(&mut catalog, set_queue("blame", "presumed"));
    assert_eq!(queue_settings(&catalog)["blame"], "presumed");
}

#[test]
fn a_user_cannot_set_it() {
    let fault = stored_catalog().admit(&set_queue("blame", "reported")).expect_err("unknown");
    assert_eq!(fault.kind, FaultKind::Invalid);
    assert!(fault.message.contains("`blame`: there is no such setting"), "{fault}");
    let problems = parse("topics: [{name: t, queue: {blame: reported}}]").expect_err("unknown");
    assert!(problems[0].why.contains("unknown key `blame`"), "{problems:?}");
}

#[test]
fn other_settings_can_still_be_changed() {
    let mut catalog = stored_catalog();
    let change = set_queue("lease_max", "1h");
    catalog.admit(&change).expect("the change is admitted");
    apply_change(&mut catalog, change);

    // A manifest that has never declared the setting replaces the template as a whole.
    let mut catalog = Catalog::default();
    let Change::ApplySteps(stored) = stored_command().change else { panic!("another change") };
    for change in stored.steps.into_iter().flat_map(|step| step.changes) {
        apply_change(&mut catalog, change);
    }
    apply(&mut catalog, &QUEUES.replace("1m", "2m"), &PlanOptions::default());
    assert_eq!(holders(&catalog), ["topic"]);
    assert_eq!(queue_settings(&catalog)["dedup_window"], "2m");
}

#[test]
fn an_export_leaves_it_out_and_applies() {
    let mut catalog = stored_catalog();
    let exported = export(&catalog, &BTreeSet::new(), "apply");
    assert!(exported.contains("dedup_window") && !exported.contains("blame"), "{exported}");
    apply(&mut Catalog::default(), &exported, &PlanOptions::default());
    // The manifest that declared the setting no longer does, which removes it.
    apply(&mut catalog, &exported, &PlanOptions::default());
    assert!(holders(&catalog).is_empty());
}
