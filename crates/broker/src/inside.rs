//! The way to the broker for what runs in its own process, such as the console: the calls are those of the
//! network, with the same rights, and the network is not there.

use danube_broker_node::Addresses;
use hyper_util::rt::TokioIo;
use std::io::{self, ErrorKind};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

/// Connections that wait to be served. There is one at a time.
const WAITING_MAX: usize = 4;
/// Bytes on their way in one direction.
const PIPE_LEN: usize = 64 << 10;

/// What the pages at the HTTP address are made with.
#[derive(Debug)]
pub struct Inside {
    /// Where the broker listens.
    pub addresses: Addresses,
    /// Cancelled when it begins to stop: answers without an end must end then.
    pub stopping: CancellationToken,
    /// All its calls.
    pub channel: Channel,
}

/// Who calls from inside.
pub(crate) type Called = ReceiverStream<io::Result<DuplexStream>>;

/// Both ends: for who calls, and for who serves.
pub(crate) fn pair() -> (Channel, Called) {
    let (callers, called) = mpsc::channel(WAITING_MAX);
    let connect = service_fn(move |_: Uri| {
        let callers = callers.clone();
        async move {
            let (ours, theirs) = tokio::io::duplex(PIPE_LEN);
            let sent = callers.send(Ok(theirs)).await;
            sent.map_err(|_| io::Error::from(ErrorKind::ConnectionRefused))?;
            io::Result::Ok(TokioIo::new(ours))
        }
    });
    let channel = Endpoint::from_static("http://inside").connect_with_connector_lazy(connect);
    (channel, ReceiverStream::new(called))
}
