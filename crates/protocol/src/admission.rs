//! Decides, from the state of a broker's upload, which publishes it accepts, which topics it may
//! serve and whether it is healthy.
//!
//! Invariant: a publish is refused when losing this machine could lose more than its topic's
//! persistence level allows.

use danube_catalog::Topic;
use danube_core::Tick;
use danube_core::intent::Persistence;
use std::time::Duration;

/// Maximum upload lag before publishes to topics that need remote storage are rejected.
pub const UPLOAD_LAG_MAX: Duration = Duration::from_secs(5);
/// Maximum upload lag while the upload is slow but advances. Publishes then wait for their upload,
/// so a larger lag would make unary RPCs time out.
const SLOW_UPLOAD_LAG_MAX: Duration = Duration::from_secs(20);
/// Maximum upload lag for `wal_buffered` topics, whose messages are also in the write buffer.
const BUFFERED_UPLOAD_LAG_MAX: Duration = Duration::from_mins(1);

/// The state of a broker's upload to remote storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UploadPhase {
    /// No remote storage is configured.
    Local,
    /// Remote storage is not open yet.
    Opening { has_failed: bool },
    /// A new log generation is being created.
    Beginning { is_failing: bool },
    /// The log is being uploaded. `lag` is `None` until enough of the current log generation is
    /// uploaded for a restore. `is_advancing` distinguishes a slow upload from a stalled one.
    Uploading { lag: Option<Duration>, is_failing: bool, is_advancing: bool },
    /// The log was fenced, and the broker cannot reach the catalog leader to learn which of its
    /// topics failed over.
    CutOff,
    /// Uploading has stopped permanently.
    Ended,
    /// Uploading has stopped permanently, and remote storage has newer data than this disk.
    Displaced(Displacement),
}

/// Why a cluster member's copy of its topics is no longer the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Displacement {
    /// Another copy of this broker's disk has continued its log.
    OutdatedDisk,
    /// This broker's log is damaged, and its replicas are not.
    DamagedDisk,
    /// Remote storage belongs to another cluster.
    OtherCluster,
}

/// Why a broker must assume that the cluster continues without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PresumedDead {
    /// Its [watchdog](crate::watchdog) has given up its topics.
    SteppedAside,
    Displaced(Displacement),
    CutOff,
    /// An operator has removed this broker, so all its topics have other owners.
    Removed,
}

/// Why a publish is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The upload lag has reached the limit of the topic's persistence level.
    Lagging {
        limit: Duration,
    },
    CutOff,
    Ended,
}

fn lag_limit(level: Persistence) -> Duration {
    match level {
        Persistence::WalBuffered => BUFFERED_UPLOAD_LAG_MAX,
        _ => UPLOAD_LAG_MAX,
    }
}

impl UploadPhase {
    /// Returns whether remote storage is within the lag that `level` allows.
    pub fn keeps_up_with(self, level: Persistence) -> bool {
        matches!(self, UploadPhase::Uploading { lag: Some(lag), .. } if lag <= lag_limit(level))
    }

    /// Returns whether every publish is accepted and a failover would find a recent log.
    pub fn is_healthy(self) -> bool {
        self == UploadPhase::Local
            || (self.keeps_up_with(Persistence::WalShipped) && !self.is_broken())
    }

    /// Returns whether errors, and not just the amount of data, keep the log from being uploaded.
    pub fn is_broken(self) -> bool {
        match self {
            UploadPhase::Local | UploadPhase::CutOff | UploadPhase::Displaced(_) => false,
            UploadPhase::Opening { has_failed } => has_failed,
            UploadPhase::Beginning { is_failing } | UploadPhase::Uploading { is_failing, .. } => {
                is_failing
            }
            UploadPhase::Ended => true,
        }
    }

    /// Returns whether a `wal_shipped` publish must wait for its upload, which it normally does
    /// not. It waits while the upload lags too far or checkpoints are backed up. It also waits
    /// during the initial upload, because the lag from before the restart may already be at the
    /// limit.
    pub fn delays_shipped_publishes(self, is_backed_up: bool) -> bool {
        is_backed_up || !self.keeps_up_with(Persistence::WalShipped)
    }

    /// Returns whether publishes may be slowed down to the rate of the upload. They never wait for
    /// an upload that is not working, because `wal` topics do not depend on it.
    pub fn paces_publishes(self) -> bool {
        matches!(
            self,
            UploadPhase::Uploading { lag: Some(_), is_failing: false, is_advancing: true }
        )
    }

    /// Returns why the cluster may be continuing without this broker. Such a broker may never see
    /// the catalog change that takes its topics away, so it acts on its own evidence.
    pub fn presumed_dead(self, has_stepped_aside: bool) -> Option<PresumedDead> {
        match self {
            _ if has_stepped_aside => Some(PresumedDead::SteppedAside),
            UploadPhase::Displaced(displacement) => Some(PresumedDead::Displaced(displacement)),
            UploadPhase::CutOff => Some(PresumedDead::CutOff),
            _ => None,
        }
    }
}

impl PresumedDead {
    /// Returns whether the broker must declare itself dead, so that its topics fail over.
    pub fn must_fail_over(self) -> bool {
        matches!(
            self,
            PresumedDead::SteppedAside
                | PresumedDead::Displaced(Displacement::OutdatedDisk | Displacement::DamagedDisk)
        )
    }

    /// Returns whether the broker must stop serving `topic`. A topic that is stored only on this
    /// disk never fails over, so it stays in service unless the log is going to be replaced.
    pub fn stops(self, topic: &Topic) -> bool {
        topic.persistence() != Persistence::Wal
            || matches!(
                self,
                PresumedDead::Removed
                    | PresumedDead::Displaced(
                        Displacement::OutdatedDisk | Displacement::DamagedDisk
                    )
            )
    }
}

/// Admission control by upload lag.
#[derive(Debug, Clone, Copy, Default)]
pub struct Admission {
    /// Time of the first publish that a restore would miss because the initial upload is
    /// incomplete.
    exposed_since: Option<Tick>,
}

impl Admission {
    /// Records that the upload has left `phase`.
    pub fn on_leaving(&mut self, phase: UploadPhase) {
        if matches!(phase, UploadPhase::Local | UploadPhase::Uploading { lag: Some(_), .. }) {
            self.exposed_since = None;
        }
    }

    /// Admits a publish with persistence `level`.
    ///
    /// # Errors
    /// Fails if remote storage cannot provide that level now.
    pub fn check(
        &mut self,
        level: Persistence,
        phase: UploadPhase,
        now: Tick,
    ) -> Result<(), Refusal> {
        if !level.needs_object_store() || phase.keeps_up_with(level) {
            return Ok(());
        }
        let mut limit = lag_limit(level);
        let is_admitted = match phase {
            // A `Tier` publish is acknowledged only after its upload, so it can safely wait.
            UploadPhase::Uploading { lag: None, is_failing: false, .. }
                if level == Persistence::Tier =>
            {
                true
            }
            // Allow a larger lag while the upload advances. That is safe because, once the upload
            // lags, a `WalShipped` publish is acknowledged only after it has been uploaded.
            UploadPhase::Uploading { lag: Some(lag), is_advancing: true, .. } => {
                limit = limit.max(SLOW_UPLOAD_LAG_MAX);
                lag <= limit
            }
            UploadPhase::Uploading { lag: None, .. }
            | UploadPhase::Beginning { is_failing: false } => {
                let since = *self.exposed_since.get_or_insert(now);
                Duration::from_millis(now.0.saturating_sub(since.0)) <= limit
            }
            UploadPhase::Opening { has_failed } => !has_failed,
            UploadPhase::Uploading { .. } | UploadPhase::Beginning { .. } | UploadPhase::Local => {
                false
            }
            UploadPhase::CutOff => return Err(Refusal::CutOff),
            UploadPhase::Ended | UploadPhase::Displaced(_) => return Err(Refusal::Ended),
        };
        if is_admitted { Ok(()) } else { Err(Refusal::Lagging { limit }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_is_refused_at_its_own_lag() {
        let accepts = |level, secs| {
            let lag = Some(Duration::from_secs(secs));
            let phase = UploadPhase::Uploading { lag, is_failing: true, is_advancing: false };
            Admission::default().check(level, phase, Tick(0)).is_ok()
        };
        assert!(accepts(Persistence::WalShipped, 5) && !accepts(Persistence::WalShipped, 6));
        assert!(accepts(Persistence::Tier, 5) && !accepts(Persistence::Tier, 6));
        assert!(accepts(Persistence::WalBuffered, 60) && !accepts(Persistence::WalBuffered, 61));
        assert!(accepts(Persistence::Wal, 3_600));
    }

    #[test]
    fn a_slow_upload_delays_publishes_and_a_stalled_one_delays_no_local_publish() {
        let phase = |secs, is_advancing| UploadPhase::Uploading {
            lag: Some(Duration::from_secs(secs)),
            is_failing: false,
            is_advancing,
        };
        for level in [Persistence::WalShipped, Persistence::Tier] {
            let check = |phase| Admission::default().check(level, phase, Tick(0));
            assert_eq!(check(phase(20, true)), Ok(()));
            let limit = SLOW_UPLOAD_LAG_MAX;
            assert_eq!(check(phase(21, true)), Err(Refusal::Lagging { limit }));
        }
        assert!(!phase(5, true).delays_shipped_publishes(false));
        assert!(phase(6, true).delays_shipped_publishes(false));
        assert!(phase(6, true).paces_publishes() && !phase(6, false).paces_publishes());
    }

    #[test]
    fn restarting_an_unfinished_upload_does_not_renew_the_allowed_lag() {
        let mut admission = Admission::default();
        let level = Persistence::WalShipped;
        let filling = UploadPhase::Uploading { lag: None, is_failing: false, is_advancing: false };
        assert!(admission.check(level, filling, Tick(1_000)).is_ok());
        admission.on_leaving(filling);
        assert!(admission.check(level, filling, Tick(6_001)).is_err());
        assert!(admission.check(Persistence::Tier, filling, Tick(6_001)).is_ok());
        let lag = Some(Duration::ZERO);
        admission.on_leaving(UploadPhase::Uploading { lag, is_failing: false, is_advancing: true });
        assert!(admission.check(level, filling, Tick(9_000)).is_ok());
    }
}
