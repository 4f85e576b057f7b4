//! Hash chain of the audit log: each line contains the SHA-256 of the previous line.
//!
//! A modified, removed or inserted line breaks the chain at that point. Truncation at the end is
//! not detected unless the last hash is also stored elsewhere.

use danube_core::ids::{NodeId, WallMs};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use std::fmt::Write as _;

/// One audited API call. The field names are the JSON keys of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// When the broker responded to the call.
    pub at: WallMs,
    /// The broker that handled the call.
    pub node: NodeId,
    /// The authenticated principal, or `None` if the call had no valid token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub who: Option<String>,
    /// The caller's network address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The RPC method name, such as `/danube_admin.TopicAdmin/DeleteTopic`.
    pub call: String,
    /// The resource that the call acted on, such as a topic.
    pub on: String,
    /// The result of the audited call: `ok`, or the kind of error, such as `permission_denied`.
    pub outcome: String,
    /// The error message, if the call failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Number of denied calls since the previous audit log line that were left out of the log by
    /// rate limiting.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub missed: u64,
}

/// One line of the audit log: an entry and its position in the hash chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditLine {
    /// Sequence number of the line in the audit log, starting at 1.
    pub number: u64,
    /// Hex SHA-256 of the previous line, or of the empty string for the first line.
    pub before: String,
    #[serde(flatten)]
    pub entry: AuditEntry,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Why a line of the audit log fails verification.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuditChainError {
    #[error("not a valid audit log line: {0}")]
    Unreadable(String),
    /// The sequence numbers are not consecutive, so audit log lines were removed or inserted.
    #[error("audit record {found} follows record {last}; records were removed or inserted")]
    Number { last: u64, found: u64 },
    /// The hash of an audit log line differs from the one stored in the next line, so one of the
    /// two was modified.
    #[error(
        "audit record {last} does not match the hash stored in the next record; one of them was \
         modified"
    )]
    HashMismatch {
        /// Sequence number of the previous audit log line.
        last: u64,
    },
}

/// The head of an audit log's hash chain: the number and hash of its last line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditChain {
    last: u64,
    hash: String,
}

impl Default for AuditChain {
    /// Returns the chain of an empty audit log.
    fn default() -> AuditChain {
        AuditChain { last: 0, hash: hash(b"") }
    }
}

impl AuditChain {
    /// Resumes the hash chain after `line`, the last line of an existing audit log.
    ///
    /// # Errors
    /// [`AuditChainError::Unreadable`] if the line cannot be parsed.
    pub fn after(line: &[u8]) -> Result<AuditChain, AuditChainError> {
        let parsed = serde_json::from_slice::<AuditLine>(line);
        let parsed = parsed.map_err(|error| AuditChainError::Unreadable(error.to_string()))?;
        Ok(AuditChain { last: parsed.number, hash: hash(line) })
    }

    /// Appends an entry to the hash chain and returns the encoded line to write.
    pub fn add(&mut self, entry: AuditEntry) -> Vec<u8> {
        let line = AuditLine { number: self.last + 1, before: self.hash.clone(), entry };
        let line = serde_json::to_vec(&line).expect("an audit line serializes to JSON");
        *self = AuditChain { last: self.last + 1, hash: hash(&line) };
        line
    }

    /// Verifies that `line` is the next line of the audit log, advances the chain, and returns the
    /// parsed line.
    ///
    /// # Errors
    /// On a number or hash mismatch the chain still advances, so verification can continue. An
    /// unreadable line leaves it unchanged.
    pub fn verify_next(&mut self, line: &[u8]) -> Result<AuditLine, AuditChainError> {
        let next = AuditChain::after(line)?;
        let before = std::mem::replace(self, next);
        let parsed: AuditLine = serde_json::from_slice(line).expect("the line was parsed above");
        match (parsed.number == before.last + 1, parsed.before == before.hash) {
            (false, _) => Err(AuditChainError::Number { last: before.last, found: parsed.number }),
            (true, false) => Err(AuditChainError::HashMismatch { last: before.last }),
            (true, true) => Ok(parsed),
        }
    }

    /// Returns the sequence number and hex hash of the last audit log line.
    pub fn end(&self) -> (u64, &str) {
        (self.last, &self.hash)
    }
}

fn hash(line: &[u8]) -> String {
    let mut hex = String::with_capacity(64);
    for byte in digest(&SHA256, line).as_ref() {
        write!(hex, "{byte:02x}").expect("writing to a String cannot fail");
    }
    hex
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect_file;

    fn entry(on: &str) -> AuditEntry {
        AuditEntry {
            at: WallMs(1_700_000_000_000),
            node: NodeId::STANDALONE,
            who: Some("user:ann".into()),
            from: Some("10.0.0.7".into()),
            call: "/danube_admin.TopicAdmin/DeleteTopic".into(),
            on: on.into(),
            outcome: "ok".into(),
            why: None,
            missed: 0,
        }
    }

    fn lines() -> Vec<Vec<u8>> {
        let mut chain = AuditChain::default();
        let denied = AuditEntry {
            who: None,
            outcome: "permission_denied".into(),
            why: Some("`user:bob` lacks Produce".into()),
            missed: 3,
            ..entry("topic `/a/c`")
        };
        vec![chain.add(entry("topic `/a/b`")), chain.add(denied), chain.add(entry("the cluster"))]
    }

    fn chain_errors(lines: &[Vec<u8>]) -> Vec<AuditChainError> {
        let mut chain = AuditChain::default();
        lines.iter().filter_map(|line| chain.verify_next(line).err()).collect()
    }

    #[test]
    fn the_lines_are_pinned() {
        let text = lines().into_iter().map(|line| String::from_utf8(line).expect("text") + "\n");
        expect_file!["../../../docs/formats/golden/audit.jsonl"]
            .assert_eq(&text.collect::<String>());
    }

    #[test]
    fn modified_removed_and_inserted_lines_are_detected() {
        let lines = lines();
        assert_eq!(chain_errors(&lines), []);
        let mut changed = lines.clone();
        let text = String::from_utf8(changed[1].clone()).expect("text").replace("/a/c", "/a/d");
        changed[1] = text.into_bytes();
        assert_eq!(chain_errors(&changed), [AuditChainError::HashMismatch { last: 2 }]);
        let with_removal = [lines[0].clone(), lines[2].clone()];
        assert_eq!(chain_errors(&with_removal), [AuditChainError::Number { last: 1, found: 3 }]);
        let mut with_insertion = lines.clone();
        with_insertion.insert(
            1,
            AuditChain::after(&lines[0]).expect("a valid line").add(entry("topic `/a/x`")),
        );
        assert_eq!(chain_errors(&with_insertion), [AuditChainError::Number { last: 2, found: 2 }]);
        let with_garbage = [lines[0].clone(), b"{}".to_vec(), lines[1].clone()];
        assert!(matches!(&chain_errors(&with_garbage)[..], [AuditChainError::Unreadable(_)]));
    }

    #[test]
    fn chain_resumes_after_its_last_line() {
        let mut lines = lines();
        let mut chain = AuditChain::after(lines.last().expect("some")).expect("a valid line");
        assert_eq!(chain.end().0, 3);
        lines.push(chain.add(entry("topic `/a/b`")));
        assert_eq!(chain_errors(&lines), []);
    }
}
