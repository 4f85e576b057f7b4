//! The state of one table's export that survives retries: its settings, the offset ranges of its
//! topic partitions, its metrics and its rate-limited error log.

use super::ledger::Ledger;
use super::position::Position;
use crate::broker::Broker;
use crate::config::{Config, TableConfig};
use crate::error::{Error, Result, printable};
use crate::metrics::TableMetrics;
use crate::table::Key;
use danube_wire::proto::queue::{ExportResponse, Partition};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

const PARTITIONS_MAX: usize = 1_000;
/// A jump of at least this many offsets is attributed to a failover, which skips offsets that never
/// had messages. Such a jump is not counted as removed messages.
const JUMP_MIN: u64 = 1 << 31;
/// A table logs at most this many different failures in each period, and each of them once.
const LOGGED_MAX: usize = 10;
const LOG_PERIOD: Duration = Duration::from_secs(60);

pub fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// What the export has observed of one topic partition's log.
struct Seen {
    /// The range of offsets that the broker stores, as last seen, or with `--once` as first seen.
    bounds: Range<u64>,
    /// The ranges of offsets that hold no messages, such as those that a failover has skipped.
    gaps: Vec<Range<u64>>,
    /// The log's start offset when first seen, or 0 if the partition was created after this process
    /// started.
    earliest: u64,
    /// Messages below this offset that were removed before their export have already been logged.
    reported: u64,
    /// The read position at which the log was found to have been restored to an earlier state.
    rewound_at: Option<Position>,
}

pub struct Shared {
    pub started_ms: u64,
    pub config: Config,
    pub broker: Broker,
    pub once: bool,
    pub stop: CancellationToken,
    pub ledger: Mutex<Ledger>,
    /// One notifier per table, which wakes its export task when the shared memory budget is
    /// exceeded and it may have to upload its open files.
    pub crowded: Vec<Notify>,
}

pub struct Context {
    pub shared: Arc<Shared>,
    pub index: usize,
    pub metrics: TableMetrics,
    seen: Mutex<BTreeMap<Key, Seen>>,
    logged: Mutex<Vec<(Instant, String)>>,
}

impl Context {
    pub fn new(shared: Arc<Shared>, index: usize, metrics: TableMetrics) -> Context {
        Context { shared, index, metrics, seen: Mutex::default(), logged: Mutex::default() }
    }

    pub fn table(&self) -> &TableConfig {
        &self.shared.config.tables[self.index]
    }

    /// Returns the interval for polling an idle partition, and for listing the topics' partitions.
    pub fn poll_interval(&self) -> Duration {
        (self.table().flush.interval / 10).min(Duration::from_secs(2))
    }

    /// The pause between two reloads of an idle table.
    pub fn reload_interval(&self) -> Duration {
        (self.table().flush.interval / 10).clamp(Duration::from_secs(1), Duration::from_secs(30))
    }

    pub async fn discover(&self) -> Result<Vec<Partition>> {
        let mut all = BTreeMap::new();
        for topic in &self.table().topics {
            let found = self.shared.broker.partitions(topic).await?;
            if found.is_empty() && !topic.contains('*') {
                let missing = Error::Refused(format!("topic `{topic}` does not exist"));
                if self.shared.once {
                    return Err(missing);
                }
                self.report(&missing);
            }
            all.extend(found.into_iter().map(|partition| (Key::of(&partition), partition)));
        }
        if all.len() > PARTITIONS_MAX {
            return Err(Error::Refused(format!(
                "the topics have {} partitions, but a table takes at most {PARTITIONS_MAX}",
                all.len()
            )));
        }
        self.seen.lock().retain(|key, _| all.contains_key(key));
        Ok(all.into_values().collect())
    }

    /// Records a partition's bounds, and returns the offset at which its export ends.
    pub fn observe(&self, key: Key, response: &ExportResponse) -> u64 {
        let mut all = self.seen.lock();
        let bounds = response.start..response.end;
        let earliest = if key.0 > self.shared.started_ms { 0 } else { response.start };
        let new = Seen {
            bounds: bounds.clone(),
            gaps: Vec::new(),
            earliest,
            reported: 0,
            rewound_at: None,
        };
        let seen = all.entry(key).or_insert(new);
        seen.gaps = response.gaps.iter().map(|(first, end)| *first..*end).collect();
        if self.shared.once {
            return seen.bounds.end;
        }
        seen.bounds = bounds;
        u64::MAX
    }

    /// Logs and counts the offsets that the broker removed before their export, each only once.
    pub fn report_removed(&self, key: Key, topic: &str, removed: Range<u64>) {
        let mut all = self.seen.lock();
        let Some(seen) = all.get_mut(&key) else { return };
        let from =
            if removed.start == 0 { seen.earliest } else { removed.start }.max(seen.reported);
        seen.reported = seen.reported.max(removed.end);
        match removed.end.saturating_sub(from) {
            0 => {}
            JUMP_MIN.. => tracing::warn!(
                topic,
                from,
                "the log starts after a jump of its offsets; messages before it may have been \
                 removed"
            ),
            count => {
                tracing::warn!(topic, from, count, "offsets were removed before their export");
                self.metrics.removed_offsets.inc_by(count);
            }
        }
    }

    /// Returns whether the partition's log was rewound to before the read `position`. Once
    /// `is_rewound` has reported that, the result stays true for the same position.
    pub fn stays_rewound(&self, key: Key, position: Position, is_rewound: bool) -> bool {
        let mut all = self.seen.lock();
        let Some(seen) = all.get_mut(&key) else { return is_rewound };
        seen.rewound_at = Some(position).filter(|at| is_rewound || seen.rewound_at == Some(*at));
        seen.rewound_at.is_some()
    }

    pub fn forget(&self, key: Key) {
        self.seen.lock().remove(&key);
    }

    /// Sets the table's lag metric to the buffered rows plus the unread offsets. `read` gives the
    /// read position of a partition that is being read. That is preferred to the committed offset,
    /// because it is past any gap in the offsets.
    pub fn measure_lag(&self, buffered_rows: u64, read: impl Fn(Key) -> Option<u64>) {
        let ledger = self.shared.ledger.lock();
        let seen = self.seen.lock();
        let progress = ledger.0[self.index].progress.as_ref();
        let unread = seen.iter().map(|(key, Seen { bounds, gaps, .. })| {
            let next = read(*key).or(progress.map(|of| of.next(*key))).unwrap_or(0);
            let from = bounds.start.max(next);
            let within =
                |gap: &Range<u64>| gap.end.min(bounds.end).saturating_sub(gap.start.max(from));
            bounds.end.saturating_sub(from).saturating_sub(gaps.iter().map(within).sum())
        });
        self.metrics.lag.set((buffered_rows + unread.sum::<u64>()).cast_signed());
    }

    /// Records the size of this table's buffers in bytes. Returns whether the table must upload its
    /// open files because the memory budget of all tables is exceeded.
    pub fn account(&self, buffered: u64) -> bool {
        self.metrics.buffered_bytes.set(buffered.cast_signed());
        let mut ledger = self.shared.ledger.lock();
        ledger.0[self.index].buffered = buffered;
        let largest = ledger.over_budget().inspect(|at| self.shared.crowded[*at].notify_one());
        largest == Some(self.index)
    }

    pub fn report(&self, error: &Error) {
        match error {
            Error::Overtaken => self.metrics.conflicts.inc(),
            _ => self.metrics.errors.inc(),
        };
        let why = printable(&error.to_string(), &self.shared.config.secrets);
        let mut logged = self.logged.lock();
        logged.retain(|(at, _)| at.elapsed() < LOG_PERIOD);
        if logged.len() == LOGGED_MAX || logged.iter().any(|(_, known)| *known == why) {
            return;
        }
        match error {
            Error::Unavailable(_) => tracing::warn!("{why}; retrying"),
            Error::Refused(_) => tracing::error!("{why}"),
            Error::Overtaken => tracing::info!("{why}; resuming at its offsets"),
        }
        logged.push((Instant::now(), why));
    }
}
