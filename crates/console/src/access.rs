//! The console's access mode and its protection against cross-site request forgery (CSRF).
//!
//! The broker authorizes each operation by the user's [token](crate::sign_in), if authentication is
//! on. The console only stops other sites from submitting its forms: a form must come from the same
//! origin and carry the CSRF token. The broker's HTTP listener guards against DNS rebinding.

use crate::problem::ConsoleError;
use crate::request::PageRequest;
use std::net::SocketAddr;

/// The console's access mode, set with `--console`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Users can view pages and run operations that change the broker.
    On,
    /// Users can view pages, but cannot change anything.
    ReadOnly,
    /// The console is not served.
    Off,
}

impl Access {
    /// Returns the default mode for a broker without authentication: `On` if the HTTP address is a
    /// loopback address, otherwise `ReadOnly`.
    pub fn default_for_address(http: SocketAddr) -> Access {
        if http.ip().is_loopback() { Access::On } else { Access::ReadOnly }
    }

    /// Parses `on`, `read-only` or `off`.
    pub fn parse(word: &str) -> Option<Access> {
        match word {
            "on" => Some(Access::On),
            "read-only" => Some(Access::ReadOnly),
            "off" => Some(Access::Off),
            _ => None,
        }
    }
}

/// A random 128-bit value that other sites cannot guess. Used as the CSRF token, and as the id
/// under which the server keeps a form's secret values between two steps.
#[derive(Debug, Clone)]
pub(crate) struct RandomToken(String);

impl RandomToken {
    pub(crate) fn new() -> RandomToken {
        let mut bytes = [0_u8; 16];
        getrandom::fill(&mut bytes).expect("the OS random number generator is available");
        RandomToken(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Compares `guess` with this token in constant time.
    fn matches(&self, guess: &str) -> bool {
        let pairs = self.0.bytes().zip(guess.bytes());
        guess.len() == self.0.len() && pairs.fold(0, |differs, (a, b)| differs | (a ^ b)) == 0
    }
}

/// Rejects a form that comes from another origin or lacks the console's CSRF token.
pub(crate) fn check_form(request: &PageRequest, token: &RandomToken) -> Result<(), ConsoleError> {
    let cross_origin = || {
        ConsoleError::forbidden(
            "form rejected: it was submitted from another origin; nothing was changed",
        )
        .with_remedy("open the console directly and submit the form from there")
    };
    if let Some(site) = request.header("sec-fetch-site")
        && !matches!(site, "same-origin" | "none")
    {
        return Err(cross_origin());
    }
    if let Some(origin) = request.header("origin") {
        let is_same_origin = origin
            .split_once("://")
            .is_some_and(|(_, authority)| Some(authority) == request.header("host"));
        if !is_same_origin {
            return Err(cross_origin());
        }
    }
    if !request.field("token").is_some_and(|guess| token.matches(guess)) {
        return Err(ConsoleError::forbidden(
            "form rejected: its CSRF token is missing or invalid (the broker may have \
             restarted); nothing was changed",
        )
        .with_remedy("go back, reload the page, and submit the form again"));
    }
    Ok(())
}
