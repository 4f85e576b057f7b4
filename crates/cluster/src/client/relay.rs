//! Carries a TCP connection between two brokers through a third one.
//!
//! The relay copies bytes and nothing else. In a secured cluster the two ends still authenticate
//! each other, with TLS inside the relayed connection.

use bytes::Bytes;
use danube_wire::connect::Channel;
use danube_wire::peer::RelayedBytes;
use danube_wire::peer::peer_client::PeerClient;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::io::{ReaderStream, StreamReader};
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Uri;
use tonic::{Status, Streaming};

/// Size of each direction's buffer, and of the largest message.
const BUFFER_BYTES: usize = 64 << 10;
/// Maximum number of connections that one broker relays.
pub(crate) const CONNECTIONS_MAX: usize = 1_024;
/// How long a relay waits to be sent the target address, and for the connection to that address.
const OPEN_TIMEOUT: Duration = Duration::from_secs(4);

/// Opens a TCP connection to a broker's Raft address or client URL.
pub(super) async fn dial(address: &str) -> io::Result<TcpStream> {
    let uri: Uri = address.parse().map_err(io::Error::other)?;
    let default_port = if uri.scheme_str() == Some("https") { 443 } else { 80 };
    let port = uri.port_u16().unwrap_or(default_port);
    let socket = TcpStream::connect(format!("{}:{port}", uri.host().unwrap_or_default())).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

fn to_message(data: Bytes) -> RelayedBytes {
    RelayedBytes { address: String::new(), data }
}

/// The request stream to a relay: first the address to connect to, and then the bytes written to
/// the connection.
struct Requests {
    first: Option<RelayedBytes>,
    rest: ReaderStream<DuplexStream>,
}

impl Stream for Requests {
    type Item = RelayedBytes;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<RelayedBytes>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(first));
        }
        self.rest.poll_next_unpin(cx).map(|data| data?.ok().map(to_message))
    }
}

fn to_reader(messages: Streaming<RelayedBytes>) -> impl AsyncRead + Unpin {
    // Keep only the error's text, so that a refused connection at the relay is not mistaken for the
    // exit of the target broker.
    let to_error = |status: Status| io::Error::other(status.message().to_owned());
    StreamReader::new(messages.map_ok(|message| message.data).map_err(to_error))
}

/// Opens a connection to `address` through the broker at the other end of `relay`.
pub(super) async fn connect(
    relay: Channel,
    address: String,
) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin> {
    let (writer, written) = tokio::io::duplex(BUFFER_BYTES);
    let first = RelayedBytes { address, data: Bytes::new() };
    let requests =
        Requests { first: Some(first), rest: ReaderStream::with_capacity(written, BUFFER_BYTES) };
    let responses = PeerClient::new(relay).relay(requests).await;
    let responses = responses.map_err(|status| io::Error::other(status.message().to_owned()))?;
    Ok(tokio::io::join(to_reader(responses.into_inner()), writer))
}

/// Serves one relayed connection, which holds one of `slots`.
pub(crate) async fn serve<F: Future<Output = Result<(), Status>>>(
    mut requests: Streaming<RelayedBytes>,
    slots: Arc<Semaphore>,
    check_target: impl FnOnce(String) -> F,
) -> Result<BoxStream<'static, Result<RelayedBytes, Status>>, Status> {
    let slot = slots.try_acquire_owned().map_err(|_| {
        Status::resource_exhausted(format!("a broker relays {CONNECTIONS_MAX} connections at most"))
    })?;
    let unreachable = |error| Status::unavailable(format!("the relay cannot reach it: {error}"));
    let open = async {
        let address = requests.message().await?.unwrap_or_default().address;
        check_target(address.clone()).await?;
        dial(&address).await.map_err(unreachable)
    };
    let socket = timeout(OPEN_TIMEOUT, open).await.map_err(|late| unreachable(late.into()))??;
    let (from_member, mut to_member) = socket.into_split();
    let sending = AbortOnDropHandle::new(tokio::spawn(async move {
        let _slot = slot;
        let _ = tokio::io::copy(&mut to_reader(requests), &mut to_member).await;
    }));
    let responses = ReaderStream::with_capacity(from_member, BUFFER_BYTES)
        .map_ok(to_message)
        .map_err(unreachable);
    // The connection ends as soon as either side closes it.
    Ok(responses.take_until(sending).boxed())
}
