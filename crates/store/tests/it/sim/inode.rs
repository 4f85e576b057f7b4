//! Models one file as two copies: the page cache and the durable contents on the device.
//!
//! Every version of a dirty page is kept, so that a power loss can leave any mixture: old pages
//! next to new ones, an intermediate version of a page, or a page torn between two versions at a
//! sector boundary. The file length becomes durable independently of the pages.
//!
//! Invariant: a successful sync makes every dirty page durable. After a failed sync, an arbitrary
//! subset is durable and no page is dirty any more.

use super::random::Random;
use std::collections::{BTreeMap, BTreeSet};

/// The unit of caching and write-back, in bytes.
pub const PAGE: usize = 4096;
/// The unit that the device writes atomically, in bytes.
const SECTOR: usize = 512;
/// Versions of one page kept between two syncs; the oldest are forgotten.
const VERSIONS_MAX: usize = 6;

type Page = Vec<u8>;

/// A file's content.
#[derive(Debug, Default, Clone)]
pub struct Inode {
    /// The contents that reads return.
    pub data: Vec<u8>,
    /// The contents on the device, without the dirty pages.
    durable: Vec<u8>,
    /// Versions of each page since it was last clean.
    dirty: BTreeMap<usize, Vec<Page>>,
    /// Pages that a failed sync marked as clean without writing them.
    dropped: BTreeSet<usize>,
    /// The last cached contents of dropped pages that were since evicted from the page cache.
    evicted: BTreeMap<usize, Page>,
    /// Every length that the file has had since the last sync.
    lens: Vec<usize>,
}

/// The probabilities with which unsynced changes survive a power loss.
#[derive(Debug, Clone, Copy)]
pub struct Survival {
    /// Percentage of dirty pages that survive in their newest version.
    pub pages: u64,
    /// Percentage of the other dirty pages that are torn.
    pub torn: u64,
    /// Percentage of changed files that keep their newest length, whatever happens to their pages.
    pub lens: u64,
    /// Percentage of unsynced directory entry changes that survive.
    pub names: u64,
}

impl Inode {
    /// Writes `bytes` at position `at` in the page cache.
    pub fn write(&mut self, at: usize, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let end = at + bytes.len();
        if end > self.data.len() {
            self.data.resize(end, 0);
            self.lens.push(end);
        }
        self.data[at..end].copy_from_slice(bytes);
        for (page, content) in self.evicted.range_mut(at / PAGE..end.div_ceil(PAGE)) {
            let begin = at.max(page * PAGE);
            let stop = end.min((page + 1) * PAGE);
            let from = &bytes[begin - at..stop - at];
            content[begin - page * PAGE..stop - page * PAGE].copy_from_slice(from);
        }
        self.touch(at, end);
    }

    /// Truncates or extends the file to `len`.
    pub fn set_len(&mut self, len: usize) {
        let before = self.data.len();
        if len == before {
            return;
        }
        self.data.resize(len, 0);
        self.lens.push(len);
        for (page, content) in self.evicted.range_mut(len / PAGE..) {
            content[len.saturating_sub(page * PAGE).min(PAGE)..].fill(0);
        }
        // The truncated range must read as zeros if the file grows again.
        self.touch(len.min(before), before.max(len).min(before));
    }

    fn touch(&mut self, at: usize, end: usize) {
        for page in at / PAGE..end.div_ceil(PAGE) {
            let now = page_of(&self.data, page);
            let versions = self.dirty.entry(page).or_default();
            versions.push(now);
            if versions.len() > VERSIONS_MAX {
                versions.remove(0);
            }
            self.dropped.remove(&page);
        }
    }

    /// Makes all dirty pages and the length durable.
    pub fn sync(&mut self) {
        self.durable.resize(self.data.len(), 0);
        for page in std::mem::take(&mut self.dirty).into_keys() {
            put_page(&mut self.durable, page, &page_of(&self.data, page));
        }
        self.lens.clear();
    }

    /// Simulates a failed sync: writes some dirty pages and marks all of them as clean.
    pub fn fail_sync(&mut self, random: &mut Random) {
        if random.chance(50) {
            self.durable.resize(self.data.len(), 0);
            self.lens.clear();
        }
        for page in std::mem::take(&mut self.dirty).into_keys() {
            if random.chance(50) {
                put_page(&mut self.durable, page, &page_of(&self.data, page));
            } else {
                self.dropped.insert(page);
            }
        }
        if random.chance(30) {
            self.evict(random);
        }
    }

    /// Simulates memory pressure: reverts some dropped pages to their contents on the device.
    pub fn evict(&mut self, random: &mut Random) {
        for page in std::mem::take(&mut self.dropped) {
            if random.chance(50) {
                let old = page_of(&self.durable, page);
                self.evicted.insert(page, page_of(&self.data, page));
                put_page(&mut self.data, page, &old);
            } else {
                self.dropped.insert(page);
            }
        }
    }

    /// Returns whether a failed sync has left pages that are not on the device.
    pub fn has_dropped(&self) -> bool {
        !(self.dropped.is_empty() && self.evicted.is_empty())
    }

    /// Undoes all evictions, so that the dropped pages are cached again.
    pub fn keep_evicted(&mut self) {
        for (page, content) in std::mem::take(&mut self.evicted) {
            put_page(&mut self.data, page, &content);
            self.dropped.insert(page);
        }
    }

    /// Simulates a power loss: only the durable contents and a random part of the rest survive.
    pub fn lose_power(&mut self, random: &mut Random, survival: Survival) {
        let mut lens = std::mem::take(&mut self.lens);
        if !lens.is_empty() {
            lens.push(self.durable.len());
            let last = lens[lens.len() - 2];
            let len = if random.chance(survival.lens) { last } else { random.pick(&lens) };
            self.durable.resize(len, 0);
        }
        for (page, versions) in std::mem::take(&mut self.dirty) {
            let newest = versions.len() - 1;
            let content = if random.chance(survival.pages) {
                versions[newest].clone()
            } else if random.chance(survival.torn) {
                let at = random.below(versions.len() as u64) as usize;
                let older = match at.checked_sub(1) {
                    Some(before) => versions[before].clone(),
                    None => page_of(&self.durable, page),
                };
                tear(random, older, &versions[at])
            } else if random.chance(50) {
                continue;
            } else {
                random_version(random, &versions)
            };
            put_page(&mut self.durable, page, &content);
        }
        self.dropped.clear();
        self.evicted.clear();
        self.data = self.durable.clone();
    }

    /// Flips one bit, both on the device and in the page cache.
    pub fn flip(&mut self, at: usize, bit: u8) {
        for bytes in [&mut self.data, &mut self.durable] {
            if let Some(byte) = bytes.get_mut(at) {
                *byte ^= 1 << (bit % 8);
            }
        }
    }
}

fn random_version(random: &mut Random, versions: &[Page]) -> Page {
    versions[random.below(versions.len() as u64) as usize].clone()
}

fn tear(random: &mut Random, mut older: Page, newer: &Page) -> Page {
    for at in (0..PAGE).step_by(SECTOR) {
        if random.chance(50) {
            older[at..at + SECTOR].copy_from_slice(&newer[at..at + SECTOR]);
        }
    }
    older
}

/// Returns page number `page` of `bytes`, padded with zeros.
fn page_of(bytes: &[u8], page: usize) -> Page {
    let mut content = vec![0; PAGE];
    if let Some(rest) = bytes.get(page * PAGE..) {
        let len = rest.len().min(PAGE);
        content[..len].copy_from_slice(&rest[..len]);
    }
    content
}

/// Overwrites page number `page` of `bytes`, without extending `bytes`.
fn put_page(bytes: &mut [u8], page: usize, content: &[u8]) {
    if let Some(rest) = bytes.get_mut(page * PAGE..) {
        let len = rest.len().min(PAGE);
        rest[..len].copy_from_slice(&content[..len]);
    }
}

#[test]
fn a_power_loss_keeps_content_and_length_independently() {
    let mut found = BTreeSet::new();
    for seed in 0..100 {
        let mut inode = Inode::default();
        inode.write(0, b"a");
        inode.sync();
        inode.write(0, b"bc");
        let survival = Survival { pages: 50, torn: 50, lens: 50, names: 0 };
        inode.lose_power(&mut Random::new(seed, 1), survival);
        found.insert(inode.data);
    }
    assert_eq!(Vec::from_iter(found), [&b"a"[..], b"a\0", b"b", b"bc"]);
}
