//! The cookies of a signed-in user.

use crate::request::Request;

/// The cookie with the token.
pub(crate) const TOKEN: &str = "danube-token";
/// The cookie with whom the token names, for people to read.
pub(crate) const NAME: &str = "danube-name";

/// The token of whoever sent `request`.
pub(crate) fn token(request: &Request) -> Option<&str> {
    request.cookie(TOKEN).filter(|token| !token.is_empty())
}

/// Whom the token names.
pub(crate) fn name(request: &Request) -> Option<&str> {
    request.cookie(NAME).filter(|name| !name.is_empty())
}
