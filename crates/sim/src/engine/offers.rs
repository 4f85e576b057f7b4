//! Simulates how a broker uses an offer, the lease that the engine predicts for the next task. A
//! publish journals that lease with the task, and the log is not read until the engine knows the
//! outcome.

use super::driver::Driver;
use danube_core::delivery::{EngineEffect, EngineEvent, TakenOffer, WaitingPull};
use danube_core::{Offset, WallMs};

impl Driver {
    /// Stores a task together with the lease that the engine predicts for it (its offer), if there
    /// is one. The publish stays unfinished until [`complete_offer`](Self::complete_offer).
    pub fn publish_with_offer(&mut self, pull: Option<WaitingPull>) -> Option<TakenOffer> {
        let offer = self.engine.lease_offer(|| pull)?;
        if offer.offset != self.env.tail() {
            return None;
        }
        let taken = TakenOffer { offer, since: WallMs(self.env.wall) };
        taken.steps().for_each(|step| self.env.perform(&EngineEffect::Record(step)));
        self.env.offered = Some(offer.offset);
        self.is_disk_slow = true;
        self.publish("", "", 1);
        Some(taken)
    }

    /// Tells the engine that a task and the lease journaled with it are durable, unless a crash or
    /// the broker has already ended the lease. Then lets the engine read the task and serve `pull`.
    pub fn complete_offer(&mut self, taken: TakenOffer, pull: Option<WaitingPull>) {
        if self.env.offered.is_some() {
            self.send([EngineEvent::OfferWritten(Box::new(taken))]);
        }
        self.is_disk_slow = false;
        self.send([]);
        if let Some(pull) = pull {
            self.pull_with(pull.demand);
        }
        if self.engine.written_offer().is_some() {
            self.end_offer(taken.offer.offset);
        }
    }

    /// Ends the lease that was predicted for `offset`, whether or not a publish has journaled it.
    pub fn end_offer(&mut self, offset: Offset) {
        self.env.offered = None;
        self.send([EngineEvent::OfferEnded { offset }]);
    }
}
