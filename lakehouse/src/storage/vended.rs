//! The storage settings and keys that a catalog sends with a table. No I/O.

use iceberg_catalog_rest::StorageCredential;
use std::collections::HashMap;
use std::time::{Duration, SystemTime};

const EXPIRY: &str = "s3.session-token-expires-at-ms";

#[derive(Default)]
pub struct Vended {
    config: HashMap<String, String>,
    credentials: Vec<StorageCredential>,
    /// When to renew the credentials: the earliest time at which one of them has used half of its
    /// remaining lifetime.
    pub(super) renew_at: Option<SystemTime>,
}

impl Vended {
    pub fn new(
        config: HashMap<String, String>,
        credentials: Vec<StorageCredential>,
        now: SystemTime,
    ) -> Vended {
        let lifetime = |config: &HashMap<String, String>| {
            let since_epoch = Duration::from_millis(config.get(EXPIRY)?.parse().ok()?);
            SystemTime::UNIX_EPOCH.checked_add(since_epoch)?.duration_since(now).ok()
        };
        let configs = credentials.iter().map(|credential| &credential.config).chain([&config]);
        let renew_at = configs.filter_map(lifetime).min().map(|shortest| now + shortest / 2);
        Vended { config, credentials, renew_at }
    }

    /// Returns the properties for the S3 object at `location`: the table's `config`, overridden by
    /// the credential with the longest matching prefix.
    pub(super) fn properties(&self, location: &str) -> HashMap<String, String> {
        let location = with_s3_scheme(location);
        let best = (self.credentials.iter())
            .map(|credential| (with_s3_scheme(&credential.prefix), &credential.config))
            .filter(|(prefix, _)| location.starts_with(prefix))
            .max_by_key(|(prefix, _)| prefix.len());
        let mut properties = self.config.clone();
        if let Some((_, config)) = best {
            if config.contains_key("s3.access-key-id") {
                properties.remove("s3.session-token");
            }
            properties.extend(config.clone());
        }
        properties
    }
}

fn with_s3_scheme(location: &str) -> String {
    match location.split_once(':') {
        Some(("s3a" | "s3n", rest)) => format!("s3:{rest}"),
        _ => location.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credential(prefix: &str, name: &str, value: &str) -> StorageCredential {
        StorageCredential { prefix: prefix.into(), config: [(name.into(), value.into())].into() }
    }

    #[test]
    fn the_longest_prefix_wins_over_the_config() {
        let key = "s3.access-key-id";
        let config = [(key.into(), "config".into()), ("s3.session-token".into(), "t".into())];
        let credentials =
            ["s3://a/t/data", "s3://a/t", "gs"].map(|prefix| credential(prefix, key, prefix));
        let vended = Vended::new(config.into(), credentials.into(), SystemTime::UNIX_EPOCH);
        for (location, expected) in [
            ("s3://a/t/data/1", "s3://a/t/data"),
            ("s3a://a/t/metadata/1", "s3://a/t"),
            ("s3://b/t", "config"),
        ] {
            let properties = vended.properties(location);
            assert_eq!(properties[key], expected);
            assert_eq!(properties.contains_key("s3.session-token"), expected == "config");
        }
    }

    #[test]
    fn keys_are_renewed_halfway_to_the_first_expiry() {
        let at = |ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms);
        let expiries = ["9000", "5000", "10", "soon", "18446744073709551615"];
        let credentials = expiries.map(|expiry| credential("s3", EXPIRY, expiry));
        let vended = Vended::new(HashMap::new(), credentials.into(), at(1_000));
        assert_eq!(vended.renew_at, Some(at(3_000)));
    }
}
