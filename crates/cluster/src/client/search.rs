//! Searches for a path to an address whose current path has missed a probe.
//!
//! The search first tries a few brokers as relays, which is enough to bypass one broken link. It
//! then goes breadth first over all members, and finds a path if any chain of brokers connects the
//! two ends.

use super::dialer::{Dialer, Path};
use super::probe::Probe;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How many brokers are tried as relays before the search widens to all members.
const FIRST_RELAYS: usize = 4;
/// How long shorter paths have to answer before longer ones are tried too.
const HEAD_START: Duration = Duration::from_millis(400);
/// How long a new path has to answer its first probe.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// One search for a path to `address`.
pub(super) struct Search<'a> {
    pub dialer: &'a Arc<Dialer>,
    pub address: &'a str,
    /// The Raft addresses of the members that could be relays.
    pub others: Vec<String>,
    /// The current route to `address`, on which a health probe has gone unanswered.
    pub failing: &'a Path,
}

enum Step {
    Found(Probe),
    /// The last broker in this chain of relays has answered, through the ones before it.
    Reached(Vec<String>),
    /// It is time to extend this chain of relays by each member that has not been reached yet.
    Extend(Vec<String>),
    NoAnswer,
}

impl Search<'_> {
    /// Returns the first path that answers. Unless `is_full`, it tries only the direct link and a
    /// few single relays.
    pub(super) async fn run(self, is_full: bool) -> Option<Probe> {
        let first = &self.others[..self.others.len().min(FIRST_RELAYS)];
        let mut steps = FuturesUnordered::new();
        // Try a new direct connection too: a firewall may have dropped only the established ones.
        steps.push(self.try_address(Vec::new()));
        steps.extend(first.iter().map(|relay| self.try_address(vec![relay.clone()])));
        if is_full && self.others.len() > 1 {
            steps.push(extend_later(Vec::new()));
        }
        let mut unreached: BTreeSet<&String> = self.others.iter().collect();
        while let Some(step) = steps.next().await {
            match step {
                Step::Found(probe) => return Some(probe),
                Step::Reached(relays) => {
                    if !relays.last().is_some_and(|relay| unreached.remove(relay)) {
                        continue;
                    }
                    if !matches!(&relays[..], [only] if first.contains(only)) {
                        steps.push(self.try_address(relays.clone()));
                    }
                    steps.push(extend_later(relays));
                }
                Step::Extend(relays) => {
                    steps.extend(unreached.iter().map(|next| self.try_relay(&relays, next)));
                }
                Step::NoAnswer => {}
            }
        }
        None
    }

    fn try_address(&self, relays: Vec<String>) -> BoxFuture<'static, Step> {
        if !relays.is_empty() && relays == self.failing.relays {
            return std::future::ready(Step::NoAnswer).boxed();
        }
        let mut probe = Probe::new(self.dialer, self.address, Path::through(relays));
        Box::pin(async move {
            if probe.answers(ANSWER_TIMEOUT).await { Step::Found(probe) } else { Step::NoAnswer }
        })
    }

    fn try_relay(&self, before: &[String], next: &str) -> BoxFuture<'static, Step> {
        let mut relays = before.to_vec();
        let mut probe = Probe::new(self.dialer, next, Path::through(relays.clone()));
        relays.push(next.to_owned());
        Box::pin(async move {
            if probe.answers(ANSWER_TIMEOUT).await { Step::Reached(relays) } else { Step::NoAnswer }
        })
    }
}

fn extend_later(relays: Vec<String>) -> BoxFuture<'static, Step> {
    sleep(HEAD_START).map(|()| Step::Extend(relays)).boxed()
}
