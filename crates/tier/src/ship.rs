//! Shipping: what a broker journals becomes objects, in order, each created once.
//!
//! Which answers of the store count, and when a broker has lost its log to an heir, is decided in
//! [`danube_core::shipping`]; here the store is asked. A restore begins with a state, which is stored again after so many
//! bytes (the module `base`), and goes on with the objects since. What this leaves to others: the journal, which is cut
//! by [`Cutter`], and what has to be known beside it.
//!
//! Law: what the journal may let go of is in the store; what is called safe can be restored from there.

use crate::away::AwayDisk;
use crate::away::room::{LocalRetention, StoredFile};
use crate::base::{self, Stored};
use crate::cost::Costs;
use crate::inherit::States;
use crate::objects::{Kind, PAUSE, create, entry, log, look, random, seal_up};
use crate::pack::Packer;
use crate::place::Store;
use crate::progress::{Beside, Shipped};
use danube_core::shipping::{Ask, Created, End, Object, Shipper, WriteId};
use danube_store::{Base, Bases, Cut, Cutter, TendError};
use futures::future::BoxFuture;
use object_store::PutPayload;
use object_store::path::Path;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Bytes at which an object is cut though more is there.
const OBJECT_LEN: usize = 4 << 20;
/// How often it is looked for something new.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same while somebody waits for it and other objects are under way, or while much comes.
const HASTE: Duration = Duration::from_millis(100);
/// Bytes after which a restore shall begin later, and the time after which it shall in any case.
const STATE_BYTES: u64 = 256 << 20;
const STATE_AGE: Duration = Duration::from_hours(1);
/// By so many bytes the tail of a log with heirs may be longer than a journal file. An heir takes about 0.4 s for each 100 MB.
const TAIL_BYTES_OVER: u64 = 32 << 20;
/// States that follow the last write at that pace. What is old is told by their times, so without them it would stay.
const IDLE_STATES: u8 = 2;
/// Pause between two looks at what is needed no more: each reads all states of the last hour.
const CLEAN_PAUSE: Duration = Duration::from_mins(10);

/// Why nothing is shipped any more.
#[derive(Debug, thiserror::Error)]
pub enum ShipError {
    /// The log has another owner.
    #[error(
        "another broker has gone on with this log: there is an end to `{0}` that this one has not made"
    )]
    Fenced(Path),
    /// Somebody writes under our name.
    #[error(
        "`{0}` is there and is not ours; two brokers write to one log, or the store mixes up objects"
    )]
    Foreign(Path),
    /// The journal cannot be read.
    #[error("the journal cannot be shipped: {0}")]
    Journal(#[from] TendError),
}

/// What was waited for.
enum Said {
    Created(u64, Created),
    Found(u64, Option<Object>),
}

/// What has come of the work on a state.
enum Work {
    /// A base, and what was known beside it after that.
    Taken(Base, Vec<u8>),
    Stored(Stored),
}

/// An object that is to be begun.
struct Next {
    id: WriteId,
    payload: PutPayload,
    /// The frames that it has, from the first to one past the last, and the bytes journaled before them.
    frames: Option<(u64, u64, u64)>,
    /// It has the last of what was written before this moment.
    until: Option<Instant>,
}

/// An object that is not known to be there.
struct UnderWay {
    payload: PutPayload,
    /// The frame that follows on it.
    end: Option<u64>,
    until: Option<Instant>,
}

/// Ships one log.
pub struct Shipping {
    store: Store,
    run: u64,
    beside: Beside,
    shipper: Shipper,
    packer: Packer,
    next: VecDeque<Next>,
    under_way: BTreeMap<u64, UnderWay>,
    /// Tasks, so that they go on while the next object is cut.
    asked: JoinSet<Said>,
    /// Objects that have frames, each with the first, and the bytes journaled before that.
    begins: VecDeque<(u64, u64, u64)>,
    /// About how many of the bytes journaled are cut.
    bytes_cut: u64,
    /// How many came before the tail: of the newest stored state, and of the one under way.
    tail_from: [u64; 2],
    /// Files that the store has, once that is known.
    there: Option<BTreeSet<Path>>,
    /// Whether a state of this log is there, and the object that has to be there with it. An heir that has not seen the
    /// state has made an end before that object.
    confirmed_by: Option<u64>,
    /// Whether a state is there, and that object is still to be prepared.
    is_confirming: bool,
    /// When it was last looked for what is needed no more.
    cleaned: Instant,
    /// The frame that follows on the last one that was cut. What lies between is in no object: the journal could keep no
    /// more, so only a state from there on is of use.
    cut_end: Option<u64>,
    begins_again: Option<u64>,
    /// Bytes since the last state, and when that was.
    since: (u64, Option<Instant>),
    states_every: u64,
    /// Files that were sealed when the last state was taken, where each is to be followed by one.
    sealed: Option<u64>,
    /// States in a row before which nothing was written.
    idle_states: u8,
    /// The number in the name of the last state.
    last_state: u64,
    states: States,
    state_wanted: mpsc::Receiver<oneshot::Sender<()>>,
    /// Who waits for the state that is next, or under way.
    state_awaited: Option<oneshot::Sender<()>>,
    /// Those that the newest stored state names.
    files: watch::Sender<Vec<StoredFile>>,
    /// How far the objects have the journal, also while no restore could begin.
    journal_end: watch::Sender<u64>,
    shipped: Shipped,
    told: watch::Sender<Shipped>,
    /// Rings when somebody waits for what was written.
    wanted: Arc<Notify>,
    costs: Arc<Costs>,
}

impl Shipping {
    /// Ships to log `run`, which this broker has [begun](crate::begin). `told` hears how far it has come.
    pub fn new(store: Store, run: u64, beside: Beside, told: watch::Sender<Shipped>) -> Shipping {
        let (wanted, state_wanted) = mpsc::channel(1);
        Shipping {
            states: States { store: store.clone(), wanted, deleting: Arc::default() },
            packer: Packer::new(store.clone(), run),
            state_wanted,
            state_awaited: None,
            last_state: 0,
            idle_states: 0,
            store,
            run,
            beside,
            shipper: Shipper::default(),
            next: VecDeque::new(),
            under_way: BTreeMap::new(),
            asked: JoinSet::new(),
            begins: VecDeque::new(),
            bytes_cut: 0,
            tail_from: [0; 2],
            there: None,
            confirmed_by: None,
            is_confirming: false,
            cleaned: Instant::now(),
            cut_end: None,
            begins_again: None,
            since: (0, None),
            states_every: STATE_BYTES,
            sealed: None,
            files: watch::Sender::default(),
            journal_end: watch::Sender::new(0),
            shipped: Shipped::default(),
            told,
            wanted: Arc::new(Notify::new()),
            costs: Arc::default(),
        }
    }

    /// Has a restore begin later after so many bytes.
    #[must_use]
    pub fn with_states_every(self, bytes: u64) -> Shipping {
        Shipping { states_every: bytes, ..self }
    }

    /// Has a restore begin later as soon as a journal file is sealed, and says when that [lags](Shipped::backed_up_at): a
    /// failover copies all that came since.
    #[must_use]
    pub fn with_a_state_for_each_file(self) -> Shipping {
        Shipping { sealed: Some(0), ..self }
    }

    /// Has files leave `disk` that the store has and `retention` does not keep; they are read from there then.
    #[must_use]
    pub fn leaving(
        self,
        disk: Arc<AwayDisk>,
        retention: watch::Receiver<LocalRetention>,
    ) -> Shipping {
        disk.serve_from(self.store.clone());
        // It ends with this.
        tokio::spawn(disk.keep_room(self.files.subscribe(), retention));
        self
    }

    /// To be rung by who waits for what was written.
    pub fn wanted(&self) -> Arc<Notify> {
        Arc::clone(&self.wanted)
    }

    /// For who takes over files of another log.
    pub fn states(&self) -> States {
        self.states.clone()
    }

    /// What topics cost.
    pub fn costs(&self) -> Arc<Costs> {
        Arc::clone(&self.costs)
    }

    /// Ships what `cutter` has, and what comes, until it is dropped or may not go on.
    ///
    /// # Errors
    /// See [`ShipError`]. After [`Fenced`](ShipError::Fenced), whoever waits for the store is left to the next cutter.
    pub async fn run(mut self, mut cutter: Cutter, bases: Bases) -> Result<(), ShipError> {
        let mut interval = tokio::time::interval(INTERVAL);
        let (bases, wanted) = (Arc::new(bases), Arc::clone(&self.wanted));
        let ring = Arc::clone(&wanted);
        cutter.when_wanted(move || ring.notify_one());
        let (mut is_due, mut is_wanted, mut last) = (true, false, Instant::now());
        let mut busy_until = last;
        self.bytes_cut = cutter.bytes_journaled();
        let mut work: Option<BoxFuture<'static, Result<Work, ShipError>>> = None;
        loop {
            // At once where nothing is under way; else what comes meanwhile goes together.
            let is_hasty = is_wanted && (self.under_way.is_empty() || last.elapsed() >= HASTE);
            if (is_due || is_hasty) && self.next.is_empty() && self.shipper.has_room() {
                let is_soon = last.elapsed() < 2 * HASTE;
                (is_wanted, last) = (false, Instant::now());
                let len;
                (cutter, len) = self.cut(cutter).await?;
                is_due = len >= OBJECT_LEN;
                // A stream that is shipped once a second comes in bursts, and is behind by their length too.
                if is_soon && len >= OBJECT_LEN / 2 {
                    busy_until = Instant::now() + INTERVAL;
                }
            }
            while self.shipper.has_room()
                && let Some(next) = self.next.pop_front()
            {
                self.begin(next);
            }
            let tail_max = cutter.file_bytes_max().saturating_add(TAIL_BYTES_OVER);
            let backed_up_at = self.sealed.map(|_| self.tail_from[0].saturating_add(tail_max));
            if std::mem::replace(&mut self.shipped.backed_up_at, backed_up_at) != backed_up_at {
                self.say();
            }
            let sealed = self.sealed.map(|_| cutter.files_sealed());
            if work.is_none() && (self.is_state_due() || sealed != self.sealed) {
                self.sealed = sealed;
                let (bases, beside) = (Arc::clone(&bases), Arc::clone(&self.beside));
                work = Some(Box::pin(async move {
                    // In this order, so that what is beside knows of all that is in the base.
                    let take = move || bases.take().map(|base| (base, beside(true)));
                    let taken = tokio::task::spawn_blocking(take).await;
                    // What panics there is a defect that ends this as well.
                    let (base, beside) = taken.expect("a base is taken")?;
                    Ok(Work::Taken(base, beside.unwrap_or_default()))
                }));
            }
            let (is_idle, may_cut) =
                (work.is_none(), self.next.is_empty() && self.shipper.has_room());
            let working = async {
                match &mut work {
                    Some(work) => work.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Some(said) = self.asked.join_next() => match self.hear(said.expect("a question to the store ends"), &cutter) {
                    Err(fenced @ ShipError::Fenced(_)) => {
                        cutter.hand_over();
                        return Err(fenced);
                    }
                    heard => heard?,
                },
                done = working => {
                    work = self.go_on(done?);
                    is_due |= self.is_confirming || work.is_some();
                }
                Some(asker) = self.state_wanted.recv(), if is_idle => self.state_awaited = Some(asker),
                () = std::future::ready(()), if is_due && may_cut => {}
                () = wanted.notified() => is_wanted = true,
                () = tokio::time::sleep_until(last + HASTE), if is_wanted && last.elapsed() < HASTE => {}
                _ = interval.tick() => is_due = true,
                () = tokio::time::sleep_until(last + HASTE), if last < busy_until && !is_due => is_due = true,
            }
        }
    }

    /// Prepares the next objects; the bytes of frames in them.
    async fn cut(&mut self, mut cutter: Cutter) -> Result<(Cutter, usize), ShipError> {
        let (number, id, now) = (self.shipper.next(), random(), Instant::now());
        let (confirms, beside) = (self.is_confirming, Arc::clone(&self.beside));
        let (before, journaled) = (self.bytes_cut, cutter.bytes_journaled());
        let cut = tokio::task::spawn_blocking(move || {
            let cut = cutter.next(number, id.0, OBJECT_LEN);
            // After the cut, and before it in the store: what it speaks of is known there.
            (cutter, cut, beside(confirms))
        });
        // It is not cancelled.
        let (cutter, cut, beside) = cut.await.expect("cutting a journal ends");
        let cut = cut?;
        if let Some(beside) = beside {
            self.tell(&beside);
        }
        if std::mem::take(&mut self.is_confirming) {
            self.confirmed_by = Some(number);
        }
        let Some(Cut { bytes, begin, end, shares }) = cut else {
            self.nothing_came(now);
            return Ok((cutter, 0));
        };
        if self.cut_end.is_some_and(|end| end < begin) {
            (self.begins_again, self.confirmed_by) = (Some(begin), None);
        }
        self.cut_end = Some(end);
        self.costs.add(&shares);
        let len = bytes.len();
        let until = (len < OBJECT_LEN).then_some(now);
        // What an earlier start has journaled is cut as well, and not counted.
        self.bytes_cut =
            if len < OBJECT_LEN { journaled } else { journaled.min(before + len as u64) };
        let frames = Some((begin, end, before));
        self.next.push_back(Next { id, payload: bytes.into(), frames, until });
        Ok((cutter, len))
    }

    /// Prepares an object that has no frames.
    fn tell(&mut self, beside: &[u8]) {
        let id = random();
        let payload = seal_up(Kind::Beside, id, beside).into();
        self.next.push_back(Next { id, payload, frames: None, until: None });
    }

    /// Everything that was written before `now` is in what is under way or comes next, at the latest.
    fn nothing_came(&mut self, now: Instant) {
        let under_way = self.under_way.values_mut().next_back().map(|last| &mut last.until);
        match self.next.back_mut().map(|next| &mut next.until).or(under_way) {
            Some(until) => *until = Some(now),
            None => {
                self.shipped.safe_at = Some(now);
                self.say();
            }
        }
    }

    /// Tells how far it has come, if a restore could begin.
    fn say(&self) {
        if self.confirmed_by.is_some_and(|number| number <= self.shipper.stored()) {
            self.told.send_replace(self.shipped);
        }
    }

    fn begin(&mut self, Next { id, payload, frames, until }: Next) {
        let number = self.shipper.next();
        self.since.0 += payload.content_length() as u64;
        if let Some((begin, _, bytes)) = frames {
            self.begins.push_back((number, begin, bytes));
        }
        let end = frames.map(|(_, end, _)| end);
        self.under_way.insert(number, UnderWay { payload, end, until });
        let ask = self.shipper.ship(id);
        self.ask(ask, Duration::ZERO);
    }

    fn ask(&mut self, ask: Option<Ask>, after: Duration) {
        let Some(ask) = ask else { return };
        let (Ask::Create(number) | Ask::Look(number)) = ask;
        let Some(UnderWay { payload, .. }) = self.under_way.get(&number) else { return };
        let (store, at, payload) = (self.store.clone(), entry(self.run, number), payload.clone());
        self.asked.spawn(async move {
            // Also a sleep of nothing lasts until the timer's next millisecond.
            if !after.is_zero() {
                tokio::time::sleep(after).await;
            }
            match ask {
                Ask::Create(_) => Said::Created(number, create(&store, &at, payload).await),
                Ask::Look(_) => Said::Found(number, look(&store, &at).await),
            }
        });
    }

    fn hear(&mut self, said: Said, cutter: &Cutter) -> Result<(), ShipError> {
        let (ask, pause) = match said {
            Said::Created(number, said) => (self.shipper.created(number, said), Duration::ZERO),
            Said::Found(number, found) => {
                let pause = if found.is_none() { PAUSE } else { Duration::ZERO };
                (self.shipper.looked(number, found), pause)
            }
        };
        self.ask(ask, pause);
        match self.shipper.end() {
            Some(End::Fenced) => return Err(ShipError::Fenced(log(self.run))),
            Some(End::Foreign(number)) => return Err(ShipError::Foreign(entry(self.run, number))),
            None => {}
        }
        let stored = self.shipper.stored();
        let left = self.under_way.split_off(&(stored + 1));
        for (number, object) in std::mem::replace(&mut self.under_way, left) {
            let UnderWay { payload, end, until } = object;
            self.shipped.objects += 1;
            self.shipped.bytes +=
                payload.content_length() as u64 + self.packer.add(number, &payload);
            self.shipped.end = end.unwrap_or(self.shipped.end);
            self.shipped.safe_at = until.or(self.shipped.safe_at);
        }
        cutter.shipped(self.shipped.end);
        self.journal_end.send_replace(self.shipped.end);
        if self.confirmed_by.is_some_and(|number| number <= stored) {
            cutter.safe(self.shipped.end);
        }
        self.say();
        Ok(())
    }

    fn is_state_due(&self) -> bool {
        let (bytes, at) = self.since;
        self.begins_again.is_some()
            || self.state_awaited.is_some()
            || at.is_none_or(|at| {
                let is_untidy = bytes > 0 || self.idle_states < IDLE_STATES;
                bytes >= self.states_every || (is_untidy && at.elapsed() >= STATE_AGE)
            })
    }

    /// The next part of the work on a state.
    fn go_on(&mut self, done: Work) -> Option<BoxFuture<'static, Result<Work, ShipError>>> {
        match done {
            Work::Taken(base, beside) => {
                while self.begins.get(1).is_some_and(|(_, begin, _)| *begin <= base.lsn) {
                    self.begins.pop_front();
                }
                let next = self.shipper.next();
                let (from, _, bytes) = *self.begins.front().unwrap_or(&(next, 0, self.bytes_cut));
                self.tail_from[1] = bytes;
                self.idle_states =
                    if self.since.0 == 0 { self.idle_states.saturating_add(1) } else { 0 };
                self.since = (0, Some(Instant::now()));
                let there = self.there.take();
                self.last_state = next.max(self.last_state + 1);
                let (name, deleting) =
                    ((self.run, self.last_state), Arc::clone(&self.states.deleting));
                let store = self.store.clone();
                let journal_end = self.journal_end.subscribe();
                let cleans = self.cleaned.elapsed() >= CLEAN_PAUSE;
                self.cleaned = if cleans { Instant::now() } else { self.cleaned };
                Some(Box::pin(async move {
                    let stored =
                        base::store(&store, name, from, beside, base, there, journal_end).await;
                    if cleans && let Ok(_alone) = deleting.try_write() {
                        base::tidy(&store).await;
                    }
                    Ok(Work::Stored(stored))
                }))
            }
            Work::Stored(Stored { there, bytes, lsn, files }) => {
                self.tail_from[0] = self.tail_from[1];
                self.files.send_replace(files);
                self.there = Some(there);
                self.state_awaited.take().map(|asker| asker.send(()));
                // What was sealed before this log began is in no object of it.
                self.shipped.end = self.shipped.end.max(lsn);
                self.shipped.bytes += bytes;
                self.begins_again = self.begins_again.filter(|begin| *begin > lsn);
                self.is_confirming = self.confirmed_by.is_none() && self.begins_again.is_none();
                None
            }
        }
    }
}
