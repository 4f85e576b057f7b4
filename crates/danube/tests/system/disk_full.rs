//! Tests a broker whose journal is on a 16 MiB tmpfs that fills up.
//!
//! If the user cannot mount file systems, the tmpfs is mounted in a new user and mount namespace.

mod draining;

use crate::harness::{Addresses, Node};
use crate::wire::{Control, Wire, message, offset_of, within};
use rustix::fs::FallocateFlags;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::block_in_place;
use tonic::{Code, Status};

const BIG: &str = "/default/full-big";
const SMALL: &str = "/default/full-small";
/// Size of a large message, in bytes.
const MIB: usize = 1 << 20;
/// Number of large messages to publish; more than the file system can hold.
const TRIES: usize = 24;

/// A small tmpfs for a broker's files.
pub struct SmallDisk {
    mount_point: TempDir,
    /// The process that keeps the mount namespace alive, or `None` if no namespace was needed.
    holder: Option<Child>,
}

impl SmallDisk {
    /// Makes a disk of 16 MiB, with a filler file that can be deleted to free space.
    pub fn make() -> SmallDisk {
        let disk = SmallDisk::empty(16);
        std::fs::write(disk.path_from_host().join("filler"), vec![1; 6 * MIB])
            .expect("space is free");
        disk
    }

    pub fn empty(size_mib: usize) -> SmallDisk {
        let size = format!("size={size_mib}m");
        let mount_point = tempfile::tempdir().expect("a temporary directory can be made");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(mount_point.path())
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .status();
        let holder = match mounted {
            Ok(status) if status.success() => None,
            _ => Some(SmallDisk::mount_in_namespace(mount_point.path(), &size)),
        };
        SmallDisk { mount_point, holder }
    }

    /// Mounts the tmpfs in a new namespace and returns the process that keeps the namespace alive.
    fn mount_in_namespace(at: &Path, size: &str) -> Child {
        println!("mount failed; mounting in a new user namespace instead");
        let script = "PATH=/usr/sbin:/usr/bin:/sbin:/bin; \
                      mount -t tmpfs -o $1 tmpfs \"$0\" && echo mounted && exec cat";
        let mut holder = Command::new("unshare")
            .args(["--user", "--map-root-user", "--mount", "sh", "-c", script])
            .arg(at)
            .arg(size)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("unshare of util-linux is installed");
        let mut line = String::new();
        let stdout = holder.stdout.take().expect("piped");
        BufReader::new(stdout).read_line(&mut line).expect("a pipe can be read");
        assert_eq!(line, "mounted\n", "cannot mount a tmpfs, even in a user namespace");
        holder
    }

    /// Returns the path at which the test process can access the file system.
    fn path_from_host(&self) -> PathBuf {
        let at = self.mount_point.path();
        match &self.holder {
            Some(holder) => {
                let root = PathBuf::from(format!("/proc/{}/root", holder.id()));
                root.join(at.strip_prefix("/").expect("temporary directories are absolute"))
            }
            None => at.to_path_buf(),
        }
    }

    /// Returns a directory on the disk that a broker can use without entering the namespace.
    pub fn data_dir(&self) -> PathBuf {
        self.path_from_host().join("data")
    }

    pub fn start(&self, flags: &[&str]) -> Node {
        let wal_dir = self.mount_point.path().join("wal");
        let flags = [&["--wal-dir", wal_dir.to_str().expect("a UTF-8 path")], flags].concat();
        match &self.holder {
            Some(holder) => {
                let pid = holder.id().to_string();
                let enter = ["nsenter", "--user", "--mount", "--preserve-credentials", "-t", &pid];
                Node::start_under(&enter, &flags)
            }
            None => Node::start_with(&flags),
        }
    }

    /// Fills the remaining space to the last byte.
    pub fn fill(&self) {
        let mut size = MIB;
        for part in 0.. {
            match std::fs::write(self.path_from_host().join(format!("rest-{part}")), vec![1; size])
            {
                Ok(()) => {}
                Err(_) if size > 1 => size /= 2,
                Err(_) => return,
            }
        }
    }

    /// Takes the free space in one step, and leaves whatever a broker frees afterwards.
    pub fn fill_at_once(&self) {
        let root = self.path_from_host();
        let (file, _) =
            tempfile::NamedTempFile::new_in(&root).expect("created").keep().expect("created");
        // Measure once. A failed attempt fills the disk for a moment, so that a broker may release
        // its reserve, which the next attempt must leave to it.
        let found = rustix::fs::statvfs(&root).expect("it is mounted");
        let mut spared = 0;
        loop {
            let len = (found.f_bavail * found.f_frsize).saturating_sub(spared);
            if len == 0 || rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, len).is_ok() {
                return;
            }
            // A broker has written in between. Under steady traffic it would do so every time.
            spared = 2 * spared + found.f_frsize;
        }
    }

    /// Frees space by deleting the filler files.
    pub fn free(&self) {
        for entry in std::fs::read_dir(self.path_from_host()).expect("listed") {
            let path = entry.expect("an entry").path();
            if path.is_file() {
                std::fs::remove_file(path).expect("removed");
            }
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        match &mut self.holder {
            Some(holder) => {
                // The namespace ends with its last process. Errors mean that it has already exited.
                let _ = holder.kill();
                let _ = holder.wait();
            }
            None => {
                // Unmount lazily, because a broker may still have files open.
                let _ = Command::new("umount").arg("-l").arg(self.mount_point.path()).status();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_rejects_publishes_and_recovers_when_space_is_freed() {
    let disk = SmallDisk::make();
    let mut node = block_in_place(|| disk.start(&[]));
    let at = node.addresses().clone();
    let mut control = Control::connect(&at.admin).await;
    let mut wire = Wire::connect(&at.broker).await;
    for topic in [BIG, SMALL] {
        control.create_topic(topic, "task_queue").await;
        for subscription in ["now", "later"] {
            wire.subscribe(topic, subscription, "c").await.expect("subscribed");
        }
    }
    let mut big = Publisher::create(&mut wire, BIG).await;
    let mut small = Publisher::create(&mut wire, SMALL).await;
    small.send(&mut wire, 100).await.expect("space is free");

    // Keep publishing well past the first error.
    let mut refused = 0;
    for _ in 0..TRIES {
        if let Err(status) = big.send(&mut wire, MIB).await {
            assert_is_retryable(&status);
            refused += 1;
        }
    }
    assert!(refused > 2 && big.acknowledged.len() > 2, "{refused} of {TRIES} are refused");

    // Small publishes, reads and acks still work.
    let early = small.acknowledged.len();
    small.send(&mut wire, 100).await.expect("a small message still fits");
    let seen = read(&mut wire, BIG, "now", big.acknowledged.len()).await;
    assert_eq!(numbers(&seen), big.acknowledged, "no partial or lost messages");
    assert_eq!(read(&mut wire, SMALL, "now", early + 1).await.len(), early + 1);

    // With no space left, a publish still must not hang or be acknowledged without being stored.
    block_in_place(|| disk.fill());
    for _ in 0..3 {
        if let Err(status) = big.send(&mut wire, MIB).await {
            assert_is_retryable(&status);
        }
    }

    // Publishing resumes by itself.
    block_in_place(|| disk.free());
    let before = big.acknowledged.len();
    within("publishing to resume", async {
        while big.send(&mut wire, MIB / 4).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    small.send(&mut wire, 100).await.expect("space is free again");
    let seen_after = read(&mut wire, BIG, "now", big.acknowledged.len() - before).await;
    let offsets: Vec<u64> = seen.iter().chain(&seen_after).map(|(offset, _)| *offset).collect();
    let expected: Vec<u64> = (0..big.acknowledged.len() as u64).collect();
    assert_eq!(offsets, expected, "no offset is skipped or used twice");

    block_in_place(|| {
        node.kill();
        node.restart();
    });
    check_all(&at, &big, &small).await;
    assert!(!node.stderr().contains("damage"), "{}", node.stderr());
    drop(node);
}

/// Asserts that each topic holds exactly the acknowledged messages, once each.
async fn check_all(at: &Addresses, big: &Publisher, small: &Publisher) {
    let mut wire = Wire::connect(&at.broker).await;
    for publisher in [big, small] {
        let count = publisher.acknowledged.len();
        let all = read(&mut wire, publisher.topic, "later", count).await;
        assert_eq!(numbers(&all), publisher.acknowledged, "{}", publisher.topic);
        let mut control = Control::connect(&at.admin).await;
        assert_eq!(control.backlog(publisher.topic, "later").await, 0);
    }
}

#[track_caller]
fn assert_is_retryable(status: &Status) {
    let retryable = [Code::ResourceExhausted, Code::Unavailable, Code::Aborted];
    assert!(retryable.contains(&status.code()), "{status:?}");
    assert!(!status.message().is_empty(), "{status:?}");
}

/// Sends numbered messages and remembers which were acknowledged.
struct Publisher {
    topic: &'static str,
    id: u64,
    next: u64,
    acknowledged: Vec<u64>,
}

impl Publisher {
    async fn create(wire: &mut Wire, topic: &'static str) -> Publisher {
        let id = wire.create_producer(topic, "p").await.expect("created");
        Publisher { topic, id, next: 0, acknowledged: Vec::new() }
    }

    async fn send(&mut self, wire: &mut Wire, len: usize) -> Result<(), Status> {
        let number = self.next;
        self.next += 1;
        let mut payload = number.to_le_bytes().to_vec();
        payload.resize(len, b'x');
        wire.send(message(self.topic, self.id, "p", payload)).await?;
        self.acknowledged.push(number);
        Ok(())
    }
}

/// Receives and acknowledges `count` messages, and returns the offset and number of each.
async fn read(wire: &mut Wire, topic: &str, subscription: &str, count: usize) -> Vec<(u64, u64)> {
    let id = wire.subscribe(topic, subscription, "c").await.expect("subscribed");
    let mut stream = wire.receive(id).await.expect("opened");
    let mut seen = Vec::new();
    while seen.len() < count {
        let next = within("a message", stream.message()).await;
        let message = next.expect("no stream error").expect("the stream is open");
        wire.ack(&message, subscription).await.expect("acks work on a full disk");
        let number = message.payload.first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
        seen.push((offset_of(&message), number.expect("a number")));
    }
    seen
}

fn numbers(seen: &[(u64, u64)]) -> Vec<u64> {
    seen.iter().map(|(_, number)| *number).collect()
}
