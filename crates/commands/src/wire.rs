//! Selects the client protocol and converts SDK errors to command failures.

use crate::failure::Failure;
use danube_core::FaultKind;

/// The protocol between this command and the broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Wire {
    #[default]
    Native,
    Compatible,
}

/// Converts an SDK error to a command failure. `context` describes the failed action.
pub fn failure(context: &str, error: &danube_sdk::Error) -> Failure {
    use danube_sdk::Error;
    let kind = match error {
        Error::Refused { kind, .. } => Some(*kind),
        Error::NotSettled { .. } => Some(FaultKind::Retry),
        _ => None,
    };
    let failure = match error {
        Error::Address { .. } | Error::Credentials { .. } => Failure::usage(error.to_string()),
        Error::Untrusted { .. } => Failure::unreachable(error.to_string()),
        Error::Unreachable { url, why } => Failure::unreachable(format!(
            "no broker answers at `{url}`: {why}"
        ))
        .help(
            "check the address, and that `danube start` is running and has printed its ready line",
        ),
        Error::Refused { kind: FaultKind::Unsupported, reason, .. } => {
            Failure::refused(format!("{context}: {reason}")).help("or use --wire compatible")
        }
        Error::Refused { kind: FaultKind::Retry, reason, .. } => {
            Failure::refused(format!("{context}: {reason}")).help("try again in a moment")
        }
        Error::Refused { kind: FaultKind::Exhausted, reason, .. }
            if error.reason_code() != danube_core::Reason::LimitReached =>
        {
            Failure::refused(format!("{context}: {reason}"))
                .help("the broker is at a limit; try again later")
        }
        Error::Refused { kind: FaultKind::Unauthenticated, reason, .. } => {
            Failure::refused(format!("{context}: {reason}")).help(danube_ops::channel::TOKEN_HELP)
        }
        Error::Refused { reason, .. } => Failure::refused(format!("{context}: {reason}")),
        other => Failure::refused(format!("{context}: {other}")),
    };
    Failure { codes: kind.map(|kind| (kind, error.reason_code())), ..failure }
}
