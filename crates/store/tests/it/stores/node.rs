//! One real store with tiny files, on a simulated disk of its own.

use crate::sim::disk::SimDisk;
use crate::sim::faults::{Crash, Plan};
use crate::sim::history::DIR;
use crate::sim::random::Random;
use danube_core::Incarnation;
use danube_store::disk::Disk;
use danube_store::{LogSnapshot, SealedTopics, Store, StoreOptions, TopicLog};
use std::error::Error;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Upper bound on any wait. It is reached only if the store hangs.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The result of a simulated step. An error is a violation, unless a disk has crashed.
pub type Checked<T = ()> = Result<T, Box<dyn Error>>;

pub struct Node {
    pub disk: SimDisk,
    pub store: Arc<Store>,
    options: StoreOptions,
}

impl Node {
    pub fn new(random: &mut Random) -> Node {
        let options = StoreOptions {
            file_bytes_max: random.pick(&[500, 1500, 6000]),
            cache_bytes_max: random.pick(&[0, 0, 1000, 1 << 20]),
            journal_files_keep: random.below(3) as usize,
            spare_files_max: random.below(2) as usize,
            compacted_bytes_max: random.pick(&[500, 8 << 10]),
            large_frame_bytes_min: random.pick(&[0, 150, 32 << 10]),
            progress_inline_bytes_max: random.pick(&[0, 0, 40, 64 << 10]),
            background: false,
            ..StoreOptions::new(DIR, Incarnation(1))
        };
        let disk = SimDisk::new(random.next(), false);
        Node::open(disk, options).expect("an empty log opens")
    }

    pub fn open(disk: SimDisk, mut options: StoreOptions) -> Checked<Node> {
        options.incarnation.0 += 1;
        let store = Store::open_on(Arc::new(disk.clone()), options.clone(), &mut |_| {})?;
        store.allow_progress_files();
        Ok(Node { disk, store: Arc::new(store), options })
    }

    /// Ends the process, and returns how: a crash that was due comes first. The disk is usable
    /// again afterwards.
    pub fn stop(&self, how: Crash) -> Crash {
        self.store.wait_idle();
        if how != Crash::Close {
            self.disk.end();
        }
        let closed = self.store.close();
        let how = self.disk.crashed().unwrap_or(how);
        assert!(closed.is_ok() || how != Crash::Close, "{closed:?}");
        self.disk.apply_crash(how);
        self.disk.begin(Plan::default());
        how
    }

    pub fn start(&mut self) -> Checked {
        *self = Node::open(self.disk.clone(), self.options.clone())?;
        Ok(())
    }

    /// Opens a copy of the log, like the one that a successor restores from remote storage.
    pub fn restored(&self) -> Checked<Node> {
        self.store.sync()?;
        let disk = SimDisk::new(0, false);
        for path in self.disk.names() {
            let file = self.disk.open(&path)?;
            let mut bytes = vec![0; file.len()? as usize];
            file.read_at(0, &mut bytes)?;
            write_file(&disk, &path, &bytes)?;
        }
        Node::open(disk, self.options.clone())
    }

    /// Adopts the segments of `logs`, which are pairs of a topic in `former` and in this store.
    /// `faults` begin once the files are copied.
    pub fn adopt(&self, former: &Node, logs: &[(TopicLog, TopicLog)], faults: Plan) -> Checked {
        self.store.adopt_segments(&former.store, logs, |files| {
            files.iter().try_for_each(|(remote, local)| {
                write_file(&self.disk, &local.path, &remote.read(0, remote.len as usize)?)
            })?;
            self.disk.schedule(faults);
            Ok(())
        })?;
        Ok(())
    }

    /// Gives the empty `logs` of this store their segments in the snapshot of a running store.
    pub fn adopt_offered(&self, snapshot: &LogSnapshot, logs: &[TopicLog]) -> Checked {
        let ids = logs.iter().map(TopicLog::id);
        let sealed = SealedTopics::in_checkpoint(&snapshot.checkpoint, ids);
        self.store.adopt_sealed(sealed.ok_or("the checkpoint is damaged")?, logs, |files| {
            files.iter().try_for_each(|local| {
                let remote = snapshot.files.iter().find(|file| file.number == local.source);
                let remote = remote.expect("a snapshot has the segments of its topics");
                write_file(&self.disk, &local.path, &remote.read(0, remote.len as usize)?)
            })
        })?;
        Ok(())
    }
}

fn write_file(disk: &SimDisk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = disk.create(path)?;
    file.write_at(0, &mut [IoSlice::new(bytes)])?;
    file.sync_data()
}

/// Passes a callback to `start`, and waits for the value with which it is called.
pub fn call<T: Send + 'static>(start: impl FnOnce(Box<dyn FnOnce(T) + Send>)) -> T {
    let (tx, rx) = mpsc::sync_channel(1);
    start(Box::new(move |value| drop(tx.send(value))));
    rx.recv_timeout(TIMEOUT).expect("the store calls back")
}
