//! What a broker knows about the process behind a consumer's call.

use crate::peer::{CLIENT_LEN_MAX, Peer, client_address};
use crate::shares::Holder;
use axum::http::{HeaderMap, header};
use danube_catalog::security::Principal;
use danube_core::name::ConsumerName;
use danube_wire::peer::{CLIENT_AGENT, FORWARDED};
use danube_wire::process::{self, Process};
use std::net::IpAddr;

/// The protocol over which a worker receives messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Native,
    Compatible,
    /// The worker polls with pull or receive requests, over the HTTP API or its gRPC equivalent.
    Http,
    Sqs,
}

impl Protocol {
    pub fn as_str(self) -> &'static str {
        match self {
            Protocol::Native => "native",
            Protocol::Compatible => "compatible",
            Protocol::Http => "http",
            Protocol::Sqs => "sqs",
        }
    }
}

/// The origin of a consumer's call. It is the same on a broker to which the call is forwarded.
#[derive(Debug, Clone)]
pub struct Client {
    pub protocol: Protocol,
    pub holder: Holder,
    pub address: IpAddr,
    /// `None` unless the client identifies its process.
    pub process: Option<Process>,
    pub user_agent: String,
}

impl Client {
    /// Describes the origin of an admitted call. Returns `None` for the broker's own calls.
    pub fn of(
        protocol: Protocol,
        holder: Holder,
        headers: &HeaderMap,
        peer: Option<&Peer>,
    ) -> Option<Client> {
        let address = client_address(headers, peer)?.to_canonical();
        let process = headers.get(process::HEADER).and_then(|value| value.to_str().ok());
        let process = process.and_then(Process::parse);
        let user_agent = user_agent(headers).to_owned();
        Some(Client { protocol, holder, address, process, user_agent })
    }

    /// Returns `None` if authentication is off.
    pub fn principal(&self) -> Option<&Principal> {
        match &self.holder {
            Holder::Principal(principal) => Some(principal),
            _ => None,
        }
    }

    /// Returns an identifier that is the same for all pull requests of one worker. If the client
    /// does not identify its process, each distinct `worker` name counts as a separate worker.
    pub(super) fn identity(&self, worker: Option<&ConsumerName>) -> String {
        let principal = self.principal().map(ToString::to_string).unwrap_or_default();
        match &self.process {
            Some(Process { host, pid, instance, .. }) => {
                format!("{principal}\n{host}\n{pid}\n{instance}")
            }
            None => {
                let worker = worker.map_or("", ConsumerName::as_str);
                format!("{principal}\n{}\n{}\n{worker}", self.address, self.user_agent)
            }
        }
    }

    /// Returns the consumer name to show for an unnamed worker: its host and process id, or else
    /// its address.
    pub(super) fn default_name(&self) -> String {
        match &self.process {
            Some(Process { host, pid, .. }) if !host.is_empty() => {
                format!("{}-{pid}", host.replace('/', "-"))
            }
            _ => self.address.to_string(),
        }
    }
}

/// Returns the truncated `User-Agent` of a call's client; empty if it is unknown.
pub fn user_agent(headers: &HeaderMap) -> &str {
    let is_forwarded = headers.contains_key(FORWARDED);
    let value =
        if is_forwarded { headers.get(CLIENT_AGENT) } else { headers.get(header::USER_AGENT) };
    // `to_str` accepts only ASCII, so the text can be truncated at any byte.
    let text = value.and_then(|value| value.to_str().ok()).unwrap_or_default();
    text[..text.len().min(CLIENT_LEN_MAX)].trim_end()
}
