//! Opens the catalog as a member of a cluster, and registers this broker in it.

use crate::client::Links;
use crate::options::ClusterOptions;
use crate::peer_guard::PeerGuard;
use crate::{drain, lobby, raft_transport};
use danube_broker_access::SecurityOptions;
use danube_broker_telemetry::Clock;
use danube_catalog::BrokerAddresses;
use danube_catalog::change::{LEVEL, RegisterBroker};
use danube_core::{Fault, NodeId};
use danube_meta::MetaError;
use danube_meta::{Meta, MetaOptions, Waiting};
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch as watched;

/// Numbers of brokers are whole numbers for every client.
const NODE_BITS: u32 = 53;

/// What opens the catalog as one of a cluster.
pub struct Joining<'a> {
    pub security: &'a SecurityOptions,
    pub catalog_dir: PathBuf,
    /// The address under which the others reach `listener`.
    pub raft_address: String,
    /// The addresses under which clients know this broker, besides the bound ones.
    pub public_urls: Vec<String>,
    pub cluster: &'a ClusterOptions,
    pub links: Arc<Links>,
    pub guard: PeerGuard,
    /// Where other brokers connect.
    pub listener: TcpListener,
    /// Where clients and probes do, who hear what it waits for.
    pub doors: [&'a TcpListener; 2],
}

/// Why a broker could not join its cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Catalog(#[from] MetaError),
    #[error(transparent)]
    Listener(#[from] std::io::Error),
}

impl Joining<'_> {
    /// Opens the catalog, once the others are there. `progress` hears what it waits for.
    pub async fn open(self, progress: &mut (impl FnMut(String) + Send)) -> Result<Meta, JoinError> {
        let Joining {
            cluster,
            security,
            catalog_dir,
            raft_address,
            public_urls,
            links,
            guard,
            listener,
            doors,
        } = self;
        let (tell, mut told) = watched::channel(None::<Waiting>);
        let serve = raft_transport::serve(listener, security.tls.clone(), guard)?;
        let joining = danube_meta::ClusterOptions {
            new_node: new_node(),
            new_cluster: format!("{:016x}{:016x}", random(), random()),
            address: raft_address.clone(),
            seeds: cluster.seeds.clone(),
            recovers: cluster.recovery.of_seeds,
            waits: cluster.join,
            peers: Arc::new(raft_transport::RaftTransport(links)),
            serve,
            tell: Box::new(move |waiting| drop(tell.send_replace(Some(waiting)))),
        };
        let meta = MetaOptions::new(catalog_dir);
        let opening = Meta::open_in_cluster(meta, joining);
        tokio::pin!(opening);
        let lobby =
            lobby::serve(doors, security.tls.as_ref(), &public_urls, &raft_address, told.clone());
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
pub async fn register(
    meta: &Meta,
    cluster: &ClusterOptions,
    at: BrokerAddresses,
) -> Result<(), Fault> {
    let register = RegisterBroker { at, level: LEVEL, drained: cluster.join };
    meta.propose(register, Clock::wall()).await?;
    drain::resume(meta).await
}

/// The number of a new broker; never that of one which is alone.
pub fn new_node() -> NodeId {
    NodeId(random() >> (u64::BITS - NODE_BITS) | 2)
}

/// A number that nobody else has made.
fn random() -> u64 {
    // The standard library seeds each with what the system has of chance.
    RandomState::new().hash_one(Clock::wall().0)
}
