//! `security audit tail`: shows the latest audit log entries.

use super::{EMPTY_LOG, audit_log_topic, response_if_exists};
use crate::admin_client::AdminClient;
use crate::channel::call;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::{self, Table, one_line};
use danube_catalog::access::{self, Effect};
use danube_keys::AuditLine;
use danube_wire::proto::danube_admin::SampleTopicJsonRequest;
use schemars::JsonSchema;
use serde::Serialize;

const COUNT_DEFAULT: u32 = 20;

/// Show the latest audit log entries: who changed what, and which requests were denied
#[derive(Debug, clap::Args)]
pub struct Tail {
    /// Number of entries to show
    #[arg(
        short = 'n',
        long,
        value_name = "COUNT",
        default_value_t = COUNT_DEFAULT,
        value_parser = clap::value_parser!(u32).range(1..=500)
    )]
    count: u32,
    /// Read this broker's audit log; in a cluster each broker has its own [default: the connected
    /// broker]
    #[arg(long, value_name = "ID")]
    broker_id: Option<u64>,
}

/// The latest audit log entries, oldest first.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct AuditRows(Vec<AuditRow>);

#[derive(Debug, Serialize, JsonSchema)]
struct AuditRow {
    /// Sequence number of the entry, starting at 1.
    number: u64,
    /// Time of the call, in milliseconds since the Unix epoch.
    at: u64,
    /// The calling principal; absent if the caller had no valid token.
    who: Option<String>,
    /// The address that the call came from.
    from: Option<String>,
    /// The full name of the RPC method.
    call: String,
    /// The resource that the call targeted.
    on: String,
    /// `ok`, or the kind of error with which the call was rejected.
    outcome: String,
    /// Why the call was rejected.
    why: Option<String>,
    /// Number of denied calls before this entry that were not recorded because too many arrived at
    /// once.
    missed: u64,
}

impl Operation for Tail {
    type Output = AuditRows;
    const SPEC: Spec = Spec {
        path: ("security audit", "tail"),
        access: access::of("/danube_admin.TopicAdmin/SampleTopicJson"),
        effect: Effect::Read,
        example: "-n 50",
    };

    async fn run(self, admin: &AdminClient) -> Result<AuditRows, OpError> {
        let topic = audit_log_topic(admin, self.broker_id).await?;
        let request = SampleTopicJsonRequest { topic, count: self.count };
        let mut topics = admin.topics().await?;
        let response = response_if_exists(call(topics.sample_topic_json(request)).await)?;
        let samples = response.map(|response| response.json_samples).unwrap_or_default();
        let lines = samples.iter().map(|text| {
            let line: Result<AuditLine, _> = serde_json::from_str(text);
            line.map(AuditRow::from).map_err(|why| {
                OpError::refused(format!("the audit log contains a malformed line: {why}"))
                    .help("`danube ctl security audit verify` shows where")
            })
        });
        lines.collect::<Result<_, _>>().map(AuditRows)
    }
}

impl From<AuditLine> for AuditRow {
    fn from(AuditLine { number, entry, .. }: AuditLine) -> AuditRow {
        AuditRow {
            number,
            at: entry.at.0,
            who: entry.who,
            from: entry.from,
            call: entry.call,
            on: entry.on,
            outcome: entry.outcome,
            why: entry.why,
            missed: entry.missed,
        }
    }
}

impl Output for AuditRows {
    fn text(&self) -> String {
        if self.0.is_empty() {
            return String::new();
        }
        let mut table = Table::new(&["TIME", "WHO", "FROM", "CALL", "ON", "OUTCOME"]);
        for line in &self.0 {
            let or_dash = |text: &Option<String>| text.as_deref().map_or("-".to_owned(), one_line);
            let (_, verb) = line.call.rsplit_once('/').unwrap_or(("", &line.call));
            table.row([
                view::time(line.at),
                or_dash(&line.who),
                or_dash(&line.from),
                one_line(verb),
                one_line(&line.on),
                match &line.why {
                    Some(why) => one_line(&format!("{}: {why}", line.outcome)),
                    None => line.outcome.clone(),
                },
            ]);
        }
        table.render()
    }

    fn notes(&self) -> Vec<String> {
        if self.0.is_empty() {
            return vec![EMPTY_LOG.to_owned()];
        }
        let missed: u64 = self.0.iter().map(|line| line.missed).sum();
        let note = format!("{missed} more denials were not recorded: too many arrived at once");
        if missed == 0 { Vec::new() } else { vec![note] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn the_table_shows_changes_and_denials() {
        let golden = include_str!("../../../../../docs/formats/golden/audit.jsonl");
        let lines = golden.lines().map(serde_json::from_str::<AuditLine>);
        let lines = AuditRows(lines.map(|line| line.expect("ours").into()).collect());
        expect![[r#"
            TIME                      WHO       FROM      CALL         ON            OUTCOME
            2023-11-14T22:13:20.000Z  user:ann  10.0.0.7  DeleteTopic  topic `/a/b`  ok
            2023-11-14T22:13:20.000Z  -         10.0.0.7  DeleteTopic  topic `/a/c`  permission_denied: `user:bob` lacks Produce
            2023-11-14T22:13:20.000Z  user:ann  10.0.0.7  DeleteTopic  the cluster   ok"#]].assert_eq(&lines.text());
        assert_eq!(lines.notes(), ["3 more denials were not recorded: too many arrived at once"]);
    }
}
