//! Authenticates an MQTT connection. The password in its CONNECT packet is a bearer token.

use crate::packet::{Reason, Refusal};
use danube_broker_access::AccessControl;
use danube_broker_access::guard::{CallContext, StreamAuthorization};
use danube_broker_access::peer::Peer;
use danube_core::FaultKind;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use std::sync::Arc;

/// The `Authorization` header for a connection's publishes. Empty on a broker without
/// authentication.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Credentials(Option<HeaderValue>);

impl Credentials {
    fn headers(&self) -> HeaderMap {
        self.0.iter().map(|value| (AUTHORIZATION, value.clone())).collect()
    }

    pub(crate) fn context(&self) -> CallContext {
        CallContext::of_clients(self.headers())
    }
}

/// Verifies the password as a token. Returns the connection's credentials and, if the broker
/// requires authentication, its authorization state.
pub(crate) fn authenticate(
    access: &AccessControl,
    peer: &Peer,
    password: Option<&[u8]>,
) -> Result<(Credentials, Option<Arc<StreamAuthorization>>), Refusal> {
    if peer.is_unexpected_plaintext() {
        return Err(Reason::NotAuthorized.into());
    }
    if access.security().tokens.is_none() {
        peer.establish_as_client().map_err(|_| Reason::QuotaExceeded)?;
        return Ok((Credentials::default(), None));
    }
    let credentials = Credentials(password.and_then(|token| {
        let mut value = HeaderValue::from_bytes(&[b"Bearer ", token.trim_ascii()].concat()).ok()?;
        value.set_sensitive(true);
        Some(value)
    }));
    match StreamAuthorization::of_mqtt(access, &credentials.headers(), peer.clone()) {
        Ok(rights) => Ok((credentials, Some(Arc::new(rights)))),
        Err(fault) if fault.kind == FaultKind::Exhausted => Err(Refusal::exhausted(fault)),
        Err(_) => Err(Reason::BadPassword.into()),
    }
}
