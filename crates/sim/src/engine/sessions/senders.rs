//! Runs requests to named tasks in the same stages as the broker: a lookup, and then either a
//! start, or the write of a signal and its commit. A sender repeats its request until it has a
//! response.

use super::steps::{ENTRY_BYTES, Entry, SIGNAL_NAME};
use super::{History, NAME_COUNT, SENDER_COUNT, SessionBug};
use danube_core::Offset;
use danube_core::delivery::EngineEvent;
use danube_core::delivery::task_log::LogDraft;
use danube_core::session::{Ask, Decision, NameHolder};

enum Stage {
    Sent,
    Starting { replaces: Option<Offset> },
    Signalling(Offset),
    Drafted(Box<LogDraft>),
    Answered,
}

/// The parameters of a request to a named task.
#[derive(Clone, Copy)]
struct Call {
    name: usize,
    /// The id of the request and of its signal.
    id: u64,
    /// How the request may start a task, or `None` if it only sends a signal.
    ask: Option<Ask>,
}

pub(super) struct Request {
    call: Call,
    stage: Stage,
}

impl Request {
    pub(super) fn repeat(&mut self) {
        self.stage = Stage::Sent;
    }
}

impl History {
    pub(super) fn advance_request(&mut self) {
        let sender = self.rng.below(SENDER_COUNT as u64) as usize;
        let Request { call, stage } =
            self.requests[sender].take().unwrap_or_else(|| self.new_request(sender));
        let stage = match stage {
            Stage::Sent => self.look_up(call),
            Stage::Starting { replaces } => self.start(call, replaces),
            Stage::Signalling(task) => self.draft_signal(call, task),
            Stage::Drafted(draft) => self.commit_signal(call, draft),
            // Simulate a lost response, after which the sender repeats its request.
            Stage::Answered if self.rng.one_in(5) => Stage::Sent,
            Stage::Answered => return,
        };
        self.requests[sender] = Some(Request { call, stage });
    }

    fn new_request(&mut self, sender: usize) -> Request {
        let id = self.new_id();
        self.model.senders.insert(id, sender);
        let recent = (self.tasks.len() as u64).saturating_sub(1 + self.rng.below(3));
        let ask = match self.rng.below(12) {
            0 => Some(Ask::Submit { restart: self.rng.one_in(2) }),
            1 => Some(Ask::retry(Offset(recent), self.takes_names, None)),
            2..5 => None,
            _ => Some(Ask::SignalWithStart),
        };
        Request { call: Call { name: sender % NAME_COUNT, id, ask }, stage: Stage::Sent }
    }

    fn look_up(&self, call: Call) -> Stage {
        let holder = self.names[call.name].map(|entry| NameHolder {
            task: entry.task,
            is_finished: self.driver.env.progress.is_finished(entry.task),
            request: entry.request,
        });
        let latest = holder.map(|holder| holder.task);
        let is_handing_over = latest.is_some_and(|task| self.logs().handover(task).is_some());
        if is_handing_over && !self.has(SessionBug::HandoverIsNotAwaited) {
            return Stage::Sent;
        }
        let Some(ask) = call.ask else {
            let running = holder.filter(|holder| !holder.is_finished);
            return running.map_or(Stage::Answered, |holder| Stage::Signalling(holder.task));
        };
        match ask.decide(Some(call.id), holder) {
            Decision::Start => Stage::Starting { replaces: latest },
            Decision::Held(task) if ask == Ask::SignalWithStart => Stage::Signalling(task),
            Decision::Held(_) | Decision::Repeated(_) => Stage::Answered,
        }
    }

    fn start(&mut self, Call { name, id, ask }: Call, replaces: Option<Offset>) -> Stage {
        if self.names[name].map(|entry| entry.task) != replaces
            && !self.has(SessionBug::StartIsUnconditional)
        {
            return Stage::Sent;
        }
        let previous = self.steps.read(replaces.and_then(|task| self.head(task)));
        let recent_ids = self.ledger_of(&previous).recent_ids();
        if recent_ids.contains(&id) {
            return Stage::Answered;
        }
        let mut log =
            Vec::from_iter((!recent_ids.is_empty()).then_some(Entry::Origin { recent_ids }));
        if ask == Some(Ask::SignalWithStart) {
            log.push(Entry::Signal { id, can_start: false });
            self.note_stored(id);
            self.note_start(id);
        }
        self.publish(name, Some(id), log, None);
        Stage::Answered
    }

    fn draft_signal(&mut self, call: Call, task: Offset) -> Stage {
        self.see_new_tasks();
        let Ok(mut draft) = self.driver.engine.draft_log(task, None) else { return Stage::Sent };
        if let Some(Entry::Origin { recent_ids }) = self.steps.read(self.head(task)).first()
            && recent_ids.contains(&call.id)
            && !self.has(SessionBug::RecentIdsAreIgnored)
        {
            return Stage::Answered;
        }
        if !self.has(SessionBug::SignalsAreUntracked) {
            draft.track_signals();
        }
        draft.add_signal(SIGNAL_NAME, "", ENTRY_BYTES).expect("the log is short");
        let signal = Entry::Signal { id: call.id, can_start: call.ask.is_some() };
        self.steps.write(&mut draft, vec![signal]);
        Stage::Drafted(Box::new(draft))
    }

    fn commit_signal(&mut self, call: Call, draft: Box<LogDraft>) -> Stage {
        if !self.commit(vec![EngineEvent::Logged(draft)]) {
            return Stage::Sent;
        }
        self.note_stored(call.id);
        Stage::Answered
    }
}
