//! The limits on messages in flight that consumers ask for.
//!
//! Invariant: a consumer's limit ends with its stream, so it leaves the subscription unchanged.

use super::{ReliableSubscription, Turn};
use danube_core::ConsumerId;
use danube_core::delivery::EngineEvent;
use std::num::NonZeroU32;

/// The limit that a connected consumer has asked for.
pub(super) struct WindowRequest {
    consumer: ConsumerId,
    in_flight_max: u32,
}

impl ReliableSubscription {
    /// Applies the limit of a native consumer that has opened its stream, unless an operator has
    /// set one.
    pub(super) fn request_window(
        &mut self,
        turn: &mut Turn<'_>,
        consumer: ConsumerId,
        in_flight_max: Option<NonZeroU32>,
    ) {
        let Some(default) = self.native_window else { return };
        self.window_requests.retain(|request| request.consumer != consumer);
        if let Some(max) = in_flight_max {
            self.window_requests.push(WindowRequest { consumer, in_flight_max: max.get() });
        }
        self.apply_window_requests(turn, self.window_max.max(default));
    }

    /// Ends the limits of the consumers whose streams have closed.
    pub(super) fn end_window_requests(&mut self, turn: &mut Turn<'_>) {
        let before = self.window_requests.len();
        self.window_requests.retain(|request| self.streams.contains_key(&request.consumer));
        if let Some(default) = self.native_window
            && self.window_requests.len() < before
        {
            self.apply_window_requests(turn, default);
        }
    }

    fn apply_window_requests(&mut self, turn: &mut Turn<'_>, otherwise: u32) {
        let latest = self.window_requests.last();
        self.window_max = latest.map_or(otherwise, |request| request.in_flight_max);
        self.step(turn, EngineEvent::WindowChanged(self.window_max));
    }
}
