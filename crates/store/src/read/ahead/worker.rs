//! The read-ahead thread and its fixed pool of buffers.

use crate::disk::UncachedFile;
use crate::disk::large::{LARGE_BYTES, Large};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{Builder, JoinHandle};

/// Number of read-ahead buffers: two that the current read may span, and two in flight.
const BUFFERS: usize = 4;

/// A request for one direct read.
pub(super) struct Wanted {
    /// Id of the read-ahead stream that submitted the request.
    pub stream: u64,
    pub file: Arc<dyn UncachedFile>,
    /// File offset of the read.
    pub at: u64,
    pub len: usize,
}

/// A buffer with the result of one direct read.
pub(super) struct Window {
    /// Id of the read-ahead stream that submitted the read.
    pub stream: u64,
    /// File offset of the first byte.
    pub at: u64,
    len: usize,
    buffer: Large,
    /// The number of bytes read, or the I/O error.
    outcome: io::Result<usize>,
}

impl Window {
    fn read(Wanted { stream, file, at, len }: Wanted, mut buffer: Large) -> Window {
        let outcome = file.read_at(at, buffer.bytes_mut(len));
        Window { stream, at, len, buffer, outcome }
    }

    /// Returns the file offset of the end of the window.
    pub fn end(&self) -> u64 {
        self.at + self.len as u64
    }

    /// Returns whether the read succeeded in full.
    pub fn is_whole(&self) -> bool {
        self.outcome.as_ref().is_ok_and(|filled| *filled == self.len)
    }

    pub fn bytes(&self) -> &[u8] {
        self.buffer.bytes(self.len)
    }
}

/// Maximum size of one direct read in bytes.
pub(super) const WINDOW_MAX: u64 = LARGE_BYTES as u64;

/// Performs direct reads in the order in which they are submitted.
pub(super) struct Worker {
    free: Vec<Large>,
    on_their_way: usize,
    by: By,
}

enum By {
    Thread {
        wanted: Option<SyncSender<(Wanted, Large)>>,
        read: Receiver<Window>,
        thread: Option<JoinHandle<()>>,
    },
    /// Reads run on the submitting thread; used when background threads are disabled.
    Caller(VecDeque<Window>),
}

impl Worker {
    /// Allocates the buffers and, if `background` is set, spawns the thread.
    ///
    /// # Errors
    /// Fails if allocation or spawning fails.
    pub fn begin(background: bool) -> io::Result<Worker> {
        let free = (0..BUFFERS).map(|_| Large::new()).collect::<io::Result<_>>()?;
        let by = if background {
            let (wanted, todo) = sync_channel::<(Wanted, Large)>(BUFFERS);
            let (done, read) = sync_channel(BUFFERS);
            let work = move || {
                for (wanted, buffer) in todo {
                    if done.send(Window::read(wanted, buffer)).is_err() {
                        break;
                    }
                }
            };
            let thread = Builder::new().name("journal-ahead".into()).spawn(work)?;
            By::Thread { wanted: Some(wanted), read, thread: Some(thread) }
        } else {
            By::Caller(VecDeque::new())
        };
        Ok(Worker { free, on_their_way: 0, by })
    }

    /// Returns whether a buffer is free for another read.
    pub fn has_room(&self) -> bool {
        !self.free.is_empty()
    }

    /// Submits a read. Does nothing if no buffer is free.
    pub fn ask(&mut self, wanted: Wanted) {
        let Some(buffer) = self.free.pop() else { return };
        match &mut self.by {
            By::Caller(read) => read.push_back(Window::read(wanted, buffer)),
            By::Thread { wanted: to, .. } => {
                // The channel has a slot per buffer, so this never blocks. `next` detects a dead
                // thread.
                if let Some(to) = to {
                    let _ = to.send((wanted, buffer));
                }
            }
        }
        self.on_their_way += 1;
    }

    /// Waits for the oldest submitted read. Returns `None` if none is in flight or the thread has
    /// exited.
    pub fn next(&mut self) -> Option<Window> {
        self.on_their_way = self.on_their_way.checked_sub(1)?;
        match &mut self.by {
            By::Caller(read) => read.pop_front(),
            By::Thread { read, .. } => read.recv().ok(),
        }
    }

    /// Returns a window's buffer to the pool.
    pub fn give_back(&mut self, window: Window) {
        self.free.push(window.buffer);
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let By::Thread { wanted, thread, .. } = &mut self.by {
            drop(wanted.take());
            // The thread exits after its in-flight reads, whose results are discarded.
            let _ = thread.take().map(JoinHandle::join);
        }
    }
}
