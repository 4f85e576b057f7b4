//! Small objects of a log are stored once more, together, so that a restore takes few requests.
//!
//! A log whose publishes wait for the store makes an object for each round trip: hundreds of thousands before a journal file is
//! full. What this leaves to others: when an object counts, and what it has.
//!
//! Law: a pack is a copy. It has only objects that count, and nothing is lost with it.

use crate::objects::{Kind, PACKS, create, entry, open, random, seal_up};
use crate::place::Store;
use bytes::{Buf, Bytes};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutPayload};
use std::future::ready;
use std::ops::RangeInclusive;
use tokio::task::JoinSet;

/// Objects of a small pack. Those of several small ones make a large one once they have so many bytes.
const OBJECTS: u64 = 64;
const BYTES: usize = 2 << 20;
/// A larger object is worth a request of its own.
const OBJECT_BYTES_MAX: usize = 256 << 10;
/// Fewer objects are not worth a pack.
const OBJECTS_MIN: u64 = 4;
/// Packs that are under way at a time; one more is left out.
const WRITES_MAX: usize = 8;
/// Requests at a time for what objects have, and for whether they are there.
const READS: usize = 16;
const LOOKS: usize = 32;

/// Numbers of objects of one log.
type Numbers = RangeInclusive<u64>;

/// The last number comes first, so that a list from an offset has all that reach an object.
fn name(run: u64, numbers: &Numbers) -> Path {
    Path::from(format!("{PACKS}/{run:010}/{:020}-{:020}", numbers.end(), numbers.start()))
}

/// What the names of packs are above that reach object `number` of log `run`, or are of a later log.
pub(crate) fn reaching(run: u64, number: u64) -> Path {
    name(run, &(0..=number))
}

/// Packs the objects of one log.
pub(crate) struct Packer {
    store: Store,
    run: u64,
    /// The objects that are in no large pack, each behind its length, and the number of the first.
    objects: Vec<u8>,
    first: u64,
    /// Number and place of the first that is in no pack at all.
    loose: (u64, usize),
    writes: JoinSet<()>,
}

impl Packer {
    pub(crate) fn new(store: Store, run: u64) -> Packer {
        Packer { store, run, objects: Vec::new(), first: 1, loose: (1, 0), writes: JoinSet::new() }
    }

    /// Takes the next object that counts; the bytes that are stored because of it.
    pub(crate) fn add(&mut self, number: u64, object: &PutPayload) -> u64 {
        let len = object.content_length();
        if len > OBJECT_BYTES_MAX {
            return self.close(number - 1, number + 1);
        }
        self.objects.extend((len as u32).to_le_bytes());
        object.iter().for_each(|part| self.objects.extend_from_slice(part));
        if self.objects.len() >= BYTES {
            return self.close(number, number + 1);
        }
        if number + 1 - self.loose.0 < OBJECTS {
            return 0;
        }
        let (first, at) = std::mem::replace(&mut self.loose, (number + 1, self.objects.len()));
        self.write(first..=number, at)
    }

    /// Makes a large pack of all up to `last`, and begins anew with `next`.
    fn close(&mut self, last: u64, next: u64) -> u64 {
        let is_worth = last + 1 - self.first >= OBJECTS_MIN;
        let bytes = if is_worth { self.write(self.first..=last, 0) } else { 0 };
        (self.objects, self.first, self.loose) = (Vec::new(), next, (next, 0));
        bytes
    }

    /// Tries once: without it a restore only takes longer.
    fn write(&mut self, numbers: Numbers, at: usize) -> u64 {
        while self.writes.try_join_next().is_some() {}
        if self.writes.len() >= WRITES_MAX {
            return 0;
        }
        let pack = seal_up(Kind::Pack, random(), &self.objects[at..]);
        let (store, at, len) = (self.store.clone(), name(self.run, &numbers), pack.len());
        self.writes.spawn(async move {
            create(&store, &at, pack.into()).await;
        });
        len as u64
    }
}

/// The packs of log `run` that reach object `from`, or come after it; by their last numbers.
async fn list(store: &Store, run: u64, from: u64) -> Result<Vec<Numbers>, Error> {
    let below = Path::from(format!("{PACKS}/{run:010}"));
    let numbers = |path: &Path| {
        let (last, first) = path.filename()?.split_once('-')?;
        Some(first.parse().ok()?..=last.parse().ok()?).filter(|it| !it.is_empty())
    };
    let listed = store.list_with_offset(Some(&below), &reaching(run, from));
    let mut packs: Vec<Numbers> =
        listed.try_filter_map(|it| ready(Ok(numbers(&it.location)))).try_collect().await?;
    packs.sort_by_key(|it| *it.end());
    Ok(packs)
}

/// The first object of log `run` that is missing, from `from` on.
pub(crate) async fn first_missing(store: &Store, run: u64, from: u64) -> Result<u64, Error> {
    // To list the log would take as long as it is.
    let from = list(store, run, from).await?.last().map_or(from, |it| it.end().saturating_add(1));
    let looks = futures::stream::iter(from..u64::MAX).map(|number| async move {
        match store.head(&entry(run, number)).await {
            Ok(_) => Ok(None),
            Err(Error::NotFound { .. }) => Ok(Some(number)),
            Err(error) => Err(error),
        }
    });
    let mut missing = looks.buffered(LOOKS).filter_map(|it| ready(it.transpose()));
    missing.next().await.unwrap_or(Ok(u64::MAX))
}

/// The objects of log `run` from `from` on, each with its number. Behind the last one comes `NotFound`.
pub(crate) async fn objects(
    store: &Store,
    run: u64,
    from: u64,
) -> Result<BoxStream<'static, Result<(u64, Bytes), Error>>, Error> {
    // From the end, so that a large pack is taken instead of its small ones.
    let (mut chosen, mut below) = (Vec::new(), u64::MAX);
    for pack in list(store, run, from).await?.into_iter().rev() {
        if *pack.end() < below {
            below = *pack.start();
            chosen.push(pack);
        }
    }
    let (store, mut next) = (store.clone(), from);
    let reads = std::iter::repeat_with(move || {
        let numbers = chosen.pop_if(|pack| *pack.start() <= next).unwrap_or(next..=next);
        next = numbers.end().saturating_add(1);
        // A task, so that it goes on while the ones before are worked on.
        let mut read = JoinSet::new();
        read.spawn(self::read(store.clone(), run, numbers));
        async move { read.join_next().await.expect("one was begun").expect("reading ends") }
    });
    let read = futures::stream::iter(reads).buffered(READS).flat_map(futures::stream::iter);
    Ok(read.try_filter(move |(number, _)| ready(*number >= from)).boxed())
}

/// These objects: from their pack, or else one by one, up to the first error.
async fn read(store: Store, run: u64, numbers: Numbers) -> Vec<Result<(u64, Bytes), Error>> {
    let get = async |at: Path| store.get(&at).await?.bytes().await;
    if numbers.start() < numbers.end() {
        let pack = get(name(run, &numbers)).await.ok();
        match pack.and_then(|pack| unpack(&pack, &numbers)) {
            Some(objects) => return numbers.zip(objects).map(Ok).collect(),
            None => {
                tracing::warn!(at = %name(run, &numbers), "a pack cannot be read; its objects are")
            }
        }
    }
    let mut objects = Vec::new();
    for number in numbers {
        objects.push(get(entry(run, number)).await.map(|bytes| (number, bytes)));
        if objects.last().is_some_and(Result::is_err) {
            break;
        }
    }
    objects
}

fn unpack(pack: &Bytes, numbers: &Numbers) -> Option<Vec<Bytes>> {
    let (_, mut body) = open(pack).filter(|(kind, _)| *kind == Kind::Pack)?;
    let mut objects = Vec::new();
    while !body.is_empty() {
        let len = body.try_get_u32_le().ok()? as usize;
        objects.push((len <= body.len()).then(|| body.split_to(len))?);
    }
    (objects.len() as u64).checked_sub(1).filter(|it| *it == numbers.end() - numbers.start())?;
    Some(objects)
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::memory::InMemory;
    use std::sync::Arc;

    /// A log of objects of these lengths, with its packs.
    async fn shipped(lens: impl IntoIterator<Item = usize>) -> (Store, Vec<(u64, Bytes)>) {
        let store: Store = Arc::new(InMemory::new());
        let (mut packer, mut all) = (Packer::new(store.clone(), 3), Vec::new());
        for (number, len) in (1_u64..).zip(lens) {
            let object: Bytes = number.to_le_bytes().into_iter().cycle().take(len).collect();
            store.put(&entry(3, number), object.clone().into()).await.expect("stored");
            packer.add(number, &object.clone().into());
            while packer.writes.join_next().await.is_some() {}
            all.push((number, object));
        }
        (store, all)
    }

    async fn restored(store: &Store, from: u64) -> Vec<(u64, Bytes)> {
        let objects = objects(store, 3, from).await.expect("lists");
        objects.take_while(|it| ready(it.is_ok())).try_collect().await.expect("all are there")
    }

    #[tokio::test]
    async fn a_long_log_of_small_objects_is_read_from_few_packs() {
        let lens = (0..5_000).map(|at| if at == 100 { OBJECT_BYTES_MAX + 1 } else { 1_020 });
        let (store, all) = shipped(lens).await;
        // Whatever is not needed is taken away: all but 15 packs and 36 objects.
        let large = [1..=100, 102..=2_149, 2_150..=4_197];
        let packs = list(&store, 3, 1).await.expect("lists");
        let (needed, needless): (Vec<_>, Vec<_>) =
            packs.into_iter().partition(|it| large.contains(it) || *it.start() > 4_197);
        assert_eq!(needed.len(), 15);
        for at in needless.iter().map(|it| name(3, it)) {
            store.delete(&at).await.expect("deleted");
        }
        for number in needed.into_iter().flatten() {
            store.delete(&entry(3, number)).await.expect("deleted");
        }
        for from in [1, 100, 101, 102, 3_000, 4_965, 4_966, 5_001] {
            assert!(restored(&store, from).await == all[from as usize - 1..], "from {from}");
            assert_eq!(first_missing(&store, 3, from).await.expect("looks"), 5_001);
        }
    }

    #[tokio::test]
    async fn nothing_is_lost_with_a_pack() {
        let (store, all) = shipped([100; 300]).await;
        store.delete(&name(3, &(1..=64))).await.expect("deleted");
        store.put(&name(3, &(65..=128)), "damaged".into()).await.expect("stored");
        let short = seal_up(Kind::Pack, random(), &[1, 0, 0, 0, 7]);
        store.put(&name(3, &(129..=192)), short.into()).await.expect("stored");
        assert!(restored(&store, 1).await == all);
    }

    #[tokio::test]
    async fn a_log_ends_at_a_hole_though_later_objects_have_arrived() {
        let (store, _) = shipped([100; 70]).await;
        store.delete(&entry(3, 67)).await.expect("deleted");
        assert_eq!(first_missing(&store, 3, 1).await.expect("looks"), 67);
    }
}
