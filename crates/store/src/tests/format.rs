//! Golden-file tests of the journal format: files from any earlier build of this format must open.

use super::failing_disk::FailingDisk;
use super::*;
use crate::{PendingAppends, RecordBatchBuilder};
use danube_core::ProducerId;
use danube_core::delivery::progress::Progress;
use danube_core::sequence::BatchOrigin;
use expect_test::expect_file;
use std::fmt::Write as _;
use std::sync::Arc;

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.chunks(16).fold(String::new(), |mut text, line| {
        for byte in line {
            write!(text, "{byte:02x} ").expect("writes to a string");
        }
        text.truncate(text.trim_end().len());
        text + "\n"
    })
}

fn unhex(text: &str) -> Vec<u8> {
    text.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).expect("hex")).collect()
}

#[test]
fn journal_bytes_match_the_golden_file() {
    let dir = tempfile::tempdir().expect("directory");
    let options = StoreOptions { incarnation: Incarnation(7), ..options(dir.path()) };
    // This disk reports no boot id, which keeps the file header deterministic.
    let disk = Arc::new(FailingDisk::default());
    let store = Store::open_on(disk, options, &mut |_| {}).expect("opens");
    let log = store.topic(TopicId(5), Epoch(3));
    put(&log, "zero");
    let records = vec![Bytes::from_static(b"one"), Bytes::new()];
    wait(&start_append(&log, records, WalSyncMode::FsyncBatch)).expect("appends");
    record(&log, 8, ProgressStep::Moved { cursor: Offset(1) }).expect("records");
    record(&log, 8, ProgressStep::Finished { first: Offset(2), end: Offset(3) }).expect("records");
    let offset = Offset(1);
    let reason = "no".to_owned();
    record(&log, 8, ProgressStep::Failed { offset, attempt: 2, blocked: true, reason })
        .expect("records");
    let records = vec![Bytes::from_static(b"mine")];
    let producer = ProducerId(77);
    open_producer(&log, producer);
    let origin = BatchOrigin { producer, epoch: 1, after: 0, first_sequence: 500, checksum: None };
    let mut batch = RecordBatchBuilder::with_origin(origin, 0, 0);
    batch.push(|out| out.extend_from_slice(b"mine"));
    let batch = batch.build().expect("has a record");
    log.append_batch(batch, WalSyncMode::OsCacheFlush, &mut PendingAppends::default(), |_| {});
    let moved = ProgressRecord {
        subscription: SubscriptionId(9),
        step: ProgressStep::Moved { cursor: Offset(3) },
    };
    let also = vec![(log.clone(), vec![moved])];
    topic(&store, 7).append_with(records, also, WalSyncMode::OsCacheFlush, |_| {});
    put(&topic(&store, 6), "soon gone");
    store.delete_topic(TopicId(6));
    store.close().expect("closes");
    let bytes = fs::read(&journal_files(dir.path())[0]).expect("reads");
    expect_file!["testdata/journal.hex"].assert_eq(&hex(&bytes));
}

#[test]
fn the_golden_journal_opens() {
    let dir = tempfile::tempdir().expect("directory");
    let bytes = unhex(include_str!("testdata/journal.hex"));
    fs::write(dir.path().join("journal-00000000000000000000.log"), bytes).expect("writes");
    let store = open(dir.path());
    let log = store.topic(TopicId(5), Epoch(3));
    assert_eq!(texts(&log), ["zero", "one", "", "mine"]);
    assert_eq!(log.sequences().last(ProducerId(77)), Some((500, Offset(3))));
    assert_eq!(texts(&topic(&store, 7)), ["mine"]);
    assert_eq!(log.subscription(SubscriptionId(9), Offset(0)), Progress::at(Offset(3)));
    let mut progress = Progress::at(Offset(1));
    progress.apply(&ProgressStep::Finished { first: Offset(2), end: Offset(3) });
    let offset = Offset(1);
    let reason = "no".to_owned();
    progress.apply(&ProgressStep::Failed { offset, attempt: 2, blocked: true, reason });
    assert_eq!(log.subscription(SubscriptionId(8), Offset(0)), progress);
    assert_eq!(store.stats().topics, 2, "the third one is deleted");
}
