//! Whether a store keeps its word.
//!
//! Several servers that speak S3 ignore the condition of a create, or let all win who race for one. On such a store two
//! brokers can both believe that a topic is theirs, so it is tried before it is trusted. The trial leaves nothing behind.
//!
//! Law: a check that got no answer did not pass.

use crate::place::Store;
use futures::TryStreamExt;
use futures::future::{join_all, try_join_all};
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutMode};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

/// Objects for which several race, and how many race for each.
const RACES: usize = 3;
const RACERS: usize = 8;
/// Longest time for one check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// What a range is read of.
const CONTENT: &[u8] = b"0123456789";

/// What a store has to do, in the order in which it is tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// An object that is there is not created again.
    Create,
    /// Of several who create the same object at once, one does.
    Race,
    /// What was written is read.
    Read,
    /// A part of it is.
    Range,
    /// What was written is in the list.
    List,
    /// What was deleted is gone.
    Delete,
}

/// All of them, each with what it means for people.
const CHECKS: [(Check, &str, &str); 6] = [
    (Check::Create, "create", "an object that is there is not created again"),
    (Check::Race, "race", "of eight who create the same object at once, one does"),
    (Check::Read, "read", "what was written is read"),
    (Check::Range, "range", "a part of it is read"),
    (Check::List, "list", "what was written is in the list"),
    (Check::Delete, "delete", "what was deleted is gone"),
];

impl Check {
    fn row(self) -> (&'static str, &'static str) {
        let row = CHECKS.iter().find(|row| row.0 == self).expect("each check has a row");
        (row.1, row.2)
    }

    /// Its name.
    pub fn as_str(self) -> &'static str {
        self.row().0
    }

    /// What it asks of the store.
    pub fn about(self) -> &'static str {
        self.row().1
    }
}

/// What a check found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Which one.
    pub check: Check,
    /// How long it took.
    pub took: Duration,
    /// Why it did not pass.
    pub fault: Option<String>,
}

/// What was found, as far as it was tried: after a check without an answer nothing more is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report(pub Vec<Finding>);

impl Report {
    /// Why the store cannot be trusted with a log; `None` if it can.
    pub fn fault(&self) -> Option<String> {
        let faults = self.0.iter().filter_map(|finding| {
            let fault = finding.fault.as_ref()?;
            Some(format!("{}: {fault}", finding.check.as_str()))
        });
        let faults: Vec<String> = faults.collect();
        (!faults.is_empty()).then(|| faults.join("; "))
    }
}

/// Why a check did not pass.
enum Failed {
    /// The store does not do what it has to.
    Wrong(String),
    /// It gave no answer that tells.
    Silent(String),
}

impl From<Error> for Failed {
    fn from(error: Error) -> Failed {
        Failed::Silent(crate::causes::with_causes(&error))
    }
}

/// Tries all that a log needs of `store`.
pub async fn probe(store: &Store) -> Report {
    let trial = Trial { store, home: Path::from(format!("probe/{:016x}", random())) };
    let mut findings = Vec::new();
    for (check, ..) in CHECKS {
        let began = Instant::now();
        let ended = tokio::time::timeout(CHECK_TIMEOUT, trial.run(check)).await;
        let ended = ended.unwrap_or_else(|_| Err(Failed::Silent("it takes too long".to_owned())));
        let (fault, goes_on) = match ended {
            Ok(()) => (None, true),
            Err(Failed::Wrong(fault)) => (Some(fault), true),
            Err(Failed::Silent(fault)) => (Some(fault), false),
        };
        findings.push(Finding { check, took: began.elapsed(), fault });
        if !goes_on {
            break;
        }
    }
    trial.clean().await;
    Report(findings)
}

/// Nobody else has this name, now or later.
fn random() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

struct Trial<'a> {
    store: &'a Store,
    /// Where all of its objects are.
    home: Path,
}

impl Trial<'_> {
    fn object(&self, name: &str) -> Path {
        self.home.clone().join(name)
    }

    async fn run(&self, check: Check) -> Result<(), Failed> {
        match check {
            Check::Create => self.create().await,
            Check::Race => self.race().await,
            Check::Read => self.read().await,
            Check::Range => self.range().await,
            Check::List => self.list().await,
            Check::Delete => self.delete().await,
        }
    }

    /// Whether this call made the object.
    async fn creates(&self, name: &str, content: Vec<u8>) -> Result<bool, Error> {
        let mode = PutMode::Create.into();
        match self.store.put_opts(&self.object(name), content.into(), mode).await {
            Ok(_) => Ok(true),
            Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn content(&self, name: &str) -> Result<Vec<u8>, Error> {
        Ok(self.store.get(&self.object(name)).await?.bytes().await?.to_vec())
    }

    async fn create(&self) -> Result<(), Failed> {
        if !self.creates("one", CONTENT.to_vec()).await? {
            return Err(Failed::Wrong("it says that a new object exists already".to_owned()));
        }
        if self.creates("one", b"another".to_vec()).await? {
            let why = "it creates an object that is there, so nothing keeps two brokers apart";
            return Err(Failed::Wrong(why.to_owned()));
        }
        Ok(())
    }

    async fn race(&self) -> Result<(), Failed> {
        for race in 0..RACES {
            let name = format!("race-{race}");
            let racers =
                (0..RACERS).map(|racer| self.creates(&name, racer.to_string().into_bytes()));
            let created: Vec<bool> =
                join_all(racers).await.into_iter().collect::<Result<_, _>>()?;
            let winners: Vec<usize> = (0..RACERS).filter(|racer| created[*racer]).collect();
            let [winner] = winners[..] else {
                let count = winners.len();
                return Err(Failed::Wrong(format!(
                    "of {RACERS} who created the same object at once, {count} were told that they did"
                )));
            };
            if self.content(&name).await? != winner.to_string().as_bytes() {
                return Err(Failed::Wrong("who won a race is not who wrote the object".to_owned()));
            }
        }
        Ok(())
    }

    async fn read(&self) -> Result<(), Failed> {
        match self.content("one").await? == CONTENT {
            true => Ok(()),
            false => Err(Failed::Wrong("it reads something else than was written".to_owned())),
        }
    }

    async fn range(&self) -> Result<(), Failed> {
        match self.store.get_range(&self.object("one"), 3..7).await? == CONTENT[3..7] {
            true => Ok(()),
            false => Err(Failed::Wrong("it reads another part than was asked for".to_owned())),
        }
    }

    async fn listed(&self) -> Result<Vec<Path>, Error> {
        self.store.list(Some(&self.home)).map_ok(|object| object.location).try_collect().await
    }

    async fn list(&self) -> Result<(), Failed> {
        let listed = self.listed().await?;
        // A store that failed in the first race saw no other.
        let written = ["one", "race-0"].map(|name| self.object(name));
        match written.into_iter().find(|object| !listed.contains(object)) {
            None => Ok(()),
            Some(missing) => {
                Err(Failed::Wrong(format!("`{missing}` was written and is not in the list")))
            }
        }
    }

    async fn delete(&self) -> Result<(), Failed> {
        let one = self.object("one");
        self.store.delete(&one).await?;
        match self.store.get(&one).await {
            Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
            Ok(_) => Err(Failed::Wrong("what was deleted is still read".to_owned())),
        }
    }

    /// Takes away what was written. What cannot be is small, and has a name that says what it was.
    async fn clean(&self) {
        let gone = async {
            let listed = self.listed().await?;
            try_join_all(listed.iter().map(|object| self.store.delete(object))).await
        };
        let _ = tokio::time::timeout(CHECK_TIMEOUT, gone).await;
    }
}

#[cfg(test)]
mod tests;
