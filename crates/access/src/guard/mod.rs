//! Who is let in, and to what.
//!
//! Every call passes here before anybody looks at what it wants. Its token says who calls, its row in the
//! [table of calls](danube_catalog::access) what that takes, its request on [what](about). What this leaves
//! to others: which bindings there are (the catalog), and where tokens come from (the binary).
//!
//! Law: what no binding allows is denied before anything is looked up, so what is not there looks like what
//! is not allowed. Without a key for tokens everybody may do anything, and nothing here costs anything.

mod about;
mod caller;
mod changes;
mod pass;

pub use caller::{AnswersFor, Caller};
pub use pass::Pass;

use crate::audit::Audit;
use crate::broker_auth::{BrokerAuth, no_broker};
use crate::options::SecurityOptions;
use crate::peer::Peer;
use crate::quota::Quotas;
use about::About;
pub use about::Names;
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_catalog::Catalog;
use danube_catalog::access::{self, Access, Permission, Resource};
use danube_core::{Fault, FaultKind, TopicName};
use danube_keys::{AuditEntry, NoBroker, TokenOf};
use danube_wire::peer::{CLIENT_ADDRESS, HANDED_ON};
use danube_wire::status::{code_name, to_status};
use std::sync::Arc;
use tonic::Extensions;
use tonic::metadata::MetadataMap;

/// The one call that publishes; sessions do so, too.
const SEND: Access = access::of_method("ProducerService", "send_message");
/// The call with which a session begins.
const SESSION: Access = access::of_method("Stream", "session");

/// Authenticates and authorizes calls, enforces quotas, and records denials in the audit log.
pub struct AccessControl {
    catalog: CatalogClient,
    clock: Clock,
    security: SecurityOptions,
    quotas: Arc<Quotas>,
    audit: Audit,
    /// Verifies calls that another broker has forwarded. `None` on a standalone broker.
    brokers: Option<Arc<BrokerAuth>>,
}

/// A call that was let in.
#[derive(Default)]
pub struct Admitted {
    /// Whom its token names, if this broker asks for one.
    pub who: Option<TokenOf>,
    /// What the audit log is to have of it.
    entry: Option<AuditEntry>,
}

/// What there is to know of a call before it is let in. It is the same type for all of them, so that what
/// decides is compiled once.
pub struct Question<'a> {
    headers: &'a HeaderMap,
    peer: Option<&'a Peer>,
    about: Result<About, Fault>,
    besides: Result<Option<(Permission, TopicName)>, Fault>,
}

impl Question<'_> {
    /// `None` where nobody is asked for a token.
    pub fn of<'a, R: Names>(
        control: &AccessControl,
        request: &'a tonic::Request<R>,
    ) -> Option<Question<'a>> {
        control.security.tokens.as_ref()?;
        Some(Question {
            headers: request.metadata().as_ref(),
            peer: request.extensions().get(),
            about: request.get_ref().about(&control.catalog.view()),
            besides: request.get_ref().besides(),
        })
    }

    /// The same of a page that is about the cluster.
    pub fn of_page<'a>(control: &AccessControl, request: &'a Parts) -> Option<Question<'a>> {
        control.security.tokens.as_ref()?;
        Some(Question {
            headers: &request.headers,
            peer: request.extensions.get(),
            about: Ok(About::Cluster),
            besides: Ok(None),
        })
    }
}

/// Lets a call in.
///
/// # Errors
/// `Unauthenticated` without a good token, `Denied` without the right, `Invalid` for who has that and names
/// what cannot be.
pub async fn admit(
    control: &AccessControl,
    access: &'static Access,
    question: Option<Question<'_>>,
) -> Result<Admitted, Fault> {
    let Some(Question { headers, peer, about, besides }) = question else {
        return Ok(Admitted::default());
    };
    let who = control.identify(headers, peer);
    let view = control.catalog.view();
    let on = about.as_ref().unwrap_or(&About::Unknown);
    let allowed = who.as_ref().map_err(Fault::clone).and_then(|who| {
        let Some(who) = who.as_ref().filter(|_| access.resource != Resource::Caller) else {
            return Ok(());
        };
        control.authorize(&view, who, access.permission, on)?;
        on.check(access)?;
        about.clone()?;
        if access.call == SEND.call {
            control.quotas.publish(&who.principal, control.clock.now(), 1)?;
        }
        match besides? {
            Some((permission, topic)) => {
                control.authorize(&view, who, permission, &About::Topic(topic))
            }
            None => Ok(()),
        }
    });
    let who = who.unwrap_or_default();
    let entry = || entry(control, access.call, who.as_ref(), origin(headers, peer), on);
    match allowed {
        Ok(()) => {
            let entry = access.is_administration().then(entry);
            Ok(Admitted { who, entry })
        }
        Err(fault) => Err(denied(control, entry(), fault).await),
    }
}

/// Lets in who opens a session, in which he will ask for more.
///
/// # Errors
/// As [`admit`].
pub fn admit_session(control: &AccessControl, request: &Parts) -> Result<Pass, Fault> {
    let peer = request.extensions.get::<Peer>();
    let who = control.identify(&request.headers, peer);
    let allowed = who.as_ref().map_err(Fault::clone).and_then(|who| match who {
        Some(who) => {
            control.authorize(&control.catalog.view(), who, SESSION.permission, &About::Unknown)
        }
        None => Ok(()),
    });
    let pass = Pass::new(who.unwrap_or_default(), peer.cloned());
    match allowed {
        Ok(()) => Ok(pass),
        Err(fault) => Err(pass.refused(control, &About::Unknown, fault)),
    }
}

/// Answers a call that was let in. What changes something that administrators answer for is in the audit log
/// before it is answered, and not done while that cannot be written.
///
/// # Errors
/// Those of the call, and why the log cannot be written.
pub async fn noted<T>(
    control: &AccessControl,
    admitted: Admitted,
    call: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    let Some(entry) = admitted.entry else { return call.await };
    begun(control, &entry).await?;
    let result = call.await;
    done(control, entry, result.as_ref().err()).await?;
    result
}

/// What is to be done while the log fails is written down beforehand, or not done.
async fn begun(control: &AccessControl, entry: &AuditEntry) -> Result<(), Fault> {
    if !control.audit.is_failing() {
        return Ok(());
    }
    let begun = AuditEntry { outcome: "begun".to_owned(), ..entry.clone() };
    control.audit.write(begun).await.map_err(|fault| {
        Fault::retry(format!("nothing was changed, as the audit log says no: {}", fault.message))
    })
}

async fn done(
    control: &AccessControl,
    entry: AuditEntry,
    refused: Option<&Fault>,
) -> Result<(), Fault> {
    control.audit.write(ended(entry, refused)).await.map_err(|fault| {
        Fault::internal(format!("it was done, but is not in the audit log: {}", fault.message))
    })
}

/// Writes down who was denied something.
async fn denied(control: &AccessControl, entry: AuditEntry, fault: Fault) -> Fault {
    if matches!(fault.kind, FaultKind::Unauthenticated | FaultKind::Denied) {
        control.audit.denied(ended(entry, Some(&fault))).await;
    }
    fault
}

fn entry(
    control: &AccessControl,
    call: &str,
    who: Option<&TokenOf>,
    from: Option<String>,
    on: &About,
) -> AuditEntry {
    AuditEntry {
        at: Clock::wall(),
        node: control.catalog.node(),
        who: who.map(|who| who.principal.to_string()),
        from,
        call: call.to_owned(),
        on: on.to_string(),
        outcome: "ok".to_owned(),
        why: None,
        missed: 0,
    }
}

fn ended(entry: AuditEntry, fault: Option<&Fault>) -> AuditEntry {
    let at = Clock::wall();
    match fault {
        None => AuditEntry { at, ..entry },
        Some(fault) => AuditEntry {
            at,
            outcome: code_name(to_status(fault).code()).to_owned(),
            why: Some(fault.message.clone()),
            ..entry
        },
    }
}

/// The topic whose broker answers a request, if it names one.
pub fn topic_of(request: &impl Names, view: &Catalog) -> Option<TopicName> {
    topic_named(request, view).map(|name| request.answered_at(view).unwrap_or(name))
}

/// The topic that a request names.
pub fn topic_named(request: &impl Names, view: &Catalog) -> Option<TopicName> {
    match request.about(view).ok()?.resolved() {
        About::Topic(name) => Some(name.clone()),
        _ => None,
    }
}

/// Whether it is known who makes a call, where anybody is asked.
pub fn is_known(control: &AccessControl, metadata: &MetadataMap, extensions: &Extensions) -> bool {
    control.identify(metadata.as_ref(), extensions.get()).is_ok()
}

/// Whether a call is worth handing on. The owner decides for itself.
pub fn may_ask(
    control: &AccessControl,
    view: &Catalog,
    (metadata, extensions): (&MetadataMap, &Extensions),
    permission: Permission,
    topic: &TopicName,
) -> bool {
    let may = |who: TokenOf| control.may(view, &who, permission, &About::Topic(topic.clone()));
    control.identify(metadata.as_ref(), extensions.get()).is_ok_and(|who| who.is_none_or(may))
}

/// Writes down who has made a call that is for brokers.
pub fn turned_away(control: &AccessControl, call: &str, peer: Option<&Peer>, fault: &Fault) {
    let from = peer.map(|peer| peer.address().ip().to_string());
    control
        .audit
        .denied_meanwhile(ended(entry(control, call, None, from, &About::Cluster), Some(fault)));
}

/// Where the client of a call is. Only a broker is believed that it is elsewhere.
fn origin(headers: &HeaderMap, peer: Option<&Peer>) -> Option<String> {
    let peer = peer?;
    let told = headers.get(CLIENT_ADDRESS).filter(|_| peer.is_broker());
    let told = told.and_then(|address| address.to_str().ok()?.parse().ok());
    Some(told.unwrap_or(peer.address().ip()).to_string())
}

impl AccessControl {
    pub fn new(
        catalog: CatalogClient,
        clock: Clock,
        security: SecurityOptions,
        audit: Audit,
        brokers: Option<Arc<BrokerAuth>>,
    ) -> AccessControl {
        let quotas = Arc::new(Quotas::new(security.quota));
        AccessControl { catalog, clock, security, quotas, audit, brokers }
    }

    pub fn security(&self) -> &SecurityOptions {
        &self.security
    }

    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// Whom the token of a call names; `None` where nobody is asked for one.
    ///
    /// # Errors
    /// `Unauthenticated`, with what is wrong.
    fn identify(&self, headers: &HeaderMap, peer: Option<&Peer>) -> Result<Option<TokenOf>, Fault> {
        let Some(key) = &self.security.tokens else { return Ok(None) };
        if headers.contains_key(HANDED_ON) {
            let brokers =
                self.brokers.as_ref().ok_or_else(|| no_broker(NoBroker::NoCertificate))?;
            brokers.admit(headers, peer)?;
        }
        let who = key.verify(bearer(headers)?, Clock::wall());
        let who = who.map_err(|why| refused(&format!("the token is refused: {why}")))?;
        self.still_known(&self.catalog.view(), &who)?;
        peer.map_or(Ok(()), |peer| peer.calls_as(&self.quotas, &who.principal))?;
        Ok(Some(who))
    }

    /// Whether a token that was good is so now.
    ///
    /// # Errors
    /// `Unauthenticated`, with what has happened.
    fn still_known(&self, view: &Catalog, who: &TokenOf) -> Result<(), Fault> {
        if Clock::wall() >= who.expires_at {
            return Err(refused("the token has expired"));
        }
        if view.is_revoked(&who.subject, who.issued_at) {
            return Err(refused("the token was revoked"));
        }
        Ok(())
    }

    fn is_super_admin(&self, who: &TokenOf) -> bool {
        self.security.super_admins.contains(&who.subject)
    }

    /// Whether `who` may do what needs `permission`.
    pub(crate) fn may(
        &self,
        view: &Catalog,
        who: &TokenOf,
        permission: Permission,
        about: &About,
    ) -> bool {
        self.is_super_admin(who)
            || match about.target() {
                Some(target) => view.allows(&who.principal, permission, target),
                None => view.allows_somewhere(&who.principal, permission),
            }
    }

    /// Lets `who` do what needs `permission`.
    ///
    /// # Errors
    /// `Denied`, with who could change that, and how.
    fn authorize(
        &self,
        view: &Catalog,
        who: &TokenOf,
        permission: Permission,
        about: &About,
    ) -> Result<(), Fault> {
        if permission == Permission::Produce {
            about.check_written()?;
        }
        if self.may(view, who, permission, about) {
            return Ok(());
        }
        let (who, needed, about) = (&who.principal, permission.as_str(), about.as_requested());
        Err(Fault::new(
            FaultKind::Denied,
            format!(
                "`{who}` lacks {needed} on {about}; who manages the cluster can give a role that has \
                 it: `danube ctl security bindings create`"
            ),
        ))
    }
}

fn refused(why: &str) -> Fault {
    Fault::new(
        FaultKind::Unauthenticated,
        format!("{why}; get one with `danube ctl security tokens issue` and give it as `--token`"),
    )
}

/// The one token of a call.
fn bearer(headers: &HeaderMap) -> Result<&str, Fault> {
    let mut given = headers.get_all(AUTHORIZATION).iter();
    let (Some(value), None) = (given.next(), given.next()) else {
        return Err(refused("this broker asks for a token, and one"));
    };
    let token = value.to_str().ok().and_then(|text| text.split_once(' '));
    let token = token.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let (_, token) =
        token.ok_or_else(|| refused("the header `authorization` is no bearer token"))?;
    Ok(token.trim())
}
