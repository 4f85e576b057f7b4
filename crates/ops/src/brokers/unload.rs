//! `brokers unload`: drains a broker.

use crate::channel::{self, call_within};
use crate::error::OpError;
use crate::flags::{self, Unit};
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::UnloadBrokerRequest;
use schemars::JsonSchema;
use serde::Serialize;
use std::time::Duration;

/// Extra time allowed for the response after `--timeout-seconds` has elapsed.
const RESPONSE_GRACE: Duration = Duration::from_secs(15);

/// Drain a broker: stop assigning topics to it and move its topics to other brokers
#[derive(Debug, clap::Args)]
pub struct Unload {
    /// Broker ID, as shown by `danube ctl brokers list`
    #[arg(long, value_name = "ID")]
    broker_id: u64,
    /// Show what would move, without moving anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    max_parallel: MaxParallel,
    /// Move only the topics in these namespaces
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    namespaces_include: Vec<String>,
    /// Do not move the topics in these namespaces
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    namespaces_exclude: Vec<String>,
    /// How long to wait for the topics to move
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 60,
        value_parser = flags::quantity(Unit::Seconds, clap::value_parser!(u32))
    )]
    timeout_seconds: u32,
}

/// The value of `--max-parallel` if it was given. The default is only where a drain starts.
#[derive(Debug)]
struct MaxParallel(Option<u32>);

const MAX_PARALLEL: &str = "max_parallel";

impl clap::Args for MaxParallel {
    fn augment_args(command: Command) -> Command {
        let help = "Number of topics to move at the same time; if omitted, it grows from the \
                    default while moves finish quickly";
        let flag = Arg::new(MAX_PARALLEL).long("max-parallel").value_name("COUNT").help(help);
        let flag = flag.action(ArgAction::Set).value_parser(clap::value_parser!(u32));
        command.arg(flag.default_value("1"))
    }

    fn augment_args_for_update(command: Command) -> Command {
        MaxParallel::augment_args(command)
    }
}

impl clap::FromArgMatches for MaxParallel {
    fn from_arg_matches(matches: &ArgMatches) -> Result<MaxParallel, clap::Error> {
        let is_given = matches.value_source(MAX_PARALLEL) != Some(ValueSource::DefaultValue);
        Ok(MaxParallel(matches.get_one(MAX_PARALLEL).copied().filter(|_| is_given)))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = MaxParallel::from_arg_matches(matches)?;
        Ok(())
    }
}

/// The outcome of draining a broker.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Unloaded {
    broker_id: u64,
    started: bool,
    total: u32,
    succeeded: u32,
    pending: u32,
    failed: u32,
    /// The names of up to 100 topics that are still on the broker.
    failed_topics: Vec<String>,
}

impl Operation for Unload {
    type Output = Unloaded;
    const SPEC: Spec = Spec {
        path: ("brokers", "unload"),
        access: access::of("/danube_admin.BrokerAdmin/UnloadBroker"),
        effect: Effect::Write,
        example: "--broker-id 7 --dry-run",
    };

    async fn run(self, session: &Session) -> Result<Unloaded, OpError> {
        let broker_id = self.broker_id;
        let mut brokers = session.brokers().await?;
        let request = UnloadBrokerRequest {
            broker_id: broker_id.to_string(),
            max_parallel: self.max_parallel.0.map_or(0, |count| count.max(1)),
            namespaces_include: self.namespaces_include,
            namespaces_exclude: self.namespaces_exclude,
            dry_run: self.dry_run,
            timeout_seconds: self.timeout_seconds,
        };
        let limit = Duration::from_secs(self.timeout_seconds.into()) + RESPONSE_GRACE;
        let response = call_within(limit, brokers.unload_broker(session.request(request))).await;
        let response =
            response.map_err(|status| channel::error("failed to unload the broker", &status))?;
        Ok(Unloaded {
            broker_id,
            started: response.started,
            total: response.total,
            succeeded: response.succeeded,
            pending: response.pending,
            failed: response.failed,
            failed_topics: response.failed_topics,
        })
    }
}

impl Output for Unloaded {
    fn text(&self) -> String {
        let Unloaded { broker_id, started, total, succeeded, pending, .. } = self;
        if *started {
            format!("moved {succeeded} of {total} topics off broker {broker_id}")
        } else {
            format!("{pending} of {total} topics on broker {broker_id} would move")
        }
    }

    fn partial(&self) -> Option<String> {
        // One example is enough to start investigating.
        let first = self.failed_topics.first()?;
        Some(format!("{} topics remain, such as {first}; run the unload again", self.pending))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, FromArgMatches};

    #[test]
    fn only_a_given_count_limits_the_moves() {
        let parse = |line: &str| {
            let command = Unload::augment_args(Command::new("unload"));
            let matches = command.try_get_matches_from(line.split(' ')).unwrap();
            Unload::from_arg_matches(&matches).unwrap().max_parallel.0
        };
        assert_eq!(parse("unload --broker-id 7"), None);
        assert_eq!(parse("unload --broker-id 7 --max-parallel 1"), Some(1));
    }
}
