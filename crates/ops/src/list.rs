//! The table of all operations, and the `danube ctl` command tree that is built from it.

use crate::operation::{Call, Op};
use crate::overview::Overview;
use crate::{
    brokers, cluster, edge, lakehouse, manifest, metadata, namespaces, schemas, security, serve,
    tasks, templates, tier, topics, workers,
};
use clap::{ArgMatches, Command};

/// The command groups and their help lines. A name of several words is a subgroup:
/// `cluster storage` is nested in `cluster`.
pub const NOUNS: &[(&str, &str)] = &[
    ("topics", "Manage topics and their subscriptions"),
    ("tasks", "Submit, inspect, retry, cancel, park and schedule tasks"),
    ("workers", "Inspect the processes that run tasks and consume messages"),
    ("templates", "Manage templates for topics that are created on first use"),
    ("namespaces", "Manage namespaces, which group topics"),
    ("schemas", "Manage schema subjects, their versions and compatibility rules"),
    ("brokers", "Inspect, drain and rebalance brokers"),
    ("cluster", "Manage cluster membership, settings and upgrades"),
    ("cluster storage", "Configure remote storage for the log"),
    (
        "cluster write-buffer",
        "Configure the write buffer, which holds messages until they reach remote storage",
    ),
    ("tier", "Inspect the use of remote storage"),
    ("edge", "Inspect the MQTT listener and the forwarding to a cluster"),
    ("lakehouse", "Inspect the export to Iceberg tables"),
    ("security", "Manage authentication and authorization"),
    ("security roles", "Manage roles, which are named sets of permissions"),
    ("security bindings", "Manage bindings, which grant roles to principals within a scope"),
    ("security tokens", "Issue and revoke authentication tokens"),
    ("security audit", "Read and verify the audit log of changes and denied requests"),
    ("metadata", "Read the raw documents in the broker's metadata catalog"),
];

/// All operations, in the order in which `--help` lists them.
pub static OPS: &[Op] = &[
    Op::of::<topics::Create>(),
    Op::of::<topics::Describe>(),
    Op::of::<topics::Explain>(),
    Op::of::<topics::Configure>(),
    Op::of::<topics::StorageMode>(),
    Op::of::<topics::List>(),
    Op::of::<topics::Delete>(),
    Op::of::<topics::Subscriptions>(),
    Op::of::<topics::CreateSubscription>(),
    Op::of::<topics::Unsubscribe>(),
    Op::of::<topics::GetFailurePolicy>(),
    Op::of::<topics::SetFailurePolicy>(),
    Op::of::<topics::GetDispatchConfig>(),
    Op::of::<topics::SetDispatchConfig>(),
    Op::of::<topics::SetWebhook>(),
    Op::of::<topics::Pause>(),
    Op::of::<topics::Resume>(),
    Op::of::<topics::Publish>(),
    Op::of::<topics::Peek>(),
    Op::of::<topics::InferSchema>(),
    Op::of::<topics::Seek>(),
    Op::of::<topics::Branch>(),
    Op::of::<topics::ReplayDlq>(),
    Op::of::<topics::Discard>(),
    Op::of::<topics::Purge>(),
    Op::of::<topics::ForceMove>(),
    Op::of::<topics::Restore>(),
    Op::of::<topics::Why>(),
    Op::of::<topics::Unload>(),
    Op::of::<topics::ConfigureSchema>(),
    Op::of::<topics::SetValidationPolicy>(),
    Op::of::<topics::GetSchemaConfig>(),
    Op::of::<tasks::Submit>(),
    Op::of::<tasks::GetResult>(),
    Op::of::<tasks::List>(),
    Op::of::<tasks::GetDepth>(),
    Op::of::<tasks::Get>(),
    Op::of::<tasks::GetStep>(),
    Op::of::<tasks::GetOutput>(),
    Op::of::<tasks::Tree>(),
    Op::of::<tasks::Retry>(),
    Op::of::<tasks::Skip>(),
    Op::of::<tasks::DeadLetter>(),
    Op::of::<tasks::Cancel>(),
    Op::of::<tasks::Park>(),
    Op::of::<tasks::Resume>(),
    Op::of::<tasks::Accept>(),
    Op::of::<tasks::Export>(),
    Op::of::<tasks::Signal>(),
    Op::of::<tasks::Schedule>(),
    Op::of::<tasks::Schedules>(),
    Op::of::<tasks::Unschedule>(),
    Op::of::<workers::List>(),
    Op::of::<templates::List>(),
    Op::of::<templates::Get>(),
    Op::of::<templates::Delete>(),
    Op::of::<schemas::Register>(),
    Op::of::<schemas::Get>(),
    Op::of::<schemas::Versions>(),
    Op::of::<schemas::Check>(),
    Op::of::<schemas::GetCompatibility>(),
    Op::of::<schemas::SetCompatibility>(),
    Op::of::<schemas::Delete>(),
    Op::of::<schemas::ListSubjects>(),
    Op::of::<schemas::History>(),
    Op::of::<namespaces::Create>(),
    Op::of::<namespaces::Delete>(),
    Op::of::<namespaces::List>(),
    Op::of::<namespaces::Topics>(),
    Op::of::<namespaces::Policies>(),
    Op::of::<namespaces::SetPolicies>(),
    Op::of::<brokers::List>(),
    Op::of::<brokers::Leader>(),
    Op::of::<brokers::Activate>(),
    Op::of::<brokers::Unload>(),
    Op::of::<brokers::Balance>(),
    Op::of::<brokers::Rebalance>(),
    Op::of::<brokers::Moves>(),
    Op::of::<brokers::Connections>(),
    Op::of::<brokers::Figures>(),
    Op::of::<brokers::Logs>(),
    Op::of::<cluster::Status>(),
    Op::of::<cluster::AddNode>(),
    Op::of::<cluster::PromoteNode>(),
    Op::of::<cluster::RemoveNode>(),
    Op::of::<cluster::LoadManager>(),
    Op::of::<cluster::Replication>(),
    Op::of::<cluster::Backup>(),
    Op::of::<cluster::Wal>(),
    Op::of::<cluster::ExportConfig>(),
    Op::of::<cluster::UpgradeStatus>(),
    Op::of::<cluster::FinalizeUpgrade>(),
    Op::of::<cluster::storage::Status>(),
    Op::of::<cluster::write_buffer::Status>(),
    Op::of::<cluster::write_buffer::Enable>(),
    Op::of::<cluster::write_buffer::Disable>(),
    Op::of::<tier::Cost>(),
    Op::of::<cluster::storage::ObjectStore>(),
    Op::of::<cluster::storage::SharedFs>(),
    Op::of::<cluster::storage::Local>(),
    Op::of::<edge::Status>(),
    Op::of::<lakehouse::Status>(),
    Op::of::<security::WhoAmI>(),
    Op::of::<security::Check>(),
    Op::of::<security::roles::Create>(),
    Op::of::<security::roles::Get>(),
    Op::of::<security::roles::List>(),
    Op::of::<security::roles::Delete>(),
    Op::of::<security::bindings::Create>(),
    Op::of::<security::bindings::Get>(),
    Op::of::<security::bindings::List>(),
    Op::of::<security::bindings::Delete>(),
    Op::of::<security::tokens::Issue>(),
    Op::of::<security::tokens::Revoke>(),
    Op::of::<security::audit::Tail>(),
    Op::of::<security::audit::Verify>(),
    Op::of::<metadata::Get>(),
    Op::of::<metadata::List>(),
    Op::of::<Overview>(),
    Op::of::<manifest::Apply>(),
    Op::of::<manifest::Diff>(),
    Op::of::<manifest::Export>(),
    Op::of::<manifest::ListDrift>(),
];

/// Command aliases as (parent group, name, aliases). They cover the names that the upstream tools
/// use and common guesses.
const ALIASES: &[(&str, &str, &[&str])] = &[
    ("", "topics", &["topic"]),
    ("", "namespaces", &["namespace", "ns"]),
    ("", "schemas", &["schema"]),
    ("", "templates", &["template"]),
    ("", "brokers", &["broker"]),
    ("", "security", &["auth"]),
    ("security", "roles", &["role"]),
    ("security", "bindings", &["binding"]),
    ("security", "tokens", &["token"]),
    ("brokers", "leader-broker", &["leader"]),
    ("namespaces", "policies", &["get-policies"]),
    ("schemas", "check", &["check-compatibility"]),
    ("schemas", "list-subjects", &["list", "subjects"]),
    ("topics", "create", &["new"]),
    ("topics", "delete", &["remove", "rm"]),
    ("topics", "list", &["ls"]),
    ("topics", "describe", &["get", "show"]),
    ("topics", "create-subscription", &["subscribe"]),
    ("topics", "replay-dlq", &["replay"]),
];

fn with_aliases(command: Command, noun: &str) -> Command {
    let name = command.get_name().to_owned();
    command.aliases(aliases(noun, &name).iter().copied())
}

/// Returns the aliases of the command `name` in the group `noun`. The top-level group is `""`.
pub(crate) fn aliases(noun: &str, name: &str) -> &'static [&'static str] {
    let entry = ALIASES.iter().find(|(group, verb, _)| *group == noun && *verb == name);
    entry.map_or(&[], |(_, _, aliases)| aliases)
}

/// Adds all operations to `parent` as `noun verb` subcommands.
pub fn commands(parent: Command) -> Command {
    add_subcommands(parent, "")
}

/// Adds the subgroups and operations of the group `noun` to `command`. The top-level group is `""`.
fn add_subcommands(command: Command, noun: &str) -> Command {
    let nouns = NOUNS.iter().filter_map(|(name, about)| {
        let (within, last) = name.rsplit_once(' ').unwrap_or(("", name));
        let subgroup =
            || with_aliases(add_subcommands(Command::new(last).about(*about), name), noun);
        (within == noun).then(subgroup)
    });
    let verbs = OPS.iter().filter(|op| op.spec.path.0 == noun).map(Op::cli_command);
    command
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(nouns)
        .subcommands(verbs.map(|verb| with_aliases(verb, noun)))
        .subcommands(noun.is_empty().then(serve::command))
}

/// Returns the call selected by a command line that was parsed with [`commands`].
///
/// # Errors
/// A clap error if the operation is unknown or its arguments are invalid.
pub fn find(matches: &ArgMatches) -> Result<Call, clap::Error> {
    if let Some(refusal) = serve::refusal(matches) {
        return Err(refusal);
    }
    let mut words = Vec::new();
    let mut last = matches;
    while let Some((word, sub_matches)) = last.subcommand() {
        words.push(word);
        last = sub_matches;
    }
    let verb = words.pop().unwrap_or_default();
    let noun = words.join(" ");
    match OPS.iter().find(|op| op.spec.path == (noun.as_str(), verb)) {
        Some(op) => op.parse(last),
        None => Err(clap::Error::new(clap::error::ErrorKind::MissingSubcommand)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::access::Effect;
    use std::collections::BTreeSet;

    fn parse(line: &[&str]) -> Result<Call, clap::Error> {
        let matches = commands(Command::new("ctl")).try_get_matches_from(line)?;
        find(&matches)
    }

    #[test]
    fn the_list_is_well_formed() {
        commands(Command::new("ctl")).debug_assert();
        let paths: BTreeSet<_> = OPS.iter().map(|op| op.spec.path).collect();
        assert_eq!(paths.len(), OPS.len(), "an operation is listed twice");
        for op in OPS {
            let (noun, verb) = op.spec.path;
            let is_known = noun.is_empty() || NOUNS.iter().any(|(entry, _)| *entry == noun);
            assert!(is_known, "{noun} has no line of help");
            let about = op.command().get_about().map(ToString::to_string).unwrap_or_default();
            assert!(!about.is_empty() && !about.ends_with('.'), "{noun} {verb}: {about:?}");
            for argument in op.command().get_arguments() {
                assert!(
                    argument.get_help().is_some(),
                    "{noun} {verb}: {} has no help",
                    argument.get_id()
                );
            }
        }
    }

    #[test]
    fn every_example_is_a_call_of_its_operation() {
        for op in OPS {
            let (noun, verb) = op.spec.path;
            let line = std::iter::once("ctl").chain(noun.split_whitespace()).chain([verb]);
            let line = line.chain(op.spec.example.split_whitespace());
            let call = parse(&line.collect::<Vec<_>>());
            let call = call.unwrap_or_else(|error| panic!("{noun} {verb}: {error}"));
            assert_eq!(call.op.spec.path, op.spec.path);
        }
    }

    #[test]
    fn a_typo_suggests_the_nearest_name() {
        for (line, nearest) in [
            (["ctl", "topcs", "create"], "topics"),
            (["ctl", "topics", "reply-dlq"], "replay-dlq"),
            (["ctl", "namespaces", "creat"], "create"),
        ] {
            let error = parse(&line).expect_err("a typo").to_string();
            assert!(error.contains(nearest), "{error}");
        }
    }

    #[test]
    fn serve_points_to_the_console() {
        let error = parse(&["ctl", "serve", "--mode", "ui"]).expect_err("not needed").to_string();
        assert!(error.contains("console"), "{error}");
    }

    #[test]
    fn destructive_operations_are_marked() {
        let destructive = OPS.iter().filter(|op| op.spec.effect == Effect::Destructive);
        let verbs: Vec<_> = destructive.map(|op| op.spec.path).collect();
        assert_eq!(
            verbs,
            [
                ("topics", "delete"),
                ("topics", "unsubscribe"),
                ("topics", "seek"),
                ("topics", "replay-dlq"),
                ("topics", "discard"),
                ("topics", "purge"),
                ("topics", "force-move"),
                ("topics", "restore"),
                ("tasks", "skip"),
                ("tasks", "dead-letter"),
                ("tasks", "cancel"),
                ("tasks", "accept"),
                ("templates", "delete"),
                ("schemas", "delete"),
                ("namespaces", "delete"),
                ("cluster", "remove-node"),
                ("cluster", "finalize-upgrade"),
                ("security roles", "delete"),
                ("security bindings", "delete"),
                ("security tokens", "revoke"),
            ]
        );
    }

    #[test]
    fn destructive_operations_warn_before_running() {
        let warning = |line: &[&str]| parse(line).expect("a call").warning();
        for op in OPS.iter().filter(|op| op.spec.effect == Effect::Destructive) {
            let (noun, verb) = op.spec.path;
            let example = op.spec.example.split_whitespace();
            let example = example.filter(|word| !["--dry-run", "--confirm"].contains(word));
            let line = ["ctl"].into_iter().chain(noun.split_whitespace()).chain([verb]);
            let line: Vec<&str> = line.chain(example).collect();
            // `schemas delete` has no prompt: it always requires --confirm.
            assert_eq!(warning(&line).is_some(), noun != "schemas", "{noun} {verb}");
            assert_eq!(warning(&[&line[..], &["--yes"]].concat()), None, "{noun} {verb}");
        }
        let purge = ["ctl", "topics", "purge", "/default/jobs"];
        assert_eq!(
            warning(&purge).as_deref(),
            Some("all messages of topic `/default/jobs` will be deleted")
        );
        assert_eq!(warning(&[&purge[..], &["--dry-run"]].concat()), None);
        let apply = ["ctl", "apply", "-f", "m.yaml"];
        assert_eq!(warning(&apply), None);
        assert!(warning(&[&apply[..], &["--prune"]].concat()).is_some());
        assert_eq!(warning(&[&apply[..], &["--prune", "--dry-run"]].concat()), None);
    }

    #[test]
    fn no_operation_has_a_stronger_effect_than_its_rpc() {
        for op in OPS {
            assert!(op.spec.effect <= op.spec.access.effect, "{:?}", op.spec.path);
        }
    }

    #[test]
    fn arguments_can_be_json() {
        let op = OPS.iter().find(|op| op.spec.path == ("topics", "seek")).expect("listed");
        let arguments = serde_json::json!({
            "topic": "/default/jobs", "subscription": "workers", "to": "offset:80",
        });
        assert!(op.read(arguments).is_ok());
        let invalid = serde_json::json!({
            "topic": "/default/jobs", "subscription": "workers", "to": "80",
        });
        let error = op.read(invalid).expect_err("no position");
        assert!(error.message.contains("could be an offset or a time"), "{error}");
    }
}
