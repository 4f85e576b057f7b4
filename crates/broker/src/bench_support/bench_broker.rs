//! Runs the broker under benchmark and opens native streams to it.

use super::replies::Replies;
use super::requests::RequestFeed;
use crate::broker::Broker;
use crate::options::BrokerOptions;
use axum::body::Body;
use axum::http::Request;
use danube_broker_api::stream;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::runtime::{self, Runtime};
use tower::Service;

/// Size of a journal file. All rounds must fit in the first, so that no compaction starts.
const JOURNAL_FILE_BYTES: u64 = 512 << 20;
/// Timeout for each benchmark step; reached only if the broker hangs.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// A benchmark scenario that runs in rounds.
pub trait Round {
    /// Builds the input of the next round, outside the measurement.
    fn prepare(&mut self);
    /// Runs one measured round.
    fn run(&mut self);
}

/// A broker under benchmark. Everything except the log's own threads runs on the calling thread.
pub struct BenchBroker {
    runtime: Runtime,
    broker: Broker,
    server: stream::Server,
    topics: AtomicU32,
}

impl BenchBroker {
    /// Starts a broker in an empty directory, with or without the log's cache of recent messages.
    pub fn start(dir: &Path, has_cache: bool) -> BenchBroker {
        let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("starts");
        let mut options = BrokerOptions::local(dir);
        options.storage.journal_file_bytes = JOURNAL_FILE_BYTES;
        if !has_cache {
            options.storage.cache_bytes = 0;
        }
        let broker = runtime.block_on(Broker::start(options, |_| {})).expect("starts");
        let server = broker.parts().stream_server();
        BenchBroker { runtime, broker, server, topics: AtomicU32::new(0) }
    }

    /// Stops the broker.
    ///
    /// # Panics
    /// Panics if the journal rotated to a new file, because that work would distort the
    /// measurement.
    pub fn stop(self) {
        assert_eq!(self.broker.parts().store.stats().rotations, 0, "the journal must not rotate");
        self.runtime.block_on(self.broker.stop()).expect("stops");
    }

    pub(super) fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        let work = async { tokio::time::timeout(STEP_TIMEOUT, work).await };
        self.runtime.block_on(work).expect("the benchmark step timed out")
    }

    /// Returns the number of reads that missed the log's cache.
    pub(super) fn disk_reads(&self) -> u64 {
        self.broker.parts().store.stats().reads_disk
    }

    /// Returns an unused topic name.
    pub(super) fn topic(&self) -> String {
        format!("/default/t{}", self.topics.fetch_add(1, Ordering::Relaxed))
    }

    /// Opens a native stream with `feed` as its request body.
    pub(super) async fn call(&self, feed: &RequestFeed) -> Replies {
        let request = Request::post("/danube.stream.v1.Stream/Session")
            .header("content-type", "application/grpc")
            .body(tonic::body::Body::new(Body::from_stream(feed.clone())))
            .expect("well formed");
        let Ok(response) = self.server.clone().call(request).await;
        Replies(Body::new(response.into_body()).into_data_stream())
    }
}
