//! How the broker's frames are coded: thin, since they encode themselves.
//!
//! Law: a frame that cannot be decoded ends its session with a status that says what is wrong and where; it
//! never panics.

use super::BrokerFrame;
use crate::protobuf::Broken;
use bytes::Buf;
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// Bytes that a session's buffer begins with. Small, since there may be many idle ones.
pub(super) const BUFFER_LEN: usize = 8 * 1024;
/// Encoded bytes after which they are handed to the connection, though more is ready.
pub(super) const YIELD_LEN: usize = 128 * 1024;

pub(super) fn damaged(what: &str, broken: Broken) -> Status {
    Status::invalid_argument(format!("damaged {what}: {} at byte `{}`", broken.what, broken.at))
}

/// Writes frames at a broker, and reads them at a client.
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
        // Everything of one gRPC message; shares the connection's buffer.
        let decoded = BrokerFrame::decode(buf.copy_to_bytes(buf.remaining()));
        decoded.map(Some).map_err(|broken| damaged("BrokerFrame", broken))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_LEN, YIELD_LEN)
    }
}
