//! `overview`: shows broker activity, problems that need attention, and statistics per topic.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::depth::Depth;
use crate::error::OpError;
use crate::flags;
use crate::holds::HoldReason;
use crate::operation::{Operation, Output, Spec};
use crate::questions;
use crate::view::{self, Table, one_line, time};
use danube_catalog::access::{self, Effect};
use danube_core::WalSyncMode;
use danube_core::intent::Persistence;
use danube_wire::proto::control::{self, OverviewRequest};
use schemars::JsonSchema;
use serde::Serialize;

/// Default number of topics to list.
const LIMIT_DEFAULT: u32 = 20;
/// For tasks on hold after a code change, the overview shows at most this many partitions, and this
/// many reasons for each.
const EXPLAINED_HOLDS: usize = 3;
/// The overview quotes the questions of at most this many partitions.
const QUOTED_PARTITIONS: usize = 3;

/// Show broker activity, the problems that need attention, and statistics for each topic
#[derive(Debug, clap::Args)]
pub struct Overview {
    /// Show only topics whose name contains this text or matches a pattern such as `/agents/**`;
    /// include `-part-` to list partitions
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Show only the topics in this namespace
    #[arg(long, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Sort by name, or by a statistic in descending order; `wait`, `run`, `failures` and `drain`
    /// find the slow or failing queue [default: backlog]
    #[arg(
        long,
        value_name = "BY",
        value_parser = flags::one_of(
            ["name", "backlog", "in", "out", "blocked", "consumers", "messages",
             "wait", "run", "failures", "drain"]
        )
    )]
    sort: Option<String>,
    /// Number of topics to skip
    #[arg(long, value_name = "N")]
    skip: Option<u32>,
    /// Maximum number of topics to show [default: 20]
    #[arg(
        short = 'n',
        long,
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(0..=500)
    )]
    limit: Option<u32>,
}

/// A snapshot of a broker's activity and topics.
#[derive(Debug, Serialize, JsonSchema)]
pub struct BrokerOverview {
    broker_id: String,
    version: String,
    /// When the broker started, in milliseconds since the Unix epoch.
    started_at: u64,
    now: u64,
    /// Number of topics; a partitioned topic counts once.
    topics: u64,
    total: TrafficStats,
    /// The oldest unacknowledged message among the topic partitions with the largest backlog.
    oldest: Option<OldestUnacked>,
    /// Problems that need attention, most urgent first; at most 50.
    attention: Vec<AttentionItem>,
    attention_total: u64,
    log: LogUsage,
    /// Number of topics that match the search.
    found: u64,
    /// Totals over all topics that match the search pattern.
    fleet: Option<TopicRow>,
    /// One row per topic. Without a search, the topics created from one template share a row.
    rows: Vec<TopicRow>,
}

/// Message rates and counts of a broker or a topic, up to about a second out of date.
#[derive(Debug, Default, Serialize, JsonSchema)]
struct TrafficStats {
    in_per_s: f64,
    out_per_s: f64,
    backlog: u64,
    in_flight: u64,
    /// Failed messages that wait for their retry. The tasks in the state `waiting` are in `depth`.
    waiting: u64,
    blocked: u64,
    subscriptions: u64,
    consumers: u64,
    producers: u64,
    messages: u64,
    /// Number of topics and partitions that are left out because their broker did not respond.
    /// Unless it is 0, the other values are lower bounds.
    unknown_partitions: u64,
    /// The backlog by state.
    depth: Option<Depth>,
    /// The mean time for which recent tasks were ready before they started. Only queues have this
    /// and the next two, once a task has run.
    wait_ms: Option<u64>,
    /// The mean duration of recent attempts.
    run_ms: Option<u64>,
    /// The part of the recent attempts that failed, from 0 to 1.
    failure_rate: Option<f64>,
    /// How long the ready messages that have a consumer take at the rate `out_per_s`. Absent if
    /// either is 0.
    drain_ms: Option<u64>,
}

impl TrafficStats {
    /// Formats the backlog, which is unknown or a lower bound while a broker does not respond.
    fn backlog_text(&self) -> String {
        match (self.unknown_partitions, self.backlog) {
            (0, backlog) => backlog.to_string(),
            (_, 0) => "unknown".to_owned(),
            (_, backlog) => format!("at least {backlog}"),
        }
    }

    /// Returns `text`, the formatted `value`, or a dash if that is 0 only for lack of a response.
    fn cell(&self, value: f64, text: String) -> String {
        if self.unknown_partitions > 0 && value == 0.0 { "-".to_owned() } else { text }
    }
}

#[derive(Debug, Serialize, JsonSchema)]
struct OldestUnacked {
    topic: String,
    subscription: String,
    offset: u64,
    /// Publish time by the producer's clock, in milliseconds since the Unix epoch.
    publish_time: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct AttentionItem {
    /// Machine-readable problem code, such as `key_blocked` or `dead_letters`.
    code: String,
    /// The affected topic; empty if the problem affects a whole broker or the cluster.
    topic: String,
    subscription: Option<String>,
    why: String,
    /// Number of messages held up by the problem.
    backlog: u64,
    /// The affected broker, if the problem affects one broker as a whole.
    broker_id: Option<String>,
    /// The recommended action.
    next: Option<String>,
    /// For `awaiting_answer`: the part of `backlog` that needs an answer, and not just a signal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    needs_answer: Option<u64>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct LogUsage {
    files: u64,
    bytes: u64,
    cache_bytes: u64,
    /// Number of log writes that failed since the broker started.
    failures: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct TopicRow {
    /// The topic name, or the pattern if the row covers several topics.
    topic: String,
    /// Number of topics that the row covers; 0 for a single topic.
    topics: u32,
    /// Number of partitions; 0 if the topic is not partitioned.
    partitions: u32,
    delivery: String,
    intent: Option<String>,
    wal_sync_mode: String,
    /// Persistence level that a publish reaches before it is acknowledged: `none`, `wal`,
    /// `wal_shipped` or `tier`.
    persistence: String,
    /// The failures that an acknowledged publish survives.
    survives: String,
    figures: TrafficStats,
    /// Dead letters awaiting replay, from this topic or stored in it.
    dead_letters: u64,
    /// Whether the topic is paused as a whole.
    is_paused: bool,
}

impl Operation for Overview {
    type Output = BrokerOverview;
    const SPEC: Spec = Spec {
        path: ("", "overview"),
        access: access::of("/danube.control.v1.Control/Overview"),
        effect: Effect::Read,
        example: "--sort backlog -n 10",
    };

    async fn run(self, admin: &AdminClient) -> Result<BrokerOverview, OpError> {
        let request = OverviewRequest {
            search: self.search.unwrap_or_default(),
            sort: self.sort.unwrap_or_else(|| "backlog".to_owned()),
            skip: self.skip.unwrap_or_default(),
            limit: self.limit.unwrap_or(LIMIT_DEFAULT),
            namespace: self.namespace.unwrap_or_default(),
        };
        let mut control = admin.control().await?;
        let response = call(control.overview(request)).await;
        let response = response
            .map_err(|status| channel::error("failed to read the broker overview", &status))?;
        let mut overview = BrokerOverview::from(response);
        let held = overview.attention.iter_mut().filter(|item| item.code == "held");
        for item in Vec::from_iter(held.take(EXPLAINED_HOLDS)) {
            let reasons = HoldReason::fetch(admin, &item.topic).await.unwrap_or_default();
            for held in reasons.iter().take(EXPLAINED_HOLDS) {
                item.why = format!("{}; {}", item.why, held.summary());
            }
            if reasons.len() > EXPLAINED_HOLDS {
                item.why += "; others are held for rarer reasons";
            }
        }
        let asking = overview.attention.iter_mut().filter(|item| item.needs_answer > Some(0));
        for item in Vec::from_iter(asking.take(QUOTED_PARTITIONS)) {
            for question in questions::first_of(admin, &item.topic).await {
                item.why = format!("{}; {question}", item.why);
            }
        }
        Ok(overview)
    }
}

impl From<control::OverviewResponse> for BrokerOverview {
    fn from(wire: control::OverviewResponse) -> BrokerOverview {
        BrokerOverview {
            total: wire.total.map(Into::into).unwrap_or_default(),
            oldest: wire.oldest.map(|oldest| OldestUnacked {
                topic: oldest.topic,
                subscription: oldest.subscription,
                offset: oldest.offset,
                publish_time: oldest.publish_time,
            }),
            attention: wire.attention.into_iter().map(Into::into).collect(),
            fleet: wire.fleet.map(Into::into),
            rows: wire.rows.into_iter().map(Into::into).collect(),
            log: LogUsage {
                files: wire.log_files,
                bytes: wire.log_bytes,
                cache_bytes: wire.cache_bytes,
                failures: wire.log_failures,
            },
            broker_id: wire.broker_id,
            version: wire.version,
            started_at: wire.started_at,
            now: wire.now,
            topics: wire.topics,
            attention_total: wire.attention_total,
            found: wire.found,
        }
    }
}

impl From<control::Attention> for AttentionItem {
    fn from(wire: control::Attention) -> AttentionItem {
        AttentionItem {
            needs_answer: (wire.code == "awaiting_answer").then_some(wire.needs_answer),
            code: wire.code,
            topic: wire.topic,
            subscription: wire.subscription,
            why: wire.why,
            backlog: wire.backlog,
            broker_id: wire.broker_id,
            next: wire.next,
        }
    }
}

impl From<control::Figures> for TrafficStats {
    fn from(wire: control::Figures) -> TrafficStats {
        TrafficStats {
            in_per_s: wire.in_per_s,
            out_per_s: wire.out_per_s,
            backlog: wire.backlog,
            in_flight: wire.in_flight,
            waiting: wire.waiting,
            blocked: wire.blocked,
            subscriptions: wire.subscriptions,
            consumers: wire.consumers,
            producers: wire.producers,
            messages: wire.messages,
            unknown_partitions: wire.unknown_partitions,
            depth: wire.depth.map(Into::into),
            wait_ms: wire.wait_ms(),
            run_ms: wire.run_ms(),
            failure_rate: wire.failure_rate(),
            drain_ms: wire.drain_ms(),
        }
    }
}

impl From<control::TopicFigures> for TopicRow {
    fn from(wire: control::TopicFigures) -> TopicRow {
        let level = Persistence::parse(&wire.persistence).unwrap_or(Persistence::Wal);
        let survives = match wire.delivery.as_str() {
            "Reliable" => WalSyncMode::parse(&wire.wal_sync_mode)
                .map_or_else(|_| String::new(), |mode| level.survives(mode)),
            _ => "nothing: messages go only to connected consumers and are not stored".to_owned(),
        };
        TopicRow {
            survives,
            persistence: wire.persistence,
            topic: wire.name,
            topics: wire.topics,
            partitions: wire.partitions,
            delivery: wire.delivery,
            intent: wire.intent,
            wal_sync_mode: wire.wal_sync_mode,
            dead_letters: wire.dead_letters,
            is_paused: wire.is_paused,
            figures: wire.figures.map(Into::into).unwrap_or_default(),
        }
    }
}

impl BrokerOverview {
    /// Renders the table of wait times, run times, failure rates and times to drain. It is empty if
    /// no topic has any of these times.
    fn times_text(&self) -> String {
        let mut table = Table::new(&["TOPIC", "WAIT", "RUN", "FAILED", "TIME TO DRAIN"]);
        let mut is_empty = true;
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        for TopicRow { topic, figures, .. } in self.fleet.iter().chain(&self.rows) {
            if figures.wait_ms.or(figures.run_ms).or(figures.drain_ms).is_some() {
                is_empty = false;
                table.row([
                    topic.clone(),
                    or_dash(figures.wait_ms.map(view::duration)),
                    or_dash(figures.run_ms.map(view::duration)),
                    or_dash(figures.failure_rate.map(|part| format!("{:.1}%", 100.0 * part))),
                    or_dash(figures.drain_ms.map(view::duration)),
                ]);
            }
        }
        if is_empty { String::new() } else { format!("\n\n{}", table.render()) }
    }
}

impl Output for BrokerOverview {
    fn text(&self) -> String {
        let total = &self.total;
        let mut text = format!(
            "Broker {} {}, up since {}\nTopics: {}  Subscriptions: {}  Consumers: {}\n\
             In: {}/s  Out: {}/s  Backlog: {}",
            self.broker_id,
            self.version,
            time(self.started_at),
            self.topics,
            total.subscriptions,
            total.consumers,
            view::rate(total.in_per_s),
            view::rate(total.out_per_s),
            total.backlog_text(),
        );
        text += &match &total.depth {
            Some(depth) => format!("\n{depth}"),
            None => format!("\nRunning: {}  Blocked: {}", total.in_flight, total.blocked),
        };
        if let Some(oldest) = &self.oldest {
            text += &format!(
                "\nOldest unacknowledged: offset {} of {} for {}, published {}",
                oldest.offset,
                oldest.topic,
                oldest.subscription,
                time(oldest.publish_time)
            );
        }
        if self.attention.is_empty() {
            text += "\n\nNothing needs attention."
        } else {
            text += "\n\nNeeds attention:"
        }
        for line in &self.attention {
            let subscription_suffix =
                line.subscription.as_ref().map(|name| format!(" {name}")).unwrap_or_default();
            text += &match line.topic.as_str() {
                "" => format!("\n  {}", one_line(&line.why)),
                topic => format!("\n  {topic}{subscription_suffix}: {}", one_line(&line.why)),
            };
            text.extend(line.next.iter().map(|next| format!("\n    next: {}", one_line(next))));
        }
        if self.rows.is_empty() {
            return text;
        }
        let mut headings = vec![
            "TOPIC",
            "INTENT",
            "IN/S",
            "OUT/S",
            "BACKLOG",
            "READY",
            "RUNNING",
            "DELAYED",
            "PARKED",
            "BLOCKED",
            "CONSUMERS",
            "DEAD LETTERS",
        ];
        // Without this column, the states of a paused topic would not add up to its backlog.
        let has_paused = total.depth.as_ref().is_some_and(|depth| depth.paused > 0);
        headings.extend(has_paused.then_some("PAUSED"));
        let mut table = Table::new(&headings);
        for row in self.fleet.iter().chain(&self.rows) {
            let figures = &row.figures;
            let rate = |rate: f64| figures.cell(rate, view::rate(rate));
            let count = |count: u64| figures.cell(count as f64, count.to_string());
            let in_state = |of: fn(&Depth) -> u64| {
                figures.depth.as_ref().map_or_else(|| "-".to_owned(), |depth| count(of(depth)))
            };
            let cells = [
                match row.topics {
                    0 => row.topic.clone(),
                    topics => format!("{} ({topics})", row.topic),
                },
                row.intent.clone().unwrap_or_else(|| "-".to_owned()),
                rate(figures.in_per_s),
                rate(figures.out_per_s),
                figures.backlog_text(),
                in_state(|depth| depth.ready),
                count(figures.depth.as_ref().map_or(figures.in_flight, |depth| depth.running)),
                in_state(|depth| depth.delayed),
                in_state(|depth| depth.parked),
                count(figures.blocked),
                count(figures.consumers),
                count(row.dead_letters),
            ];
            table.row(cells.into_iter().chain(has_paused.then(|| in_state(|depth| depth.paused))));
        }
        text + "\n\n" + &table.render() + &self.times_text()
    }

    fn notes(&self) -> Vec<String> {
        let listed = self.attention.len() as u64;
        let mut notes = Vec::new();
        if self.attention_total > listed {
            notes.push(format!("{} more need attention", self.attention_total - listed));
        }
        if self.found > self.rows.len() as u64 {
            let shown = self.rows.len();
            notes.push(format!("{shown} of {} rows; --skip and -n show others", self.found));
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn problems_are_listed_before_the_topics() {
        let figures = control::Figures {
            in_per_s: 12.25,
            backlog: 5,
            blocked: 1,
            subscriptions: 1,
            depth: Some(danube_wire::proto::task::Depth {
                ready: 3,
                delayed: 1,
                blocked: 1,
                oldest_ready_ms: 7_500,
                ..Default::default()
            }),
            ..control::Figures::default()
        };
        let status = BrokerOverview::from(control::OverviewResponse {
            broker_id: "1".into(),
            version: "0.1.0".into(),
            started_at: 1_796_040_000_250,
            total: Some(figures),
            topics: 2,
            attention: vec![
                control::Attention {
                    code: "log_failing".into(),
                    why: "Broker 1 cannot write its log.".into(),
                    next: Some("repair the disk".into()),
                    ..control::Attention::default()
                },
                control::Attention {
                    code: "key_blocked".into(),
                    topic: "/default/orders".into(),
                    subscription: Some("billing".into()),
                    why: "key `order-7` is blocked by offset 41\nfor 3.0 s".into(),
                    backlog: 5,
                    ..control::Attention::default()
                },
            ],
            attention_total: 4,
            found: 2,
            rows: vec![control::TopicFigures {
                name: "/default/orders".into(),
                delivery: "Reliable".into(),
                wal_sync_mode: "fsync_batch".into(),
                intent: Some("audit_log".into()),
                figures: Some(figures),
                ..control::TopicFigures::default()
            }],
            ..control::OverviewResponse::default()
        });
        expect![[r#"
            Broker 1 0.1.0, up since 2026-11-30T12:00:00.250Z
            Topics: 2  Subscriptions: 1  Consumers: 0
            In: 12.2/s  Out: 0.0/s  Backlog: 5
            Ready: 3  Running: 0  Delayed: 1  Parked: 0  Blocked: 1  Oldest ready: 7 s

            Needs attention:
              Broker 1 cannot write its log.
                next: repair the disk
              /default/orders billing: key `order-7` is blocked by offset 41\nfor 3.0 s

            TOPIC            INTENT     IN/S  OUT/S  BACKLOG  READY  RUNNING  DELAYED  PARKED  BLOCKED  CONSUMERS  DEAD LETTERS
            /default/orders  audit_log  12.2  0.0    5        3      0        1        0       1        0          0"#]]
        .assert_eq(&status.text());
        expect![[r#"
            2 more need attention
            1 of 2 rows; --skip and -n show others"#]]
        .assert_eq(&status.notes().join("\n"));
    }
}
