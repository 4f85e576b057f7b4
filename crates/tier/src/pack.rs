//! Packs small log objects into larger ones, so that a restore needs few requests.
//!
//! When publishes wait for the object store, every round trip creates an object: hundreds of
//! thousands per journal file.
//!
//! Invariant: a pack is a redundant copy of committed objects. Losing one only slows a restore
//! down.

use crate::objects::{
    ObjectKind, PACKS, create, decode_object, encode_object, log_object_path, random_write_id,
};
use crate::remote_store::RemoteStore;
use bytes::{Buf, Bytes};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutPayload};
use std::collections::BTreeMap;
use std::future::ready;
use std::ops::RangeInclusive;
use tokio::task::JoinSet;

/// Log objects per small pack.
const SMALL_PACK_OBJECTS: u64 = 64;
/// Accumulated size at which the objects of several small packs are written again as one large
/// pack.
const LARGE_PACK_BYTES: usize = 2 << 20;
/// Log objects above this size are not packed; fetching them individually is efficient enough.
const OBJECT_BYTES_MAX: usize = 256 << 10;
/// Minimum number of log objects for which a large pack is written.
const OBJECTS_MIN: u64 = 4;
/// Maximum concurrent pack uploads. Further packs are skipped.
const WRITES_MAX: usize = 8;
/// Concurrent GET requests while reading a log generation.
const CONCURRENT_READS: usize = 16;
/// Concurrent HEAD requests while searching for the end of a log generation.
const CONCURRENT_HEADS: usize = 32;

/// A range of object numbers within one log generation.
type ObjectRange = RangeInclusive<u64>;

/// Returns a pack's object name. The last object number comes first, so that a listing from an
/// offset finds every pack that extends to that object or beyond.
fn pack_path(generation: u64, numbers: &ObjectRange) -> Path {
    Path::from(format!("{PACKS}/{generation:010}/{:020}-{:020}", numbers.end(), numbers.start()))
}

/// Returns the listing offset that sorts before all packs ending at or after object `number` of
/// `generation`, and before those of later generations.
pub(crate) fn listing_offset(generation: u64, number: u64) -> Path {
    pack_path(generation, &(0..=number))
}

/// Returns the numbers of the objects in the pack `at`.
fn numbers_of(at: &Path) -> Option<ObjectRange> {
    let (last, first) = at.filename()?.split_once('-')?;
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}

/// Returns whether `at` is a pack of `generation` that has an object before `from`.
pub(crate) fn begins_before(at: &Path, generation: u64, from: u64) -> bool {
    numbers_of(at)
        .is_some_and(|range| *range.start() < from && *at == pack_path(generation, &range))
}

/// Collects the committed objects of one log generation and uploads them as packs.
pub(crate) struct Packer {
    store: RemoteStore,
    generation: u64,
    /// Length-prefixed log objects that are not yet in a large pack.
    objects: Vec<u8>,
    /// Number of the first log object in `objects`.
    first: u64,
    /// Number and byte offset in `objects` of the first log object that is not in any pack.
    first_unpacked: (u64, usize),
    writes: JoinSet<()>,
    /// Larger log objects are not packed.
    pub(crate) object_bytes_max: usize,
    /// The size of each pack that a restore may read, whether or not its upload succeeded.
    sizes: BTreeMap<Path, u64>,
}

impl Packer {
    pub(crate) fn new(store: RemoteStore, generation: u64) -> Packer {
        Packer {
            store,
            generation,
            objects: Vec::new(),
            first: 1,
            first_unpacked: (1, 0),
            writes: JoinSet::new(),
            object_bytes_max: OBJECT_BYTES_MAX,
            sizes: BTreeMap::new(),
        }
    }

    pub(crate) fn sizes(&self) -> &BTreeMap<Path, u64> {
        &self.sizes
    }

    /// Forgets the sizes of the packs that end before object `from`.
    pub(crate) fn forget_before(&mut self, from: u64) {
        self.sizes = self.sizes.split_off(&listing_offset(self.generation, from));
    }

    /// Keeps the objects before `from` out of all future packs.
    pub(crate) fn exclude_before(&mut self, from: u64) {
        let mut excluded = 0;
        while self.first < from
            && let Some(len) = self.objects[excluded..].first_chunk()
        {
            excluded += len.len() + u32::from_le_bytes(*len) as usize;
            self.first += 1;
        }
        self.objects.drain(..excluded);
        let (number, at) = self.first_unpacked;
        self.first_unpacked = (number.max(self.first), at.saturating_sub(excluded));
    }

    /// Adds the next committed log object. Returns the size of the pack upload that this started,
    /// or 0.
    pub(crate) fn add(&mut self, number: u64, object: &PutPayload) -> u64 {
        let len = object.content_length();
        if len > self.object_bytes_max {
            return self.close(number - 1, number + 1);
        }
        self.objects.extend((len as u32).to_le_bytes());
        object.iter().for_each(|part| self.objects.extend_from_slice(part));
        if self.objects.len() >= LARGE_PACK_BYTES {
            return self.close(number, number + 1);
        }
        if number + 1 - self.first_unpacked.0 < SMALL_PACK_OBJECTS {
            return 0;
        }
        let (first, at) =
            std::mem::replace(&mut self.first_unpacked, (number + 1, self.objects.len()));
        self.write(first..=number, at)
    }

    /// Uploads the buffered objects up to `last` as a large pack and restarts at object `next`.
    /// Returns the pack's size, or 0 if it was skipped.
    fn close(&mut self, last: u64, next: u64) -> u64 {
        let is_worth_packing = last + 1 - self.first >= OBJECTS_MIN;
        let bytes = if is_worth_packing { self.write(self.first..=last, 0) } else { 0 };
        self.objects = Vec::new();
        self.first = next;
        self.first_unpacked = (next, 0);
        bytes
    }

    /// Starts one attempt to upload a pack and returns its size. There is no retry, because a
    /// missing pack only slows a restore down.
    fn write(&mut self, numbers: ObjectRange, at: usize) -> u64 {
        while self.writes.try_join_next().is_some() {}
        if self.writes.len() >= WRITES_MAX {
            return 0;
        }
        let pack = encode_object(ObjectKind::Pack, random_write_id(), &self.objects[at..]);
        let store = self.store.clone();
        let at = pack_path(self.generation, &numbers);
        let len = pack.len();
        self.sizes.insert(at.clone(), len as u64);
        self.writes.spawn(async move {
            create(&store, &at, pack.into()).await;
        });
        len as u64
    }
}

/// Lists the packs of `generation` that end at or after object `from`, sorted by last object
/// number.
async fn list(store: &RemoteStore, generation: u64, from: u64) -> Result<Vec<ObjectRange>, Error> {
    let packs = list_with_sizes(store, generation, from).await?;
    Ok(packs.into_iter().map(|(range, _)| range).collect())
}

async fn list_with_sizes(
    store: &RemoteStore,
    generation: u64,
    from: u64,
) -> Result<Vec<(ObjectRange, u64)>, Error> {
    let below = Path::from(format!("{PACKS}/{generation:010}"));
    let listed = store.list_with_offset(Some(&below), &listing_offset(generation, from));
    let packs = listed.try_filter_map(|object| {
        ready(Ok(numbers_of(&object.location).map(|range| (range, object.size))))
    });
    let mut packs: Vec<(ObjectRange, u64)> = packs.try_collect().await?;
    packs.sort_by_key(|(range, _)| *range.end());
    Ok(packs)
}

/// Returns the listed packs that a restore reads, last first. They are chosen from the end, so that
/// a large pack is preferred to the small packs that it covers.
fn choose(listed: Vec<(ObjectRange, u64)>) -> Vec<(ObjectRange, u64)> {
    let mut chosen = Vec::new();
    let mut below = u64::MAX;
    for (pack, size) in listed.into_iter().rev() {
        if *pack.end() < below {
            below = *pack.start();
            chosen.push((pack, size));
        }
    }
    chosen
}

/// Returns the ranges of objects, in order, that a restore from object `from` can read from packs
/// which have the expected `sizes`.
pub(crate) async fn intact(
    store: &RemoteStore,
    generation: u64,
    from: u64,
    sizes: &BTreeMap<Path, u64>,
) -> Result<Vec<ObjectRange>, Error> {
    if sizes.is_empty() {
        return Ok(Vec::new());
    }
    let expected = |pack: &ObjectRange| sizes.get(&pack_path(generation, pack));
    let mut listed = list_with_sizes(store, generation, from).await?;
    listed.retain(|(pack, _)| expected(pack).is_some());
    let chosen = choose(listed).into_iter().rev();
    Ok(chosen.filter(|(pack, size)| expected(pack) == Some(size)).map(|(pack, _)| pack).collect())
}

/// Returns the first object number at or after `from` that does not exist in `generation`.
pub(crate) async fn first_missing(
    store: &RemoteStore,
    generation: u64,
    from: u64,
) -> Result<u64, Error> {
    // Skip ahead by packs, because listing the log objects takes time proportional to their number.
    let from = list(store, generation, from)
        .await?
        .last()
        .map_or(from, |range| range.end().saturating_add(1));
    let heads = futures::stream::iter(from..u64::MAX).map(|number| async move {
        match store.head(&log_object_path(generation, number)).await {
            Ok(_) => Ok(None),
            Err(Error::NotFound { .. }) => Ok(Some(number)),
            Err(error) => Err(error),
        }
    });
    let mut missing =
        heads.buffered(CONCURRENT_HEADS).filter_map(|result| ready(result.transpose()));
    missing.next().await.unwrap_or(Ok(u64::MAX))
}

/// Streams the objects of `generation` with their numbers, starting at `from` and using packs where
/// possible. Yields `NotFound` after the last object.
pub(crate) async fn objects(
    store: &RemoteStore,
    generation: u64,
    from: u64,
) -> Result<BoxStream<'static, Result<(u64, Bytes), Error>>, Error> {
    let chosen = choose(list_with_sizes(store, generation, from).await?);
    let mut chosen: Vec<ObjectRange> = chosen.into_iter().map(|(pack, _)| pack).collect();
    let store = store.clone();
    let mut next = from;
    let reads = std::iter::repeat_with(move || {
        let numbers = chosen.pop_if(|pack| *pack.start() <= next).unwrap_or(next..=next);
        next = numbers.end().saturating_add(1);
        // Spawn a task, so that the read proceeds while the caller handles earlier objects.
        let mut read = JoinSet::new();
        read.spawn(self::read(store.clone(), generation, numbers));
        async move {
            read.join_next()
                .await
                .expect("a read task was spawned")
                .expect("the read task does not panic")
        }
    });
    let read =
        futures::stream::iter(reads).buffered(CONCURRENT_READS).flat_map(futures::stream::iter);
    Ok(read.try_filter(move |(number, _)| ready(*number >= from)).boxed())
}

/// Reads a range of log objects from their pack. If the pack is unusable, reads them individually
/// up to the first error.
async fn read(
    store: RemoteStore,
    generation: u64,
    numbers: ObjectRange,
) -> Vec<Result<(u64, Bytes), Error>> {
    let get = async |at: Path| store.get(&at).await?.bytes().await;
    if numbers.start() < numbers.end() {
        let pack = get(pack_path(generation, &numbers)).await.ok();
        match pack.and_then(|pack| unpack(&pack, &numbers)) {
            Some(objects) => return numbers.zip(objects).map(Ok).collect(),
            None => {
                tracing::warn!(
                    at = %pack_path(generation, &numbers),
                    "failed to read a pack; falling back to individual objects"
                )
            }
        }
    }
    let mut objects = Vec::new();
    for number in numbers {
        objects.push(get(log_object_path(generation, number)).await.map(|bytes| (number, bytes)));
        if objects.last().is_some_and(Result::is_err) {
            break;
        }
    }
    objects
}

fn unpack(pack: &Bytes, numbers: &ObjectRange) -> Option<Vec<Bytes>> {
    let (_, mut body) = decode_object(pack).filter(|(kind, _)| *kind == ObjectKind::Pack)?;
    let mut objects = Vec::new();
    while !body.is_empty() {
        let len = body.try_get_u32_le().ok()? as usize;
        objects.push((len <= body.len()).then(|| body.split_to(len))?);
    }
    (objects.len() as u64)
        .checked_sub(1)
        .filter(|span| *span == numbers.end() - numbers.start())?;
    Some(objects)
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::memory::InMemory;
    use std::sync::Arc;

    /// Stores and packs log objects of the given lengths.
    async fn packed_log(lens: impl IntoIterator<Item = usize>) -> (RemoteStore, Vec<(u64, Bytes)>) {
        let store: RemoteStore = Arc::new(InMemory::new());
        let mut packer = Packer::new(store.clone(), 3);
        let mut all = Vec::new();
        for (number, len) in (1_u64..).zip(lens) {
            let object: Bytes = number.to_le_bytes().into_iter().cycle().take(len).collect();
            store.put(&log_object_path(3, number), object.clone().into()).await.expect("stored");
            packer.add(number, &object.clone().into());
            while packer.writes.join_next().await.is_some() {}
            all.push((number, object));
        }
        (store, all)
    }

    async fn restored(store: &RemoteStore, from: u64) -> Vec<(u64, Bytes)> {
        let objects = objects(store, 3, from).await.expect("lists");
        objects
            .take_while(|result| ready(result.is_ok()))
            .try_collect()
            .await
            .expect("only successful reads were taken")
    }

    #[tokio::test]
    async fn a_long_log_of_small_objects_is_read_from_few_packs() {
        let lens = (0..5_000).map(|at| if at == 100 { OBJECT_BYTES_MAX + 1 } else { 1_020 });
        let (store, all) = packed_log(lens).await;
        // Delete everything that the read should not need, leaving 15 packs and 36 objects.
        let large = [1..=100, 102..=2_149, 2_150..=4_197];
        let packs = list(&store, 3, 1).await.expect("lists");
        let (needed, needless): (Vec<_>, Vec<_>) =
            packs.into_iter().partition(|range| large.contains(range) || *range.start() > 4_197);
        assert_eq!(needed.len(), 15);
        for at in needless.iter().map(|range| pack_path(3, range)) {
            store.delete(&at).await.expect("deleted");
        }
        for number in needed.into_iter().flatten() {
            store.delete(&log_object_path(3, number)).await.expect("deleted");
        }
        for from in [1, 100, 101, 102, 3_000, 4_965, 4_966, 5_001] {
            assert!(restored(&store, from).await == all[from as usize - 1..], "from {from}");
            assert_eq!(first_missing(&store, 3, from).await.expect("the search succeeds"), 5_001);
        }
    }

    #[tokio::test]
    async fn missing_or_damaged_packs_lose_no_objects() {
        let (store, all) = packed_log([100; 300]).await;
        store.delete(&pack_path(3, &(1..=64))).await.expect("deleted");
        store.put(&pack_path(3, &(65..=128)), "damaged".into()).await.expect("stored");
        let short = encode_object(ObjectKind::Pack, random_write_id(), &[1, 0, 0, 0, 7]);
        store.put(&pack_path(3, &(129..=192)), short.into()).await.expect("stored");
        assert!(restored(&store, 1).await == all);
    }

    #[tokio::test]
    async fn a_missing_or_truncated_pack_does_not_account_for_its_objects() {
        let (store, _) = packed_log([100; 300]).await;
        let listed = store.list(Some(&PACKS.into())).map_ok(|pack| (pack.location, pack.size));
        let sizes = listed.try_collect().await.unwrap();
        store.delete(&pack_path(3, &(1..=64))).await.unwrap();
        store.put(&pack_path(3, &(129..=192)), "short".into()).await.unwrap();
        assert_eq!(intact(&store, 3, 1, &sizes).await.unwrap(), [65..=128, 193..=256]);
    }

    #[tokio::test]
    async fn log_ends_at_the_first_missing_object_even_if_later_ones_exist() {
        let (store, _) = packed_log([100; 70]).await;
        store.delete(&log_object_path(3, 67)).await.expect("deleted");
        assert_eq!(first_missing(&store, 3, 1).await.expect("the search succeeds"), 67);
    }
}
