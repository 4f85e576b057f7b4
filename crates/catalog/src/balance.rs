//! How topics are spread over the brokers, and which ones to move so that they are spread evenly.
//!
//! A broker's load is the number of its topics. What this leaves to others: when somebody looks, and moving anything.
//!
//! Law: each move makes the difference between two brokers smaller, and none bigger; so what is planned after all of it is
//! nothing.

use crate::failover::Company;
use crate::{Catalog, is_audit_topic};
use danube_core::ids::{Epoch, NodeId, TopicId};
use danube_core::name::TopicName;
use std::collections::BTreeMap;

/// A topic that is to go to another broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// Its name.
    pub name: TopicName,
    /// Its number.
    pub topic: TopicId,
    /// The epoch in which it was looked at.
    pub epoch: Epoch,
    /// Who has it.
    pub from: NodeId,
    /// Who is to have it.
    pub to: NodeId,
    /// Why, for people.
    pub reason: String,
}

impl Catalog {
    /// The brokers that take topics, with how many each will have once all moves are done.
    pub fn loads(&self) -> BTreeMap<NodeId, u64> {
        let takers = self.brokers().filter(|(_, broker)| broker.takes_topics());
        let mut loads: BTreeMap<_, _> = takers.map(|(node, _)| (node, 0)).collect();
        for (_, topic) in self.topics() {
            loads.entry(topic.goes_to()).and_modify(|count| *count += 1);
        }
        loads
    }

    /// What to move, at most so many topics, so that the brokers have as many as each other.
    pub fn plan_balance(&self, moves_max: usize) -> Vec<Move> {
        let mut loads = self.loads();
        let mut owned = self.companies(&loads);
        let mut moves = Vec::new();
        loop {
            let most = loads.iter().max_by_key(|(node, load)| (**load, **node));
            let least = loads.iter().min_by_key(|(node, load)| (**load, **node));
            let (Some((from, most)), Some((to, least))) = (most, least) else { return moves };
            let (from, most, to, least) = (*from, *most, *to, *least);
            // The largest that does not only change which of them has more.
            let left = moves_max - moves.len();
            let fits = |company: &Company<'_>| {
                company.len() <= left && 2 * company.len() as u64 <= most - least
            };
            let theirs = owned.entry(from).or_default();
            let Some(at) = theirs.partition_point(fits).checked_sub(1) else { return moves };
            let company = theirs.remove(at);
            loads.entry(from).and_modify(|load| *load -= company.len() as u64);
            loads.entry(to).and_modify(|load| *load += company.len() as u64);
            moves.extend(company.into_iter().map(|(name, topic)| Move {
                name: name.clone(),
                topic: topic.id,
                epoch: topic.epoch,
                from,
                to,
                reason: format!("broker {from} has {most} topics, and broker {to} has {least}"),
            }));
        }
    }

    /// What each of these brokers can give away, the smallest first.
    fn companies(&self, loads: &BTreeMap<NodeId, u64>) -> BTreeMap<NodeId, Vec<Company<'_>>> {
        let mut together: BTreeMap<(NodeId, TopicName), Company<'_>> = BTreeMap::new();
        for (name, topic) in self.topics() {
            // One that moves already is not sent elsewhere.
            let stays = topic.moving_to.is_some() || is_audit_topic(name);
            if !stays && loads.contains_key(&topic.owner) {
                together.entry((topic.owner, name.company())).or_default().push((name, topic));
            }
        }
        let mut owned: BTreeMap<NodeId, Vec<Company<'_>>> = BTreeMap::new();
        for ((owner, _), company) in together {
            owned.entry(owner).or_default().push(company);
        }
        owned.values_mut().for_each(|companies| companies.sort_by_key(Vec::len));
        owned
    }
}
