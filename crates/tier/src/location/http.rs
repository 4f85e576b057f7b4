//! The HTTP client of the cloud backends. It limits how long a request may make no progress, not
//! how long it may take, so that a slow link still delivers large objects.
//!
//! The client's read timeout does that for responses, but it runs during the whole upload of a
//! request body. Large uploads therefore use a second client, and their progress is tracked here.

use super::retries::{FirstResponse, Retries, fail_if_unsupported};
use crate::lifecycle::Lifecycle;
use crate::objects::LARGE_UPLOAD_BYTES;
use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService, ReqwestConnector,
};
use object_store::{ClientOptions, PutPayload};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OnceCell};
use tokio::time::Instant;

/// How long to wait for a response, and for each further piece of its body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a large upload may make no progress while none has timed out.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Times that the idle timeout may double. Progress is invisible while the socket's send buffer
/// drains, which can hold several megabytes.
const DOUBLINGS_MAX: u32 = 2;
/// Limit of a whole large upload. It ends a response whose body stalls.
const UPLOAD_TIMEOUT: Duration = Duration::from_mins(15);
/// Time after the last timeout at which a success lets uploads run concurrently again.
const RECOVERY_DELAY: Duration = Duration::from_mins(1);
/// Granularity at which the progress of an upload is observed.
const SLICE_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, Copy)]
pub(super) struct Connector {
    pub(super) has_system_certificates: bool,
    pub(super) retries: Retries,
    idle_timeout: Duration,
}

impl Connector {
    pub(super) fn new(retries: Retries) -> Connector {
        Connector { has_system_certificates: true, retries, idle_timeout: UPLOAD_IDLE_TIMEOUT }
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let options = if self.has_system_certificates {
            options.clone()
        } else {
            options.clone().with_no_system_certificates(true)
        };
        let general = options.clone().with_timeout_disabled().with_read_timeout(READ_TIMEOUT);
        Ok(HttpClient::new(Service {
            general: ReqwestConnector::default().connect(&general)?,
            uploads: OnceCell::new(),
            upload_options: options.with_timeout(UPLOAD_TIMEOUT).with_read_timeout_disabled(),
            pacer: Pacer::new(self.idle_timeout),
            first_response: FirstResponse::new(self.retries),
        }))
    }
}

#[derive(Debug)]
struct Service {
    general: HttpClient,
    /// Built on first use, because loading the trust store is slow and most stores only read.
    uploads: OnceCell<HttpClient>,
    upload_options: ClientOptions,
    pacer: Pacer,
    first_response: FirstResponse,
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.first_response.watch(self.send(request)).await?;
        let mut response = fail_if_unsupported(response).await?;
        let lifecycle = Lifecycle::from_headers(response.headers());
        response.extensions_mut().insert(lifecycle);
        Ok(response)
    }
}

impl Service {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // Only an object's content is a payload of several buffers, for which `as_bytes` is `None`.
        let body = request.body();
        if body.as_bytes().is_some() || body.content_length() < LARGE_UPLOAD_BYTES {
            return self.general.execute(request).await;
        }
        let connect = || async { ReqwestConnector::default().connect(&self.upload_options) };
        let client = self.uploads.get_or_try_init(connect).await;
        let client = client.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let (head, body) = request.into_parts();
        let buffers: Vec<Bytes> = HttpResponseBody::new(body).bytes_stream().try_collect().await?;
        let progress = Arc::new(Notify::new());
        let request = HttpRequest::from_parts(head, tracked(&buffers, &progress).into());
        self.pacer.send(client.execute(request), &progress).await
    }
}

/// A slice of a request body. The HTTP client drops it once it is written to the socket.
struct TrackedSlice {
    bytes: Bytes,
    progress: Arc<Notify>,
}

impl AsRef<[u8]> for TrackedSlice {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for TrackedSlice {
    fn drop(&mut self) {
        self.progress.notify_one();
    }
}

/// Returns `buffers` as a payload that notifies `progress` as it is sent. Copies no data.
fn tracked(buffers: &[Bytes], progress: &Arc<Notify>) -> PutPayload {
    let slices = buffers
        .iter()
        .flat_map(|buffer| buffer.chunks(SLICE_BYTES).map(|slice| buffer.slice_ref(slice)));
    let track = |bytes| Bytes::from_owner(TrackedSlice { bytes, progress: Arc::clone(progress) });
    slices.map(track).collect()
}

/// How far uploads have backed off after timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Backoff {
    doublings: u32,
    since: Instant,
}

/// Returns the backoff after an upload that began with `doublings` has ended at `now`. Uploads that
/// time out together double the timeout once.
fn next_backoff(
    current: Option<Backoff>,
    doublings: u32,
    has_timed_out: bool,
    now: Instant,
) -> Option<Backoff> {
    if !has_timed_out {
        return current.filter(|backoff| now < backoff.since + RECOVERY_DELAY);
    }
    let doublings = (doublings + 1).clamp(current.map_or(0, |old| old.doublings), DOUBLINGS_MAX);
    Some(Backoff { doublings, since: now })
}

/// Times out idle uploads. After a timeout, sends one at a time and waits longer for each.
#[derive(Debug)]
struct Pacer {
    idle_timeout: Duration,
    backoff: Mutex<Option<Backoff>>,
    turn: tokio::sync::Mutex<()>,
}

impl Pacer {
    fn new(idle_timeout: Duration) -> Pacer {
        Pacer { idle_timeout, backoff: Mutex::default(), turn: tokio::sync::Mutex::default() }
    }

    fn doublings(&self) -> u32 {
        self.backoff.lock().map_or(0, |backoff| backoff.doublings)
    }

    async fn send<T>(
        &self,
        upload: impl Future<Output = Result<T, HttpError>>,
        progress: &Notify,
    ) -> Result<T, HttpError> {
        let turn = self.turn.lock().await;
        let doublings = self.doublings();
        let _turn = (doublings > 0).then_some(turn);
        let timeout = self.idle_timeout * (1 << doublings);
        let idle =
            async { while tokio::time::timeout(timeout, progress.notified()).await.is_ok() {} };
        let response = tokio::select! {
            biased;
            response = upload => Some(response?),
            () = idle => None,
        };
        let mut backoff = self.backoff.lock();
        *backoff = next_backoff(*backoff, doublings, response.is_none(), Instant::now());
        response.ok_or_else(|| {
            let why =
                format!("the upload timed out after {} s without progress", timeout.as_secs());
            HttpError::new(HttpErrorKind::Timeout, io::Error::new(io::ErrorKind::TimedOut, why))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::future::{pending, ready};

    #[test]
    fn timeout_doubles_up_to_a_limit_and_recovers_after_a_quiet_minute() {
        let now = Instant::now();
        let at = |doublings| Some(Backoff { doublings, since: now });
        assert_eq!(next_backoff(None, 0, false, now), None);
        assert_eq!(next_backoff(None, 0, true, now), at(1));
        assert_eq!(next_backoff(at(1), 0, true, now), at(1), "both were sent together");
        assert_eq!(next_backoff(at(2), 0, true, now), at(2));
        assert_eq!(next_backoff(at(1), 1, true, now), at(2));
        assert_eq!(next_backoff(at(2), 2, true, now), at(2));
        assert_eq!(next_backoff(at(2), 2, false, now + RECOVERY_DELAY / 2), at(2));
        assert_eq!(next_backoff(at(2), 2, false, now + RECOVERY_DELAY), None);
    }

    #[tokio::test(start_paused = true)]
    async fn upload_that_progresses_outlasts_the_idle_timeout() {
        let pacer = Pacer::new(Duration::from_millis(20));
        let progress = Arc::new(Notify::new());
        let content = Bytes::from((0..=250).collect::<Vec<u8>>().repeat(5000));
        let slices: Vec<Bytes> =
            tracked(std::slice::from_ref(&content), &progress).into_iter().collect();
        let upload = async {
            let mut sent = Vec::new();
            for slice in slices {
                tokio::time::sleep(Duration::from_millis(5)).await;
                sent.extend(slice);
            }
            Ok(sent)
        };
        assert!(pacer.send(upload, &progress).await.unwrap() == content);
    }

    #[tokio::test(start_paused = true)]
    async fn uploads_go_one_at_a_time_after_a_timeout() {
        let pacer = Pacer::new(Duration::from_millis(20));
        let progress = Notify::new();
        for is_concurrent in [true, false] {
            let mut stalled = Box::pin(pacer.send(pending::<Result<(), _>>(), &progress));
            assert!(stalled.as_mut().now_or_never().is_none());
            let second = pacer.send(ready(Ok(())), &progress).now_or_never();
            assert_eq!(second.is_some(), is_concurrent);
            assert_eq!(stalled.await.unwrap_err().kind(), HttpErrorKind::Timeout);
        }
        pacer.send(ready(Ok(())), &progress).await.unwrap();
    }
}
