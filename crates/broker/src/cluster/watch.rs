//! Who of the cluster is away: the one that leads has heard of everybody, and has the catalog say so.
//!
//! A process that has ended refuses connections, which shows at once; a machine that is silent may only be slow, and gets more
//! time. What this leaves to others: what becomes of the topics (the catalog decides).
//!
//! Law: nobody is given up before a new leader has had time to hear of him.

use crate::clock::Clock;
use crate::topics::Topics;
use danube_catalog::Catalog;
use danube_catalog::change::{LEVEL, LoseBroker, RegisterBroker};
use danube_core::Fault;
use danube_meta::{Member, Meta};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};

/// How often somebody looks.
const LOOK: Duration = Duration::from_millis(100);
/// A broker that was not heard of for so long is away.
const SILENT_MS: u64 = 5_000;
/// The same where so many connections in a row were refused.
const REFUSED_MS: u64 = 300;
const REFUSED: u32 = 3;

/// Watches; never ends.
pub(super) async fn run(topics: Arc<Topics>) {
    let mut looks = interval(LOOK);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut settled = Weak::new();
    loop {
        looks.tick().await;
        if let Err(fault) = look(&topics.meta, &mut settled).await {
            tracing::debug!(%fault, "who is away is not known at the moment");
        }
    }
}

/// `settled` is the last catalog in which no topic lacked an heir: to find that out, all of them are looked at.
async fn look(meta: &Meta, settled: &mut Weak<Catalog>) -> Result<(), Fault> {
    let view = meta.view();
    if view.broker(meta.node()).is_some_and(|me| me.away_since.is_some()) {
        tracing::warn!("the others had given this broker up; it is back");
        return back(meta).await;
    }
    let Some(members) = meta.led_members().await? else { return Ok(()) };
    let is_settled = settled.ptr_eq(&Arc::downgrade(&view));
    for broker in members.iter().filter(|member| is_away(member)).map(|member| member.node) {
        match view.broker(broker).map(|known| known.away_since) {
            Some(None) => {
                tracing::warn!(%broker, "nothing is heard of a broker; others serve what they can of its topics");
            }
            Some(Some(_)) if !is_settled && view.has_orphans(broker) => {}
            _ => continue,
        }
        meta.propose(LoseBroker { broker }, Clock::wall()).await?;
    }
    // A new leader has not given up yet whom the one before had.
    let is_doubted = |member: &Member| {
        !is_away(member) && view.broker(member.node).is_some_and(|it| it.away_since.is_some())
    };
    if !members.iter().any(is_doubted) {
        *settled = Arc::downgrade(&view);
    }
    Ok(())
}

fn is_away(member: &Member) -> bool {
    member.silent_ms >= SILENT_MS || (member.refused >= REFUSED && member.silent_ms >= REFUSED_MS)
}

/// Says that this broker is there, which calls off the failovers of its topics. One that is alone says nothing.
pub(crate) async fn back(meta: &Meta) -> Result<(), Fault> {
    let Some(at) = meta.view().broker(meta.node()).map(|me| me.at.clone()) else { return Ok(()) };
    meta.propose(RegisterBroker { at, level: LEVEL, drained: false }, Clock::wall()).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::NodeId;

    #[test]
    fn a_process_that_has_ended_is_away_sooner_than_a_machine_that_is_silent() {
        let member = |silent_ms, refused| Member {
            node: NodeId(7),
            address: String::new(),
            votes: true,
            leads: false,
            silent_ms,
            refused,
            behind: None,
        };
        assert!(!is_away(&member(0, 9)));
        assert!(!is_away(&member(4_999, 2)));
        assert!(is_away(&member(300, 3)));
        assert!(is_away(&member(5_000, 0)));
    }
}
