//! Failures, classified by what an export does next, and their text without secrets.

use danube_core::{secret, text};
use iceberg::ErrorKind;
use std::error::Error as _;
use tonic::Code;

/// Minimum length, in bytes, of a secret that is redacted from error messages. A shorter one could
/// match parts of ordinary words, and masking those would reveal it.
const SECRET_LEN_MIN: usize = 8;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A transient failure, such as an outage. The export retries indefinitely.
    #[error("{0}")]
    Unavailable(String),
    /// A failure that an operator must fix, such as a missing permission. The export retries it
    /// too, but with `--once` gives up the table if it recurs, or the partition that it concerns.
    #[error("{0}")]
    Refused(String),
    /// Another writer has changed the table, so a commit cannot be applied. The export drops its
    /// buffered rows and resumes at the offsets stored in the table. A commit that expires
    /// snapshots is only postponed.
    #[error("another writer has changed the table")]
    Overtaken,
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Error {
        let why = format!("broker: {}", status.message());
        match status.code() {
            Code::Unimplemented => Error::Refused(
                "the server does not support exports; give a broker's client address".into(),
            ),
            Code::InvalidArgument
            | Code::FailedPrecondition
            | Code::PermissionDenied
            | Code::Unauthenticated => Error::Refused(why),
            _ => Error::Unavailable(why),
        }
    }
}

impl From<iceberg::Error> for Error {
    fn from(error: iceberg::Error) -> Error {
        let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
        if let Some(own) = causes.find_map(|cause| cause.downcast_ref::<Error>()) {
            return own.clone();
        }
        let why = format!("table: {}", with_root_cause(&error));
        match error.kind() {
            ErrorKind::CatalogCommitConflicts => Error::Overtaken,
            ErrorKind::FeatureUnsupported => Error::Refused(why),
            _ => Error::Unavailable(why),
        }
    }
}

/// Wraps an exporter error so that it can pass through the `iceberg` crate, which does not retry
/// it.
impl From<Error> for iceberg::Error {
    fn from(error: Error) -> iceberg::Error {
        iceberg::Error::new(ErrorKind::Unexpected, "export failed").with_source(error)
    }
}

/// Returns the text of `error`, followed by that of its innermost cause unless it contains that.
pub fn with_root_cause(error: &dyn std::error::Error) -> String {
    let why = error.to_string();
    let root = std::iter::successors(error.source(), |cause| (*cause).source()).last();
    match root.map(ToString::to_string) {
        Some(root) if !why.contains(&root) => format!("{why}: {root}"),
        _ => why,
    }
}

/// Masks `secrets` in `why`, except those shorter than `SECRET_LEN_MIN` bytes.
pub fn redact(why: &str, secrets: &[String]) -> String {
    let secrets = secrets.iter().filter(|secret| secret.len() >= SECRET_LEN_MIN);
    secrets.fold(why.to_owned(), |why, secret| why.replace(secret, "***"))
}

/// Returns the error text `why` as one line of bounded length, with `secrets` and the credentials
/// of URLs redacted.
pub fn printable(why: &str, secrets: &[String]) -> String {
    let why = redact(why, secrets);
    let why = secret::redact_urls(&why);
    text::escape_line(&text::truncate(&why, text::MESSAGE_LEN_MAX)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_show_no_credentials() {
        let line = printable("long-token at http://ann:pw@localhost/x \n", &["long-token".into()]);
        assert!(line.starts_with("*** at") && !line.contains("pw") && !line.contains('\n'));
    }

    #[test]
    fn errors_of_the_library_are_classified() {
        let of = |kind| Error::from(iceberg::Error::new(kind, ""));
        assert!(matches!(of(ErrorKind::FeatureUnsupported), Error::Refused(_)));
        assert!(matches!(of(ErrorKind::Unexpected), Error::Unavailable(_)));
        assert_eq!(Error::from(iceberg::Error::from(Error::Overtaken)), Error::Overtaken);
    }
}
