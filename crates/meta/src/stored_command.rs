//! A catalog command as the Raft log holds it.

use danube_catalog::change::{Command, LEVEL};
use danube_core::Fault;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use std::sync::Arc;

/// The JSON text of a command. Raft clones, stores and sends an entry several times, and only
/// applying it needs its structure.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct StoredCommand(Arc<RawValue>);

impl StoredCommand {
    pub(crate) fn as_str(&self) -> &str {
        self.0.get()
    }

    /// Decodes the command, with the errors of [`Command::decode`].
    pub(crate) fn decode(&self) -> Result<Command, Fault> {
        match serde_json::from_str::<Command>(self.as_str()) {
            Ok(command) if command.level <= LEVEL => Ok(command),
            // `Command::decode` is slower, but distinguishes a newer release's command from a
            // damaged one.
            _ => match serde_json::from_str(self.as_str()) {
                Ok(value) => Command::decode(&value),
                Err(error) => Err(Fault::internal(format!("catalog command is damaged: {error}"))),
            },
        }
    }
}

impl From<Value> for StoredCommand {
    fn from(encoded: Value) -> StoredCommand {
        StoredCommand(to_raw_value(&encoded).expect("a JSON value serializes").into())
    }
}

impl PartialEq for StoredCommand {
    fn eq(&self, other: &StoredCommand) -> bool {
        self.as_str() == other.as_str()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pinned_command_keeps_its_text_and_its_meaning() {
        for line in include_str!("../../../docs/formats/golden/catalog-changes.jsonl").lines() {
            let stored: StoredCommand = serde_json::from_str(line).unwrap();
            assert_eq!(serde_json::to_string(&stored).unwrap(), line);
            assert_eq!(StoredCommand::from(stored.decode().unwrap().encode()), stored);
        }
    }
}
