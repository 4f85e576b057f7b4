//! End-to-end tests of uploading a log, losing its machine and restoring it on another.

use async_trait::async_trait;
use bytes::Bytes;
use danube_core::intent::Persistence;
use danube_core::{Epoch, Incarnation, Offset, TopicId, WalSyncMode};
use danube_store::disk::OsDisk;
use danube_store::{AppendError, ReadLimit, Store, StoreOptions, TopicLog};
use danube_tier::{
    AwayDisk, LocalRetention, Owner, OwnerError, Place, RestoreError, ShipError, Shipped, Shipping,
    begin, restore,
};
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::path::Path as Name;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as Answer,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

/// Generous timeout, so that the tests pass on slow machines.
const PATIENCE: Duration = Duration::from_mins(1);
const ALL: ReadLimit = ReadLimit { records_max: usize::MAX, bytes_max: usize::MAX };

fn dir() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

/// Opens `dir` as remote storage and returns its URL and client.
fn place(dir: &Path) -> (String, danube_tier::Store) {
    let place = Place::parse(&format!("file://{}", dir.display()), BTreeMap::new());
    let place = place.expect("it can be one");
    (place.to_string(), place.open().expect("it is there"))
}

/// Opens a local log with small journal files, so that compaction has work to do.
fn open(dir: &Path, start: u32) -> Store {
    open_holding(dir, start, usize::MAX)
}

/// Opens a local log that keeps at most `held` journal files waiting for upload.
fn open_holding(dir: &Path, start: u32, held: usize) -> Store {
    let mut options = StoreOptions::new(dir, Incarnation(start));
    options.file_bytes_max = 64 << 10;
    options.journal_files_held_max = held;
    Store::open(options, &mut |_| {}).expect("opens")
}

/// Opens a restored log whose older segments are still offloaded to `store`.
fn open_restored(dir: &Path, start: u32, store: &danube_tier::Store) -> Store {
    let disk = AwayDisk::new(Arc::new(OsDisk), tokio::runtime::Handle::current());
    disk.serve_from(Arc::clone(store));
    let mut options = StoreOptions::new(dir, Incarnation(start));
    options.file_bytes_max = 64 << 10;
    Store::open_on(Arc::new(disk), options, &mut |_| {}).expect("opens")
}

async fn publish(log: &TopicLog, text: String) {
    let (tell, answer) = oneshot::channel();
    log.append(vec![Bytes::from(text)], WalSyncMode::OsCacheFlush, |done| {
        tell.send(done).expect("the receiver is alive");
    });
    answer.await.expect("an answer").expect("it is written");
}

async fn texts(log: &TopicLog) -> Vec<String> {
    let (mut texts, mut next) = (Vec::new(), log.bounds().start);
    while next < log.bounds().next {
        let (tell, answer) = oneshot::channel();
        log.read(next, ALL, |read| assert!(tell.send(read).is_ok(), "the receiver is alive"));
        let read = answer.await.expect("an answer").expect("it reads");
        let records = read.records.iter();
        texts.extend(records.map(|(_, text)| String::from_utf8_lossy(text).into_owned()));
        next = read.next;
    }
    texts
}

/// Starts uploading the journal of `from` to `generation`, with a remote checkpoint each `every`
/// bytes.
fn ship(
    from: &Store,
    to: &danube_tier::Store,
    run: u64,
    every: u64,
) -> (JoinHandle<Result<(), ShipError>>, watch::Receiver<Shipped>) {
    let (tell, told) = watch::channel(Shipped::default());
    let known = Arc::new(AtomicU32::new(0));
    let beside = move |in_any_case: bool| {
        let count = known.fetch_add(1, Relaxed);
        (in_any_case || count == 0).then(|| format!("log {run}, {count}").into_bytes())
    };
    let shipping = Shipping::new(Arc::clone(to), run, Arc::new(beside), tell);
    let shipping = shipping.with_states_every(every);
    (tokio::spawn(shipping.run(from.cutter(), from.bases())), told)
}

async fn arrived(told: &mut watch::Receiver<Shipped>, end: u64) {
    let stored = told.wait_for(|shipped| shipped.end >= end);
    tokio::time::timeout(PATIENCE, stored).await.expect("in time").expect("it ships");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_outlives_its_machine_and_its_old_owner_hears_of_it() {
    let (here, there, shared) = (dir(), dir(), dir());
    let (at, shared) = place(shared.path());
    let old = open(here.path(), 1);
    let log = old.topic(TopicId(1), Epoch(1));
    let mut all: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    for text in &all {
        publish(&log, text.clone()).await;
    }
    let run = begin(&shared, &at, here.path(), 1).await.expect("there is no other");
    let (shipping, mut told) = ship(&old, &shared, run, u64::MAX);
    all.push("after the first state".to_owned());
    publish(&log, all[50].clone()).await;
    arrived(&mut told, 51).await;

    let alive = restore(&shared, &at, there.path(), Owner::Gone, |_| None, |_| {}).await;
    assert!(matches!(alive, Err(RestoreError::Alive { .. })), "it wrote a moment ago");
    let copy = dir();
    restore(&shared, &at, copy.path(), Owner::Stays, |_| None, |_| {})
        .await
        .expect("it was shipped");
    assert_eq!(texts(&open(copy.path(), 2).topic(TopicId(1), Epoch(2))).await, all);
    publish(&log, "after the copy".to_owned()).await;
    all.push("after the copy".to_owned());
    arrived(&mut told, 52).await;

    let found = restore(&shared, &at, there.path(), Owner::Ended, |_| None, |_| {}).await;
    let found = found.expect("it was shipped");
    assert_eq!(found.last_start, Incarnation(1));
    assert!(found.beside.starts_with(b"log 1, "), "{:?}", found.beside);
    let new = open_restored(there.path(), 2, &shared);
    assert_eq!(texts(&new.topic(TopicId(1), Epoch(2))).await, all);
    // The old owner is still running and finds that it is fenced.
    publish(&log, "late".to_owned()).await;
    let ended = tokio::time::timeout(PATIENCE, shipping).await.expect("in time").expect("no panic");
    assert!(matches!(ended, Err(ShipError::Fenced(_))), "{ended:?}");
    // Only the new owner can begin a generation: neither the restarted old owner nor an unrelated
    // broker can.
    assert_eq!(begin(&shared, &at, there.path(), 2).await.expect("it has the log"), run + 1);
    for other in [here.path(), dir().path()] {
        let refused = begin(&shared, &at, other, 3).await.expect_err("it is another's");
        assert!(matches!(refused, OwnerError::Taken { .. }), "{refused}");
    }
    assert_eq!(begin(&shared, &at, there.path(), 4).await.expect("it has the log"), run + 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_finds_all_whatever_was_sealed_and_compacted_meanwhile() {
    let (here, there, shared) = (dir(), dir(), dir());
    let (at, shared) = place(shared.path());
    let store = open(here.path(), 1);
    let mut all: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    // Two generations, as after a broker restart.
    for start in 1..=2 {
        let run = begin(&shared, &at, here.path(), 1).await.expect("it is its own");
        let (shipping, mut told) = ship(&store, &shared, run, 200_000);
        for number in 0..900 {
            let topic = 1 + number % 7;
            let text = format!("{start} {number} {}", "x".repeat(900));
            publish(&store.topic(TopicId(topic), Epoch(1)), text.clone()).await;
            all.entry(topic).or_default().push(text);
            if number % 300 == 299 {
                store.tend().expect("tends");
                arrived(&mut told, store.stats().frames).await;
            }
        }
        shipping.abort();
        let _ = shipping.await;
    }
    assert!(store.stats().files_sealed > 5);
    // A restarted broker does not upload existing segments again.
    let mut bytes = u64::MAX;
    for _ in 3..=4 {
        store.tend().expect("tends");
        let run = begin(&shared, &at, here.path(), 1).await.expect("it is its own");
        let (shipping, mut told) = ship(&store, &shared, run, u64::MAX);
        told.wait_for(|shipped| shipped.safe_at.is_some()).await.expect("it ships");
        bytes = told.borrow().bytes;
        shipping.abort();
        let _ = shipping.await;
    }
    let kept = store.stats().segment_bytes;
    assert!(kept > 500_000 && bytes < kept / 2, "{bytes} of {kept}");
    let found = restore(&shared, &at, there.path(), Owner::Ended, |_| None, |_| {})
        .await
        .expect("restores");
    assert!(found.beside.starts_with(b"log 4, "), "{:?}", found.beside);
    let new = open_restored(there.path(), 2, &shared);
    for (topic, written) in all {
        let log = new.topic(TopicId(topic), Epoch(2));
        assert_eq!(log.bounds().start, Offset(0));
        assert!(texts(&log).await == written, "topic {topic}");
    }
}

#[tokio::test]
async fn where_nothing_was_shipped_nothing_is_restored() {
    let (there, shared) = (dir(), dir());
    let (at, shared) = place(shared.path());
    let none = restore(&shared, &at, there.path(), Owner::Gone, |_| None, |_| {}).await;
    assert!(matches!(none, Err(RestoreError::Nothing(place)) if place == at));
}

/// An object store that blocks writes below a prefix while it is closed, and counts the blocked
/// requests.
#[derive(Debug)]
struct Gated {
    store: InMemory,
    prefix: &'static str,
    is_open: watch::Sender<bool>,
    waiting: watch::Sender<usize>,
}

impl Gated {
    fn open(prefix: &'static str) -> Arc<Gated> {
        let (is_open, waiting) = (watch::Sender::new(true), watch::Sender::new(0));
        Arc::new(Gated { store: InMemory::new(), prefix, is_open, waiting })
    }
}

impl std::fmt::Display for Gated {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("gated")
    }
}

#[async_trait]
impl ObjectStore for Gated {
    async fn put_opts(&self, at: &Name, bytes: PutPayload, how: PutOptions) -> Answer<PutResult> {
        if !*self.is_open.borrow() && at.as_ref().starts_with(self.prefix) {
            self.waiting.send_modify(|waiting| *waiting += 1);
            self.is_open.subscribe().wait_for(|open| *open).await.expect("it is there");
        }
        self.store.put_opts(at, bytes, how).await
    }

    async fn put_multipart_opts(
        &self,
        at: &Name,
        how: PutMultipartOptions,
    ) -> Answer<Box<dyn MultipartUpload>> {
        self.store.put_multipart_opts(at, how).await
    }

    async fn get_opts(&self, at: &Name, how: GetOptions) -> Answer<GetResult> {
        self.store.get_opts(at, how).await
    }

    fn delete_stream(
        &self,
        objects: BoxStream<'static, Answer<Name>>,
    ) -> BoxStream<'static, Answer<Name>> {
        self.store.delete_stream(objects)
    }

    fn list(&self, prefix: Option<&Name>) -> BoxStream<'static, Answer<ObjectMeta>> {
        self.store.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Name>) -> Answer<ListResult> {
        self.store.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Name, to: &Name, how: CopyOptions) -> Answer<()> {
        self.store.copy_opts(from, to, how).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_journal_that_could_not_wait_for_the_store_is_restored_as_well() {
    let (here, there) = (dir(), dir());
    let gated = Gated::open("log/");
    let store: danube_tier::Store = Arc::clone(&gated) as _;
    let log = open_holding(here.path(), 1, 2);
    let topic = log.topic(TopicId(1), Epoch(1));
    let run = begin(&store, "gated", here.path(), 1).await.expect("there is no other");
    let (_shipping, mut told) = ship(&log, &store, run, u64::MAX);
    let mut all = Vec::new();
    let mut write = async |count: usize| {
        for _ in 0..count {
            let text = format!("{} {}", all.len(), "x".repeat(900));
            publish(&topic, text.clone()).await;
            all.push(text);
        }
    };
    write(300).await;
    arrived(&mut told, 300).await;
    gated.is_open.send_replace(false);
    // Reach the limit of uploads in flight, with one more chunk queued.
    for waiting in 1..=4 {
        write(1).await;
        let begun = gated.waiting.subscribe().wait_for(|now| *now >= waiting).await.map(|now| *now);
        begun.expect("it is there");
    }
    // Write more than the journal retains for the uploader.
    write(900).await;
    log.tend().expect("tends");
    assert!(log.stats().files_sealed > 6);
    gated.is_open.send_replace(true);
    write(100).await;
    arrived(&mut told, 1304).await;
    restore(&store, "gated", there.path(), Owner::Ended, |_| None, |_| {}).await.expect("restores");
    let new = open_restored(there.path(), 2, &store);
    assert!(texts(&new.topic(TopicId(1), Epoch(2))).await == all);
    let states = store.list(Some(&Name::from("state"))).count().await;
    assert!(states > 1, "a new checkpoint covers the frames that were never uploaded as chunks");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_with_heirs_is_backed_up_while_its_states_lag_behind_its_objects() {
    let (here, gated) = (dir(), Gated::open("state/"));
    let store: danube_tier::Store = Arc::clone(&gated) as _;
    let log = open(here.path(), 1);
    let topic = log.topic(TopicId(1), Epoch(1));
    let run = begin(&store, "gated", here.path(), 1).await.expect("there is no other");
    let (tell, mut told) = watch::channel(Shipped::default());
    let shipping = Shipping::new(store, run, Arc::new(|_| Some(Vec::new())), tell);
    tokio::spawn(shipping.with_a_state_for_each_file().run(log.cutter(), log.bases()));
    publish(&topic, "first".to_owned()).await;
    arrived(&mut told, 1).await;
    gated.is_open.send_replace(false);
    let is_backed_up = |it: &Shipped| it.backed_up_at.is_some_and(|at| log.bytes_journaled() >= at);
    for (mebibytes, end, expected) in [(30, 31, false), (4, 35, true)] {
        for _ in 0..mebibytes {
            publish(&topic, "x".repeat(1 << 20)).await;
        }
        arrived(&mut told, end).await;
        assert_eq!(is_backed_up(&told.borrow()), expected, "with {end} messages");
    }
    gated.is_open.send_replace(true);
    let relieved = tokio::time::timeout(PATIENCE, told.wait_for(|it| !is_backed_up(it))).await;
    assert!(matches!(relieved, Ok(Ok(_))), "the checkpoints catch up");
}

#[tokio::test(flavor = "multi_thread")]
async fn history_that_left_the_disk_is_read_compacted_and_restored_as_if_it_had_not() {
    let (here, there, shared) = (dir(), dir(), dir());
    let (at, shared) = place(shared.path());
    let disk = Arc::new(AwayDisk::new(Arc::new(OsDisk), tokio::runtime::Handle::current()));
    let open_here = |start| {
        let mut options = StoreOptions::new(here.path(), Incarnation(start));
        options.file_bytes_max = 64 << 10;
        Store::open_on(Arc::clone(&disk) as _, options, &mut |_| {}).expect("opens")
    };
    let mut all: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for start in 1..=3 {
        let store = open_here(start);
        let run = begin(&shared, &at, here.path(), 1).await.expect("it is its own");
        let (tell, mut told) = watch::channel(Shipped::default());
        let shipping = Shipping::new(Arc::clone(&shared), run, Arc::new(|_| Some(vec![])), tell);
        let (_says, retention) =
            watch::channel(LocalRetention { bytes_max: Some(100_000), since: None });
        let shipping = shipping.with_states_every(200_000).leaving(Arc::clone(&disk), retention);
        let shipping = tokio::spawn(shipping.run(store.cutter(), store.bases()));
        for number in 0..900 {
            let topic = 1 + number % 7;
            let text = format!("{start} {number} {}", "x".repeat(900));
            publish(&store.topic(TopicId(topic), Epoch(1)), text.clone()).await;
            all.entry(topic).or_default().push(text);
            if number % 300 == 299 {
                store.tend().expect("tends");
                arrived(&mut told, store.sync().expect("it is durable")).await;
            }
        }
        for (topic, written) in &all {
            let log = store.topic(TopicId(*topic), Epoch(1));
            assert!(texts(&log).await == *written, "start {start}, topic {topic}");
        }
        shipping.abort();
        let _ = shipping.await;
        store.close().expect("closes");
    }
    let names = std::fs::read_dir(here.path()).expect("lists").flatten().map(|it| it.path());
    let away = names.filter(|path| path.extension().is_some_and(|end| end == "away")).count();
    assert!(away > 0);
    restore(&shared, &at, there.path(), Owner::Ended, |_| None, |_| {}).await.expect("restores");
    let new = open_restored(there.path(), 9, &shared);
    for (topic, written) in all {
        assert!(texts(&new.topic(TopicId(topic), Epoch(2))).await == written, "topic {topic}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_file_of_an_idle_log_leaves_the_disk_once_it_is_closed_and_old() {
    /// A fixed clock, so that all messages have the same timestamp.
    #[derive(Debug)]
    struct Noon;
    impl danube_store::Clock for Noon {
        fn wall(&self) -> danube_core::WallMs {
            danube_core::WallMs(12)
        }
        fn tick(&self) -> danube_core::Tick {
            danube_core::Tick(0)
        }
    }
    let (here, shared) = (dir(), dir());
    let (at, shared) = place(shared.path());
    let disk = Arc::new(AwayDisk::new(Arc::new(OsDisk), tokio::runtime::Handle::current()));
    let options =
        StoreOptions { clock: Arc::new(Noon), ..StoreOptions::new(here.path(), Incarnation(1)) };
    let store = Store::open_on(Arc::clone(&disk) as _, options, &mut |_| {}).expect("opens");
    let run = begin(&shared, &at, here.path(), 1).await.expect("it is its own");
    let (tell, mut told) = watch::channel(Shipped::default());
    let (says, retention) = watch::channel(LocalRetention::default());
    let shipping = Shipping::new(shared, run, Arc::new(|_| Some(vec![])), tell);
    let shipping = shipping.leaving(Arc::clone(&disk), retention);
    let states = shipping.states();
    let _shipping = tokio::spawn(shipping.run(store.cutter(), store.bases()));
    let log = store.topic(TopicId(1), Epoch(1));
    publish(&log, "only".into()).await;
    arrived(&mut told, 1).await;
    store.rotate();
    store.settle();
    let begun = std::time::Instant::now();
    let is_patient = || assert!(begun.elapsed().as_secs() < 60, "timed out");
    while store.stats().files_sealed == 0 {
        store.tend().expect("tends");
        is_patient();
    }
    let newest: Vec<_> =
        store.bases().take().expect("taken").newest.values().map(|it| it.0).collect();
    assert_eq!(newest, [12]);
    states.refresh();
    for (since, away) in [(Some(13), 1), (None, 0)] {
        says.send_replace(LocalRetention {
            bytes_max: None,
            since: since.map(danube_core::WallMs),
        });
        while disk.count(here.path()).expect("lists") != away {
            tokio::task::yield_now().await;
            is_patient();
        }
        assert_eq!(texts(&log).await, ["only"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_is_lost_while_it_ships_its_journal_anew_takes_nothing_along() {
    let (here, there, gated) = (dir(), dir(), Gated::open("log/"));
    let store: danube_tier::Store = Arc::clone(&gated) as _;
    let log = open(here.path(), 1);
    let topic = log.topic(TopicId(1), Epoch(1));
    let run = begin(&store, "gated", here.path(), 1).await.expect("there is no other");
    let (shipping, mut told) = ship(&log, &store, run, u64::MAX);
    publish(&topic, "safe".into()).await;
    arrived(&mut told, 1).await;
    shipping.abort();
    let _ = shipping.await;
    // Block the new generation's WAL chunks; its first checkpoint must not be uploaded ahead of
    // them.
    let run = begin(&store, "gated", here.path(), 1).await.expect("it is its own");
    gated.is_open.send_replace(false);
    let (shipping, _told) = ship(&log, &store, run, u64::MAX);
    for waiting in 2..=4 {
        gated.waiting.subscribe().wait_for(|now| *now >= waiting).await.expect("it is there");
        publish(&topic, "never shipped".into()).await;
    }
    shipping.abort();
    let _ = shipping.await;
    gated.is_open.send_replace(true);
    restore(&store, "gated", there.path(), Owner::Ended, |_| None, |_| {}).await.expect("restores");
    let new = open_restored(there.path(), 2, &store);
    assert_eq!(texts(&new.topic(TopicId(1), Epoch(2))).await, ["safe"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_fence_the_next_log_acknowledges_what_waited_but_not_of_topics_that_failed_over() {
    let (here, there, shared) = (dir(), dir(), dir());
    let (at, shared) = place(shared.path());
    let log = open(here.path(), 1);
    let run = begin(&shared, &at, here.path(), 1).await.expect("there is no other");
    let (shipping, mut told) = ship(&log, &shared, run, u64::MAX);
    told.wait_for(|shipped| shipped.safe_at.is_some()).await.expect("it ships");
    restore(&shared, &at, there.path(), Owner::Ended, |_| None, |_| {}).await.expect("restores");
    let [stays, goes] = [1, 2].map(|id| {
        let (topic, (tell, answer)) = (log.topic(TopicId(id), Epoch(1)), oneshot::channel());
        topic.set_persistence(Persistence::Tier);
        topic.append(vec!["late".into()], WalSyncMode::FsyncBatch, |done| drop(tell.send(done)));
        answer
    });
    assert!(matches!(shipping.await, Ok(Err(ShipError::Fenced(_)))));
    log.settle();
    log.topic(TopicId(2), Epoch(2));
    let run = begin(&shared, &at, here.path(), 1).await.expect("it is its own");
    let _shipping = ship(&log, &shared, run, u64::MAX);
    assert!(matches!(stays.await, Ok(Ok(_))));
    assert!(matches!(goes.await, Ok(Err(AppendError::Fenced { .. }))));
}

#[tokio::test]
async fn a_broker_that_died_between_the_directory_of_a_log_and_its_claim_begins_again() {
    let (shared, home) = (dir(), dir());
    let (name, store) = place(shared.path());
    for run in 1..=2 {
        std::fs::create_dir_all(shared.path().join(format!("log/{run:010}"))).expect("made");
        assert_eq!(begin(&store, &name, home.path(), 0).await.expect("it is its own"), run);
    }
}
