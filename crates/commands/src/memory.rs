//! Tunes the process's memory allocator, which is mimalloc.

use std::time::Duration;

const RELEASE_INTERVAL: Duration = Duration::from_secs(2);

/// Starts a thread that periodically returns unused memory to the operating system.
///
/// By itself, mimalloc does that only during allocations, so a broker that has become idle would
/// keep its peak size. The thread is not a serving thread, because releasing makes system calls.
#[expect(clippy::disallowed_methods, reason = "it sleeps on its own thread")]
pub fn start_releasing() {
    let release = || {
        loop {
            std::thread::sleep(RELEASE_INTERVAL);
            // Without `force`, recently freed memory is kept, since a busy broker reuses it.
            mimalloc::collect(false);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("memory".to_owned()).spawn(release) {
        tracing::warn!(%error, "cannot start the thread that releases unused memory");
    }
}

/// Disables transparent huge pages. The kernel zeroes one on first touch, which can stall a thread
/// for milliseconds on a virtual machine.
pub fn disable_huge_pages() {
    // A failure only makes latency less even.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
