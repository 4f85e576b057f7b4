//! Applies replayed journal frames to the topics' state and handles missing frames. A topic that
//! may have lost messages is marked as damaged; a possible loss of acks is only reported.

use super::{JournalPosition, Recovery, chains};
use crate::error::Damage;
use crate::format::extras::AttachedProgress;
use crate::format::frame::{FrameHeader, FrameKind, NO_TOPIC};
use crate::format::header::file_path;
use crate::format::lineage::BranchRecord;
use crate::recover::replay::{replay_messages, replay_progress, replay_state};
use danube_core::TopicId;

impl Recovery<'_> {
    /// Checks that a replayed frame directly follows the previous one. If frames are missing,
    /// determines which topics may have lost them.
    pub(super) fn check_continuity(&mut self, location: JournalPosition, header: &FrameHeader) {
        self.apply_adoptions_until(header.lsn);
        let missing = match self.expected {
            Some(expected) => header.lsn.saturating_sub(expected),
            // The number of missing frames is unknown, so assume several.
            None if self.hole.is_some() => 2,
            None => 0,
        };
        let hole = self.hole.take().unwrap_or(location);
        self.handle_missing_frames(missing, header.previous, header.previous_extras, hole);
        self.at_close_marker = header.kind == FrameKind::Mark;
        // A marker consumes no log sequence number, so losing one leaves no gap.
        self.expected = Some(header.lsn.saturating_add(u64::from(!self.at_close_marker)));
        if !self.at_close_marker {
            self.found.tip.topic = header.topic;
            self.found.tip.extras = header.extras;
        }
    }

    /// Installs the checkpointed state of topics that were adopted from another broker at or before
    /// log sequence number `lsn`. Doing this only now keeps that state apart from older frames,
    /// which date from when the topic was last hosted on this broker.
    pub(super) fn apply_adoptions_until(&mut self, lsn: u64) {
        while let Some(first) = self.adopted.first_entry().filter(|first| first.key().0 <= lsn) {
            let ((_, topic), state) = first.remove_entry();
            self.found.topics.insert(topic, state);
        }
    }

    /// Handles `missing` unreadable frames at journal position `hole`: marks topic `previous`,
    /// which owned the last of them, as damaged. If several are missing, every topic may be
    /// affected. `extras` says that the last frame may also have carried acks of other topics.
    pub(super) fn handle_missing_frames(
        &mut self,
        missing: u64,
        previous: u32,
        extras: bool,
        hole: JournalPosition,
    ) {
        self.lose_progress(hole, missing > 1 || (missing > 0 && extras));
        if missing > 0 && previous != NO_TOPIC {
            self.stop_topic(TopicId(previous), hole, "a frame of it cannot be read");
        }
        if missing > 1 || (missing > 0 && previous == NO_TOPIC) {
            self.suspect_all_topics(hole);
        }
    }

    /// Records that every topic may have lost messages, because the owners of the unreadable frames
    /// at `hole` are unknown.
    pub(super) fn suspect_all_topics(&mut self, hole: JournalPosition) {
        let damage = self.damage(NO_TOPIC, hole, "frames are missing that may have been all of it");
        self.found.unattributed_damage.get_or_insert(damage);
        self.unattributed_hole.get_or_insert(hole);
        for topic in self.found.topics.keys() {
            self.suspects.entry(*topic).or_insert(hole);
        }
    }

    fn damage(&self, topic: u32, location: JournalPosition, what: &str) -> Damage {
        let file = file_path(self.dir, location.file);
        Damage { topic: TopicId(topic), file, position: location.position, what: what.to_owned() }
    }

    pub(super) fn stop_topic(&mut self, topic: TopicId, location: JournalPosition, what: &str) {
        let damage = self.damage(topic.0, location, what);
        let state = self.found.topics.entry(topic).or_default();
        // Logged later, once the catalog has reported which topics still exist.
        state.damage.get_or_insert(damage);
        state.recorded = true;
    }

    pub(super) fn replay_frame(
        &mut self,
        location: JournalPosition,
        header: &FrameHeader,
        payload: &[u8],
    ) {
        self.check_continuity(location, header);
        let topic = TopicId(header.topic);
        match header.kind {
            FrameKind::Mark if header.offset_gap => return self.mark_tail_lost(),
            FrameKind::Mark => return,
            FrameKind::Tombstone => return self.delete_topic(topic),
            FrameKind::Branch => return self.branch(location, header, payload),
            FrameKind::Messages | FrameKind::Progress | FrameKind::State | FrameKind::Blocks => {}
        }
        self.suspect_if_new(topic);
        if header.kind == FrameKind::Progress {
            self.mark_tail_lost_if_new(topic);
        }
        let state = self.found.topics.entry(topic).or_default();
        state.recorded = true;
        state.epoch = state.epoch.max(header.epoch);
        let replayed = if header.kind == FrameKind::State {
            replay_state(state, header, payload).map(|()| Vec::new())
        } else if header.kind == FrameKind::Blocks {
            state.apply_blocks(payload).map(|()| Vec::new())
        } else if header.kind == FrameKind::Messages {
            let next = state.committed_end;
            let replayed = replay_messages(state, location, header, payload);
            // The topic's first messages after the hole decide: any offset jump may hide lost ones.
            if let Some(hole) = self.suspects.remove(&topic)
                && next != header.first
            {
                self.stop_topic(topic, hole, "frames are missing that may have been its own");
            }
            if replayed.is_ok() && next < header.first && !header.offset_gap {
                let what = format!("offsets {next} to {} are missing before it", header.first - 1);
                self.stop_topic(topic, location, &what);
                self.found.lost.push((topic, next..header.first));
            }
            replayed
        } else {
            replay_progress(state, header, payload).map(|()| Vec::new())
        };
        match replayed {
            Ok(attached) => {
                attached.into_iter().for_each(|attached| self.apply_attached_progress(attached))
            }
            Err(what) => {
                self.lose_progress(location, header.extras);
                self.stop_topic(topic, location, &what);
            }
        }
    }

    /// Marks the topic of a frame with a corrupt payload as damaged, and records the frame's
    /// offsets as lost.
    pub(super) fn handle_corrupt_payload(
        &mut self,
        location: JournalPosition,
        header: &FrameHeader,
    ) {
        let topic = TopicId(header.topic);
        self.stop_topic(topic, location, "a frame's payload does not match its checksum");
        let end = header.first.saturating_add(header.count.into());
        let state = self.found.topics.entry(topic).or_default();
        if header.kind == FrameKind::Messages && end > state.committed_end {
            state.committed_end = end;
            self.found.lost.push((topic, header.first..end));
        }
    }

    /// Records that a topic may have lost messages if it first appears in the journal after an
    /// unreadable range of unknown ownership, which may have held its first messages.
    fn suspect_if_new(&mut self, topic: TopicId) {
        if let Some(hole) = self.unattributed_hole
            && !self.found.topics.contains_key(&topic)
        {
            self.suspects.insert(topic, hole);
        }
    }

    /// After a power loss, marks a topic as possibly having lost all its messages if the first
    /// frame that recovery finds for it holds only a subscription's progress.
    fn mark_tail_lost_if_new(&mut self, topic: TopicId) {
        if self.found.tail_lost && !self.found.topics.contains_key(&topic) {
            self.found.topics.entry(topic).or_default().tail_lost = true;
        }
    }

    /// Applies subscription progress that was committed with another topic's messages.
    fn apply_attached_progress(&mut self, attached: AttachedProgress) {
        self.suspect_if_new(attached.topic);
        self.mark_tail_lost_if_new(attached.topic);
        let state = self.found.topics.entry(attached.topic).or_default();
        state.recorded = true;
        state.epoch = state.epoch.max(attached.epoch);
        attached.records.iter().for_each(|record| state.apply(record));
    }

    /// If `may_have_progress` is set, records that the corruption at `location` may have lost acks
    /// or cursor changes of any topic.
    pub(super) fn lose_progress(&mut self, location: JournalPosition, may_have_progress: bool) {
        if may_have_progress {
            let damage = self.damage(NO_TOPIC, location, "frames of unknown topics are missing");
            self.found.lost_progress.get_or_insert(damage);
        }
    }

    /// Replays a branch frame: the topic starts with the messages that its source has at this
    /// point.
    fn branch(&mut self, location: JournalPosition, header: &FrameHeader, payload: &[u8]) {
        let topic = TopicId(header.topic);
        let Some(BranchRecord { source, end }) = BranchRecord::decode(payload) else {
            return self.stop_topic(topic, location, "what it was branched from is not known");
        };
        if let Some(state) = self.found.topics.get_mut(&source)
            && let Err(error) = chains::load_expired(self.disk, self.dir, source, state)
        {
            self.read_error.get_or_insert(error);
        }
        // If the source has been deleted since, the checkpoint has all the shared data.
        let shared = self.found.topics.get(&source).map(|state| state.branch(source, end));
        let state = self.found.topics.entry(topic).or_default();
        state.epoch = state.epoch.max(header.epoch);
        state.init_branch(shared.unwrap_or_default());
        state.committed_end = state.committed_end.max(end);
        if let Some(offset) = state.first_missing_offset() {
            let what =
                format!("offset {offset} is missing in topic {source}, which it is a branch of");
            self.stop_topic(topic, location, &what);
        }
    }

    fn delete_topic(&mut self, topic: TopicId) {
        self.suspects.remove(&topic);
        self.found.topics.remove(&topic);
    }
}
