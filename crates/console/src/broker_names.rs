//! Names brokers after their addresses, because their IDs are long random numbers.

use crate::model::BrokerAddresses;
use crate::state::ConsoleState;
use serde_json::json;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

/// How long a page waits for the names. Without a leader, the list of brokers waits for an
/// election.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The name of each broker, by its ID.
#[derive(Debug, Default)]
pub(crate) struct BrokerNames(BTreeMap<String, String>);

impl BrokerNames {
    /// Names each broker by the shortest form of its address that tells all of them apart: the
    /// first label of the host name, the host, or the host and port.
    pub(crate) fn of(brokers: &[BrokerAddresses]) -> BrokerNames {
        let forms: [fn(&str) -> &str; 3] = [first_label, host, authority];
        for form in forms {
            let ids: BTreeMap<&str, &str> = brokers
                .iter()
                .map(|broker| (form(&broker.broker_addr), broker.broker_id.as_str()))
                .collect();
            if ids.len() == brokers.len() && !ids.contains_key("") {
                let names = ids.into_iter().map(|(name, id)| (id.to_owned(), name.to_owned()));
                return BrokerNames(names.collect());
            }
        }
        // Even the full addresses are ambiguous, as when a new broker reuses that of the one it
        // replaced, so append the IDs.
        let with_id = |broker: &BrokerAddresses| {
            let name = format!("{} ({})", authority(&broker.broker_addr), broker.broker_id);
            (broker.broker_id.clone(), name)
        };
        BrokerNames(brokers.iter().map(with_id).collect())
    }

    /// Reads the names if they are `needed`. A user who may not list the brokers sees their IDs.
    pub(crate) async fn read_if(needed: bool, shared: &ConsoleState) -> BrokerNames {
        if !needed || shared.is_tenant() {
            return BrokerNames::default();
        }
        let listed = shared.admin.read::<Vec<BrokerAddresses>>(("brokers", "list"), json!({}));
        match tokio::time::timeout(TIMEOUT, listed).await {
            Ok(Ok(brokers)) => BrokerNames::of(&brokers.data),
            _ => BrokerNames::default(),
        }
    }

    /// Returns the name of a broker, or its ID if it has none.
    pub(crate) fn name(&self, id: &dyn ToString) -> String {
        let id = id.to_string();
        self.0.get(&id).cloned().unwrap_or(id)
    }

    /// Replaces the IDs in phrases such as "broker 7" and "brokers 7 and 8". The IDs in a command
    /// stay, because it needs them.
    pub(crate) fn in_text(&self, text: &str) -> String {
        let mut named = String::with_capacity(text.len());
        let mut expects_id = false;
        let mut is_list = false;
        for word in text.split_inclusive(' ') {
            let digits = word.bytes().take_while(u8::is_ascii_digit).count();
            let (id, rest) = word.split_at(digits);
            if let Some(name) = self.0.get(id).filter(|_| expects_id) {
                named += name;
                named += rest;
                expects_id = is_list;
            } else {
                named += word;
                if !(expects_id && word == "and ") {
                    is_list = word.eq_ignore_ascii_case("brokers ");
                    expects_id = is_list || word.eq_ignore_ascii_case("broker ");
                }
            }
        }
        named
    }
}

fn authority(address: &str) -> &str {
    address.split_once("://").map_or(address, |(_, rest)| rest)
}

fn host(address: &str) -> &str {
    let authority = authority(address);
    authority.rsplit_once(':').map_or(authority, |(host, _)| host)
}

fn first_label(address: &str) -> &str {
    let host = host(address);
    match host.split_once('.') {
        Some((label, _)) if host.parse::<Ipv4Addr>().is_err() => label,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(addresses: [&str; 2]) -> BrokerNames {
        let broker = |id: &str, address: &str| BrokerAddresses {
            broker_id: id.to_owned(),
            broker_status: String::new(),
            broker_addr: format!("http://{address}"),
            admin_addr: String::new(),
            metrics_addr: String::new(),
        };
        BrokerNames::of(&[broker("7", addresses[0]), broker("8", addresses[1])])
    }

    #[test]
    fn a_name_is_the_shortest_unique_form_of_the_address() {
        for (addresses, name) in [
            (["danube-0.prod.svc:6650", "danube-1.prod.svc:6650"], "danube-0"),
            (["danube.east:6650", "danube.west:6650"], "danube.east"),
            (["10.0.0.7:6650", "11.0.0.7:6650"], "10.0.0.7"),
            (["[::1]:6650", "[::1]:6651"], "[::1]:6650"),
            (["a:6650", "a:6650"], "a:6650 (7)"),
        ] {
            assert_eq!(names(addresses).name(&7), name);
        }
        assert_eq!(names(["a:1", "b:1"]).name(&9), "9");
    }

    #[test]
    fn sentences_get_names_and_commands_keep_ids() {
        assert_eq!(
            names(["a:1", "b:1"]).in_text(
                "Brokers 7 and 8 differ; broker 7 and 8 topics; broker 78; brokers logs --broker 7"
            ),
            "Brokers a and b differ; broker a and 8 topics; broker 78; brokers logs --broker 7"
        );
    }
}
