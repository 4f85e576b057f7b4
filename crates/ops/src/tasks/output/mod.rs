//! `tasks output`: reads the output of a task.

mod parts;
mod surrogates;
mod transcript;

pub use parts::TaskOutput;
pub use transcript::Transcript;

use super::TaskArg;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::flags::{self, Unit};
use crate::operation::{Operation, Output, Spec};
use crate::view::one_line;
use danube_catalog::access::{self, Effect};
use danube_core::quantity::finite_duration_ms;
use danube_core::task::TaskState;
use danube_core::text::shell_flag;
use danube_wire::proto::task::{OutputEvent, ReadOutputRequest};
use parts::Collector;
use std::time::{Duration, Instant};

/// Length of one long poll, well below the timeout of a call.
const POLL: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// How long a waiting reader tolerates transient errors.
const OUTAGE: Duration = Duration::from_secs(60);
/// The time limit for reading the output of a task that keeps emitting more, unless the user has
/// asked to wait.
const CATCH_UP: Duration = Duration::from_secs(5);
/// If a response has this many events or bytes of output, the broker probably has more output to
/// read.
const BACKLOG_EVENTS: usize = 1_000;
const BACKLOG_BYTES: usize = 256 << 10;

/// Show a task's output, without the parts that a later attempt has replaced
#[derive(Debug, clap::Args)]
pub struct GetOutput {
    #[command(flatten)]
    task: TaskArg,
    /// Print output as it arrives, until the task ends
    #[arg(short, long, conflicts_with = "wait")]
    follow: bool,
    /// Show only what follows this event: the `last_event` of an earlier call
    #[arg(long, value_name = "EVENT")]
    after: Option<String>,
    /// Begin with the task's predecessor
    #[arg(long)]
    include_previous: bool,
    /// Wait up to this long if there is nothing to show yet, such as 30s
    #[arg(long, value_name = "DURATION")]
    wait: Option<String>,
    /// Show only about this many bytes from the end
    #[arg(
        long,
        value_name = "SIZE",
        value_parser = flags::quantity(Unit::Bytes, clap::value_parser!(u32).range(1..))
    )]
    tail: Option<u32>,
    /// Subscription whose output to show [default: workers, or the only one]
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
}

impl Operation for GetOutput {
    type Output = TaskOutput;
    const SPEC: Spec = Spec {
        path: ("tasks", "output"),
        access: access::of("/danube.task.v1.Tasks/ReadOutput"),
        effect: Effect::Read,
        example: "/default/agent-jobs@0",
    };

    async fn run(self, admin: &AdminClient) -> Result<TaskOutput, OpError> {
        let wait_ms = self.wait.as_deref().map_or(Ok(0), finite_duration_ms)?;
        self.read(admin, Duration::from_millis(wait_ms)).await
    }
}

impl GetOutput {
    /// Returns whether the command line asks to follow the output.
    pub fn follows(&self) -> bool {
        self.follow
    }

    /// Returns an empty `Transcript`, in which to collect the task output from
    /// [`next`](Self::next).
    pub fn transcript(&self) -> Transcript {
        Transcript::new(self.after.is_some())
    }

    /// Waits for the output that follows what the last call has returned.
    ///
    /// # Errors
    /// As [`Operation::run`]. Transient errors are retried for a minute.
    pub async fn next(&mut self, admin: &AdminClient) -> Result<TaskOutput, OpError> {
        if self.tail.is_some() {
            // `--tail` applies to all the output so far, so the first read does not wait for more.
            let output = self.read(admin, Duration::ZERO).await?;
            self.tail = None;
            self.after = Some(output.last_event.clone());
            return Ok(output);
        }
        let output = self.read(admin, Duration::MAX).await?;
        self.after = Some(output.last_event.clone());
        Ok(output)
    }

    /// Reads the stored output, and waits up to `wait` if there is none.
    async fn read(&self, admin: &AdminClient, wait: Duration) -> Result<TaskOutput, OpError> {
        let task = self.task.parse()?.to_string();
        let mut collector = Collector::new(task.clone(), self.after.clone().unwrap_or_default());
        let mut client = admin.tasks().await?;
        let catch_up = if wait.is_zero() { CATCH_UP } else { Duration::ZERO };
        let started = Instant::now();
        let mut failing_since = None;
        let mut has_events = false;
        loop {
            let left = wait.saturating_sub(started.elapsed());
            let request = ReadOutputRequest {
                task: task.clone(),
                subscription: self.subscription.clone().unwrap_or_default(),
                after: collector.last_event().to_owned(),
                wait_ms: if has_events { 0 } else { left.min(POLL).as_millis() as u64 },
                include_previous: self.include_previous,
            };
            let response = match call(client.read_output(request)).await {
                Ok(response) => response,
                Err(status) => {
                    let outage = failing_since.get_or_insert_with(Instant::now).elapsed();
                    if !channel::is_retryable(&status) || left.is_zero() || outage > OUTAGE {
                        let context = format!("the output of `{task}` cannot be read");
                        return Err(channel::error(&context, &status));
                    }
                    tokio::time::sleep(RETRY_BACKOFF).await;
                    continue;
                }
            };
            failing_since = None;
            let is_done = if response.events.is_empty() {
                has_events || left.is_zero()
            } else {
                has_events = true;
                !is_backlog(&response.events) && started.elapsed() >= catch_up
            };
            collector.add(response);
            if is_done || collector.has_ended() {
                return Ok(collector.finish(self.tail));
            }
        }
    }
}

fn is_backlog(events: &[OutputEvent]) -> bool {
    let bytes: usize = events.iter().flat_map(|event| &event.chunks).map(String::len).sum();
    events.len() >= BACKLOG_EVENTS || bytes >= BACKLOG_BYTES
}

impl Output for TaskOutput {
    fn text(&self) -> String {
        let text = Transcript::new(self.is_continuation).add(self);
        text.strip_suffix('\n').unwrap_or(&text).to_owned()
    }

    fn is_document(&self) -> bool {
        true
    }

    fn notes(&self) -> Vec<String> {
        let task = &self.task;
        let note = match (self.state.as_deref(), &self.error_type) {
            (Some(state), _) if TaskState::from_name(state) == TaskState::Done => None,
            (Some(state), None) => Some(format!("task `{task}` is {state}")),
            (Some(state), Some(kind)) => {
                Some(format!("task `{task}` is {state} ({})", one_line(kind)))
            }
            (None, _) if self.has_ended => None,
            (None, _) if self.last_event.is_empty() => {
                Some(format!("task `{task}` has no output yet"))
            }
            (None, _) => Some(format!(
                "more may follow; continue with {}",
                shell_flag("after", &self.last_event)
            )),
        };
        note.into_iter().collect()
    }
}
