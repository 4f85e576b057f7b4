//! A change as the Raft log stores it, and the steps with which the catalog applies any of them.

use super::{ATTRIBUTION_LEVEL, Change, Fence, Outcome};
use crate::level::{LEVEL, too_new};
use crate::limits::Authority;
use crate::log_end::ContentToken;
use crate::{Catalog, TrailEntry};
use danube_core::fault::Fault;
use danube_core::ids::{NodeId, WallMs};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Time and origin of a command, set by the proposer so that applying it is deterministic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stamp {
    /// Wall-clock time of the proposal.
    pub at: WallMs,
    /// The proposing broker, which by default owns topics that the change creates. Requires format
    /// level 5 unless standalone.
    #[serde(default = "NodeId::alone", skip_serializing_if = "NodeId::is_alone")]
    pub node: NodeId,
    /// The widest scope (topic, namespace or cluster) in which the requester holds the permission
    /// for the change. Any value but `Cluster` requires format level 16.
    #[serde(default, skip_serializing_if = "Authority::is_cluster")]
    pub authority: Authority,
}

impl Stamp {
    /// Returns a stamp for a standalone broker at time `at`.
    pub fn at(at: WallMs) -> Stamp {
        Stamp { at, node: NodeId::STANDALONE, authority: Authority::Cluster }
    }
}

/// A catalog change as stored in the Raft log, with its format level and stamp.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Command {
    /// The catalog format level that a broker must support to apply this command.
    pub level: u32,
    /// Time and origin of the proposal.
    pub stamp: Stamp,
    /// Requester to record in the audit trail, if any. Requires format level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// A precondition that keeps a delayed command from being applied. Requires
    /// [`FENCE_LEVEL`](super::FENCE_LEVEL).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Box<Fence>>,
    pub change: Change,
}

impl Command {
    /// Creates a command for `change`, proposed at time `at`.
    pub fn new(change: Change, at: WallMs) -> Command {
        Command { level: change.level(), stamp: Stamp::at(at), by: None, fence: None, change }
    }

    /// Sets the proposing broker.
    #[must_use]
    pub fn from_node(self, node: NodeId) -> Command {
        let level = if node.is_alone() { self.level } else { self.level.max(5) };
        Command { level, stamp: Stamp { node, ..self.stamp }, ..self }
    }

    /// Sets the requester to record in the audit trail.
    #[must_use]
    pub fn by(self, by: impl Into<String>) -> Command {
        Command { level: self.level.max(4), by: Some(by.into()), ..self }
    }

    /// Sets the widest scope (topic, namespace or cluster) in which the requester holds the
    /// permission for the change.
    #[must_use]
    pub fn with_authority(self, authority: Authority) -> Command {
        let level =
            if authority.is_cluster() { self.level } else { self.level.max(ATTRIBUTION_LEVEL) };
        Command { level, stamp: Stamp { authority, ..self.stamp }, ..self }
    }

    /// Encodes the command as JSON for the Raft log.
    pub fn encode(&self) -> Value {
        serde_json::to_value(self).expect("plain data with text keys is a JSON value")
    }

    /// Decodes the output of [`Command::encode`].
    ///
    /// # Errors
    /// [`Unsupported`](crate::FaultKind::Unsupported) if a newer version wrote it;
    /// [`Internal`](crate::FaultKind::Internal) if it is corrupt. The caller must stop, because
    /// later commands depend on it.
    pub fn decode(stored: &Value) -> Result<Command, Fault> {
        let level = stored.get("level").and_then(Value::as_u64).ok_or_else(|| {
            Fault::internal(format!("catalog command is damaged: no level in `{stored}`"))
        })?;
        let level = u32::try_from(level).unwrap_or(u32::MAX);
        if level > LEVEL {
            return Err(too_new("command", level));
        }
        Command::deserialize(stored).map_err(|error| {
            Fault::internal(format!(
                "catalog command of level {level} cannot be read by this version of danube, which \
                 supports level {LEVEL}: {error}; it is damaged, or was written by an incompatible \
                 build"
            ))
        })
    }
}

impl Catalog {
    /// Applies one command atomically.
    ///
    /// # Errors
    /// The change's own errors, or [`Unsupported`](crate::FaultKind::Unsupported) for a format
    /// level above [`LEVEL`]. The catalog is then unchanged.
    pub fn apply(&mut self, command: &Command) -> Result<Outcome, Fault> {
        if command.level > LEVEL {
            return Err(too_new("command", command.level));
        }
        if let Some(fence) = &command.fence {
            fence.check(self)?;
        }
        let mut next = self.clone();
        if command.level >= crate::QUEUE_ENDS_LEVEL {
            // Raise the format level first: this command may itself delete a queue, whose end
            // offset is recorded only at the new level.
            next.raise_level(command.level);
        }
        let outcome = command.change.apply(&mut next, command.stamp)?;
        if let (Some(by), Some(object)) = (&command.by, command.change.object()) {
            let change = command.change.tag();
            next.append_to_trail(TrailEntry {
                at: command.stamp.at,
                by: by.clone(),
                change,
                object,
            });
        }
        if !matches!(command.change, Change::RecordLogEnd(_)) {
            next.content = ContentToken::default();
        }
        next.raise_level(command.level);
        next.end_interrupted_restore();
        let has_new_levels = next.align_persistence(self);
        if has_new_levels || !(self.moves_groups() && command.change.changes_only_owners()) {
            next.align_dead_letter_persistence(self);
            next.align_companions(self);
            next.index_dead_letter_sources(self);
        }
        next.align_units(self, command.stamp.at);
        *self = next;
        Ok(outcome)
    }

    /// Checks that the cluster's format level allows `command`. Only
    /// [`FinalizeUpgrade`](super::FinalizeUpgrade) raises the level beyond
    /// [`MIN_LEVEL`](crate::MIN_LEVEL), so brokers can be downgraded until then.
    ///
    /// # Errors
    /// `Precondition` if the level is too low.
    pub fn check_level(&self, command: &Command) -> Result<(), Fault> {
        if self.accepts_level(command.level) {
            return Ok(());
        }
        Err(Fault::precondition(format!(
            "`{}` needs format level {}, and the cluster is at level {}; once all brokers run this \
             version, raise it: danube ctl cluster finalize-upgrade",
            command.change.tag(),
            command.level,
            self.level
        )))
    }
}
