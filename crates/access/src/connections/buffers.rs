//! Computes the memory that a connection's own buffers may take, for [`Resource::ConnectionBytes`].
//!
//! The HTTP libraries enlarge their read buffer for long heads, frames and bodies, and keep it.
//! They do not report its size, but each read shows how much of it is free.

use crate::shares::{Resource, SharedLimits};
use crate::slots::NEWCOMER_LEN;

/// The fixed memory charged for a plaintext connection: an allowance for small requests, and 32 KiB
/// for its Tokio task and its writes.
const PLAINTEXT_LEN: u64 = 96 << 10;
/// What TLS adds: 64 KiB to send, and two records to receive.
const TLS_LEN: u64 = 96 << 10;
/// The additional memory of an HTTP/2 connection. It covers received data that is buffered for
/// paused streams, until the `unread` module accounts for it.
const HTTP2_LEN: u64 = 128 << 10;
/// A read buffer's memory is charged in increments of this size, so that few reads need to lock the
/// shared memory pool.
const READ_STEP_LEN: u64 = 16 << 10;

/// The buffers of one connection.
pub(super) struct Buffers {
    /// The total size of the buffers that do not grow.
    fixed_len: u64,
    /// The largest size of all buffers so far.
    len: u64,
}

impl Buffers {
    pub(super) fn plaintext() -> Buffers {
        Buffers { fixed_len: PLAINTEXT_LEN, len: 0 }
    }

    /// Returns the buffers of a TLS connection. `read_len` is the size of the read buffer below
    /// TLS.
    pub(super) fn encrypted(read_len: usize) -> Buffers {
        Buffers { fixed_len: PLAINTEXT_LEN + TLS_LEN + read_len as u64, len: 0 }
    }

    /// Records a read into `free_len` bytes. Returns the size of all buffers if it has grown.
    pub(super) fn on_read(&mut self, free_len: usize, is_http2: bool) -> Option<u64> {
        // Estimate the read buffer as twice its free space, because at least half of it is free
        // when it has just grown.
        let read_len = 2 * (free_len as u64).next_multiple_of(READ_STEP_LEN);
        let len = self.fixed_len + read_len + if is_http2 { HTTP2_LEN } else { 0 };
        if len <= self.len {
            return None;
        }
        self.len = len;
        Some(len)
    }
}

/// Returns `limits` with memory for as many idle connections as there are `descriptors`, unless the
/// operator has set that limit.
pub(super) fn with_room_for(limits: &SharedLimits, descriptors: u64) -> SharedLimits {
    let resource = Resource::ConnectionBytes;
    let mut limits = limits.clone();
    if limits.get(resource) == resource.default_limit() {
        limits.set(resource, resource.default_limit() + descriptors * NEWCOMER_LEN);
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_buffer_counts_at_its_largest_size() {
        let mut buffers = Buffers::plaintext();
        assert_eq!(buffers.on_read(24, false), Some(128 << 10));
        assert_eq!(buffers.on_read(8 << 10, false), None);
        assert_eq!(buffers.on_read(256 << 10, false), Some(608 << 10));
        assert_eq!(buffers.on_read(8 << 10, false), None);
    }

    #[test]
    fn the_default_has_room_for_a_lone_tenants_idle_connections() {
        let resource = Resource::ConnectionBytes;
        let descriptors = super::super::DESCRIPTORS_MAX;
        let idle_len = Buffers::encrypted(64 << 10).on_read(8 << 10, true).unwrap();
        let mut limits = SharedLimits::default();
        let share = with_room_for(&limits, descriptors).get(resource) / 4 * 3;
        assert!(idle_len * (descriptors / 8 * 7 / 8 * 7) <= share);
        limits.set(resource, 1 << 30);
        assert_eq!(with_room_for(&limits, descriptors), limits);
    }
}
