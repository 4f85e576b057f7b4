//! Shell completion, including topic, subscription, namespace and subject names fetched from a
//! broker.
//!
//! The script from `danube completions` runs this binary on each Tab press with the words typed so
//! far, which also select the broker.

use crate::channel::{Broker, Target};
use crate::ctl;
use clap::{ArgMatches, Command, FromArgMatches};
use clap_complete::engine::{ArgValueCandidates, CompletionCandidate};
use clap_complete::env::{CompleteEnv, Shells};
use danube_core::TopicName;
use danube_ops::channel::call;
use danube_ops::{AdminClient, OpError};
use danube_wire::proto::control::ListTopicsRequest;
use danube_wire::proto::danube_admin::{NamespaceRequest, TopicRequest};
use danube_wire::proto::danube_schema::ListSubjectsRequest;
use std::collections::BTreeSet;
use std::time::Duration;

/// Environment variable that marks a completion request and names the shell.
const COMPLETE_VARIABLE: &str = "DANUBE_COMPLETE";
/// Timeout for fetching names from the broker. After it, no names are offered.
const TIME_MAX: Duration = Duration::from_secs(2);

/// The kind of broker resource that an argument names.
#[derive(Debug, Clone, Copy)]
enum ResourceKind {
    Topic,
    Subscription,
    Namespace,
    Subject,
}

/// Prints completions and exits if a shell requested them. Must run before any output to stdout and
/// before threads start. `cli` builds the whole command line.
pub fn run_if_requested(cli: fn() -> Command) {
    CompleteEnv::with_factory(|| with_names(cli(), cli)).var(COMPLETE_VARIABLE).complete();
}

/// Returns the completion script for `shell`, or an error if the shell is unsupported.
pub fn script(shell: &str) -> std::io::Result<String> {
    let shells = Shells::builtins();
    let shell = shells.completer(shell).ok_or(std::io::ErrorKind::Unsupported)?;
    let mut script = Vec::new();
    shell.write_registration(COMPLETE_VARIABLE, "danube", "danube", "danube", &mut script)?;
    Ok(String::from_utf8_lossy(&script).into_owned())
}

/// Adds dynamic completion to every argument that names a broker resource.
fn with_names(command: Command, cli: fn() -> Command) -> Command {
    let command = command.mut_args(|argument| {
        let value = argument.get_value_names().and_then(<[_]>::first).map(|name| name.as_str());
        let kind = match (argument.get_id().as_str(), value) {
            ("subscription", _) => ResourceKind::Subscription,
            (_, Some("TOPIC")) => ResourceKind::Topic,
            (_, Some("NAMESPACE")) => ResourceKind::Namespace,
            (_, Some("SUBJECT")) => ResourceKind::Subject,
            _ => return argument,
        };
        argument.add(ArgValueCandidates::new(move || candidates(kind, cli())))
    });
    command.mut_subcommands(|inner| with_names(inner, cli))
}

fn candidates(kind: ResourceKind, cli: Command) -> Vec<CompletionCandidate> {
    let names = || {
        let partial = PartialCommand::read(cli)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        let request = async { tokio::time::timeout(TIME_MAX, names(kind, partial)).await };
        runtime.block_on(request).ok()?.ok()
    };
    names().into_iter().flatten().map(CompletionCandidate::new).collect()
}

/// The broker and topic selected by the partial command line.
struct PartialCommand {
    broker: Target,
    topic: Option<TopicName>,
}

impl PartialCommand {
    /// Parses the partial command line, which the shell passes after `--`.
    fn read(cli: Command) -> Option<PartialCommand> {
        let words = std::env::args_os().skip_while(|word| word != "--").skip(1);
        let matches = cli.ignore_errors(true).try_get_matches_from(words).ok()?;
        let text = |matches: &ArgMatches, name: &str| {
            matches.try_get_one::<String>(name).ok().flatten().cloned()
        };
        let (command, command_matches) = matches.subcommand()?;
        let mut last = command_matches;
        while let Some((_, next)) = last.subcommand() {
            last = next;
        }
        let broker = match last.try_get_one::<String>("service_addr") {
            Ok(None) | Err(_) if command == "ctl" => ctl::target_of(command_matches).ok()?,
            Ok(_) => Broker::from_arg_matches(last).ok()?.target().ok()?,
            Err(_) => return None,
        };
        let topic = text(last, "topic").and_then(|name| TopicName::parse(&name).ok());
        Some(PartialCommand { broker, topic })
    }
}

async fn names(kind: ResourceKind, partial: PartialCommand) -> Result<BTreeSet<String>, OpError> {
    let admin = partial.broker.admin_client();
    Ok(match kind {
        ResourceKind::Subscription => {
            let Some(topic) = partial.topic else { return Ok(BTreeSet::new()) };
            let request = TopicRequest { name: topic.to_string() };
            let response = call(admin.topics().await?.list_subscriptions(request)).await;
            response.map_err(|status| failed(&status))?.subscriptions.into_iter().collect()
        }
        ResourceKind::Subject => {
            let response = call(admin.schemas().await?.list_subjects(ListSubjectsRequest {})).await;
            response
                .map_err(|status| failed(&status))?
                .subjects
                .into_iter()
                .map(|subject| subject.subject)
                .collect()
        }
        ResourceKind::Namespace => match danube_ops::namespaces::names(&admin).await {
            Err(error) if error.is_denied => {
                topics(&admin).await?.iter().map(|name| name.namespace().to_string()).collect()
            }
            names => names?.into_iter().collect(),
        },
        // Offer a partitioned topic once, under its base name.
        ResourceKind::Topic => {
            topics(&admin).await?.iter().map(|name| name.base().to_string()).collect()
        }
    })
}

/// Lists the topic partitions that the caller may see.
async fn topics(admin: &AdminClient) -> Result<Vec<TopicName>, OpError> {
    // The listing by namespace reads only the catalog, so an unreachable broker does not delay it.
    match managed_topics(admin).await {
        Err(error) if error.is_denied => visible_topics(admin).await,
        topics => topics,
    }
}

/// Lists topics with the permissions `ManageNamespace` and `ManageTopic`.
async fn managed_topics(admin: &AdminClient) -> Result<Vec<TopicName>, OpError> {
    let mut names = Vec::new();
    for name in danube_ops::namespaces::names(admin).await? {
        let mut topics = admin.topics().await?;
        let response = call(topics.list_namespace_topics(NamespaceRequest { name })).await;
        for topic in response.map_err(|status| failed(&status))?.topics {
            names.push(TopicName::parse(&topic.name)?);
        }
    }
    Ok(names)
}

/// Lists topics with the permission `Lookup`, which producers and consumers have.
async fn visible_topics(admin: &AdminClient) -> Result<Vec<TopicName>, OpError> {
    let mut control = admin.control().await?;
    let mut names: Vec<TopicName> = Vec::new();
    loop {
        let after = names.last().map(ToString::to_string).unwrap_or_default();
        let request = ListTopicsRequest { after, ..ListTopicsRequest::default() };
        let page = call(control.list_topics(request)).await.map_err(|status| failed(&status))?;
        for topic in &page.topics {
            names.push(TopicName::parse(&topic.name)?);
        }
        if !page.has_more || page.topics.is_empty() {
            return Ok(names);
        }
    }
}

fn failed(status: &tonic::Status) -> OpError {
    danube_ops::channel::error("cannot list names", status)
}
