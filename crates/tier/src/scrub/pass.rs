//! One pass of the scrub: compares names and sizes, and downloads nothing.
//!
//! Invariant: a listing can only clear an object. A loss is always confirmed by a direct request,
//! because listings may lag.

use super::needed::{ExpectedObject, Loss, NeededObjects, ObjectRole};
use crate::fence_record::is_fence_recorded;
use crate::lifecycle::{ObjectState, object_state};
use crate::objects::{DATA, generation_prefix, log_object_path};
use crate::owner::newest_generation;
use crate::pack;
use crate::remote_store::RemoteStore;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, ObjectMeta};
use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::time::Duration;

const PASS_TIMEOUT: Duration = Duration::from_mins(5);
const CONCURRENT_HEADS: usize = 16;
/// How many direct requests cost as much as one listing of a bucket.
const BUCKET_LISTING_COST: usize = 12;
/// How many of the oldest segments in a listing are also requested individually, to find out
/// whether they are archived.
const OLDEST_CHECKED: usize = 4;
/// The minimum size of an object that S3's lifecycle rules archive by default.
const ARCHIVED_FROM_BYTES: u64 = 128 << 10;
/// Objects in one response to a listing of a bucket.
const PAGE_OBJECTS: u64 = 1_000;
/// How many direct requests cost as much as reading a generation's directory, which also holds the
/// objects that await garbage collection.
const DIRECTORY_LISTING_COST: usize = 1_000;

pub(super) enum PassOutcome {
    Checked(Vec<Loss>),
    /// Objects are lost, and this broker may not repair them.
    Fenced,
    Failed(String),
}

pub(super) struct Pass {
    pub store: RemoteStore,
    pub is_directory: bool,
    pub needed: NeededObjects,
    /// The size of each pack that was uploaded.
    pub packs: BTreeMap<Path, u64>,
}

impl Pass {
    pub(super) async fn run(self) -> PassOutcome {
        match tokio::time::timeout(PASS_TIMEOUT, self.check()).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(error)) => PassOutcome::Failed(error.to_string()),
            Err(_) => PassOutcome::Failed("the object store did not respond in time".to_owned()),
        }
    }

    async fn check(&self) -> Result<PassOutcome, Error> {
        let store = &self.store;
        let generation = self.needed.generation;
        let mut segments = self.needed.segments();
        if segments.len() > BUCKET_LISTING_COST {
            let mut listed: Vec<_> = store.list(Some(&Path::from(DATA))).try_collect().await?;
            // A listing does not show that an object is archived, so check the oldest segments
            // individually. Lifecycle rules archive those first.
            listed.sort_by_key(|object| (object.size < ARCHIVED_FROM_BYTES, object.last_modified));
            let others = listed.into_iter().skip(OLDEST_CHECKED).map(Ok);
            clear_listed(&mut segments, futures::stream::iter(others).boxed()).await?;
        }
        let mut losses = Vec::new();
        // One lost log object decides the repair, so the others need no request.
        if let Some(loss) = self.confirm(self.unlisted_log_objects().await?).try_next().await? {
            losses.push(loss);
        }
        let others = [self.needed.claim_and_checkpoint(), segments].concat();
        losses.extend(self.confirm(others).try_collect::<Vec<Loss>>().await?);
        // The fence may be among the lost objects.
        let is_fenced = !losses.is_empty()
            && (is_fence_recorded(store, generation).await?
                || newest_generation(store).await? > Some(generation));
        Ok(if is_fenced { PassOutcome::Fenced } else { PassOutcome::Checked(losses) })
    }

    /// Returns the log objects that may be lost, and so must be checked individually: those that
    /// are not in an intact pack, and that no listing of the store shows at their expected length.
    async fn unlisted_log_objects(&self) -> Result<Vec<ExpectedObject>, Error> {
        let Pass { store, needed, .. } = self;
        let packed = pack::intact(store, needed.generation, needed.from, &self.packs).await?;
        let numbers = needed.unpacked(&packed);
        let prefix = generation_prefix(needed.generation);
        let mut unlisted = Vec::new();
        for (group, listing) in plan_listings(&numbers, self.is_directory) {
            let mut objects = group.iter().map(|number| needed.log_object(*number)).collect();
            if let Some(range) = listing {
                let offset = log_object_path(needed.generation, range.start() - 1);
                let count = usize::try_from(range.end() - range.start() + 1).unwrap_or(usize::MAX);
                let listed = store.list_with_offset(Some(&prefix), &offset).take(count);
                clear_listed(&mut objects, listed.boxed()).await?;
            }
            unlisted.append(&mut objects);
        }
        Ok(unlisted)
    }

    /// Requests the size of each object, and yields those that are lost.
    fn confirm(&self, objects: Vec<ExpectedObject>) -> BoxStream<'_, Result<Loss, Error>> {
        let heads = futures::stream::iter(objects).map(move |object| async move {
            let found = object_state(&self.store, &object.at).await?;
            let is_intact = match found {
                ObjectState::Readable { len } => object.len.is_none_or(|expected| expected == len),
                // Treat the object that records the storage's owner as intact even if it is
                // archived. A repair would restart the log's upload, which would then stall on
                // reading that object.
                ObjectState::Archived => object.role == ObjectRole::Claim,
                ObjectState::Missing => false,
            };
            Ok::<_, Error>((!is_intact).then_some(Loss { object, found }))
        });
        heads.buffered(CONCURRENT_HEADS).filter_map(|loss| async { loss.transpose() }).boxed()
    }
}

/// Removes the objects that `listing` shows at their length.
async fn clear_listed(
    objects: &mut Vec<ExpectedObject>,
    listing: BoxStream<'_, Result<ObjectMeta, Error>>,
) -> Result<(), Error> {
    let sizes: HashMap<Path, u64> =
        listing.map_ok(|object| (object.location, object.size)).try_collect().await?;
    objects.retain(|object| sizes.get(&object.at).is_none_or(|size| Some(*size) != object.len));
    Ok(())
}

/// Splits sorted object numbers into groups, each with the range to list if that is cheaper than
/// direct requests.
fn plan_listings(
    numbers: &[u64],
    is_directory: bool,
) -> impl Iterator<Item = (&[u64], Option<RangeInclusive<u64>>)> {
    let groups = numbers.chunk_by(move |a, b| is_directory || b - a <= PAGE_OBJECTS);
    groups.map(move |group| {
        // A directory is listed in no order, so its listing cannot stop early.
        let (cost, last) = if is_directory {
            (DIRECTORY_LISTING_COST, u64::MAX)
        } else {
            (BUCKET_LISTING_COST, group[group.len() - 1])
        };
        (group, (group.len() > cost).then(|| group[0]..=last))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dense_groups_are_listed() {
        let numbers: Vec<u64> = (1..=5).chain(9_000..9_050).collect();
        let plan = |numbers: &[u64], is_directory| -> Vec<_> {
            plan_listings(numbers, is_directory)
                .map(|(group, range)| (group.len(), range))
                .collect()
        };
        assert_eq!(plan(&numbers, false), [(5, None), (50, Some(9_000..=9_049))]);
        assert_eq!(plan(&numbers, true), [(55, None)]);
        assert_eq!(plan(&Vec::from_iter(7..2_007), true), [(2_000, Some(7..=u64::MAX))]);
    }
}
