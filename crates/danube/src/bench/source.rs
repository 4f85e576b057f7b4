//! Generates benchmark payloads, optionally at a fixed rate.
//!
//! A stamped payload carries its send time and sequence number, so the receiver can measure latency
//! and loss. At a fixed rate the stamp is the scheduled time, which avoids coordinated omission.

use super::load::RunLimit;
use bytes::{BufMut, Bytes, BytesMut};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, mpsc};

/// Length in bytes of the timestamp and sequence number that begin a stamped payload.
pub const STAMP_LEN: usize = 16;
/// Maximum number of scheduled messages waiting to be published.
const DUE_MAX: usize = 65_536;

/// Payload generator for one connection.
#[derive(Debug)]
pub struct PayloadSource {
    limit: Arc<RunLimit>,
    payload: Bytes,
    /// Reference time for payload timestamps; `None` if payloads are not stamped.
    epoch: Option<Instant>,
    /// One permit per message allowed in flight; the receiver returns it on arrival.
    permits: Option<Arc<Semaphore>>,
    due: Option<mpsc::Receiver<Duration>>,
}

impl PayloadSource {
    /// Creates a source that repeats `payload` until `limit` ends the run.
    pub fn new(limit: Arc<RunLimit>, payload: Bytes) -> PayloadSource {
        PayloadSource { limit, payload, epoch: None, permits: None, due: None }
    }

    /// Stamps each payload with its time since `epoch` and its sequence number.
    pub fn stamped(self, epoch: Instant) -> PayloadSource {
        PayloadSource { epoch: Some(epoch), ..self }
    }

    /// Makes each message wait for one of `permits`.
    pub fn limited(self, permits: Arc<Semaphore>) -> PayloadSource {
        PayloadSource { permits: Some(permits), ..self }
    }

    /// Schedules `rate` messages per second from now. The timer thread exits when the source is
    /// dropped.
    pub fn paced(self, rate: u32, epoch: Instant) -> PayloadSource {
        let (tx, due) = mpsc::channel(DUE_MAX);
        let begin = epoch.elapsed();
        // Use a thread, because tokio's timers are too coarse.
        std::thread::spawn(move || {
            for number in 0_u64.. {
                let at = begin + Duration::from_nanos(number * 1_000_000_000 / u64::from(rate));
                while let Some(rest) = at.checked_sub(epoch.elapsed()) {
                    std::thread::park_timeout(rest);
                }
                if tx.blocking_send(at).is_err() {
                    return;
                }
            }
        });
        PayloadSource { due: Some(due), epoch: Some(epoch), ..self }
    }

    /// Waits until the next payload may be sent and returns it, or `None` when the run is over.
    pub async fn next(&mut self) -> Option<Bytes> {
        let at = match &mut self.due {
            None => None,
            Some(due) => due.recv().await,
        };
        if let Some(permits) = &self.permits {
            permits.acquire().await.expect("the semaphore is never closed").forget();
        }
        self.payload(at)
    }

    /// Returns up to `count` more payloads without waiting; none if the source is limited by a rate
    /// or permits.
    pub fn ready(&mut self, count: u32) -> impl Iterator<Item = Bytes> {
        let is_unthrottled = self.due.is_none() && self.permits.is_none();
        let count = if is_unthrottled { count } else { 0 };
        (0..count).map_while(|_| self.payload(None))
    }

    fn payload(&self, at: Option<Duration>) -> Option<Bytes> {
        let number = self.limit.take()?;
        let Some(epoch) = self.epoch else { return Some(self.payload.clone()) };
        let at = at.unwrap_or_else(|| epoch.elapsed());
        let mut payload = BytesMut::with_capacity(self.payload.len());
        payload.put_u64(u64::try_from(at.as_nanos()).unwrap_or(u64::MAX));
        payload.put_u64(number);
        payload.put_slice(&self.payload[payload.len().min(self.payload.len())..]);
        Some(payload.freeze())
    }
}

/// Parses a stamped payload's send time, relative to the run's epoch, and its sequence number.
pub fn stamp(payload: &[u8]) -> Option<(Duration, u64)> {
    let (at, rest) = payload.split_first_chunk()?;
    let number = rest.first_chunk()?;
    Some((Duration::from_nanos(u64::from_be_bytes(*at)), u64::from_be_bytes(*number)))
}

/// Counts unique and duplicate deliveries by sequence number.
#[derive(Debug, Default)]
pub struct DeliveryTracker {
    received: Vec<bool>,
    /// Number of distinct messages received.
    pub unique: u64,
    /// Number of repeated deliveries.
    pub duplicates: u64,
}

impl DeliveryTracker {
    /// Records the delivery of message `number`.
    pub fn mark(&mut self, number: u64) {
        let index = usize::try_from(number).expect("message numbers fit in usize");
        if index >= self.received.len() {
            self.received.resize((index + 1).next_power_of_two(), false);
        }
        if std::mem::replace(&mut self.received[index], true) {
            self.duplicates += 1
        } else {
            self.unique += 1
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stamp_round_trips_and_keeps_the_rest_of_the_payload() {
        let limit = Arc::new(RunLimit::of_count(2));
        let payload = Bytes::from(vec![b'd'; 20]);
        let mut source = PayloadSource::new(limit, payload).stamped(Instant::now());
        let first = source.next().await.expect("the limit is two messages");
        assert_eq!((first.len(), &first[STAMP_LEN..]), (20, &b"dddd"[..]));
        let second = source.next().await.expect("the limit is two messages");
        assert_eq!(stamp(&second).map(|(_, number)| number), Some(1));
        assert!(stamp(&first) < stamp(&second));
        assert!(source.next().await.is_none());
    }

    #[test]
    fn duplicates_are_counted_separately() {
        let mut seen = DeliveryTracker::default();
        [0, 9, 3, 9].into_iter().for_each(|number| seen.mark(number));
        assert_eq!((seen.unique, seen.duplicates), (3, 1));
    }
}
