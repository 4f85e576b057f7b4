//! The read-ahead thread and its fixed pool of buffers.

use crate::disk::UncachedFile;
use crate::disk::huge_page::{HUGE_PAGE_BYTES, HugePageBuffer};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{Builder, JoinHandle};

/// Number of read-ahead buffers: two that the current read may span, and two in flight.
const BUFFERS: usize = 4;

/// A request for one direct read.
pub(super) struct DirectRead {
    /// Id of the read-ahead stream that submitted the request.
    pub stream: u64,
    pub file: Arc<dyn UncachedFile>,
    /// File offset of the read.
    pub at: u64,
    pub len: usize,
}

/// A buffer with the result of one direct read.
pub(super) struct ReadAheadWindow {
    /// Id of the read-ahead stream that submitted the read.
    pub stream: u64,
    /// File offset of the first byte.
    pub at: u64,
    len: usize,
    buffer: HugePageBuffer,
    /// The number of bytes read, or the I/O error.
    outcome: io::Result<usize>,
}

impl ReadAheadWindow {
    fn read(
        DirectRead { stream, file, at, len }: DirectRead,
        mut buffer: HugePageBuffer,
    ) -> ReadAheadWindow {
        let outcome = file.read_at(at, buffer.bytes_mut(len));
        ReadAheadWindow { stream, at, len, buffer, outcome }
    }

    /// Returns the file offset of the end of the window.
    pub fn end(&self) -> u64 {
        self.at + self.len as u64
    }

    /// Returns whether the read succeeded in full.
    pub fn is_complete(&self) -> bool {
        self.outcome.as_ref().is_ok_and(|filled| *filled == self.len)
    }

    pub fn bytes(&self) -> &[u8] {
        self.buffer.bytes(self.len)
    }
}

/// Maximum size of one direct read in bytes.
pub(super) const WINDOW_MAX: u64 = HUGE_PAGE_BYTES as u64;

/// Performs direct reads in the order in which they are submitted.
pub(super) struct ReadAheadWorker {
    free: Vec<HugePageBuffer>,
    in_flight: usize,
    executor: Executor,
}

enum Executor {
    Thread {
        requests: Option<SyncSender<(DirectRead, HugePageBuffer)>>,
        read: Receiver<ReadAheadWindow>,
        thread: Option<JoinHandle<()>>,
    },
    /// Reads run on the submitting thread; used when background threads are disabled.
    Caller(VecDeque<ReadAheadWindow>),
}

impl ReadAheadWorker {
    /// Allocates the buffers and, if `background` is set, spawns the thread.
    ///
    /// # Errors
    /// Fails if allocation or spawning fails.
    pub fn begin(background: bool) -> io::Result<ReadAheadWorker> {
        let free = (0..BUFFERS).map(|_| HugePageBuffer::new()).collect::<io::Result<_>>()?;
        let executor = if background {
            let (requests, request_rx) = sync_channel::<(DirectRead, HugePageBuffer)>(BUFFERS);
            let (done, read) = sync_channel(BUFFERS);
            let work = move || {
                for (request, buffer) in request_rx {
                    if done.send(ReadAheadWindow::read(request, buffer)).is_err() {
                        break;
                    }
                }
            };
            let thread = Builder::new().name("journal-ahead".into()).spawn(work)?;
            Executor::Thread { requests: Some(requests), read, thread: Some(thread) }
        } else {
            Executor::Caller(VecDeque::new())
        };
        Ok(ReadAheadWorker { free, in_flight: 0, executor })
    }

    /// Returns whether a buffer is free for another read.
    pub fn has_free_buffer(&self) -> bool {
        !self.free.is_empty()
    }

    /// Submits a read. Does nothing if no buffer is free.
    pub fn submit(&mut self, request: DirectRead) {
        let Some(buffer) = self.free.pop() else { return };
        match &mut self.executor {
            Executor::Caller(read) => read.push_back(ReadAheadWindow::read(request, buffer)),
            Executor::Thread { requests, .. } => {
                // The channel has a slot per buffer, so this never blocks. `next` detects a dead
                // thread.
                if let Some(requests) = requests {
                    let _ = requests.send((request, buffer));
                }
            }
        }
        self.in_flight += 1;
    }

    /// Waits for the oldest submitted read. Returns `None` if none is in flight or the thread has
    /// exited.
    pub fn next(&mut self) -> Option<ReadAheadWindow> {
        self.in_flight = self.in_flight.checked_sub(1)?;
        match &mut self.executor {
            Executor::Caller(read) => read.pop_front(),
            Executor::Thread { read, .. } => read.recv().ok(),
        }
    }

    /// Returns a window's buffer to the pool.
    pub fn release(&mut self, window: ReadAheadWindow) {
        self.free.push(window.buffer);
    }
}

impl Drop for ReadAheadWorker {
    fn drop(&mut self) {
        if let Executor::Thread { requests, thread, .. } = &mut self.executor {
            drop(requests.take());
            // The thread exits after its in-flight reads, whose results are discarded.
            let _ = thread.take().map(JoinHandle::join);
        }
    }
}
