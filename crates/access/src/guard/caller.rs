//! Who asks, as histories have it and as answers are cut to it.
//!
//! A name that a caller gives is written down with the address it came from, because a name alone proves
//! nothing. One that a token names is certain.

use super::AccessControl;
use super::Pass;
use super::about::About;
use crate::peer::{Connection, Peer};
use danube_catalog::Catalog;
use danube_catalog::access::Permission;
use danube_core::NodeId;
use danube_core::{Fault, NamespaceName, TopicName};
use danube_keys::TokenOf;
use danube_wire::peer::CLIENT_CONNECTION;
use std::sync::Arc;
use tonic::Request;

/// The header in which our own tools say who uses them.
const ACTOR_HEADER: &str = "x-danube-actor";
/// The header by which a client of our own wire says so.
const NATIVE_HEADER: &str = "x-danube-native";
/// Characters of such a name that are kept.
const ACTOR_LEN_MAX: usize = 64;

/// Who asks, as far as the broker knows.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    who: Option<TokenOf>,
    name: Option<String>,
    /// Brokers whose topics this one tells of, because they do not.
    pub answers_for: Option<AnswersFor>,
    /// Whether they go to the broker that serves a topic, when they are told where it is.
    pub is_native: bool,
    /// Nobody, where no connection was needed.
    pub peer: Option<Peer>,
    /// Their own, also behind another broker.
    pub connection: Option<Connection>,
}

impl Caller {
    /// Who sent `request`, which was let in with the token of `who`.
    pub fn of<T>(request: &Request<T>, who: Option<TokenOf>) -> Caller {
        let said = request.metadata().get(ACTOR_HEADER).and_then(|value| value.to_str().ok());
        let name = match &who {
            Some(who) => Some(who.principal.to_string()),
            None => said.and_then(cleaned),
        };
        let is_native = request.metadata().contains_key(NATIVE_HEADER);
        let answers_for = request.extensions().get().cloned();
        let peer: Option<Peer> = request.extensions().get().cloned();
        let told =
            request.metadata().get(CLIENT_CONNECTION).and_then(|it| it.to_str().ok()?.parse().ok());
        let connection = told.map(Connection).or(peer.as_ref().map(Peer::connection));
        Caller { who, name, is_native, answers_for, peer, connection }
    }

    /// The sentence for a history: who they are, or else who they say made the thing.
    pub fn by(&self, says: &str) -> String {
        let name = self.name.clone().or_else(|| cleaned(says));
        match (name, self.peer.as_ref().map(|peer| peer.address().ip())) {
            (Some(name), Some(address)) => format!("{name} from {address}"),
            (Some(name), None) => name,
            (None, Some(address)) => address.to_string(),
            (None, None) => "unknown".to_owned(),
        }
    }

    /// What their token says; `None` where nobody is asked for one.
    pub fn token(&self) -> Option<&TokenOf> {
        self.who.as_ref()
    }

    /// Whether an answer may tell them that `topic` is there.
    pub fn sees(&self, control: &AccessControl, view: &Catalog, topic: &TopicName) -> bool {
        let about = || About::Topic(topic.clone());
        self.who.as_ref().is_none_or(|who| control.may(view, who, Permission::Lookup, &about()))
    }

    /// Returns whether a response may reveal that `namespace` exists.
    pub fn sees_namespace(
        &self,
        control: &AccessControl,
        view: &Catalog,
        namespace: &NamespaceName,
    ) -> bool {
        let sees = |who: &TokenOf| {
            control.is_super_admin(who) || view.may_see_namespace(&who.principal, namespace)
        };
        self.who.as_ref().is_none_or(sees)
    }

    /// Lets them do what the call needs besides, where that shows only once it has begun.
    ///
    /// # Errors
    /// `Denied`, with who could change that.
    pub fn check(
        &self,
        control: &AccessControl,
        permission: Permission,
        topic: &TopicName,
    ) -> Result<(), Fault> {
        let Some(who) = &self.who else { return Ok(()) };
        control.authorize(&control.catalog.view(), who, permission, &About::Topic(topic.clone()))
    }

    /// What a stream that they open is allowed, for as long as it is open.
    pub fn pass(self) -> Pass {
        Pass::new(self.who, self.peer)
    }
}

fn cleaned(name: &str) -> Option<String> {
    let name: String =
        name.trim().chars().filter(|c| !c.is_control()).take(ACTOR_LEN_MAX).collect();
    (!name.is_empty()).then_some(name)
}

/// Brokers that do not answer for their topics, so that whoever was asked does. Only his own call has this.
#[derive(Debug, Clone)]
pub struct AnswersFor(pub Arc<[NodeId]>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_written_down_with_its_address() {
        let mut request = Request::new(());
        assert_eq!(Caller::of(&request, None).by(""), "unknown");
        assert_eq!(Caller::of(&request, None).by("danube-py"), "danube-py");
        request.metadata_mut().insert(ACTOR_HEADER, "ann".parse().expect("text"));
        request.extensions_mut().insert(Peer::new(
            "10.0.0.7:4711".parse().expect("an address"),
            false,
            Vec::new(),
        ));
        let caller = Caller::of(&request, None);
        assert_eq!(caller.by("danube-py"), "ann from 10.0.0.7");
        assert_eq!(Caller { name: None, ..caller }.by("\n"), "10.0.0.7");
    }
}
