//! The entries of `http.push_hosts`. Hosts are compared by name, and never resolved here.

use url::{Host, Url};

/// A host that webhooks may call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushHost {
    host: Host,
    /// `None` allows every port.
    port: Option<u16>,
}

impl PushHost {
    /// Parses `HOST` or `HOST:PORT`.
    ///
    /// # Errors
    /// Describes the expected form.
    pub fn parse(text: &str) -> Result<PushHost, String> {
        let parsed = || {
            let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
                Some((host, port)) => {
                    (host, Some(port.parse::<u16>().ok().filter(|port| *port > 0)?))
                }
                None => (text, None),
            };
            let is_pattern = host.contains(['*', ',']) || host.starts_with('.');
            Some(PushHost { host: Host::parse(host).ok().filter(|_| !is_pattern)?, port })
        };
        parsed().ok_or_else(|| {
            format!(
                "`{}` is not a host; write it like `hooks.example.com` or `[::1]:8080`, without a \
                 scheme, path or wildcard",
                text.escape_debug()
            )
        })
    }

    pub(super) fn allows(&self, url: &Url) -> bool {
        url.host().is_some_and(|host| host.to_owned() == self.host)
            && (self.port.is_none() || self.port == url.port_or_known_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::push::endpoint::parse_url;
    use proptest::prelude::*;

    fn allows(entry: &str, url: &str) -> bool {
        parse_url(url).is_ok_and(|url| PushHost::parse(entry).expect(entry).allows(&url))
    }

    #[test]
    fn hosts_and_ports_are_compared_in_normal_form() {
        assert!(allows("A.example:443", "https://a.EXAMPLE/in"));
        assert!(!allows("a.example:443", "http://a.example/in"));
        assert!(allows("[::1]", "http://[0::1]:81"));
        assert!(allows("[::1]:81", "http://[::1]:81"));
        assert!(!allows("localhost", "http://127.0.0.1"));
    }

    #[test]
    fn patterns_and_urls_are_not_entries() {
        for text in
            ["", "*", "*.example", ".example", "http://a", "a/b", "a:", "a:0", "::1", "u@a", "a,b"]
        {
            assert!(PushHost::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn an_entry_allows_only_its_host_and_port(
            host in "[a-m]{1,8}\\.example",
            other in "[n-z]{1,8}",
            joint in "[.@/?#:\\\\-]?",
            port in 1..u16::MAX,
        ) {
            let entry = format!("{host}:{port}");
            let url = format!("http://{host}:{port}/{other}");
            prop_assert!(allows(&host, &url) && allows(&entry, &url));
            let next_port = format!("http://{host}:{}", port + 1);
            prop_assert!(!allows(&entry, &next_port));
            for url in [
                format!("http://{other}{joint}{host}"),
                format!("http://{host}.{other}"),
                format!("http://{host}@{other}")
            ] {
                prop_assert!(!allows(&host, &url), "{}", url);
            }
        }

        #[test]
        fn an_accepted_entry_allows_its_own_url(text in r"[a-cX0-9.:@/*ä\[\]-]{0,12}") {
            let url = format!("http://{text}/");
            prop_assert!(PushHost::parse(&text).is_err() || allows(&text, &url));
        }
    }
}
