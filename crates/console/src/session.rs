//! The cookies of a signed-in user.

use crate::request::Request;

/// Name of the cookie that holds the user's auth token.
pub(crate) const TOKEN: &str = "danube-token";
/// Name of the cookie that holds the user's principal name, for display only.
pub(crate) const NAME: &str = "danube-name";

/// Returns the auth token from the request's cookie.
pub(crate) fn token(request: &Request) -> Option<&str> {
    request.cookie(TOKEN).filter(|token| !token.is_empty())
}

/// Returns the display name of the signed-in user from the request's cookie.
pub(crate) fn name(request: &Request) -> Option<&str> {
    request.cookie(NAME).filter(|name| !name.is_empty())
}
