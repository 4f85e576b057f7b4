//! The tonic codec for broker frames. A frame that cannot be decoded ends the stream with a status
//! that gives the problem and its position.

use super::BrokerFrame;
use crate::protobuf::MalformedProtobuf;
use bytes::Buf;
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// Initial size of a stream's buffer, in bytes. It is small because there can be many idle
/// streams.
const BUFFER_LEN: usize = 8 * 1024;
/// Number of encoded bytes after which the buffer is flushed to the connection, even if more frames
/// are ready.
const YIELD_LEN: usize = 128 * 1024;
const _: () = assert!(YIELD_LEN <= crate::stream_body::LARGE_CHUNK_LEN);

pub(super) fn malformed_status(what: &str, malformed: MalformedProtobuf) -> Status {
    Status::invalid_argument(format!(
        "damaged {what}: {} at byte `{}`",
        malformed.what, malformed.at
    ))
}

/// Encodes broker frames on the server and decodes them on the client.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FrameCoder;

impl Encoder for FrameCoder {
    type Item = BrokerFrame;
    type Error = Status;

    fn encode(&mut self, frame: BrokerFrame, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.reserve(frame.encoded_len());
        frame.write(out);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_LEN, YIELD_LEN)
    }
}

impl Decoder for FrameCoder {
    type Item = BrokerFrame;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<BrokerFrame>, Status> {
        // The buffer holds exactly one gRPC message, and taking it does not copy.
        let decoded = BrokerFrame::decode(buf.copy_to_bytes(buf.remaining()));
        decoded.map(Some).map_err(|malformed| malformed_status("BrokerFrame", malformed))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_LEN, YIELD_LEN)
    }
}
