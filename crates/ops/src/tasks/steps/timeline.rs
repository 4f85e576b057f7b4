//! Turns the entries of a step log into a timeline, in which a fan-out is one row. It does no I/O.

use super::asked::AskedQuestions;
use super::deferred::Deferred;
use super::{VALUE_LEN_MAX, failures};
use crate::questions::Question;
use crate::tasks::history::{TaskError, TaskResult, text};
use crate::tasks::traceback::user_frames;
use crate::tasks::wait::Wait;
use crate::view::{Table, duration, one_line, time};
use danube_core::task::TaskState;
use danube_core::text::{excerpt, truncate};
use danube_wire::proto::stream;
use danube_wire::proto::task::{ReadStepsResponse, StepEntry, Task};
use danube_wire::task_log::{kind, tag};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};

/// Maximum number of children that are listed for one spawn.
const LISTED_CHILDREN_MAX: usize = 5;
/// Number of bytes of an error, and of a step's traceback, that are shown.
const ERROR_LEN: usize = 200;
const TRACEBACK_LEN: usize = 2_000;
/// The tags of the step log entries that workers write for special calls, such as sleeps and joins.
const TAGS: [&str; 11] = [
    tag::SLEEP,
    tag::TIMER,
    tag::WAIT,
    tag::JOIN,
    tag::SUBMIT,
    tag::TRY,
    tag::PATCH,
    tag::KEY,
    tag::RACE,
    tag::CONTINUE,
    tag::UNWAIT,
];
/// The state shown for a child task whose outcome is not in its parent's step log.
const PENDING: &str = "pending";
/// The state shown for a child task whose outcome may be in the unread part of its parent's step
/// log.
const UNKNOWN: &str = "unknown";

/// The timeline of a task's step log.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(in crate::tasks) struct Steps {
    /// The number of entries in the log, including one for each child's outcome.
    len: u32,
    /// The last steps, oldest first.
    entries: Vec<Step>,
    /// The number of steps before `entries`.
    omitted: usize,
    /// Why a part of the log is missing, if one is.
    gap: Option<String>,
    #[serde(skip)]
    questions: AskedQuestions,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Step {
    /// The number of its entry in the log, with which `tasks step` shows the whole value.
    pub(super) position: u32,
    /// Whether its value, error or traceback is cut short.
    pub(super) is_cut: bool,
    /// step, sleep, timer (the start of a wait with a timeout), wait (its end), signal, spawn, join
    /// (of a failed child), submit (children published with the ack), try (a failed one that is
    /// repeated), defer, patch, race, accept (of changed code), key (a new one, from a retry),
    /// unwait (a wait gives its signal back), continue, origin (named after the previous task), ask
    /// (a question), answer, or withdraw (of deferred tasks).
    pub(super) kind: String,
    pub(super) name: String,
    /// When it was recorded.
    at: u64,
    /// How long a step has run, or the length of a sleep or a timeout.
    pub(super) duration_ms: Option<u64>,
    attempt: Option<u32>,
    pub(super) is_failure: bool,
    /// Whether this failure has ended the task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_cause: bool,
    /// Whether the task went on after this failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_tolerated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    try_number: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) traceback: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deferred: Option<Deferred>,
    /// The error of a failure, how a wait has ended, or a question's text.
    pub(super) detail: Option<String>,
    /// The beginning of a step's result or a signal's value.
    pub(super) value: Option<TaskResult>,
    /// Who has sent a signal.
    principal: Option<String>,
    children: Option<Children>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Children {
    topic: String,
    count: usize,
    /// Their number in each finished state, `refused`, `pending`, or `unknown` after a gap.
    states: BTreeMap<String, usize>,
    /// A few of them: failed ones first, then unfinished ones.
    listed: Vec<Child>,
    /// The number of entries that the fan-out was split into.
    #[serde(skip)]
    pieces: u32,
}

#[derive(Debug, Default, Serialize, JsonSchema)]
pub(super) struct Child {
    /// Null if the child is not published yet, or was refused.
    pub(super) task: Option<String>,
    pub(super) state: String,
    /// The error of a failed child.
    detail: Option<String>,
    /// The number of its outcome in the log, for `tasks step`.
    position: Option<u32>,
    /// The beginning of its result.
    value: Option<TaskResult>,
    #[serde(skip)]
    has_outcome: bool,
    #[serde(skip)]
    pub(super) wait: Wait,
}

/// Locates the children of one `spawn` entry: their row in the timeline, and the index of the first
/// one in that row.
#[derive(Debug, Clone, Copy)]
struct Piece {
    row: usize,
    first: usize,
}

/// Builds [`Steps`] from the entries of a step log as they are read.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    len: u32,
    entries_read: u32,
    is_expired: bool,
    rows: Vec<Step>,
    /// The last `failed` entry.
    end: Option<StepEntry>,
    /// Where each `spawn` entry is in the timeline, by its step log index. `fan_outs` maps each
    /// fan-out's name to its row.
    pieces: HashMap<u32, Piece>,
    fan_outs: HashMap<String, usize>,
    questions: AskedQuestions,
}

impl Timeline {
    pub(super) fn new(len: u32) -> Timeline {
        Timeline { len, ..Timeline::default() }
    }

    pub(super) fn add(&mut self, page: ReadStepsResponse) {
        self.is_expired = page.is_expired;
        if !page.is_expired {
            self.len = page.len;
        }
        for entry in page.entries {
            self.entries_read += 1;
            self.questions.add(&entry);
            self.withdraw(&entry.withdraws);
            match entry.kind.as_str() {
                kind::SIGNAL if entry.tag == tag::ORIGIN => self.add_origin(entry),
                _ if tag::of(&entry) == tag::VOID && !entry.on.is_empty() => {
                    self.rows.push(Step::from(entry));
                }
                kind::SPAWN => self.add_spawn(entry),
                kind::SPAWNED => {
                    for (child, id) in self.children(entry.index).iter_mut().zip(entry.children) {
                        child.task = text(id);
                    }
                }
                kind::OUTCOME => {
                    if let Some(child) = self.children(entry.index).get_mut(entry.child as usize) {
                        *child = Child::ended(entry);
                    }
                }
                _ if tag::of(&entry) == tag::FAILED => self.end = Some(entry),
                _ if [tag::BEGIN, tag::VOID, tag::AGAIN].contains(&tag::of(&entry)) => {}
                // This entry records the result of `should_continue`. It is not a step, so it gets
                // no row.
                _ if entry.tag == "long" && entry.name == "log" => {}
                _ => self.rows.push(Step::from(entry)),
            }
        }
    }

    /// Marks the tasks that have been deferred so far under one of `names` as withdrawn.
    fn withdraw(&mut self, names: &[String]) {
        for name in names {
            let rows = self.rows.iter_mut().filter(|row| row.name == *name);
            for deferred in rows.filter_map(|row| row.deferred.as_mut()) {
                deferred.is_withdrawn = true;
            }
        }
    }

    /// Adds a row for the earlier task that this one continues. Omits the step log entry's value,
    /// which only the broker uses.
    fn add_origin(&mut self, entry: StepEntry) {
        if !entry.task.is_empty() {
            let name = entry.task.clone();
            self.rows.push(Step::from(StepEntry { name, value: Vec::new(), ..entry }));
        }
    }

    fn add_spawn(&mut self, entry: StepEntry) {
        let index = entry.index;
        let count = entry.count as usize;
        let topic = entry.topic.clone();
        let row = self.continued_row(&entry).unwrap_or_else(|| {
            self.fan_outs.insert(entry.name.clone(), self.rows.len());
            self.rows.push(Step::from(entry));
            self.rows.len() - 1
        });
        let children = self.rows[row].children.get_or_insert_with(|| Children {
            topic,
            count: 0,
            states: BTreeMap::new(),
            listed: Vec::new(),
            pieces: 0,
        });
        self.pieces.insert(index, Piece { row, first: children.count });
        children.pieces += 1;
        children.count += count;
        children.listed.resize_with(children.count, Child::default);
    }

    /// Returns the row of the fan-out `NAME` if `entry` is its next `spawn` entry, named for
    /// example `NAME/2`.
    fn continued_row(&self, entry: &StepEntry) -> Option<usize> {
        let (name, number) = entry.name.rsplit_once('/')?;
        let row = *self.fan_outs.get(name)?;
        let children = self.rows[row].children.as_ref()?;
        (children.topic == entry.topic && number.parse() == Ok(children.pieces + 1)).then_some(row)
    }

    /// Returns the children in a fan-out's row, starting at the first child of the `spawn` entry
    /// with this index.
    fn children(&mut self, index: u32) -> &mut [Child] {
        let Some(piece) = self.pieces.get(&index) else { return &mut [] };
        match &mut self.rows[piece.row].children {
            Some(children) => &mut children.listed[piece.first..],
            None => &mut [],
        }
    }

    /// Keeps the last `shown` rows. `failure` says why the log was not read to its end.
    pub(super) fn finish(mut self, task: &Task, shown: usize, failure: Option<String>) -> Steps {
        if task.first_task.is_empty() {
            // Hide the deferred tasks that a retry has inherited from the failed task. The retry
            // defers them again when it reaches the same steps.
            self.rows.retain(|step| !step.deferred.as_ref().is_some_and(|task| task.is_inherited));
        }
        if let Some(step) = self.rows.iter_mut().rfind(|step| step.kind == tag::CONTINUE) {
            step.detail = text(task.continued_as.clone()).map(|id| format!("as {id}"));
        }
        failures::classify(&mut self.rows, task, self.end.as_ref());
        self.questions.present(&mut self.rows);
        for deferred in self.rows.iter_mut().filter_map(|step| step.deferred.as_mut()) {
            deferred.conclude(task);
        }
        let unread = self.len.saturating_sub(self.entries_read);
        let omitted = self.rows.len().saturating_sub(shown);
        let mut entries = self.rows.split_off(omitted);
        for children in entries.iter_mut().filter_map(|step| step.children.as_mut()) {
            children.summarize(if unread == 0 { PENDING } else { UNKNOWN });
        }
        let gap = if self.is_expired {
            Some("the steps have expired; the queue's `keep_finished` keeps them".to_owned())
        } else if failure.is_none() && unread > 0 {
            let len = self.len;
            Some(format!(
                "the log is large, and {unread} of its {len} entries were not read; \
                 `tasks get --steps 100` reads all"
            ))
        } else {
            failure
        };
        Steps { len: self.len, entries, omitted, gap, questions: self.questions }
    }
}

impl From<StepEntry> for Step {
    fn from(mut entry: StepEntry) -> Step {
        let is_signal = entry.kind == kind::SIGNAL;
        let tags = if is_signal { &[tag::ACCEPT, tag::ORIGIN] } else { TAGS.as_slice() };
        let json: Value = serde_json::from_slice(&entry.value).unwrap_or_default();
        let is_free_text = entry.tag == tag::TRY && !json["try"].is_u64();
        let kind = if !entry.on.is_empty() {
            tag::DEFER.to_owned()
        } else if !entry.withdraws.is_empty() || (entry.is_workflow && entry.tag == tag::WITHDRAW) {
            tag::WITHDRAW.to_owned()
        } else if tags.contains(&tag::of(&entry)) && !is_free_text {
            entry.tag.clone()
        } else {
            entry.kind.clone()
        };
        let has_error = entry.is_failure || kind == tag::TRY;
        let failure = if has_error { &json } else { &Value::Null };
        let length_ms = json["ms"].as_u64().filter(|_| kind == tag::SLEEP || kind == tag::TIMER);
        let detail = match kind.as_str() {
            tag::WAIT if json["timed_out"] == true => Some("timed out".to_owned()),
            _ if has_error => {
                let error = json["type"].as_str().zip(json["message"].as_str());
                error.map(|(kind, message)| format!("{kind}: {}", truncate(message, ERROR_LEN)))
            }
            tag::WAIT if json["signal"].is_string() => {
                Some(format!("took signal {}", json["signal"]))
            }
            tag::PATCH if json == true => Some("takes the new code".to_owned()),
            tag::PATCH => Some("stays with the old code".to_owned()),
            tag::RACE => Some(match json["won"].as_str() {
                Some(call) => format!("won by {call}"),
                None => format!("won by branch {}", json["index"]),
            }),
            tag::UNWAIT => Some("gave its signal back".to_owned()),
            tag::WITHDRAW if entry.withdraws.is_empty() => Some("nothing was deferred".to_owned()),
            tag::WITHDRAW => {
                Some(format!("withdrew {}", truncate(&entry.withdraws.join(", "), ERROR_LEN)))
            }
            tag::KEY => Some("has a new idempotency key".to_owned()),
            tag::ACCEPT => Some(String::from_utf8_lossy(&entry.value).into_owned()),
            _ => length_ms.map(|ms| format!("until {}", time(entry.at.saturating_add(ms)))),
        };
        let traceback = failure["traceback"].as_str().filter(|text| !text.is_empty());
        let has_run = kind == tag::STEP || kind == tag::TRY;
        let value = take_value(&mut entry).filter(|_| detail.is_none());
        Step {
            position: entry.position,
            is_cut: value.as_ref().is_some_and(|value| value.is_truncated)
                || failure["message"].as_str().is_some_and(|text| text.len() > ERROR_LEN)
                || traceback.is_some_and(|text| user_frames(text).len() > TRACEBACK_LEN),
            value,
            duration_ms: length_ms.or(has_run.then_some(entry.ran_ms)),
            principal: text(entry.principal).filter(|_| is_signal),
            attempt: Some(entry.attempt).filter(|attempt| *attempt > 0),
            try_number: failure["try"].as_u64().or(failure["tries"].as_u64().filter(|n| *n > 1)),
            traceback: traceback.map(|text| truncate(&user_frames(text), TRACEBACK_LEN).into()),
            deferred: (kind == tag::DEFER).then_some(Deferred {
                topic: entry.topic,
                on: entry.on,
                is_started: None,
                is_pending: false,
                is_inherited: entry.tag == tag::VOID && entry.attempt == 0,
                is_passed_on: false,
                is_withdrawn: false,
            }),
            kind,
            name: entry.name,
            at: entry.at,
            is_failure: entry.is_failure,
            is_cause: false,
            is_tolerated: false,
            detail,
            children: None,
        }
    }
}

fn take_value(entry: &mut StepEntry) -> Option<TaskResult> {
    let whole = Some(std::mem::take(&mut entry.value)).filter(|value| !value.is_empty())?;
    let len = whole.len().min(VALUE_LEN_MAX as usize);
    let len = str::from_utf8(&whole).map_or(len, |text| text.floor_char_boundary(len));
    let payload = whole[..len].to_vec();
    let content_type = std::mem::take(&mut entry.content_type);
    let mut value =
        TaskResult::from(stream::TaskResult { payload, content_type, allow_large: false });
    value.bytes = whole.len().max(entry.cut_from as usize);
    value.is_truncated = len < value.bytes;
    Some(value)
}

impl Child {
    fn ended(mut outcome: StepEntry) -> Child {
        Child {
            position: Some(outcome.position),
            value: take_value(&mut outcome),
            task: text(outcome.task),
            state: outcome.state,
            detail: outcome
                .error
                .map(|error| excerpt(&TaskError::from(error).summary_with_step(), ERROR_LEN)),
            has_outcome: true,
            wait: Wait::default(),
        }
    }

    /// Returns the position of the child's outcome in the step log, if the shown result is
    /// truncated.
    fn cut_entry(&self) -> Option<u32> {
        self.position.filter(|_| self.value.as_ref().is_some_and(|value| value.is_truncated))
    }

    fn line(&self) -> String {
        let state = self.wait.shown_state(&self.state);
        let line = format!("{} {state}", self.task.as_deref().unwrap_or("-"));
        if self.detail.is_none() && self.value.is_none() {
            return line;
        }
        let content = content(self.detail.as_deref(), self.value.as_ref());
        format!("{line}: {content}{}", cut_mark(self.cut_entry()))
    }
}

impl Children {
    /// Counts the children by state, and keeps a few to list, unsuccessful ones first. A child
    /// without an outcome gets the state `open_state`.
    fn summarize(&mut self, open_state: &str) {
        for child in &mut self.listed {
            if !child.has_outcome {
                open_state.clone_into(&mut child.state);
            }
            *self.states.entry(child.state.clone()).or_default() += 1;
        }
        self.listed.sort_by_key(|child| {
            (TaskState::from_name(&child.state) == TaskState::Done, !child.has_outcome)
        });
        self.listed.truncate(LISTED_CHILDREN_MAX);
    }

    fn summary(&self) -> String {
        let states = self.states.iter().map(|(state, count)| format!("{count} {state}"));
        format!("{} on {}: {}", self.count, self.topic, states.collect::<Vec<_>>().join(", "))
    }
}

impl Steps {
    /// Returns the listed children without an outcome, those of the latest spawn first.
    pub(super) fn unfinished_children(&mut self) -> std::vec::IntoIter<&mut Child> {
        let spawns = self.entries.iter_mut().rev().filter_map(|step| step.children.as_mut());
        let children = spawns.flat_map(|children| &mut children.listed);
        children.filter(|child| !child.has_outcome).collect::<Vec<_>>().into_iter()
    }

    /// Gives the task's open questions their whole texts, as far as the log was read.
    pub(in crate::tasks) fn complete_questions(&self, open: &mut [Question]) {
        for question in open {
            self.questions.complete(question);
        }
    }

    /// Renders the timeline as indented lines.
    pub(in crate::tasks) fn lines(&self, task: &str) -> Vec<String> {
        let mut lines = Vec::new();
        if self.omitted > 0 {
            lines.push(format!("  … {} earlier; --steps N shows the last N", self.omitted));
        }
        if !self.entries.is_empty() {
            let mut table = Table::new(&["TIME", "KIND", "NAME", "DURATION", "VALUE"]);
            self.entries.iter().for_each(|step| step.add_rows(&mut table));
            lines.push(table.render_indented());
        }
        if self.entries.iter().any(Step::has_cut_value) {
            lines.push(format!("  to see a whole value: danube ctl tasks step {task} ENTRY"));
        }
        lines.extend(self.gap.iter().map(|gap| format!("  {}", one_line(gap))));
        lines
    }
}

impl Step {
    fn has_cut_value(&self) -> bool {
        let mut children = self.children.iter().flat_map(|children| &children.listed);
        self.is_cut || children.any(|child| child.cut_entry().is_some())
    }

    fn failure_prefix(&self) -> String {
        let number = self.try_number.map(|number| format!("try {number} ")).unwrap_or_default();
        if self.is_cause {
            format!("{number}failed and ended the task: ")
        } else if self.is_tolerated {
            format!("tolerated, {number}failed: ")
        } else if self.is_failure || self.try_number.is_some() {
            format!("{number}failed: ")
        } else {
            String::new()
        }
    }

    fn add_rows(&self, table: &mut Table) {
        let content = match (&self.children, &self.deferred) {
            (Some(children), _) => children.summary(),
            (_, Some(deferred)) => deferred.summary(),
            _ => content(self.detail.as_deref(), self.value.as_ref()),
        };
        let failed = self.failure_prefix();
        let cut = cut_mark(self.is_cut.then_some(self.position));
        let sender = self.principal.as_ref().map(|name| format!(" (from {name})"));
        table.row([
            time(self.at),
            self.kind.clone(),
            self.name.clone(),
            self.duration_ms.map_or_else(|| "-".to_owned(), duration),
            format!("{failed}{content}{}{cut}", sender.unwrap_or_default()),
        ]);
        let Some(children) = &self.children else { return };
        let mut below = |text: String| {
            table.row(std::iter::repeat_n(String::new(), 4).chain([format!("  {text}")]));
        };
        children.listed.iter().for_each(|child| below(child.line()));
        if children.count > children.listed.len() {
            below(format!("… and {} more", children.count - children.listed.len()));
        }
    }
}

fn cut_mark(position: Option<u32>) -> String {
    position.map(|position| format!(" [cut: entry {position}]")).unwrap_or_default()
}

fn content(detail: Option<&str>, value: Option<&TaskResult>) -> String {
    match (detail, value) {
        (Some(detail), _) => detail.to_owned(),
        (None, None) => "-".to_owned(),
        (None, Some(value)) if value.encoding != "text" => format!("binary, {} bytes", value.bytes),
        (None, Some(value)) if value.is_truncated => {
            format!("{}… ({} bytes)", value.payload, value.bytes)
        }
        (None, Some(value)) => value.payload.clone(),
    }
}
