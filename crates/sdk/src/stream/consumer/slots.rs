//! Decides to which brokers a worker grants its free task slots as credit (docs/protocol.md,
//! "Sharing slots"). A *place* is the worker's consumer in one broker stream, and a *demand* is a
//! broker's notice that a task waits for credit. This module does no I/O and reads no clock.
//!
//! Invariant: a worker never grants so much credit that its tasks plus its outstanding credit
//! exceed its concurrency.

use std::time::{Duration, Instant};

/// How long credit stays with a broker that has asked for it. The broker may have to journal a
/// lease before it can use the credit, so the time doubles whenever it was too short.
const FIRST_KEEP: Duration = Duration::from_millis(200);
const LAST_KEEP: Duration = Duration::from_millis(1_600);
/// How long to wait for a broker to confirm a withdrawal of credit, before that credit is granted
/// elsewhere.
const WITHDRAW_TIME: Duration = Duration::from_secs(2);

/// Identifies a place: one worker's consumer in one stream.
pub(super) type PlaceId = usize;

/// A flow-control request from a worker to one of its brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    Grant(u32),
    Withdraw,
    Watch,
}

#[derive(Debug, Default)]
struct Place {
    id: PlaceId,
    credit: u32,
    tasks: u32,
    /// The number of slots that tasks from this broker have freed since credit was last
    /// distributed.
    freed: u32,
    is_watched: bool,
    /// When the broker asked for credit, if it has received none since.
    demanded_at: Option<Instant>,
    /// The deadline for the broker to confirm a withdrawal of credit, while one is pending.
    withdraw_by: Option<Instant>,
    keep_until: Option<Instant>,
    keep: Duration,
}

type Requests = Vec<(PlaceId, Flow)>;

impl Place {
    fn grant(&mut self, messages: u32, out: &mut Requests) -> u32 {
        if messages > 0 {
            self.credit += messages;
            out.push((self.id, Flow::Grant(messages)));
        }
        messages
    }

    fn withdraw(&mut self, now: Instant, out: &mut Requests) {
        if self.credit > 0 {
            self.withdraw_by = Some(now + WITHDRAW_TIME);
            out.push((self.id, Flow::Withdraw));
        }
    }
}

/// One worker's concurrency slots, and their distribution as credit among its brokers.
#[derive(Debug)]
pub(super) struct Slots {
    pub(super) concurrency: u32,
    /// The number of deliveries whose handlers have not ended, including those from closed
    /// streams.
    tasks: u32,
    places: Vec<Place>,
}

impl Slots {
    pub(super) fn new(concurrency: u32) -> Slots {
        Slots { concurrency, tasks: 0, places: Vec::new() }
    }

    fn place(&mut self, id: PlaceId) -> Option<&mut Place> {
        self.places.iter_mut().find(|place| place.id == id)
    }

    pub(super) fn open(&mut self, id: PlaceId) {
        if self.place(id).is_none() {
            self.places.push(Place { id, keep: FIRST_KEEP, ..Place::default() });
        }
    }

    pub(super) fn close(&mut self, id: PlaceId) {
        self.places.retain(|place| place.id != id);
    }

    pub(super) fn delivered(&mut self, id: PlaceId) {
        self.tasks += 1;
        if let Some(place) = self.place(id) {
            place.tasks += 1;
            place.credit = place.credit.saturating_sub(1);
            place.keep_until = None;
            place.keep = FIRST_KEEP;
        }
    }

    pub(super) fn freed(&mut self, id: PlaceId) {
        self.tasks -= 1;
        if let Some(place) = self.place(id) {
            place.tasks = place.tasks.saturating_sub(1);
            place.freed += 1;
        }
    }

    pub(super) fn demanded(&mut self, id: PlaceId, now: Instant) {
        let Some(place) = self.place(id) else { return };
        place.is_watched = false;
        if place.credit > 0 && place.withdraw_by.is_none() {
            // Credit was already on its way when the broker asked for it, so no more is needed.
            place.keep_until = Some(now + place.keep);
        } else {
            place.demanded_at.get_or_insert(now);
        }
    }

    pub(super) fn withdrawn(&mut self, id: PlaceId) {
        let Some(place) = self.place(id) else { return };
        if place.keep_until.take().is_some() {
            place.keep = (2 * place.keep).min(LAST_KEEP);
        }
        place.withdraw_by = None;
        place.credit = 0;
    }

    /// Returns whether any broker still has credit.
    pub(super) fn has_credit(&self) -> bool {
        self.places.iter().any(|place| place.credit > 0)
    }

    /// Moves the credit to where it is needed, or withdraws it all if `is_stopped`. Returns when it
    /// must be called again.
    pub(super) fn distribute(
        &mut self,
        now: Instant,
        is_stopped: bool,
        out: &mut Requests,
    ) -> Option<Instant> {
        for place in &mut self.places {
            match place.withdraw_by {
                Some(by) if by <= now => place.credit = 0,
                None if is_stopped => place.withdraw(now, out),
                _ => {}
            }
        }
        let mut kept_until = None;
        if !is_stopped {
            self.share(now, out);
            kept_until = self.free_credit(now, out);
        }
        self.places.iter_mut().for_each(|place| place.freed = 0);
        let with_credit = self.places.iter().filter(|place| place.credit > 0);
        with_credit.filter_map(|place| place.withdraw_by).chain(kept_until).min()
    }

    /// Grants the free slots as credit: one to each broker that has asked, then to the brokers
    /// whose tasks freed them, then evenly.
    fn share(&mut self, now: Instant, out: &mut Requests) {
        let credit = self.places.iter().fold(0u32, |sum, place| sum.saturating_add(place.credit));
        let mut room = self.concurrency.saturating_sub(self.tasks).saturating_sub(credit);
        let has_several = self.places.len() > 1;
        let mut usable: Vec<_> =
            self.places.iter_mut().filter(|place| place.withdraw_by.is_none()).collect();
        usable.sort_by_key(|place| (place.demanded_at.is_none(), place.demanded_at, place.credit));
        for place in &mut usable {
            if room > 0 && place.demanded_at.take().is_some() {
                room -= place.grant(1, out);
                place.keep_until = Some(now + place.keep);
            }
        }
        for place in &mut usable {
            room -= place.grant(place.freed.min(room), out);
        }
        let share = room.div_ceil(usable.len().max(1) as u32);
        for place in usable {
            room -= place.grant(share.min(room), out);
            if has_several && !place.is_watched && place.demanded_at.is_none() {
                place.is_watched = true;
                out.push((place.id, Flow::Watch));
            }
        }
    }

    /// Withdraws credit from one broker because another waits for some, or returns the time from
    /// which that is allowed.
    fn free_credit(&mut self, now: Instant, out: &mut Requests) -> Option<Instant> {
        let is_wanting = |place: &Place| place.demanded_at.is_some() && place.withdraw_by.is_none();
        let is_returning = |place: &Place| place.credit > 0 && place.withdraw_by.is_some();
        if !self.places.iter().any(is_wanting) || self.places.iter().any(is_returning) {
            return None;
        }
        let sources = self.places.iter_mut().filter(|place| place.credit > 0);
        let source = sources.min_by_key(|place| place.keep_until)?;
        let kept_until = source.keep_until.filter(|until| *until > now);
        if kept_until.is_none() {
            source.withdraw(now, out);
        }
        kept_until
    }
}

#[cfg(test)]
mod tests {
    use super::Flow::{Grant, Watch, Withdraw};
    use super::*;

    fn plan(slots: &mut Slots, now: Instant) -> Requests {
        let mut out = Vec::new();
        slots.distribute(now, false, &mut out);
        out
    }

    #[test]
    fn one_slot_follows_the_demand_and_leaves_a_silent_broker() {
        let now = Instant::now();
        let mut slots = Slots::new(1);
        slots.open(1);
        assert_eq!(plan(&mut slots, now), [(1, Grant(1))]);
        slots.open(2);
        assert_eq!(plan(&mut slots, now), [(2, Watch), (1, Watch)]);
        slots.demanded(2, now);
        assert_eq!(plan(&mut slots, now), [(1, Withdraw)]);
        slots.delivered(1);
        slots.withdrawn(1);
        assert_eq!(plan(&mut slots, now), [], "a task has taken the slot");
        slots.freed(1);
        assert_eq!(plan(&mut slots, now), [(2, Grant(1)), (2, Watch)]);
        slots.demanded(1, now);
        assert_eq!(slots.distribute(now, false, &mut Vec::new()), Some(now + FIRST_KEEP));
        assert_eq!(plan(&mut slots, now + FIRST_KEEP), [(2, Withdraw)]);
        assert_eq!(plan(&mut slots, now + FIRST_KEEP + WITHDRAW_TIME), [(1, Grant(1)), (1, Watch)]);
    }

    #[test]
    fn a_running_task_keeps_its_slot_after_a_reconnect() {
        let now = Instant::now();
        let mut slots = Slots::new(2);
        slots.open(1);
        assert_eq!(plan(&mut slots, now), [(1, Grant(2))]);
        slots.delivered(1);
        slots.close(1);
        slots.open(2);
        assert_eq!(plan(&mut slots, now), [(2, Grant(1))]);
        slots.freed(1);
        assert_eq!(plan(&mut slots, now), [(2, Grant(1))]);
    }
}
