//! Opens one connection to another broker, directly or through a given chain of relaying brokers.

use super::relay;
use danube_keys::{TlsCredentials, TlsServer};
use danube_wire::connect::peer::PeerConnectError;
use danube_wire::connect::{Channel, Connector};
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::Endpoint;

/// A network path to a broker's address: direct, or through relaying brokers.
#[derive(Debug, Default)]
pub(super) struct Path {
    /// The Raft addresses of the brokers that relay the connections, nearest first.
    pub relays: Vec<String>,
    /// Ends all connections on this path.
    pub closed: CancellationToken,
}

impl Path {
    pub(super) fn through(relays: Vec<String>) -> Arc<Path> {
        Arc::new(Path { relays, ..Path::default() })
    }

    pub(super) fn is_direct(&self) -> bool {
        self.relays.is_empty()
    }
}

pub(super) struct Dialer {
    pub connector: Connector,
    /// Provides the client certificate and the trusted CAs in a secured cluster.
    pub tls: Option<TlsServer>,
}

impl Dialer {
    pub(super) fn credentials(&self) -> Option<Arc<TlsCredentials>> {
        self.tls.as_ref().map(TlsServer::credentials)
    }

    fn connector(&self) -> Connector {
        let mut connector = self.connector.clone();
        if let Some(TlsCredentials { certificate, trust }) = self.credentials().as_deref() {
            connector.credentials.identity = Some(certificate.identity());
            connector.credentials.ca = trust.as_ref().map(|trust| trust.authority_pem().to_vec());
        }
        connector
    }

    /// Returns a channel that connects, and reconnects, on `path`. `ping_timeout` replaces the
    /// default time within which the other end must answer a keep-alive ping.
    pub(super) async fn connect(
        &self,
        address: &str,
        path: &Arc<Path>,
        ping_timeout: Option<Duration>,
    ) -> Result<Channel, PeerConnectError> {
        let target = Target {
            connector: self.connector(),
            address: address.to_owned(),
            relays: path.relays.clone(),
            closed: path.closed.clone(),
            ping_timeout,
        };
        target.connect().await
    }
}

/// What a channel needs to open its connections.
struct Target {
    connector: Connector,
    address: String,
    relays: Vec<String>,
    closed: CancellationToken,
    ping_timeout: Option<Duration>,
}

impl Target {
    /// Opens the channel. The future is boxed because it is recursive: each relay is connected to
    /// through the relays before it.
    fn connect(self) -> BoxFuture<'static, Result<Channel, PeerConnectError>> {
        Box::pin(async move {
            let target = Arc::new(self);
            let opener = Arc::clone(&target);
            let connect = |endpoint| async move {
                let endpoint = opener.tune(endpoint);
                let open = tower::service_fn(move |_| Arc::clone(&opener).open());
                endpoint.connect_with_connector(open).await
            };
            target.connector.connect_to_peer_by(&target.address, connect).await
        })
    }

    fn tune(&self, endpoint: Endpoint) -> Endpoint {
        match self.ping_timeout {
            Some(ping_timeout) => endpoint.keep_alive_timeout(ping_timeout),
            None => endpoint,
        }
    }

    async fn open(self: Arc<Self>) -> io::Result<TokioIo<Connection>> {
        let closed = self.closed.clone();
        let stream = tokio::select! {
            biased;
            () = closed.cancelled() => return Err(path_closed()),
            stream = self.open_stream() => stream?,
        };
        Ok(TokioIo::new(Connection { stream, closed: Box::pin(closed.cancelled_owned()) }))
    }

    async fn open_stream(&self) -> io::Result<Box<dyn ByteStream>> {
        let Some((last, before)) = self.relays.split_last() else {
            return Ok(Box::new(relay::dial(&self.address).await?));
        };
        let last_relay = Target {
            connector: self.connector.clone(),
            address: last.clone(),
            relays: before.to_vec(),
            closed: self.closed.clone(),
            ping_timeout: self.ping_timeout,
        };
        let channel = last_relay.connect().await;
        let channel = channel.map_err(|failed| io::Error::other(failed.error.to_string()))?;
        Ok(Box::new(relay::connect(channel, self.address.clone()).await?))
    }
}

fn path_closed() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the link has stopped working")
}

trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A connection whose reads fail once its path is closed. HTTP/2 always has a read pending.
struct Connection {
    stream: Box<dyn ByteStream>,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.stream).poll_read(cx, buffer) {
            Poll::Pending => self.closed.as_mut().poll(cx).map(|()| Err(path_closed())),
            ready => ready,
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
