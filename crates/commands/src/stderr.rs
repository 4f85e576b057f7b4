//! Writes diagnostics and the broker's log to stderr.
//!
//! Unlike `eprintln!`, nothing here panics on a full disk or closed pipe; lines are dropped
//! instead. Logging never blocks on a slow reader.

use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::Builder;
use std::time::Duration;

/// Maximum number of queued log lines; further lines are dropped.
const LINES_MAX: usize = 4_096;
/// How long process exit waits for queued log lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints a line to stderr through [`print_line`], ignoring write errors.
#[macro_export]
macro_rules! eprint_line {
    ($($text:tt)*) => { $crate::stderr::print_line(format_args!($($text)*)) };
}

/// Prints `text` and a line end. Each of its lines is escaped, truncated and redacted.
pub fn print_line(text: fmt::Arguments<'_>) {
    let lines: Vec<String> = text.to_string().split('\n').map(danube_core::text::message).collect();
    print(format_args!("{}\n", lines.join("\n")));
}

/// Prints `text` to stderr without escaping.
pub fn print(text: fmt::Arguments<'_>) {
    // A single write keeps lines from different threads from interleaving.
    let _ = io::stderr().lock().write_all(text.to_string().as_bytes());
}

enum Entry {
    Line(Vec<u8>),
    /// Flush marker, signalled once all earlier lines are written.
    Flushed(SyncSender<()>),
}

/// Non-blocking log writer that queues lines for a background thread.
#[derive(Clone)]
pub struct LogWriter {
    entries: SyncSender<Entry>,
    lost: Arc<AtomicU64>,
}

impl LogWriter {
    /// Spawns the thread that writes log lines to `target`.
    pub fn start(target: impl Write + Send + 'static) -> io::Result<LogWriter> {
        let (entries, waiting) = sync_channel(LINES_MAX);
        let log = LogWriter { entries, lost: Arc::default() };
        let lost = Arc::clone(&log.lost);
        Builder::new()
            .name("log-lines".into())
            .spawn(move || write_all(target, &waiting, &lost))?;
        Ok(log)
    }

    /// Waits up to [`FLUSH_TIMEOUT`] for queued lines to be written.
    pub fn flush(&self) {
        let (done, flushed) = sync_channel(1);
        // A full queue means that the reader is stuck, so do not wait.
        if self.entries.try_send(Entry::Flushed(done)).is_ok() {
            let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

/// Each `write` call must hold one whole log event.
impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.entries.try_send(Entry::Line(line.to_vec())).is_err() {
            self.lost.fetch_add(1, Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_all(mut target: impl Write, waiting: &Receiver<Entry>, lost: &AtomicU64) {
    for entry in waiting {
        match entry {
            Entry::Line(line) => {
                if target.write_all(&line).is_err() {
                    lost.fetch_add(1, Relaxed);
                    continue;
                }
                let count = lost.swap(0, Relaxed);
                if count > 0 {
                    let _ = writeln!(target, "{count} log lines were dropped");
                }
            }
            Entry::Flushed(done) => drop(done.try_send(())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    /// Test writer that blocks until `gate` is closed, then fails its first write.
    struct Stuck {
        gate: Receiver<()>,
        refuses: bool,
        written: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for Stuck {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            // `recv` fails at once after the sender is dropped.
            let _ = self.gate.recv();
            if std::mem::take(&mut self.refuses) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.written.lock().expect("not poisoned").extend(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn logging_never_blocks_and_counts_dropped_lines() {
        let (open, gate) = sync_channel(0);
        let written = Arc::new(Mutex::new(Vec::new()));
        let target = Stuck { gate, refuses: true, written: Arc::clone(&written) };
        let mut log = LogWriter::start(target).expect("a thread");
        // The writer thread may already have taken one line.
        for _ in 0..LINES_MAX + 11 {
            log.write_all(b"line\n").expect("logging never fails");
        }
        drop(open);
        let (done, flushed) = sync_channel(1);
        log.entries.send(Entry::Flushed(done)).expect("the writer thread is running");
        flushed.recv().expect("the flush completes");
        let written = String::from_utf8(written.lock().expect("not poisoned").clone());
        let written = written.expect("text");
        let lines = written.lines().filter(|line| *line == "line").count();
        let lost: Vec<usize> = written
            .lines()
            .filter_map(|line| line.strip_suffix(" log lines were dropped"))
            .map(|count| count.parse().expect("a number"))
            .collect();
        assert_eq!(lines + lost.iter().sum::<usize>(), LINES_MAX + 11, "{lost:?}");
        assert!(!lost.is_empty());
    }
}
