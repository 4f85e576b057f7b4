//! Where a restore begins: the files of a log, and a state that names them. And what may go because of it.
//!
//! Law: a state is stored once all that it names is there. What no state names is deleted, once that has been so for a
//! while: somebody may still read by an earlier one.

use crate::away::room::StoredFile;
use crate::objects::{
    DATA, Kind, LOGS, PACKS, PAUSE, STATES, State, data, entry, open, put, random, seal_up, state,
    state_of,
};
use crate::pack;
use crate::place::Store;
use danube_core::WallMs;
use danube_store::{Base, BaseFile};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, MultipartUpload, ObjectMeta, ObjectStoreExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;

/// Files that are under way at a time, and the bytes of a part of one.
const FILES: usize = 2;
const PART: usize = 8 << 20;
/// How long what nobody names any more stays.
pub(crate) const GRACE: Duration = Duration::from_hours(1);

/// What has come of it.
pub(crate) struct Stored {
    /// Files that the store has.
    pub there: BTreeSet<Path>,
    /// Bytes that were written.
    pub bytes: u64,
    /// Log sequence number of the first frame that is not in these files.
    pub lsn: u64,
    pub files: Vec<StoredFile>,
}

/// Stores the files of `base` that are not `there`, then the state of log `run` before its object `next`. It goes on
/// until that is done, whatever the store says. A broker that has just begun does not know what is there.
/// `journal_end` tells how far the objects of that log have the journal.
pub(crate) async fn store(
    store: &Store,
    (run, next): (u64, u64),
    from: u64,
    beside: Vec<u8>,
    base: Base,
    there: Option<BTreeSet<Path>>,
    mut journal_end: watch::Receiver<u64>,
) -> Stored {
    let has_inherited = |there: &BTreeSet<Path>| {
        base.files.iter().any(|it| it.is_inherited() && !there.contains(&data(it)))
    };
    let there = match there.filter(|there| !has_inherited(there)) {
        Some(there) => there,
        None => whole(store, &base.files).await,
    };
    let missing = base.files.iter().filter(|file| !there.contains(&data(file))).cloned();
    let missing: Vec<BaseFile> = missing.collect();
    let mut bytes = missing.iter().map(|file| file.len).sum();
    let files = futures::stream::iter(missing).map(|file| async move {
        while let Err(error) = upload(store, &file).await {
            tracing::warn!(at = %data(&file), %error, "a file of the log cannot be stored yet");
            tokio::time::sleep(PAUSE).await;
        }
    });
    files.buffer_unordered(FILES).collect::<()>().await;
    let files = base.files.iter().map(|file| (file.number, data(file).to_string())).collect();
    let named: BTreeSet<Path> = base.files.iter().map(data).collect();
    let state =
        State { from, files, checkpoint: base.checkpoint.clone().into(), beside: beside.into() };
    let (lsn, end) = (base.lsn, base.end);
    let stored = |file: &BaseFile| StoredFile {
        path: file.path.clone(),
        object: data(file).to_string(),
        len: file.len,
        newest: base.newest.get(&file.number).copied().unwrap_or(WallMs(0)),
    };
    let here = base.files.iter().map(stored).collect();
    drop(base);
    // A restore takes the newest state, and nothing of an earlier log. One that came before the journal that it goes on with
    // would hide what an earlier log has acknowledged.
    let _ = journal_end.wait_for(|stored| lsn.max(*stored) >= end).await;
    let (id, at) = (random(), self::state(run, next));
    let state = seal_up(Kind::State, id, &state.encode());
    bytes += state.len() as u64;
    // No other has this name: it has the number of this log, and one that is above those of its earlier states.
    put(store, &at, id, state.into()).await;
    Stored { there: named, bytes, lsn, files: here }
}

/// Which of these files the store has, in their whole length.
async fn whole(store: &Store, files: &[BaseFile]) -> BTreeSet<Path> {
    let wanted: BTreeMap<Path, u64> = files.iter().map(|file| (data(file), file.len)).collect();
    loop {
        let listed = store.list(Some(&Path::from(DATA))).try_filter_map(|object| {
            let is_whole = wanted.get(&object.location) == Some(&object.size);
            std::future::ready(Ok(is_whole.then_some(object.location)))
        });
        match listed.try_collect().await {
            Ok(there) => return there,
            Err(error) => tracing::warn!(%error, "a store does not say yet which files it has"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Its name says what it has, so that whoever writes it once more writes the same.
pub(crate) async fn upload(store: &Store, file: &BaseFile) -> Result<(), Error> {
    let at = data(file);
    let mut parts = store.put_multipart(&at).await?;
    let uploaded = async {
        for begin in (0..file.len).step_by(PART) {
            let file = file.clone();
            let read = tokio::task::spawn_blocking(move || file.read(begin, PART)).await;
            let read = read.map_err(std::io::Error::other).and_then(|read| read);
            let bytes =
                read.map_err(|error| Error::Generic { store: "disk", source: error.into() })?;
            parts.put_part(bytes.into()).await?;
        }
        parts.complete().await
    };
    let uploaded = uploaded.await;
    if uploaded.is_err() {
        let _ = parts.abort().await;
    }
    uploaded.map(drop)
}

/// Deletes what no log needs any more; where that fails, the next time will do.
pub(crate) async fn tidy(store: &Store) {
    match clean(store, GRACE).await {
        Ok(0) => {}
        Ok(gone) => tracing::debug!(gone, "objects that no log needs are gone"),
        Err(error) => tracing::warn!(%error, "what no log needs cannot be deleted yet"),
    }
}

/// Whether an object of a log is a fence, which has nothing but its head, or a claim: they keep former owners out.
pub(crate) fn is_kept_for_ever(object: &ObjectMeta) -> bool {
    object.size <= crate::objects::HEAD as u64
        || object.location.filename() == entry(1, 0).filename()
}

/// Deletes what no log needs any more, and nobody has needed for `grace` by the store's own clock; how many objects.
pub(crate) async fn clean(store: &Store, grace: Duration) -> Result<usize, Error> {
    let list =
        |prefix: &str| store.list(Some(&Path::from(prefix))).try_collect::<Vec<ObjectMeta>>();
    let mut states = list(STATES).await?;
    states.sort_by(|a, b| a.location.cmp(&b.location));
    let Some(newest) = states.last() else { return Ok(0) };
    let now = newest.last_modified;
    let is_old = |object: &ObjectMeta| {
        (now - object.last_modified).to_std().is_ok_and(|age| age > grace || grace.is_zero())
    };
    // A state counts until another one has been there for a while.
    let superseded = states.windows(2).filter(|pair| is_old(&pair[1])).count();
    let gone = states.drain(..superseded).map(|state| state.location).collect::<Vec<Path>>();
    let (mut named, mut begin) = (BTreeSet::new(), None);
    for state in &states {
        let bytes = store.get(&state.location).await?.bytes().await?;
        let (Some((_, body)), Some((run, _))) = (open(&bytes), state_of(&state.location)) else {
            // Nobody knows what it names.
            return Ok(0);
        };
        let Some(state) = State::decode(&body) else { return Ok(0) };
        named.extend(state.files.into_values().map(Path::from));
        begin.get_or_insert((run, state.from));
    }
    let Some((run, from)) = begin else { return Ok(0) };
    let files =
        list(DATA).await?.into_iter().filter(|it| is_old(it) && !named.contains(&it.location));
    let needless = |object: &ObjectMeta| {
        is_old(object) && !is_kept_for_ever(object) && object.location < entry(run, from)
    };
    let entries = list(LOGS).await?.into_iter().filter(needless);
    let packs = list(PACKS)
        .await?
        .into_iter()
        .filter(|it| is_old(it) && it.location < pack::reaching(run, from));
    let others = files.chain(entries).chain(packs).map(|object| object.location);
    let all: Vec<Path> = gone.into_iter().chain(others).collect();
    for path in &all {
        match store.delete(path).await {
            Ok(()) | Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(all.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{HEAD, log};
    use danube_core::shipping::WriteId;
    use object_store::memory::InMemory;
    use std::sync::Arc;

    async fn objects(store: &Store) -> BTreeSet<String> {
        let listed = store.list(None).map_ok(|object| object.location.to_string());
        listed.try_collect().await.expect("lists")
    }

    async fn write(store: &Store, at: &Path, len: usize) {
        store.put(at, vec![0; len].into()).await.expect("writes");
    }

    async fn write_state(store: &Store, (run, next): (u64, u64), from: u64, files: [u64; 2]) {
        let files = files.map(|file| (file, format!("{DATA}/{file}"))).into();
        let state = State { from, files, checkpoint: b"c".as_slice().into(), beside: "{}".into() };
        let bytes = seal_up(Kind::State, WriteId(1), &state.encode());
        store.put(&state_name(run, next), bytes.into()).await.expect("writes");
    }

    fn state_name(run: u64, next: u64) -> Path {
        crate::objects::state(run, next)
    }

    #[tokio::test]
    async fn what_no_state_names_goes_after_the_grace_and_fences_and_claims_never() {
        let store: Store = Arc::new(InMemory::new());
        for file in 1..=4 {
            write(&store, &Path::from(format!("{DATA}/{file}")), 100).await;
        }
        // The first log ends with its fence at 3, the second one goes on.
        for (run, number, len) in [
            (1, 0, 90),
            (1, 1, 200),
            (1, 2, 200),
            (1, 3, HEAD),
            (2, 0, 90),
            (2, 1, 200),
            (2, 2, 200),
        ] {
            write(&store, &entry(run, number), len).await;
        }
        let packs = [pack::reaching(2, 1), pack::reaching(2, 2)];
        for at in &packs {
            write(&store, at, 100).await;
        }
        write_state(&store, (1, 1), 1, [1, 2]).await;
        write_state(&store, (2, 1), 1, [2, 3]).await;
        write_state(&store, (2, 3), 2, [3, 4]).await;
        let before = objects(&store).await;
        assert_eq!(clean(&store, GRACE).await.expect("cleans"), 0, "all was just written");
        assert_eq!(objects(&store).await, before);
        let gone = clean(&store, Duration::ZERO).await.expect("cleans");
        let after = objects(&store).await;
        let missing: Vec<&String> = before.difference(&after).collect();
        let at = |run, number| entry(run, number).to_string();
        let expected =
            [format!("{DATA}/1"), format!("{DATA}/2"), at(1, 1), at(1, 2), at(2, 1)].into_iter();
        let expected = expected
            .chain([packs[0].clone(), state_name(1, 1), state_name(2, 1)].map(String::from));
        assert_eq!(missing, expected.collect::<Vec<String>>().iter().collect::<Vec<_>>());
        assert_eq!(gone, missing.len());
        assert!(after.iter().any(|name| name.starts_with(log(1).as_ref())), "its end stays");
        // A state that cannot be read may name anything.
        store.put(&state_name(2, 3), "damaged".into()).await.expect("writes");
        assert_eq!(clean(&store, Duration::ZERO).await.expect("cleans"), 0);
    }
}
