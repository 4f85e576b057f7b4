//! The brokers that a client knows, and the order in which it tries them.

use crate::connect::Channel;
use crate::peer::{BROKERS, LISTED_BROKERS_MAX};
use crate::stream::{self, ClientFrame};
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tonic::codegen::tokio_stream;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};

/// The interval at which a client asks for the list of brokers.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The same after a broker has rejected that request, because each denial is audited.
const REJECTED_INTERVAL: Duration = Duration::from_secs(300);
/// How long a broker that has failed is tried after the others. A failover takes less.
const AVOID_FOR: Duration = Duration::from_secs(15);

/// The addresses that the user gave, and those that the cluster has listed last.
///
/// A given address is never forgotten. Unless the cluster lists it, it is not avoided either,
/// because it may be a proxy's, and the only one that the client can reach.
#[derive(Debug)]
pub struct KnownBrokers {
    given: Vec<String>,
    /// An address that was also given has the user's spelling.
    listed: Vec<String>,
    /// When each listed broker has last failed.
    failed_at: HashMap<String, Instant>,
}

impl KnownBrokers {
    pub fn new(given: Vec<String>) -> KnownBrokers {
        KnownBrokers { given, listed: Vec::new(), failed_at: HashMap::new() }
    }

    /// Takes the list from the headers of a lookup or a native stream. Returns whether they have
    /// one.
    pub fn learn(&mut self, headers: &MetadataMap) -> bool {
        let Some(list) = headers.get(BROKERS).and_then(|list| list.to_str().ok()) else {
            return false;
        };
        let urls = list.split(',').filter(|url| !url.is_empty()).take(LISTED_BROKERS_MAX);
        self.listed = urls.map(|url| self.spelling_of(url).to_owned()).collect();
        self.failed_at.retain(|url, _| self.listed.contains(url));
        true
    }

    /// Returns whether the cluster has listed an address that was not given.
    pub fn has_discovered(&self) -> bool {
        self.discovered().next().is_some()
    }

    /// Records that the broker at `url` did not respond, or cannot serve.
    pub fn failed(&mut self, url: &str, now: Instant) {
        let url = self.spelling_of(url).to_owned();
        if self.listed.contains(&url) {
            self.failed_at.insert(url, now);
        }
    }

    pub fn is_avoided(&self, url: &str, now: Instant) -> bool {
        self.avoided_since(url, now).is_some()
    }

    /// Returns all addresses: the given ones first, and those that have just failed last.
    pub fn in_order(&self, now: Instant) -> Vec<String> {
        let mut urls: Vec<String> = self.given.iter().chain(self.discovered()).cloned().collect();
        urls.sort_by_key(|url| self.avoided_since(url, now));
        urls
    }

    /// Records a failure at `url`, and returns the address to try next. A discovered address is
    /// followed by a given one that is not avoided.
    pub fn leave(&mut self, url: &str, now: Instant) -> String {
        self.failed(url, now);
        let mut urls = self.in_order(now);
        if let Some(position) = urls.iter().position(|other| other == url) {
            let is_proxy_or_alias = !self.listed.iter().any(|listed| listed == url);
            if is_proxy_or_alias {
                urls.rotate_left(position + 1);
            }
        }
        urls.into_iter().next().unwrap_or_else(|| url.to_owned())
    }

    fn avoided_since(&self, url: &str, now: Instant) -> Option<Instant> {
        self.failed_at.get(url).copied().filter(|at| now.duration_since(*at) < AVOID_FOR)
    }

    fn discovered(&self) -> impl Iterator<Item = &String> {
        self.listed.iter().filter(|url| !self.given.contains(url))
    }

    /// Returns the given address that is `url` without its scheme, or else `url`.
    fn spelling_of<'a>(&'a self, url: &'a str) -> &'a str {
        let authority = url.split_once("://").map_or(url, |(_, authority)| authority);
        self.given.iter().map(String::as_str).find(|given| *given == authority).unwrap_or(url)
    }
}

/// Opens a stream and ends it at once, to get the list of brokers in its headers. Unlike a lookup,
/// that needs no topic. `headers` are sent with the request.
///
/// # Errors
/// The broker is unreachable or refuses the stream.
pub async fn request_list(
    mut channel: Channel,
    headers: MetadataMap,
) -> Result<Response<()>, Status> {
    let mut request = Request::new(tokio_stream::empty::<ClientFrame>());
    *request.metadata_mut() = headers;
    Ok(stream::open(&mut channel, request, 0).await?.map(drop))
}

/// Returns how long to wait before the next [`request_list`], given the error of the last one.
pub fn refresh_interval(error: Option<&Status>) -> Duration {
    match error.map(Status::code) {
        Some(Code::Unauthenticated | Code::PermissionDenied) => REJECTED_INTERVAL,
        _ => REFRESH_INTERVAL,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn learn(brokers: &mut KnownBrokers, list: &str) {
        let mut headers = MetadataMap::new();
        headers.insert(BROKERS, list.parse().expect("ASCII"));
        assert!(brokers.learn(&headers));
    }

    fn known(given: &[&str], list: &str) -> KnownBrokers {
        let mut brokers = KnownBrokers::new(given.iter().map(|url| (*url).to_owned()).collect());
        learn(&mut brokers, list);
        brokers
    }

    /// Returns the addresses that a client tries after `first`, if each fails.
    fn tried_after(brokers: &mut KnownBrokers, first: &str, count: u64) -> String {
        let start = Instant::now();
        let mut url = first.to_owned();
        let mut tried = String::new();
        for step in 0..count {
            url = brokers.leave(&url, start + Duration::from_millis(step));
            tried += &url;
        }
        tried
    }

    #[test]
    fn a_new_list_replaces_the_old_one_and_keeps_the_given_address() {
        let mut brokers = known(&["a"], "http://a,http://b");
        assert_eq!(brokers.in_order(Instant::now()), ["a", "http://b"]);
        learn(&mut brokers, "http://c,http://d");
        assert!(!brokers.learn(&MetadataMap::new()));
        assert_eq!(brokers.in_order(Instant::now()), ["a", "http://c", "http://d"]);
    }

    #[test]
    fn a_failed_broker_comes_last_for_a_while_but_a_proxy_does_not() {
        let now = Instant::now();
        let mut direct = known(&["a"], "http://a,b,c");
        direct.failed("http://a", now);
        assert_eq!(direct.in_order(now), ["b", "c", "a"]);
        assert_eq!(direct.in_order(now + AVOID_FOR), ["a", "b", "c"]);
        let mut proxied = known(&["p"], "a,b");
        proxied.failed("p", now);
        assert_eq!(proxied.in_order(now), ["p", "a", "b"]);
    }

    #[test]
    fn every_address_gets_its_turn_and_a_proxy_every_other_one() {
        assert_eq!(tried_after(&mut known(&["a"], "a,b,c"), "a", 6), "bcabca");
        assert_eq!(tried_after(&mut known(&["p"], "a,b"), "p", 7), "apbpapb");
        assert_eq!(tried_after(&mut known(&["p", "q"], ""), "p", 3), "qpq");
    }
}
