//! What a bucket's lifecycle rules have done to an object, or will do. A listing shows neither, so
//! the HTTP client takes it from the headers of each response.

use crate::remote_store::RemoteStore;
use object_store::path::Path;
use object_store::{Error, GetOptions, GetResult, HeaderMap};
use std::time::SystemTime;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Lifecycle {
    /// Whether the object must be retrieved from an archive before it can be read.
    pub is_archived: bool,
    /// Whether an archived object has been retrieved, and so can be read for some days.
    pub has_temporary_copy: bool,
    pub expires_at: Option<SystemTime>,
}

impl Lifecycle {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Lifecycle {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let expiry_date = |name| {
            let (_, rest) = text(name)?.split_once("expiry-date=\"")?;
            httpdate::parse_http_date(rest.split('"').next()?).ok()
        };
        Lifecycle {
            is_archived: matches!(text("x-amz-storage-class"), Some("GLACIER" | "DEEP_ARCHIVE"))
                || headers.contains_key("x-amz-archive-status")
                || text("x-ms-access-tier") == Some("Archive"),
            has_temporary_copy: expiry_date("x-amz-restore").is_some(),
            expires_at: expiry_date("x-amz-expiration"),
        }
    }

    pub(crate) fn of(object: &GetResult) -> Lifecycle {
        object.extensions.get().copied().unwrap_or_default()
    }

    /// Returns whether an object that can be read now will stay so: it is no temporary copy, and
    /// has at least half of its lifetime left.
    pub(crate) fn is_lasting(self, stored_at: SystemTime, now: SystemTime) -> bool {
        let age = now.duration_since(stored_at).unwrap_or_default();
        !self.has_temporary_copy && self.expires_at.is_none_or(|end| now + age < end)
    }
}

/// Returns whether a read has failed as that of an archived object does: with 403 on S3, or 409 on
/// Azure.
pub(crate) fn is_read_refused(error: &Error) -> bool {
    matches!(error, Error::PermissionDenied { .. } | Error::AlreadyExists { .. })
}

/// What a request for an object's metadata has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObjectState {
    Missing,
    Archived,
    Readable { len: u64 },
}

pub(crate) async fn object_state(store: &RemoteStore, at: &Path) -> Result<ObjectState, Error> {
    let object = match store.get_opts(at, GetOptions::new().with_head(true)).await {
        Err(Error::NotFound { .. }) => return Ok(ObjectState::Missing),
        object => object?,
    };
    let lifecycle = Lifecycle::of(&object);
    // Some S3-compatible stores serve objects of the archive storage classes without a retrieval,
    // so try a read before reporting the object as archived.
    if lifecycle.is_archived
        && read_first_byte(store, at).await.is_err_and(|error| is_read_refused(&error))
    {
        return Ok(ObjectState::Archived);
    }
    Ok(ObjectState::Readable { len: object.meta.size })
}

/// Reads one byte of an object, and returns whether the object [will stay
/// readable](Lifecycle::is_lasting).
pub(crate) async fn read_first_byte(store: &RemoteStore, at: &Path) -> Result<bool, Error> {
    let object = store.get_opts(at, GetOptions::new().with_range(Some(0..1_u64))).await?;
    let stored_at = object.meta.last_modified.into();
    let is_lasting = Lifecycle::of(&object).is_lasting(stored_at, SystemTime::now());
    object.bytes().await?;
    Ok(is_lasting)
}
