//! What a stream was allowed, for as long as it is open.
//!
//! A stream is let in once and stays open for days. So it remembers what it was allowed, and ends as soon as
//! one of the answers would be another: its token has expired or was revoked, a binding came or went. Its
//! client opens another one and hears the true reason, or goes on with a new token.
//!
//! Law: no stream does for a second what its client may not do any more.

use super::AccessControl;
use super::{About, SESSION};
use crate::peer::Peer;
use danube_broker_telemetry::Clock;
use danube_catalog::access::Permission;
use danube_core::{Fault, TopicName};
use danube_keys::TokenOf;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Longest time between two looks at the clock: it may have been set.
const LOOK_MS: u64 = 60_000;

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Pass {
    who: Option<TokenOf>,
    peer: Option<Peer>,
    /// What the stream asked for, and whether it got it.
    answers: Mutex<BTreeMap<(Permission, TopicName), bool>>,
}

impl Pass {
    /// That of a stream which was let in with the token of `who`.
    pub(crate) fn new(who: Option<TokenOf>, peer: Option<Peer>) -> Pass {
        Pass { who, peer, answers: Mutex::default() }
    }

    /// Has the audit log know of `fault`. A stream that is read by others meanwhile does not wait for it.
    pub(super) fn refused(&self, control: &AccessControl, on: &About, fault: Fault) -> Fault {
        let from = self.peer.as_ref().map(|peer| peer.address().ip().to_string());
        let entry = super::entry(control, SESSION.call, self.who.as_ref(), from, on);
        control.audit.denied_meanwhile(super::ended(entry, Some(&fault)));
        fault
    }

    /// Returns the token of the stream; `None` on a broker without authentication.
    pub fn token(&self) -> Option<&TokenOf> {
        self.who.as_ref()
    }

    /// Whether anybody is asked for anything.
    pub fn is_checked(&self) -> bool {
        self.who.is_some()
    }

    /// Lets the stream do something with `topic`.
    ///
    /// # Errors
    /// `Denied`, with who could change that.
    pub fn allow(
        &self,
        control: &AccessControl,
        permission: Permission,
        topic: &TopicName,
    ) -> Result<(), Fault> {
        let Some(who) = &self.who else { return Ok(()) };
        let on = About::Topic(topic.clone());
        // Held while the catalog is read, so that a change after it finds the answer here.
        let mut answers = self.answers.lock();
        let allowed = control.authorize(&control.catalog.view(), who, permission, &on);
        allowed.map_err(|fault| self.refused(control, &on, fault))?;
        answers.insert((permission, topic.clone()), true);
        Ok(())
    }

    /// Whether the stream may do something with `topic`, which it did not name itself.
    pub fn may(&self, control: &AccessControl, permission: Permission, topic: &TopicName) -> bool {
        let Some(who) = &self.who else { return true };
        let mut answers = self.answers.lock();
        let may =
            control.may(&control.catalog.view(), who, permission, &About::Topic(topic.clone()));
        answers.insert((permission, topic.clone()), may);
        may
    }

    /// Lets the stream publish `count` messages.
    ///
    /// # Errors
    /// As [`Quotas::publish`](crate::quota::Quotas::publish).
    pub fn publish(&self, control: &AccessControl, count: u64) -> Result<(), Fault> {
        let Some(who) = &self.who else { return Ok(()) };
        control.quotas.publish(&who.principal, control.clock.now(), count)
    }

    /// Waits until one of the answers would be another, and says why the stream ends.
    pub async fn ended(&self, control: &AccessControl) -> Fault {
        let Some(who) = &self.who else { return std::future::pending().await };
        let mut changes = control.catalog.meta().watch_security();
        loop {
            if let Err(fault) = self.check(control, who) {
                return Fault::retry(format!("{}; connect again", fault.message));
            }
            let left = who.expires_at.0.saturating_sub(Clock::wall().0).min(LOOK_MS);
            tokio::select! {
                Ok(()) = changes.changed() => {}
                () = tokio::time::sleep(Duration::from_millis(left)) => {}
            }
        }
    }

    fn check(&self, control: &AccessControl, who: &TokenOf) -> Result<(), Fault> {
        let answers = self.answers.lock();
        let view = control.catalog.view();
        control.still_known(&view, who)?;
        let is_other = |((permission, topic), may): (&(Permission, TopicName), &bool)| {
            control.may(&view, who, *permission, &About::Topic(topic.clone())) != *may
        };
        if answers.iter().any(is_other) {
            return Err(Fault::retry("what this client may do has changed"));
        }
        Ok(())
    }
}
