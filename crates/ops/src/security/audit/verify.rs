//! `security audit verify`: checks the audit log's hash chain.

use super::{EMPTY_LOG, audit_log_topic, response_if_exists};
use crate::admin_client::AdminClient;
use crate::channel::call;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::{Offset, Position};
use danube_keys::{AuditChain, AuditChainError};
use danube_wire::proto::control::PeekMessagesRequest;
use schemars::JsonSchema;
use serde::Serialize;
use std::fmt;
use std::str::FromStr;

/// Number of audit lines to fetch per request.
const PAGE_SIZE: u32 = 1_000;
/// Maximum number of hash chain errors to report.
const FAULTS_MAX: usize = 20;

/// Verify the audit log's hash chain, to detect lines that were changed, removed or inserted
#[derive(Debug, clap::Args)]
pub struct Verify {
    /// Seal (last line number and hash) printed by an earlier run of this command; detects lines
    /// removed from the end of the log
    #[arg(long, value_name = "NUMBER:HASH")]
    seal: Option<Seal>,
    /// Verify this broker's audit log; in a cluster each broker has its own [default: the connected
    /// broker]
    #[arg(long, value_name = "ID")]
    broker_id: Option<u64>,
}

/// The number of an audit line and its hash in hex. A saved seal lets a later run detect that the
/// log was truncated or rewritten.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Seal(u64, String);

impl FromStr for Seal {
    type Err = String;

    fn from_str(text: &str) -> Result<Seal, String> {
        let seal = text.split_once(':').and_then(|(number, hash)| {
            let is_hash = hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
            Some(Seal(number.parse().ok().filter(|_| is_hash)?, hash.to_ascii_lowercase()))
        });
        seal.ok_or_else(|| {
            "not a valid seal; give it as `security audit verify` prints it".to_owned()
        })
    }
}

impl fmt::Display for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.0, self.1)
    }
}

/// The result of verifying the audit log.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct AuditVerification {
    /// Number of lines that were read.
    lines: u64,
    /// Number of the oldest line that is still retained.
    first: u64,
    /// The last line's number and hash. Store it elsewhere and pass it as `--seal` later to detect
    /// truncation.
    seal: Option<String>,
    /// The errors that were found, each with its position.
    faults: Vec<String>,
}

/// Verifies the hash chain one line at a time.
#[derive(Default)]
struct ChainVerifier {
    chain: Option<AuditChain>,
    expected_seal: Option<Seal>,
    report: AuditVerification,
}

impl ChainVerifier {
    fn verify_line(&mut self, offset: u64, line: &[u8]) {
        self.report.lines += 1;
        let verified = match &mut self.chain {
            Some(chain) => chain.verify_next(line).map(drop),
            None => AuditChain::after(line).map(|chain| {
                self.report.first = chain.end().0;
                self.chain = Some(chain);
            }),
        };
        if let Err(why) = verified {
            self.fault(offset, &why);
        }
        let Some((number, hash)) = self.chain.as_ref().map(AuditChain::end) else { return };
        if let Some(Seal(sealed_number, sealed)) = &self.expected_seal
            && *sealed_number == number
        {
            if sealed != hash {
                let fault = format!("offset {offset}: line {number} does not match the seal");
                self.report.faults.push(fault);
            }
            self.expected_seal = None;
        }
    }

    fn fault(&mut self, offset: u64, why: &AuditChainError) {
        if self.report.faults.len() < FAULTS_MAX {
            self.report.faults.push(format!("offset {offset}: {why}"));
        }
    }

    fn finish(mut self) -> AuditVerification {
        if let Some(Seal(number, _)) = self.expected_seal {
            self.report.faults.push(format!("line {number}, which was sealed, is missing"));
        }
        let end = self.chain.as_ref().map(AuditChain::end);
        self.report.seal = end.map(|(number, hash)| Seal(number, hash.to_owned()).to_string());
        self.report
    }
}

impl Operation for Verify {
    type Output = AuditVerification;
    const SPEC: Spec = Spec {
        path: ("security audit", "verify"),
        access: access::of("/danube.control.v1.Control/PeekMessages"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<AuditVerification, OpError> {
        let mut control = admin.control().await?;
        let topic = audit_log_topic(admin, self.broker_id).await?;
        let mut reader = ChainVerifier { expected_seal: self.seal, ..ChainVerifier::default() };
        let mut from = Offset(0);
        loop {
            let request = PeekMessagesRequest {
                name: topic.clone(),
                position: Some(Position::Offset(from).to_string()),
                subscription: None,
                limit: PAGE_SIZE,
            };
            let page = response_if_exists(call(control.peek_messages(request)).await)?;
            let messages = page.map(|page| page.messages).unwrap_or_default();
            let Some(last) = messages.last() else { return Ok(reader.finish()) };
            from = Offset(last.offset).next();
            messages
                .iter()
                .for_each(|message| reader.verify_line(message.offset, &message.payload));
        }
    }
}

impl Output for AuditVerification {
    fn text(&self) -> String {
        match &self.seal {
            None => EMPTY_LOG.to_owned(),
            Some(seal) => {
                format!(
                    "{} lines, each chained to the previous one by its hash\nseal: {seal}",
                    self.lines
                )
            }
        }
    }

    fn notes(&self) -> Vec<String> {
        let note = format!("lines before number {} are no longer retained", self.first);
        if self.first > 1 { vec![note] } else { Vec::new() }
    }

    fn refused(&self) -> Option<String> {
        let faults = self.faults.join("\n");
        (!self.faults.is_empty()).then(|| format!("the audit log failed verification: {faults}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn golden() -> Vec<&'static [u8]> {
        let golden = include_str!("../../../../../docs/formats/golden/audit.jsonl");
        golden.lines().map(str::as_bytes).collect()
    }

    fn verify(lines: &[&[u8]], seal: Option<&str>) -> AuditVerification {
        let expected = seal.map(|seal| seal.parse().expect("a seal"));
        let mut reader = ChainVerifier { expected_seal: expected, ..ChainVerifier::default() };
        (0..).zip(lines).for_each(|(offset, line)| reader.verify_line(offset, line));
        reader.finish()
    }

    #[test]
    fn a_seal_detects_truncation() {
        let lines = golden();
        let intact = verify(&lines, None);
        assert_eq!((intact.lines, intact.first, intact.refused()), (3, 1, None));
        let seal = intact.seal.expect("there are lines");
        assert_eq!(verify(&lines, Some(&seal)).refused(), None);
        let truncated =
            verify(&lines[..2], Some(&seal)).refused().expect("the last line is missing");
        assert!(truncated.contains("line 3, which was sealed, is missing"), "{truncated}");
        let other = format!("2:{}", seal.split_once(':').expect("two parts").1);
        assert!(
            verify(&lines, Some(&other))
                .refused()
                .expect("another")
                .contains("line 2 does not match")
        );
    }

    #[test]
    fn a_trimmed_start_is_accepted_and_a_gap_is_not() {
        let lines = golden();
        let rest = verify(&lines[1..], None);
        assert_eq!((rest.first, rest.refused()), (2, None));
        assert_eq!(rest.notes().len(), 1);
        let gap = verify(&[lines[0], lines[2]], None).refused().expect("a line is missing");
        assert!(gap.contains("offset 1"), "{gap}");
        assert_eq!(verify(&[], None).text(), EMPTY_LOG);
    }

    #[test]
    fn malformed_seals_are_rejected() {
        for text in ["", "3", "3:", "x:00", &format!("-1:{}", "0".repeat(64)), "1:é"] {
            assert!(text.parse::<Seal>().is_err(), "{text}");
        }
    }
}
