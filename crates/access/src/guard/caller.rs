//! The identity of a caller, used to attribute changes and to filter responses.
//!
//! A self-reported name proves nothing, so it is recorded with the caller's IP address. A name from
//! a token is authenticated.

use super::context::find_header;
use super::resource::AuthResource;
use super::{AccessControl, CallContext, StreamAuthorization, client_address};
use crate::peer::{Connection, Peer};
use crate::shares::Holder;
use danube_catalog::Catalog;
use danube_catalog::access::Permission;
use danube_catalog::security::Principal;
use danube_core::NodeId;
use danube_core::{Fault, NamespaceName, TopicName};
use danube_keys::{COMPACT_TOKEN_HEADER, TokenClaims};
use danube_wire::peer::CLIENT_CONNECTION;
use std::net::IpAddr;
use std::sync::Arc;

/// Header in which Danube's own tools report their user's name.
const ACTOR_HEADER: &str = "x-danube-actor";
/// Header by which a client declares that it uses the native protocol.
const NATIVE_HEADER: &str = "x-danube-native";
/// Maximum length of a self-reported user name in characters; longer names are truncated.
const ACTOR_LEN_MAX: usize = 64;

/// The identity and connection of the client that made a call.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    claims: Option<TokenClaims>,
    name: Option<String>,
    /// The client's own address, even if another broker forwarded the call.
    address: Option<IpAddr>,
    /// Brokers that did not respond, whose topics this broker reports on in their place.
    pub unresponsive_brokers: Option<UnresponsiveBrokers>,
    /// Whether the client uses the native protocol and so follows redirects to a topic's owner.
    pub is_native: bool,
    /// Whether a token that this call issues is to have the compact form.
    pub wants_compact_token: bool,
    /// The connection that the call arrived on; `None` for an in-process call.
    pub peer: Option<Peer>,
    /// The id of the client's own connection, even if another broker forwarded the call.
    pub connection: Option<Connection>,
    /// If a broker makes the call for a tenant, that tenant. The call uses its shares of the
    /// broker's limits.
    pays: Option<Box<Holder>>,
}

impl Caller {
    /// Returns the caller of the call with `context`; `claims` is its verified token.
    pub fn of(context: &CallContext, claims: Option<TokenClaims>) -> Caller {
        let name = match &claims {
            Some(claims) => Some(claims.principal.to_string()),
            None => context.header(ACTOR_HEADER).and_then(sanitize_name),
        };
        let forwarded = context.header(CLIENT_CONNECTION).and_then(|id| id.parse().ok());
        Caller {
            claims,
            name,
            address: client_address(&context.headers, context.peer.as_ref()),
            is_native: find_header(&context.headers, NATIVE_HEADER).is_some(),
            wants_compact_token: find_header(&context.headers, COMPACT_TOKEN_HEADER).is_some(),
            unresponsive_brokers: context.unresponsive_brokers.clone(),
            peer: context.peer.clone(),
            connection: forwarded.map(Connection).or(context.peer.as_ref().map(Peer::connection)),
            pays: None,
        }
    }

    /// Returns the caller of a call that a broker makes for `holder`. It has every permission.
    pub fn broker_for(holder: Holder) -> Caller {
        Caller { pays: Some(Box::new(holder)), ..Caller::default() }
    }

    /// Identifies the caller without authorizing the call, so that the call can be charged to the
    /// caller's shares of the broker's limits.
    pub fn identify(control: &AccessControl, context: &CallContext) -> Caller {
        let claims = control.identify(&context.headers, context.peer.as_ref());
        Caller::of(context, claims.unwrap_or_default())
    }

    /// Formats the caller for a history entry as "name from address". Uses `claimed_name` if the
    /// caller has no name.
    pub fn attribution(&self, claimed_name: &str) -> String {
        let name = self.name.clone().or_else(|| sanitize_name(claimed_name));
        match (name, self.peer.as_ref().map(|peer| peer.address().ip())) {
            (Some(name), Some(address)) => format!("{name} from {address}"),
            (Some(name), None) => name,
            (None, Some(address)) => address.to_string(),
            (None, None) => "unknown".to_owned(),
        }
    }

    /// Returns who the caller is, for the events of a task: its principal, or without
    /// authentication the name that it reports, or else its address. Forwarding does not change it.
    pub fn principal(&self) -> String {
        let address = || self.address.map(|address| address.to_string());
        self.name.clone().or_else(address).unwrap_or_default()
    }

    /// Returns the caller's verified token; `None` if authentication is off.
    pub fn token(&self) -> Option<&TokenClaims> {
        self.claims.as_ref()
    }

    /// Returns the identity, such as a principal or a network, whose shares of the broker's limits
    /// the call uses.
    pub fn holder(&self) -> Holder {
        self.pays
            .as_deref()
            .cloned()
            .unwrap_or_else(|| Holder::admitted(self.token(), self.address))
    }

    /// Returns whether a response may reveal to the caller that `topic` exists.
    pub fn may_see_topic(
        &self,
        control: &AccessControl,
        view: &Catalog,
        topic: &TopicName,
    ) -> bool {
        let resource = || AuthResource::Topic(topic.clone());
        self.claims
            .as_ref()
            .is_none_or(|claims| control.may(view, claims, Permission::Lookup, &resource()))
    }

    /// Returns whether the caller may consume from every topic of `namespace`, also future ones.
    pub fn may_consume_namespace(
        &self,
        control: &AccessControl,
        view: &Catalog,
        namespace: NamespaceName,
    ) -> bool {
        self.claims.as_ref().is_none_or(|claims| {
            control.may(view, claims, Permission::Consume, &AuthResource::Namespace(namespace))
        })
    }

    /// Returns whether the caller may consume from `topic`.
    pub fn may_consume(&self, control: &AccessControl, view: &Catalog, topic: &TopicName) -> bool {
        self.claims.as_ref().is_none_or(|claims| {
            control.may(view, claims, Permission::Consume, &AuthResource::Topic(topic.clone()))
        })
    }

    /// Returns whether the caller may read and change the schema settings of `topic`.
    pub fn may_manage_schema(
        &self,
        control: &AccessControl,
        view: &Catalog,
        topic: &TopicName,
    ) -> bool {
        self.claims.as_ref().is_none_or(|claims| {
            control.may(view, claims, Permission::ManageSchema, &AuthResource::Topic(topic.clone()))
        })
    }

    /// Returns whether a response may reveal what `cluster status` shows.
    pub fn may_manage_cluster(&self, control: &AccessControl, view: &Catalog) -> bool {
        self.claims.as_ref().is_none_or(|claims| {
            control.may(view, claims, Permission::ManageCluster, &AuthResource::Cluster)
        })
    }

    /// Returns whether a response may include figures that cover the topics of all tenants.
    pub fn may_see_broker_usage(&self, control: &AccessControl, view: &Catalog) -> bool {
        self.claims.as_ref().is_none_or(|claims| {
            [Permission::Lookup, Permission::ManageBroker, Permission::ManageCluster]
                .into_iter()
                .any(|permission| control.may(view, claims, permission, &AuthResource::Cluster))
        })
    }

    /// Returns whether a response may reveal that `namespace` exists.
    pub fn may_see_namespace(
        &self,
        control: &AccessControl,
        view: &Catalog,
        namespace: &NamespaceName,
    ) -> bool {
        let may_see = |claims: &TokenClaims| {
            control.is_super_admin(claims) || view.may_see_namespace(&claims.principal, namespace)
        };
        self.claims.as_ref().is_none_or(may_see)
    }

    /// Returns the principal whose bindings limit the caller; `None` if it may do everything.
    pub fn restricted_principal(&self, control: &AccessControl) -> Option<Principal> {
        let claims = self.claims.as_ref().filter(|claims| !control.is_super_admin(claims))?;
        Some(claims.principal.clone())
    }

    /// Checks an additional permission on `topic` that a handler finds it needs after the call was
    /// admitted.
    ///
    /// # Errors
    /// `Denied`, with instructions for granting the permission.
    pub fn check(
        &self,
        control: &AccessControl,
        permission: Permission,
        topic: &TopicName,
    ) -> Result<(), Fault> {
        let Some(claims) = &self.claims else { return Ok(()) };
        control.authorize(
            &control.catalog.view(),
            claims,
            permission,
            &AuthResource::Topic(topic.clone()),
        )
    }

    /// Converts the caller into the authorization state of a long-lived stream.
    pub fn into_stream_authorization(self) -> StreamAuthorization {
        StreamAuthorization::new(self.claims, self.peer).for_client(self.address)
    }
}

fn sanitize_name(name: &str) -> Option<String> {
    let name: String =
        name.trim().chars().filter(|c| !c.is_control()).take(ACTOR_LEN_MAX).collect();
    (!name.is_empty()).then_some(name)
}

/// The brokers that did not respond to a cluster-wide query. The list stays on the broker that ran
/// the query.
#[derive(Debug, Clone)]
pub struct UnresponsiveBrokers(pub Arc<[NodeId]>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attribution_includes_name_and_address() {
        let mut context = CallContext::default();
        assert_eq!(Caller::of(&context, None).attribution(""), "unknown");
        assert_eq!(Caller::of(&context, None).attribution("danube-py"), "danube-py");
        context.headers.insert(ACTOR_HEADER, "ann".parse().expect("text"));
        let address = "10.0.0.7:4711".parse().expect("an address");
        context.peer = Some(Peer::new(address, None, false, Vec::new()));
        let caller = Caller::of(&context, None);
        assert_eq!(caller.attribution("danube-py"), "ann from 10.0.0.7");
        assert_eq!(Caller { name: None, ..caller }.attribution("\n"), "10.0.0.7");
    }

    #[test]
    fn a_forwarded_call_without_a_token_counts_against_its_client() {
        use danube_wire::peer::{CLIENT_ADDRESS, FORWARDED};
        let network = |address: &str| Holder::Network(address.parse().unwrap());
        let broker = Peer::new("10.0.0.7:4711".parse().unwrap(), None, false, Vec::new());
        let mut context = CallContext { peer: Some(broker), ..CallContext::default() };
        context.headers.insert(CLIENT_ADDRESS, "10.0.0.9".parse().unwrap());
        assert_eq!(Caller::of(&context, None).holder(), network("10.0.0.7"));
        context.headers.insert(FORWARDED, "1".parse().unwrap());
        let caller = Caller::of(&context, None);
        assert_eq!(caller.holder(), network("10.0.0.9"));
        assert_eq!(caller.into_stream_authorization().holder(), network("10.0.0.9"));
    }
}
