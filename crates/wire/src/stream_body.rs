//! The HTTP body of a gRPC response stream, which keeps no large buffer between its messages.
//!
//! tonic's response body keeps a buffer as large as its largest message while the stream is open.
//! This wrapper frees that buffer by recreating tonic's body after each large chunk.

use bytes::Bytes;
use http_body::{Body, Frame};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use tonic::Status;
use tonic::codec::{EncodeBody, Encoder, SingleMessageCompressionOverride};
use tonic::codegen::tokio_stream::Stream;

/// The chunk size from which tonic's body is replaced to free its buffer. It must be at least each
/// encoder's yield threshold: tonic returns such a chunk without polling the source again, so no
/// data is lost with the replaced body.
pub(crate) const LARGE_CHUNK_LEN: usize = 128 << 10;

/// A shared handle on the message stream, which outlives the successive tonic bodies that encode
/// it.
struct Source<S>(Arc<Mutex<Pin<Box<S>>>>);

impl<S: Stream> Stream for Source<S> {
    type Item = S::Item;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Item>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).as_mut().poll_next(context)
    }
}

pub(crate) struct StreamBody<E, S> {
    encoder: E,
    source: Source<S>,
    len_max: Option<usize>,
    body: Pin<Box<EncodeBody<E, Source<S>>>>,
}

// No field is pinned in place.
impl<E, S> Unpin for StreamBody<E, S> {}

impl<E, S> StreamBody<E, S>
where
    E: Encoder<Error = Status> + Clone,
    S: Stream<Item = Result<E::Item, Status>>,
{
    /// Creates a body that ends with an error at a message of more than `len_max` bytes.
    pub(crate) fn new(encoder: E, messages: S, len_max: Option<usize>) -> StreamBody<E, S> {
        let source = Source(Arc::new(Mutex::new(Box::pin(messages))));
        let body = Box::pin(Self::encode(&encoder, &source, len_max));
        StreamBody { encoder, source, len_max, body }
    }

    fn encode(encoder: &E, source: &Source<S>, len_max: Option<usize>) -> EncodeBody<E, Source<S>> {
        let source = Source(Arc::clone(&source.0));
        let compression = SingleMessageCompressionOverride::default();
        EncodeBody::new_server(encoder.clone(), source, None, compression, len_max)
    }
}

impl<E, S> Body for StreamBody<E, S>
where
    E: Encoder<Error = Status> + Clone,
    S: Stream<Item = Result<E::Item, Status>>,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let frame = ready!(this.body.as_mut().poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && frame.data_ref().is_some_and(|chunk| chunk.len() >= LARGE_CHUNK_LEN)
        {
            this.body.set(Self::encode(&this.encoder, &this.source, this.len_max));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use tonic::codec::Codec as _;
    use tonic_prost::ProstCodec;

    #[tokio::test]
    async fn the_body_keeps_no_part_of_a_large_chunk() {
        let messages = [Ok(vec![1_u8; LARGE_CHUNK_LEN]), Ok(vec![2]), Err(Status::aborted("end"))];
        let encoder = ProstCodec::<Vec<u8>, ()>::default().encoder();
        let mut body = StreamBody::new(encoder, tokio_stream::iter(messages), None);
        let mut next = async || {
            let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
            frame.unwrap().unwrap()
        };
        assert!(next().await.into_data().unwrap().is_unique());
        assert_eq!(next().await.into_data().unwrap()[..], [0, 0, 0, 0, 3, 0x0a, 1, 2]);
        assert_eq!(next().await.into_trailers().unwrap()["grpc-message"], "end");
    }
}
