//! Tests of reading frames from arbitrarily chunked bodies, and of writing frames as chunks.

use super::*;
use crate::proto::stream as proto;
use crate::stream::{Batch, EncodedMessages, Message};
use danube_core::WallMs;
use proptest::prelude::*;

/// An HTTP body that yields the given chunks.
struct Pieces(VecDeque<Bytes>);

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(self.0.pop_front().map(|piece| Ok(Frame::data(piece))))
    }
}

/// Reads all frames from a body of `pieces`.
async fn read(pieces: impl IntoIterator<Item = Bytes>) -> Result<Vec<ClientFrame>, Status> {
    let body = Body::new(Pieces(pieces.into_iter().collect()));
    let mut frames = ClientFrames::new(body, 1 << 20);
    let mut read = Vec::new();
    while let Some(frame) = frames.next().await? {
        read.push(frame);
    }
    Ok(read)
}

fn frame(batches: &[(u32, u64, usize)]) -> ClientFrame {
    let batches = batches.iter().map(|(producer, first_sequence, len)| {
        let mut out = BytesMut::new();
        let payload = vec![b'd'; *len];
        for publish_time in [WallMs(1), WallMs(2)] {
            let message = Message { payload: &payload, publish_time, ..Message::default() };
            EncodedMessages::put(&mut out, &message);
        }
        let messages = EncodedMessages::new(out.freeze(), 2);
        Batch { producer: *producer, first_sequence: *first_sequence, messages }
    });
    let open =
        proto::OpenProducer { producer: 3, topic: "/default/t".into(), ..Default::default() };
    let credit = proto::Credit { consumer: 4, messages: 5, bytes: 6 };
    let rest = proto::ClientFrame {
        open_producers: vec![open],
        credits: vec![credit],
        ..Default::default()
    };
    ClientFrame { batches: batches.collect(), rest }
}

/// Encodes a frame as an ordinary gRPC client would.
fn framed(frame: &ClientFrame) -> Vec<u8> {
    let mut bytes = vec![0];
    bytes.extend(u32::try_from(frame.encoded_len()).expect("small").to_be_bytes());
    frame.write(&mut bytes);
    bytes
}

proptest! {
    #[test]
    fn frames_decode_at_any_chunk_boundaries(
        // The range includes ids whose encoding looks like the tag of a message field.
        batches in prop::collection::vec((0_u32..40, 1_u64..300, 0_usize..3000), 0..4),
        cuts in prop::collection::vec(0_usize..12_000, 0..8),
    ) {
        let sent = vec![frame(&batches), frame(&[]), frame(&batches)];
        let bytes = Bytes::from(sent.iter().flat_map(framed).collect::<Vec<u8>>());
        let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(bytes.len())).collect();
        cuts.extend([0, bytes.len()]);
        cuts.sort_unstable();
        let pieces: Vec<_> = cuts.windows(2).map(|cut| bytes.slice(cut[0]..cut[1])).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("runtime");
        prop_assert_eq!(runtime.block_on(read(pieces)).expect("well formed"), sent);
    }
}

#[tokio::test]
async fn large_batches_are_shared_on_both_sides() {
    let sent = frame(&[(1, 1, 10), (2, 7, SHARE_MIN)]);
    let pieces = pieces(&sent).expect("small enough");
    assert_eq!(pieces.concat(), framed(&sent));
    let messages = |frame: &ClientFrame| frame.batches[1].messages.bytes().as_ptr();
    assert!(pieces.iter().any(|piece| piece.as_ptr() == messages(&sent)));
    let read = read(pieces).await.expect("well formed");
    assert_eq!(messages(&read[0]), messages(&sent), "the batch must not be copied");
    assert_eq!(read, [sent]);
}

#[tokio::test]
async fn malformed_streams_are_rejected_with_the_cause() {
    let whole = framed(&frame(&[(1, 1, 10)]));
    let mut compressed = whole.clone();
    compressed[0] = 1;
    let large = [&[0][..], &(1_u32 << 21).to_be_bytes()].concat();
    let torn = whole[..whole.len() - 1].to_vec();
    let damaged = [&[0, 0, 0, 0, 2, 0x12][..], &[9]].concat();
    for (bytes, code, expected_text) in [
        (compressed, Code::Unimplemented, "compressed"),
        (large, Code::OutOfRange, "`2097152` bytes exceeds the limit of 1048576"),
        (torn, Code::Internal, "ends within a frame"),
        (vec![0, 0], Code::Internal, "ends within a frame"),
        (damaged, Code::InvalidArgument, "damaged ClientFrame: a truncated field"),
    ] {
        let status = read([Bytes::from(bytes)]).await.expect_err(expected_text);
        assert_eq!(status.code(), code, "{status}");
        assert!(status.message().contains(expected_text), "{status}");
    }
}
