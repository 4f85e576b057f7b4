//! This broker among the others of its cluster.
//!
//! Brokers write [letters](letters) to each other about the catalog. Whatever a client asks of a broker that another one
//! serves is [handed on](gateway), and so are the messages of its consumers ([relay]). Topics [go](transfer) from one to
//! another with all they have. The one that leads [watches](watch) over the others; topics of one that is away
//! [fail over](failover), and it [recovers](recover) the rest when it is back. What this leaves to others: the consensus
//! (`danube-meta`), who owns what (the catalog), and everything that a topic does.
//!
//! Law: a broker that is alone has no port for others, no task and no line of code more on the way of a message.

pub(crate) mod away;
pub(crate) mod copies;
pub(crate) mod drain;
mod failover;
pub(crate) mod folders;
pub(crate) mod gateway;
pub(crate) mod inspect;
pub(crate) mod lease;
mod letters;
mod links;
pub(crate) mod load;
mod lobby;
pub(crate) mod peers;
mod recover;
pub(crate) mod relay;
pub(crate) mod retired;
pub(crate) mod transfer;
pub(crate) mod tunnel;
mod watch;

pub(crate) use gateway::Brokers;
pub(crate) use links::{Links, no_broker};
pub(crate) use recover::fence;
pub(crate) use watch::back;

use crate::broker::StartError;
use crate::clock::Clock;
use crate::node::Addresses;
use crate::options::{BrokerOptions, ClusterOptions};
use crate::topics::Topics;
use danube_catalog::BrokerAddresses;
use danube_catalog::change::{LEVEL, RegisterBroker};
use danube_core::{Fault, NodeId};
use danube_meta::{Meta, MetaOptions, Waiting};
use futures::FutureExt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch as watched;

/// Numbers of brokers are whole numbers for every client.
const NODE_BITS: u32 = 53;
/// Pause before work in the background is tried again.
const AGAIN: Duration = Duration::from_secs(1);

/// Starts what a broker of a cluster does by itself, until it stops.
pub(crate) fn start(topics: &Arc<Topics>) {
    let Some(brokers) = &topics.brokers else { return };
    brokers.started.get_or_init(|| Arc::downgrade(topics));
    let of = || Arc::clone(topics);
    for work in [
        watch::run(of()).boxed(),
        lease::run(of()).boxed(),
        failover::run(of()).boxed(),
        recover::run(of()).boxed(),
        load::run(of()).boxed(),
        retired::run(of()).boxed(),
        drain::when_failing(of()).boxed(),
        drain::when_stalled(of()).boxed(),
    ] {
        tokio::spawn(topics.stopping.clone().run_until_cancelled_owned(work));
    }
}

/// Does what waits for a disk on a thread for that.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Fault> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Fault::internal(error.to_string()))
}

/// What opens the catalog as one of a cluster.
pub(crate) struct Joining<'a> {
    pub(crate) options: &'a BrokerOptions,
    pub(crate) cluster: &'a ClusterOptions,
    pub(crate) brokers: &'a Brokers,
    /// Where other brokers connect.
    pub(crate) listener: TcpListener,
    /// Where clients and probes do, who hear what it waits for.
    pub(crate) doors: [&'a TcpListener; 2],
}

impl Joining<'_> {
    /// Opens the catalog, once the others are there. `progress` hears what it waits for.
    pub(crate) async fn open(
        self,
        progress: &mut (impl FnMut(String) + Send),
    ) -> Result<Meta, StartError> {
        let Joining { options, cluster, brokers, listener, doors } = self;
        let address = raft_address(options, &listener)?;
        let raft = address.clone();
        let (tell, mut told) = watched::channel(None::<Waiting>);
        let serve = letters::serve(listener, options.security.tls.clone(), brokers.gate())?;
        let joining = danube_meta::ClusterOptions {
            new_node: new_node(),
            new_cluster: format!("{:016x}{:016x}", random(), random()),
            address,
            seeds: cluster.seeds.clone(),
            recovers: cluster.recovery.of_seeds,
            waits: cluster.join,
            peers: Arc::new(letters::Letters(Arc::clone(&brokers.links))),
            serve,
            tell: Box::new(move |waiting| drop(tell.send_replace(Some(waiting)))),
        };
        let meta = MetaOptions::new(options.data_dir.join("raft"));
        let opening = Meta::open_in_cluster(meta, joining);
        tokio::pin!(opening);
        let lobby = lobby::serve(doors, options, &raft, told.clone());
        tokio::pin!(lobby);
        loop {
            tokio::select! {
                opened = &mut opening => return Ok(opened?),
                never = &mut lobby => match never? {},
                Ok(()) = told.changed() => {
                    let waiting = told.borrow_and_update().clone();
                    waiting.into_iter().for_each(|Waiting { node, what }| {
                        progress(format!("broker {node} waits: {what}"));
                    });
                }
            }
        }
    }
}

/// Tells the others where this broker is.
pub(crate) async fn register(
    meta: &Meta,
    options: &BrokerOptions,
    cluster: &ClusterOptions,
    (at, broker, raft): (Addresses, &str, String),
) -> Result<(), Fault> {
    let (scheme, host) = broker.split_once("://").unwrap_or(("http", broker));
    let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
    let url = |port| format!("{scheme}://{host}:{port}");
    let admin = match options.admin_addr {
        Some(_) => url(at.admin.port()),
        None => broker.to_owned(),
    };
    let at = BrokerAddresses {
        broker: broker.to_owned(),
        admin,
        http: url(at.http.port()),
        raft,
        proxy: options.proxy(),
    };
    let register = RegisterBroker { at, level: LEVEL, drained: cluster.join };
    meta.propose(register, Clock::wall()).await?;
    drain::resume(meta).await
}

/// Where others reach `listener`: on the host that clients are told, else where it is bound.
pub(crate) fn raft_address(
    options: &BrokerOptions,
    listener: &TcpListener,
) -> Result<String, StartError> {
    let bound = listener.local_addr();
    let bound = bound.map_err(|error| StartError::Options(error.to_string()))?;
    match advertised_host(options) {
        Some(host) => Ok(format!("{host}:{}", bound.port())),
        None if bound.ip().is_unspecified() => Err(StartError::Options(format!(
            "other brokers cannot connect to {bound}, which means any address; say where this one is with \
             --advertised-addr HOST:PORT"
        ))),
        None => Ok(bound.to_string()),
    }
}

fn advertised_host(options: &BrokerOptions) -> Option<&str> {
    let (host, _) = options.advertised_addr.as_deref()?.rsplit_once(':')?;
    host.rsplit("://").next()
}

/// The number of a new broker; never that of one which is alone.
pub(crate) fn new_node() -> NodeId {
    NodeId(random() >> (u64::BITS - NODE_BITS) | 2)
}

/// A number that nobody else has made.
fn random() -> u64 {
    // The standard library seeds each with what the system has of chance.
    RandomState::new().hash_one(Clock::wall().0)
}
