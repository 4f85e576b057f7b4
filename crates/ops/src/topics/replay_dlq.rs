//! `topics replay-dlq`: republishes dead letters in batches. The user names either the source topic
//! or its dead-letter topic.
//!
//! The broker republishes and records progress; this operation only drives the batches, so an
//! interrupted replay resumes when it is run again. A replay stops at the offset where the
//! dead-letter topic ended when it began, so messages that fail again are not replayed in a loop.

use crate::admin_client::AdminClient;
use crate::args::{KeyValueArg, TopicArg, pairs, topic_name};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::flags::{self, Unit};
use crate::operation::{Operation, Output, Spec};
use crate::retry_steps::RetryStepsArgs;
use crate::view::{Table, one_line};
use danube_catalog::access::{self, Effect};
use danube_core::{SubscriptionName, TopicName};
use danube_wire::proto::control::control_client::ControlClient;
use danube_wire::proto::control::{
    ReplayDeadLettersRequest, ReplayDeadLettersResponse, ReplayedLetter,
};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// Maximum number of dead letters per request.
const BATCH_LEN: u32 = 50;
/// Target number of requests per second with `--rate`. Smaller batches give a steadier rate.
const STEPS_PER_SECOND: u32 = 10;
/// Maximum consecutive retries of one batch. With `RETRY_BACKOFF`, the total is longer than a
/// broker restart.
const RETRIES_MAX: u32 = 30;
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// Maximum number of step names, and of warnings, in the report of a replay.
const NAMED_LEN: usize = 50;

/// Return a topic's dead letters to the subscriptions where they failed; an interrupted replay
/// resumes when it is run again
#[derive(Debug, clap::Args)]
pub struct ReplayDlq {
    #[command(flatten)]
    topic: TopicArg,
    /// Dead-letter topic to read, if it is not the topic's default one
    #[arg(long, value_name = "TOPIC")]
    dlq_topic: Option<String>,
    /// Publish to this topic instead of the original one
    #[arg(long, value_name = "TOPIC")]
    to: Option<String>,
    /// Replay only messages that failed in this subscription
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
    /// With false, publish each as a new message for all subscriptions [default: true, unless --to
    /// names another topic]
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true
    )]
    only_failed_subscription: Option<bool>,
    /// Replay only messages with this attribute, as KEY=VALUE; if repeated, all must match
    #[arg(long, value_name = "KEY=VALUE")]
    filter: Vec<KeyValueArg>,
    /// Maximum number of messages to replay
    #[arg(
        long,
        visible_alias = "max-messages",
        value_name = "N",
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    limit: Option<u64>,
    /// Maximum number of messages to replay per second
    #[arg(
        long,
        value_name = "RATE",
        value_parser = flags::quantity(
            Unit::PerSecond, clap::value_parser!(u32).range(1..=1_000_000)
        )
    )]
    rate: Option<u32>,
    /// Skip the dead letters before this offset
    #[arg(long, value_name = "N")]
    start_offset: Option<u64>,
    /// Include dead letters that were already replayed or discarded
    #[arg(long)]
    again: bool,
    /// Show what would be replayed, without publishing anything
    #[arg(long)]
    dry_run: bool,
    /// Replay only the dead letter at this offset
    #[arg(long, value_name = "N", conflicts_with_all = ["limit", "rate", "start_offset"])]
    offset: Option<u64>,
    /// Replace the payload at --offset; JSON for Avro or Protobuf
    #[arg(long, value_name = "TEXT", requires = "offset")]
    payload: Option<String>,
    #[command(flatten)]
    steps: RetryStepsArgs,
}

/// The result of replaying dead letters.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct ReplayReport {
    topic: String,
    dry_run: bool,
    /// Number of dead letters that were republished, or would be in a dry run.
    replayed: u64,
    /// Number of dead letters that could not be republished; they remain for the next replay.
    failed: u64,
    /// Number of dead letters skipped because they were already replayed or discarded.
    replayed_before: u64,
    /// Number of dead letters skipped because they do not match the filters.
    not_matching: u64,
    /// Whether this run resumed an interrupted replay, and so stopped at that replay's end offset.
    resumed: bool,
    /// Number of dead letters that arrived after this replay's end offset; the next replay includes
    /// them.
    later: u64,
    /// Number of replayed tasks that start afresh, because their recorded steps are not available.
    without_steps: u64,
    /// For up to 50 recorded steps, the number of tasks that run them again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    repeated_steps: BTreeMap<String, u64>,
    /// Up to 50 different warnings about the retries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// The dead letters that failed to replay; in a dry run, also all that would be republished.
    letters: Vec<DeadLetterOutcome>,
    /// Whether `--limit` has ended the replay before its last dead letter.
    #[serde(skip)]
    is_limited: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct DeadLetterOutcome {
    offset: u64,
    /// The destination topic; empty if it is unknown.
    to: String,
    key: Option<String>,
    /// The subscription in which the message failed.
    subscription: Option<String>,
    reason: Option<String>,
    /// Number of times that the message has been replayed, including this time.
    replay_count: u32,
    /// The ID of the task that failed.
    task: Option<String>,
    /// The ID of the new message, once it is published.
    new_task: Option<String>,
    /// Why the message could not be replayed.
    error: Option<String>,
}

impl Operation for ReplayDlq {
    type Output = ReplayReport;
    const SPEC: Spec = Spec {
        path: ("topics", "replay-dlq"),
        access: access::of("/danube.control.v1.Control/ReplayDeadLetters"),
        effect: Effect::Destructive,
        example: "/default/agent-jobs-dlq --rate 100 --dry-run",
    };

    fn warning(&self) -> Option<String> {
        let topic = self.topic.name().ok().filter(|_| !self.dry_run)?;
        Some(match self.offset {
            Some(offset) => format!("dead letter {offset} of `{topic}` will be published again"),
            None => format!("dead letters of `{topic}` will be published again"),
        })
    }

    async fn run(self, admin: &AdminClient) -> Result<ReplayReport, OpError> {
        let topic = self.topic.name()?;
        let mut request = self.request(&topic)?;
        let mut control = admin.control().await?;
        let mut replay = ReplayReport {
            topic: topic.to_string(),
            dry_run: self.dry_run,
            ..ReplayReport::default()
        };
        let started = Instant::now();
        loop {
            let done = replay.replayed;
            let remaining = self.limit.map_or(u64::MAX, |limit| limit.saturating_sub(done));
            request.limit = batch_len(self.rate, remaining);
            let response = match send_batch(admin, &mut control, &request).await {
                Ok(response) => response,
                Err(status) => {
                    let context = format!("dead letters of `{topic}` cannot be replayed");
                    return replay.interrupted(&channel::error(&context, &status), self.again);
                }
            };
            let next = response.next;
            let end = response.end;
            replay.add_batch(response);
            if let Some(offset) = self.offset.filter(|_| !self.dry_run)
                && replay.replayed_before > 0
            {
                let why =
                    format!("dead letter {offset} of `{topic}` was already replayed or discarded");
                return Err(OpError::refused(why).help("use --again to publish another copy"));
            }
            if next >= end {
                return replay.complete();
            }
            // In a dry run, the limit also applies to refused dead letters, so that the run ends
            // early even if all are refused.
            let refused = if self.dry_run { replay.failed } else { 0 };
            if self.limit.is_some_and(|limit| replay.replayed >= limit || refused > limit) {
                close(admin, &mut control, request).await;
                replay.is_limited = true;
                return replay.complete();
            }
            request.from = Some(next);
            request.end = Some(end);
            if let Some(rate) = self.rate {
                let due = Duration::from_secs_f64(replay.replayed as f64 / f64::from(rate));
                tokio::time::sleep_until(started + due).await;
            }
        }
    }
}

impl ReplayDlq {
    fn request(&self, topic: &TopicName) -> Result<ReplayDeadLettersRequest, OpError> {
        let to = self.to.as_deref().map(topic_name).transpose()?;
        let dlq = self.dlq_topic.as_deref().map(topic_name).transpose()?;
        let subscription = self.subscription.as_deref().map(SubscriptionName::parse).transpose()?;
        Ok(ReplayDeadLettersRequest {
            name: topic.to_string(),
            dead_letter_topic: dlq.map(|dlq| dlq.to_string()),
            from: self.start_offset,
            to: to.map(|to| to.to_string()),
            subscription: subscription.map(|name| name.to_string()),
            filters: pairs(&self.filter)?,
            dry_run: self.dry_run,
            again: self.again && self.offset.is_none(),
            once: !self.again,
            only_failed_subscription: self.only_failed_subscription.unwrap_or(self.to.is_none()),
            all_subscriptions: self.only_failed_subscription == Some(false),
            offset: self.offset,
            payload: self.payload.clone().map(String::into_bytes),
            from_start: self.steps.from_start,
            from_step: self.steps.from_step.clone(),
            new_keys: self.steps.new_key.clone(),
            ..ReplayDeadLettersRequest::default()
        })
    }
}

/// Returns the number of dead letters to ask for in the next request.
fn batch_len(rate: Option<u32>, remaining: u64) -> u32 {
    let step = rate.map_or(BATCH_LEN, |rate| (rate / STEPS_PER_SECOND).clamp(1, BATCH_LEN));
    u32::try_from(remaining).unwrap_or(u32::MAX).min(step)
}

/// Sends one replay request. Retries while the broker is unavailable or another replay is running.
async fn send_batch(
    admin: &AdminClient,
    control: &mut ControlClient,
    request: &ReplayDeadLettersRequest,
) -> Result<ReplayDeadLettersResponse, Status> {
    let mut failures = 0;
    loop {
        match call(control.replay_dead_letters(admin.request(request.clone()))).await {
            Err(status) if channel::is_retryable(&status) && failures < RETRIES_MAX => {
                failures += 1;
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
            result => return result,
        }
    }
}

/// Marks the replay as finished after it has reached `--limit`. If this call fails, the next replay
/// resumes this one and reports that it did.
async fn close(
    admin: &AdminClient,
    control: &mut ControlClient,
    request: ReplayDeadLettersRequest,
) {
    let request = ReplayDeadLettersRequest { close: !request.dry_run, ..request };
    if request.close {
        let _ = send_batch(admin, control, &request).await;
    }
}

impl ReplayReport {
    fn add_batch(&mut self, response: ReplayDeadLettersResponse) {
        self.replayed_before += response.replayed_before;
        self.not_matching += response.not_matching;
        self.resumed |= response.resumed;
        self.later = response.later;
        let published = response.letters.iter().filter(|letter| letter.error.is_none());
        let plans = published.clone().filter_map(|letter| letter.plan.as_ref());
        for warning in plans.clone().flat_map(|plan| &plan.warnings) {
            if self.warnings.len() < NAMED_LEN && !self.warnings.contains(warning) {
                self.warnings.push(warning.clone());
            }
        }
        for name in plans.flat_map(|plan| &plan.repeated) {
            if self.repeated_steps.len() < NAMED_LEN || self.repeated_steps.contains_key(name) {
                *self.repeated_steps.entry(name.clone()).or_default() += 1;
            }
        }
        self.without_steps += published.filter(|letter| letter.has_expired_steps).count() as u64;
        for letter in response.letters.into_iter().map(DeadLetterOutcome::from) {
            match letter.error {
                None => self.replayed += 1,
                Some(_) => self.failed += 1,
            }
            if self.dry_run || letter.error.is_some() {
                self.letters.push(letter);
            }
        }
    }

    /// Finishes a replay that reached its end. Returns an error if there were failures and nothing
    /// was replayed.
    fn complete(self) -> Result<ReplayReport, OpError> {
        match self.partial() {
            Some(why) if self.replayed == 0 && !self.dry_run => Err(OpError::refused(why)),
            _ => Ok(self),
        }
    }

    /// Returns the error for an interrupted replay, including how many messages were already
    /// republished.
    fn interrupted(self, error: &OpError, again: bool) -> Result<ReplayReport, OpError> {
        if self.replayed == 0 || self.dry_run {
            return Err(error.clone());
        }
        let how = if again { "without --again" } else { "again" };
        Err(OpError::refused(format!(
            "{}; {} were published before the failure: run the command {how} to resume",
            error.message, self.replayed
        )))
    }
}

impl From<ReplayedLetter> for DeadLetterOutcome {
    fn from(wire: ReplayedLetter) -> DeadLetterOutcome {
        DeadLetterOutcome {
            offset: wire.offset,
            to: wire.to,
            key: wire.key,
            subscription: wire.subscription,
            reason: wire.reason,
            replay_count: wire.replay_count,
            task: wire.task,
            new_task: wire.new_task,
            error: wire.error,
        }
    }
}

impl Output for ReplayReport {
    fn text(&self) -> String {
        let mut lines = Vec::new();
        if self.dry_run && !self.letters.is_empty() {
            lines.push(table(&self.letters).render());
        }
        let verb = if self.dry_run { "would replay" } else { "replayed" };
        lines.push(format!(
            "{verb} {} dead letters of {}; skipped: {} replayed or discarded before, {} not \
             matching",
            self.replayed, self.topic, self.replayed_before, self.not_matching
        ));
        lines.join("\n")
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.resumed && self.later > 0 {
            notes.push(format!(
                "resumed an interrupted replay and stopped at its end; {} dead letters \
                 arrived later: run the command again to replay them",
                self.later
            ));
        }
        if self.without_steps > 0 {
            notes.push(format!(
                "{} tasks start afresh and repeat their steps, which have expired, were lost in a \
                 restore or are in another queue",
                self.without_steps
            ));
        }
        if !self.repeated_steps.is_empty() {
            let steps = self.repeated_steps.iter().map(|(name, tasks)| format!("{name} ({tasks})"));
            notes.push(format!("runs again: {}", one_line(&Vec::from_iter(steps).join(", "))));
        }
        notes.extend(self.warnings.iter().map(|warning| one_line(warning)));
        if self.repeated_steps.len().max(self.warnings.len()) >= NAMED_LEN {
            notes.push(format!("at most {NAMED_LEN} steps and {NAMED_LEN} warnings are shown"));
        }
        if self.is_limited {
            notes.push("--limit was reached, so later dead letters were not examined".to_owned());
        }
        if self.failed > 1 && !self.dry_run {
            notes.push(format!("{} dead letters stay pending; --dry-run lists them", self.failed));
        }
        notes
    }

    fn partial(&self) -> Option<String> {
        let first = self.letters.iter().find(|letter| letter.error.is_some())?;
        Some(format!(
            "{} dead letters of `{}` {} replayed, the first at offset {}: {}",
            self.failed,
            self.topic,
            if self.dry_run { "cannot be" } else { "could not be" },
            first.offset,
            first.error.as_deref().unwrap_or_default()
        ))
    }
}

fn table(letters: &[DeadLetterOutcome]) -> Table {
    let mut table = Table::new(&["OFFSET", "TO", "KEY", "SUBSCRIPTION", "REPLAY", "REASON"]);
    let or_none = |text: &Option<String>| text.as_deref().map_or_else(|| "-".to_owned(), one_line);
    for letter in letters {
        table.row([
            letter.offset.to_string(),
            if letter.error.is_some() { "cannot".to_owned() } else { letter.to.clone() },
            or_none(&letter.key),
            or_none(&letter.subscription),
            letter.replay_count.to_string(),
            or_none(if letter.error.is_some() { &letter.error } else { &letter.reason }),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn response(errors: &[Option<&str>]) -> ReplayDeadLettersResponse {
        let letters = (0..).zip(errors).map(|(offset, error)| ReplayedLetter {
            offset,
            to: "/default/jobs".into(),
            reason: Some("broken".into()),
            replay_count: 1,
            error: error.map(str::to_owned),
            ..ReplayedLetter::default()
        });
        ReplayDeadLettersResponse {
            letters: letters.collect(),
            replayed_before: 3,
            not_matching: 4,
            ..ReplayDeadLettersResponse::default()
        }
    }

    fn replay(dry_run: bool, errors: &[Option<&str>]) -> ReplayReport {
        let mut replay =
            ReplayReport { topic: "/n/t-dlq".into(), dry_run, ..ReplayReport::default() };
        replay.add_batch(response(errors));
        replay
    }

    #[test]
    fn a_dry_run_lists_messages_and_a_real_run_counts_them() {
        expect![[r#"
            OFFSET  TO             KEY  SUBSCRIPTION  REPLAY  REASON
            0       /default/jobs  -    -             1       broken
            1       cannot         -    -             1       no such topic
            would replay 1 dead letters of /n/t-dlq; skipped: 3 replayed or discarded before, 4 not matching"#]]
        .assert_eq(&replay(true, &[None, Some("no such topic")]).text());
        expect!["replayed 2 dead letters of /n/t-dlq; skipped: 3 replayed or discarded before, 4 not matching"]
            .assert_eq(&replay(false, &[None, None]).text());
    }

    #[test]
    fn a_replay_fails_only_if_every_message_fails() {
        let some = replay(false, &[None, Some("no such topic")]).complete().expect("some");
        assert_eq!(
            some.partial().as_deref(),
            Some(
                "1 dead letters of `/n/t-dlq` could not be replayed, the first at offset 1: \
                 no such topic"
            )
        );
        assert!(replay(false, &[Some("no such topic")]).complete().is_err());
        assert_eq!(replay(false, &[None]).complete().expect("all").partial(), None);
    }

    #[test]
    fn a_rate_makes_small_batches() {
        for (rate, remaining, len) in
            [(None, u64::MAX, 50), (None, 7, 7), (Some(200), 1_000, 20), (Some(3), 9, 1)]
        {
            assert_eq!(batch_len(rate, remaining), len, "{rate:?} {remaining}");
        }
        assert_eq!("a=b=c".parse(), Ok(KeyValueArg { key: "a".into(), value: "b=c".into() }));
        assert!("a".parse::<KeyValueArg>().is_err() && "=b".parse::<KeyValueArg>().is_err());
    }
}
