//! Pings one address of another broker on one path, over a connection of its own.

use super::dialer::{Dialer, Path};
use danube_wire::connect::Channel;
use danube_wire::peer::Empty;
use danube_wire::peer::peer_client::PeerClient;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;

/// Tests one network path with pings. A ping that times out stays in flight instead of being sent
/// again on a new connection, which would hide a dead connection and never give a slow one time to
/// open.
pub(super) struct Probe {
    pub path: Arc<Path>,
    dialer: Arc<Dialer>,
    address: String,
    /// The connection that answered the last ping.
    channel: Option<Channel>,
    in_flight: Option<AbortOnDropHandle<Option<Channel>>>,
    last_answer: Instant,
}

pub(super) enum Probed {
    Answered,
    /// The ping failed, because its connection was refused or broke.
    Failed,
    Pending,
}

impl Probe {
    pub(super) fn new(dialer: &Arc<Dialer>, address: &str, path: Arc<Path>) -> Probe {
        Probe {
            path,
            dialer: Arc::clone(dialer),
            address: address.to_owned(),
            channel: None,
            in_flight: None,
            last_answer: Instant::now(),
        }
    }

    /// Returns the time since the last answer, or since this probe was created.
    pub(super) fn silence(&self) -> Duration {
        self.last_answer.elapsed()
    }

    pub(super) async fn answers(&mut self, limit: Duration) -> bool {
        matches!(self.wait(limit).await, Probed::Answered)
    }

    /// Sends a ping unless one is in flight, and waits up to `limit` for its result.
    pub(super) async fn wait(&mut self, limit: Duration) -> Probed {
        let mut ping = self.in_flight.take().unwrap_or_else(|| self.send());
        let Ok(result) = timeout(limit, &mut ping).await else {
            self.in_flight = Some(ping);
            return Probed::Pending;
        };
        self.channel = result.ok().flatten();
        if self.channel.is_none() {
            return Probed::Failed;
        }
        self.last_answer = Instant::now();
        Probed::Answered
    }

    fn send(&mut self) -> AbortOnDropHandle<Option<Channel>> {
        let dialer = Arc::clone(&self.dialer);
        let address = self.address.clone();
        let channel = self.channel.take();
        let path = Arc::clone(&self.path);
        AbortOnDropHandle::new(tokio::spawn(async move {
            let channel = match channel {
                Some(channel) => channel,
                None => dialer.connect(&address, &path, None).await.ok()?,
            };
            let error = PeerClient::new(channel.clone()).ping(Empty {}).await.err();
            error.is_none_or(|status| status.code() == Code::Unimplemented).then_some(channel)
        }))
    }
}
