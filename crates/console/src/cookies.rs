//! The cookies of a signed-in user.

use crate::request::PageRequest;

/// Name of the cookie that holds the user's auth token.
pub(crate) const TOKEN_COOKIE: &str = "danube-token";
/// Name of the cookie that holds the user's principal name, for display only.
pub(crate) const NAME_COOKIE: &str = "danube-name";

/// Returns the auth token from the request's cookie.
pub(crate) fn token(request: &PageRequest) -> Option<&str> {
    request.cookie(TOKEN_COOKIE).filter(|token| !token.is_empty())
}

/// Returns the display name of the signed-in user from the request's cookie.
pub(crate) fn name(request: &PageRequest) -> Option<&str> {
    request.cookie(NAME_COOKIE).filter(|name| !name.is_empty())
}
