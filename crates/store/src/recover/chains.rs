//! Loads large subscription progress from progress files. That follows the replay of the journal,
//! so progress that a seek, an import or a deletion has replaced is never read.

use crate::compact::checkpoint;
use crate::disk::Disk;
use crate::error::{Damage, OpenError};
use crate::format::block::ProgressBlock;
use crate::format::chain::{ChainFlaw, ChainStatus, ProgressChain};
use crate::format::header::file_path;
use crate::topic::TopicState;
use danube_core::delivery::{Progress, ProgressStep};
use danube_core::{Offset, SubscriptionId, TopicId};
use std::collections::{BTreeMap, HashMap};
use std::path::Path;

/// Loads the subscription progress of `topics` from progress files. A topic whose progress is
/// partly lost is taken out of service, and keeps the rest for a repair.
pub(super) fn load_chains(
    disk: &dyn Disk,
    dir: &Path,
    topics: &mut HashMap<TopicId, TopicState>,
) -> Result<(), OpenError> {
    let has_chain =
        |state: &TopicState| state.progress.iter().any(|(_, tracked)| tracked.chain.is_some());
    // A deterministic order keeps simulation tests reproducible.
    let chained: BTreeMap<_, _> = topics.iter_mut().filter(|(_, state)| has_chain(state)).collect();
    chained
        .into_iter()
        .try_for_each(|(topic, state)| load_topic(disk, dir, *topic, state, |_| true))
}

/// Loads the expired offsets of a topic during the replay, because a branch inherits them.
pub(super) fn load_expired(
    disk: &dyn Disk,
    dir: &Path,
    topic: TopicId,
    state: &mut TopicState,
) -> Result<(), OpenError> {
    load_topic(disk, dir, topic, state, |id| id == SubscriptionId::EXPIRED)
}

fn load_topic(
    disk: &dyn Disk,
    dir: &Path,
    topic: TopicId,
    state: &mut TopicState,
    is_wanted: impl Fn(SubscriptionId) -> bool,
) -> Result<(), OpenError> {
    for (id, tracked) in state.progress.iter_mut().filter(|(id, _)| is_wanted(**id)) {
        let unloaded = tracked.chain.as_mut().filter(|it| it.status == ChainStatus::Unloaded);
        let Some(chain) = unloaded else { continue };
        let cursor = tracked.progress.cursor();
        tracked.progress = load_parts(disk, dir, chain)?;
        chain.status = ChainStatus::Loaded;
        chain.close_block(*id);
        let lost = chain.flaw.filter(|flaw| flaw.is_lost);
        let mut lost = lost.map(|flaw| (file_path(dir, flaw.part.file), flaw.part.position));
        if apply_all(&chain.blocks, &mut tracked.progress).is_none() {
            lost.get_or_insert((checkpoint::path(dir, 0), 0));
            tracked.chain = None;
        }
        if let Some((file, position)) = lost {
            let what = format!("progress of subscription {id} is missing or damaged");
            state.damage.get_or_insert(Damage { topic, file, position, what });
        }
        // If a progress file was damaged, advance the loaded progress to the cursor, which is
        // stored separately.
        if tracked.progress.cursor() < cursor {
            tracked.apply(*id, &ProgressStep::Finished { first: Offset(0), end: cursor });
        }
    }
    Ok(())
}

/// Returns the progress in the readable parts of `chain`, and notes their size and their damage.
fn load_parts(
    disk: &dyn Disk,
    dir: &Path,
    chain: &mut ProgressChain,
) -> Result<Progress, OpenError> {
    let mut progress = Progress::default();
    chain.written_bytes = 0;
    for part in chain.parts.iter().copied() {
        let path = file_path(dir, part.file);
        let content = part.read(disk, dir).map_err(|error| OpenError::io("read", &path, &error))?;
        let applied = content.filter(|content| apply_all(&content.blocks, &mut progress).is_some());
        let Some(content) = applied else {
            chain.flaw = Some(ChainFlaw { part, is_lost: true });
            continue;
        };
        chain.written_bytes += content.blocks.iter().map(|block| block.record_bytes).sum::<usize>();
        if content.is_from_second_copy {
            tracing::warn!(
                path = %path.display(),
                position = part.position,
                "a part of a progress file is damaged; using its other copy"
            );
            chain.flaw.get_or_insert(ChainFlaw { part, is_lost: false });
        }
    }
    chain.initial_bytes = Some(chain.written_bytes);
    Ok(progress)
}

fn apply_all(blocks: &[ProgressBlock], progress: &mut Progress) -> Option<()> {
    blocks.iter().try_for_each(|block| block.apply_to(progress))
}
