//! HTTP/2 settings that all of a broker's listeners share.

use std::time::Duration;
use tonic::transport::Server;

/// Pause between pings to a silent peer, and how long it may take to answer: together the time
/// after which a frozen peer counts as gone.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes that a peer may send ahead on one stream and on one connection: enough for the batches of
/// a native client to flow without a pause for window updates.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
/// Largest HTTP/2 frame taken: batches come in few pieces.
const FRAME_LEN_MAX: u32 = 256 << 10;
/// Streams on one connection. An official client holds one per consumer, all on one connection.
const STREAMS_PER_CONNECTION_MAX: u32 = 100_000;

/// A server with what all addresses have in common. What the library allows of headers (16 KiB), of
/// streams that are reset as soon as they are opened (20), and of time for the headers of HTTP/1 (30 s)
/// is as we want it; tests hold it to that.
pub fn server() -> Server {
    Server::builder()
        // For browsers and probes, which are told where to go if they come to gRPC by mistake.
        .accept_http1(true)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_LEN_MAX)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
}
