//! Tests of a shared directory that fails, hangs, disappears and returns.

use super::threads::THREADS_MAX;
use super::*;
use crate::objects::{
    ObjectKind, create, download, encode_object, identify_object, log_object_path,
};
use crate::remote_store::RemoteStore;
use danube_core::upload::{CreateOutcome, ObjectContent, WriteId};
use futures::future::join_all;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::watch;

fn root_at(path: &std::path::Path) -> Root {
    Root::new(path.to_str().unwrap())
}

fn store_of(root: Root) -> RemoteStore {
    Arc::new(DirectoryStore::new(root))
}

fn claim(id: u128) -> Vec<u8> {
    encode_object(ObjectKind::Claim, WriteId(id), b"{}")
}

/// Records each directory that `root` syncs, and fails the first `failures` syncs.
fn record_syncs(root: &mut Root, failures: usize) -> watch::Receiver<Vec<PathBuf>> {
    let (tx, rx) = watch::channel(Vec::new());
    root.sync_directory = Box::new(move |directory| {
        tx.send_modify(|synced| synced.push(directory.to_owned()));
        if tx.borrow().len() <= failures {
            Err(std::io::Error::other("input/output error"))
        } else {
            Ok(())
        }
    });
    rx
}

#[tokio::test]
async fn object_found_after_an_unclear_create_counts_only_once_its_directories_are_synced() {
    let dir = tempfile::tempdir().unwrap();
    let mut root = root_at(dir.path());
    let synced = record_syncs(&mut root, 2);
    let store = store_of(root);
    let at = log_object_path(1, 0);
    // The state that a create leaves when the sync of the directory fails.
    let generation = dir.path().join("log/0000000001");
    fs::create_dir_all(&generation).unwrap();
    fs::write(dir.path().join(at.as_ref()), claim(7)).unwrap();
    let own = Some(ObjectContent::Batch(WriteId(7)));
    assert_eq!(identify_object(&store, &at).await, own);
    assert!(synced.borrow().is_empty(), "a store that only reads syncs nothing");

    assert_eq!(create(&store, &at, claim(7).into()).await, CreateOutcome::Exists);
    assert_eq!(identify_object(&store, &at).await, own);
    let attempts = [&*generation, &generation, &generation, &dir.path().join("log"), dir.path()];
    assert_eq!(*synced.borrow(), attempts);
}

#[tokio::test]
async fn write_after_a_failed_one_syncs_the_ancestors() {
    let dir = tempfile::tempdir().unwrap();
    let mut root = root_at(dir.path());
    let synced = record_syncs(&mut root, 1);
    let store = store_of(root);
    let at = Path::from("data/1");
    let data = dir.path().join("data");
    fs::write(&data, "in the way").unwrap();
    store.put(&at, "x".into()).await.unwrap_err();
    fs::remove_file(&data).unwrap();
    let error = store.put(&at, "x".into()).await.unwrap_err().to_string();
    assert!(error.contains("is not durable: input/output error"), "{error}");
    for _ in 0..2 {
        store.put(&at, "x".into()).await.unwrap();
    }
    assert_eq!(*synced.borrow(), [&*data, &data, dir.path()]);
}

#[tokio::test]
async fn hung_calls_time_out_and_are_bounded_across_stores() {
    let dir = tempfile::tempdir().unwrap();
    let server = Arc::new(tokio::sync::RwLock::new(()));
    let started = Arc::new(AtomicUsize::new(0));
    let outage = server.write().await;
    while started.load(SeqCst) < THREADS_MAX {
        let calls = (0..3 * THREADS_MAX).map(|_| {
            let server = server.clone();
            let started = started.clone();
            let mut root = root_at(dir.path());
            root.threads.timeout = Duration::from_millis(200);
            let hang = move |_: &Root, _: &LocalFileSystem| {
                started.fetch_add(1, SeqCst);
                drop(server.blocking_read());
                Ok(())
            };
            async move { Arc::new(root).run(0, hang).await.unwrap_err().to_string() }
        });
        assert!(join_all(calls).await.iter().all(|error| error.contains("timed out")));
    }
    assert_eq!(started.load(SeqCst), THREADS_MAX);
    drop(outage);
    store_of(root_at(dir.path())).put(&"back".into(), "x".into()).await.unwrap();
}

#[tokio::test]
async fn remounted_volume_is_accepted_and_any_other_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mount = dir.path().join("mount");
    fs::create_dir(&mount).unwrap();
    let writer = store_of(root_at(&mount));
    let reader = store_of(root_at(&mount));
    let first = log_object_path(1, 0);
    let next = log_object_path(1, 1);
    writer.put(&first, claim(7).into()).await.unwrap();
    reader.head(&first).await.unwrap();
    let refusal = async || writer.put(&next, "x".into()).await.unwrap_err().to_string();

    fs::rename(&mount, dir.path().join("unmounted")).unwrap();
    assert!(refusal().await.contains("no such directory") && !mount.exists());
    fs::create_dir(&mount).unwrap();
    assert!(refusal().await.contains("without this log"));
    assert!(matches!(reader.head(&first).await, Err(Error::Generic { .. })), "not `NotFound`");
    assert!(writer.list(None).next().await.unwrap().is_err());
    assert_eq!(fs::read_dir(&mount).unwrap().count(), 0);

    fs::create_dir_all(mount.join("log/0000000001")).unwrap();
    fs::write(mount.join(first.as_ref()), claim(8)).unwrap();
    assert!(refusal().await.contains("without this log"), "this is another broker's log");
    fs::write(mount.join(first.as_ref()), claim(7)).unwrap();
    writer.put(&next, "x".into()).await.unwrap();
    reader.head(&next).await.unwrap();
}

#[tokio::test]
async fn objects_and_listings_that_need_several_operations_are_complete() {
    let dir = tempfile::tempdir().unwrap();
    let local = tempfile::tempdir().unwrap();
    let store = store_of(root_at(dir.path()));
    let at = Path::from("data/1");
    let content = (0..=250).collect::<Vec<u8>>().repeat(70_000);
    let mut upload = store.put_multipart(&at).await.unwrap();
    for part in content.chunks(8 << 20) {
        upload.put_part(part.to_vec().into()).await.unwrap();
    }
    upload.complete().await.unwrap();
    assert!(store.get_range(&at, 5..5 << 20).await.unwrap() == content[5..5 << 20]);
    let copy = local.path().join("copy");
    assert_eq!(download(&store, &at, &copy).await.unwrap(), content.len() as u64);
    assert!(fs::read(&copy).unwrap() == content);

    for name in 0..LIST_OBJECTS {
        fs::write(dir.path().join(name.to_string()), "").unwrap();
    }
    assert_eq!(store.list(None).try_collect::<Vec<_>>().await.unwrap().len(), LIST_OBJECTS + 1);
    assert_eq!(store.get(&"0".into()).await.unwrap().bytes().await.unwrap(), "");
    assert_eq!(download(&store, &"0".into(), &copy).await.unwrap(), 0);
}
