//! Decides which servers of a write buffer a recovery replays, or why it must refuse. Does no I/O.

use super::connection::{Role, UnreachableServer};
use super::keys::PeriodMarker;
use super::period::PeriodRecord;
use super::{ValkeyBuffer, WriteBufferError};

/// What one server holds of a log generation.
#[derive(Debug, Clone)]
pub(super) struct ServerContent {
    pub address: String,
    pub role: Role,
    /// Whether the server has the fence key, and therefore every write that preceded it.
    pub is_fenced: bool,
    pub marker: Option<PeriodMarker>,
    /// Names of the existing streams, oldest first.
    pub streams: Vec<String>,
    /// Log sequence number after the last frame in the streams.
    pub end: Option<u64>,
}

/// The state of all endpoints of a write buffer.
#[derive(Debug, Clone, Default)]
pub(super) struct BufferSurvey {
    pub reachable: Vec<ServerContent>,
    pub unreachable: Vec<UnreachableServer>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct RecoveryPlan {
    /// Indexes of the reachable servers to replay. Shorter streams come first, because they may
    /// fill a gap before a longer one.
    pub replay_order: Vec<usize>,
    /// The log sequence number that the replay must reach.
    pub required_end: u64,
}

impl BufferSurvey {
    /// Fails if no server responded.
    pub fn require_reachable(&self) -> Result<(), WriteBufferError> {
        if self.reachable.is_empty() {
            Err(WriteBufferError::Unreachable(self.describe(None)))
        } else {
            Ok(())
        }
    }

    /// Plans the recovery of a log that the object store has up to `uploaded_end`. The primaries
    /// must have been fenced before the survey.
    pub fn plan(
        &self,
        buffer: &ValkeyBuffer,
        period: Option<PeriodRecord>,
        uploaded_end: u64,
    ) -> Result<RecoveryPlan, WriteBufferError> {
        self.require_reachable()?;
        let mut sources: Vec<(usize, &ServerContent)> =
            self.reachable.iter().enumerate().filter(|(_, server)| server.has(period)).collect();
        if sources.is_empty() {
            return Err(WriteBufferError::Lost {
                servers: self.describe(period),
                from: uploaded_end,
            });
        }
        // An acknowledged write is on a primary and this many replicas.
        let replicas = buffer.guaranteed_replicas() as usize;
        if sources.iter().any(|(_, server)| server.is_fenced) {
            // One server may always be missing: it is the failed primary that another replaced.
            if buffer.fails_closed && self.unreachable.len() > replicas.max(1) {
                return Err(WriteBufferError::TooFewServers(self.describe(period)));
            }
        } else {
            // Without a fence, only a stopped primary keeps the owner from acknowledging more.
            let is_primary_stopped = self.unreachable.iter().all(|server| server.is_stopped)
                && sources.iter().all(|(_, server)| server.role == Role::DetachedReplica);
            if !is_primary_stopped || self.unreachable.len() > replicas {
                return Err(WriteBufferError::NoPrimary(self.describe(period)));
            }
        }
        // Among equals, a primary has the newest catalog snapshot.
        sources.sort_by_key(|(_, server)| (server.end, server.role != Role::Primary));
        let known_ends = sources
            .iter()
            .flat_map(|(_, server)| [server.end, server.marker.map(|marker| marker.end)])
            .chain([period.and_then(|period| period.end)]);
        Ok(RecoveryPlan {
            required_end: known_ends.flatten().fold(uploaded_end, u64::max),
            replay_order: sources.iter().map(|(index, _)| *index).collect(),
        })
    }

    fn describe(&self, period: Option<PeriodRecord>) -> String {
        let reachable = self.reachable.iter().map(|server| {
            let role = if server.role == Role::Primary { "primary" } else { "replica" };
            let content = if server.has(period) { "" } else { " without the data" };
            format!("{}: {role}{content}", server.address)
        });
        let unreachable = self.unreachable.iter().map(ToString::to_string);
        reachable.chain(unreachable).collect::<Vec<_>>().join("; ")
    }
}

impl ServerContent {
    /// Returns whether the server has received `period`. A later period counts too: it sets its
    /// marker before its record, once the object store has all earlier writes.
    fn has(&self, period: Option<PeriodRecord>) -> bool {
        period.is_none_or(|period| self.marker.is_some_and(|marker| marker.period >= period.number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Role::{DetachedReplica, Primary, Replica};
    use WriteBufferError::{Lost, NoPrimary, TooFewServers, Unreachable};
    use std::time::Duration;

    const PERIOD: Option<PeriodRecord> = Some(PeriodRecord { number: 2, end: None });
    const UPLOADED_END: u64 = 10;
    const STOPPED: bool = true;
    const SILENT: bool = false;

    fn empty(role: Role) -> ServerContent {
        let address = "up:1".to_owned();
        let is_fenced = role == Primary;
        ServerContent { address, role, is_fenced, marker: None, streams: Vec::new(), end: None }
    }

    fn holding(role: Role, period: u64, end: u64) -> ServerContent {
        ServerContent {
            marker: Some(PeriodMarker { period, id: 0, end }),
            end: Some(end),
            ..empty(role)
        }
    }

    fn plan(
        replicas: u32,
        period: Option<PeriodRecord>,
        reachable: &[ServerContent],
        unreachable: &[bool],
    ) -> Result<(Vec<usize>, u64), WriteBufferError> {
        let buffer = ValkeyBuffer {
            endpoints: Vec::new(),
            replicas,
            replication_timeout: Duration::ZERO,
            fails_closed: true,
        };
        let unreachable = unreachable.iter().map(|&is_stopped| UnreachableServer {
            address: "down:1".to_owned(),
            cause: "no response".to_owned(),
            is_stopped,
        });
        let survey =
            BufferSurvey { reachable: reachable.to_vec(), unreachable: unreachable.collect() };
        survey
            .plan(&buffer, period, UPLOADED_END)
            .map(|plan| (plan.replay_order, plan.required_end))
    }

    #[test]
    fn empty_primary_does_not_hide_the_server_that_has_the_data() {
        for role in [Primary, DetachedReplica] {
            let servers = [empty(Primary), holding(role, 2, 50)];
            assert_eq!(plan(1, PERIOD, &servers, &[]).unwrap(), (vec![1], 50));
        }
    }

    #[test]
    fn buffer_without_the_recorded_period_is_lost() {
        for server in [empty(Primary), holding(Primary, 1, 50)] {
            let error = plan(1, PERIOD, &[server], &[SILENT]).unwrap_err();
            assert!(matches!(error, Lost { from: UPLOADED_END, .. }));
            assert!(
                error.to_string().contains("up:1: primary without the data; down:1: no response")
            );
        }
        assert!(plan(1, PERIOD, &[holding(Primary, 3, 0)], &[]).is_ok(), "a later period");
        assert!(matches!(plan(1, PERIOD, &[], &[STOPPED]), Err(Unreachable(_))));
    }

    #[test]
    fn generation_without_a_period_record_is_read_from_every_server() {
        let unmarked = ServerContent { end: Some(50), ..empty(Primary) };
        assert_eq!(plan(1, None, &[unmarked, empty(Primary)], &[]).unwrap(), (vec![1, 0], 50));
        assert_eq!(plan(1, None, &[empty(Primary)], &[]).unwrap(), (vec![0], UPLOADED_END));
    }

    #[test]
    fn replay_must_reach_everything_that_was_acknowledged() {
        let evicted = ServerContent { end: None, ..holding(Primary, 2, 50) };
        assert_eq!(plan(1, PERIOD, &[evicted], &[]).unwrap().1, 50);
        let ended = Some(PeriodRecord { number: 2, end: Some(70) });
        assert_eq!(plan(1, ended, &[holding(Primary, 2, 50)], &[]).unwrap().1, 70);
        let servers = [holding(Replica, 2, 50), holding(Primary, 2, 50), holding(Replica, 2, 30)];
        assert_eq!(plan(1, PERIOD, &servers, &[]).unwrap(), (vec![2, 1, 0], 50));
    }

    #[test]
    fn unfenced_replica_suffices_only_if_it_has_every_write_of_a_stopped_primary() {
        let attached = [holding(Replica, 2, 50)];
        let detached = [holding(DetachedReplica, 2, 50)];
        assert!(plan(1, PERIOD, &detached, &[STOPPED]).is_ok());
        for refused in [
            plan(1, PERIOD, &detached, &[SILENT]),
            plan(1, PERIOD, &attached, &[STOPPED]),
            plan(0, PERIOD, &detached, &[STOPPED]),
            plan(1, PERIOD, &detached, &[STOPPED, STOPPED]),
        ] {
            assert!(matches!(refused, Err(NoPrimary(_))), "{refused:?}");
        }
    }

    #[test]
    fn unreachable_servers_must_be_too_few_to_hold_a_write_alone() {
        let primary = [holding(Primary, 2, 50)];
        assert!(plan(0, PERIOD, &primary, &[SILENT]).is_ok());
        assert!(plan(2, PERIOD, &primary, &[SILENT, SILENT]).is_ok());
        assert!(matches!(plan(1, PERIOD, &primary, &[SILENT, SILENT]), Err(TooFewServers(_))));
    }
}
