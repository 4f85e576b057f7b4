//! Limits a task token to the calls about its task, and counts the readers of tasks' output.
//!
//! Within the token's scope, a call is authorized with the permissions of the token's issuer.

use super::{AccessControl, AuthResource, AuthorizableRequest, CallContext, Caller, refused};
use crate::shares::{Holder, Permit, Resource};
use danube_catalog::Catalog;
use danube_catalog::access::{self, Access};
use danube_core::task::TaskRef;
use danube_core::{Fault, FaultKind, TopicName};
use danube_keys::{TaskScope, TokenClaims};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

/// The HTTP call that lists the brokers. A task token may make it, because its client must be able
/// to leave a broker, and gets the same list with every response.
pub const LIST_BROKERS: &str = "listBrokers";

/// Maximum number of readers that use one task token at a broker.
const TOKEN_READERS_MAX: u32 = 16;

const READ_OUTPUT: Access = access::of_method("Tasks", "read_output");
const CANCEL: Access = access::of_method("Tasks", "cancel_tasks");
const ISSUE: Access = access::of_method("Tasks", "issue_task_token");

pub(super) fn not_for_this_call() -> Fault {
    refused(
        "a task token can only read the output of its task or cancel it, and this call needs \
             an ordinary token",
    )
}

fn not_for_this_task(scope: &TaskScope) -> Fault {
    let task = &scope.task;
    let message = format!("this task token is valid only for task `{task}` and its successors");
    Fault::new(FaultKind::Denied, message)
}

/// Checks that the token may call the RPC with the path `call`. A task token may only read output
/// and cancel; its task is not checked here.
///
/// # Errors
/// `Unauthenticated`.
pub(super) fn check_call(claims: &TokenClaims, call: &str) -> Result<(), Fault> {
    if claims.scope.is_none() || [READ_OUTPUT.call, CANCEL.call, LIST_BROKERS].contains(&call) {
        return Ok(());
    }
    Err(not_for_this_call())
}

/// Checks that a token may be used for a call about `task`. A task token also covers its task's
/// successors and their name, which only the partition's owner knows. So any later task and any
/// name in the partition pass here, and the handler must check them.
///
/// # Errors
/// `Unauthenticated` for an RPC that takes no task token, or `Denied`.
pub(super) fn check_scope(
    view: &Catalog,
    claims: &TokenClaims,
    access: &Access,
    task: Option<&TaskRef>,
) -> Result<(), Fault> {
    let Some(scope) = &claims.scope else { return Ok(()) };
    check_call(claims, access.call)?;
    let denied = |message: String| Err(Fault::new(FaultKind::Denied, message));
    let is_own_partition = |name: &TopicName| {
        *name == scope.task.topic
            && view.topic(name).is_some_and(|topic| topic.id == scope.topic_id)
    };
    let may_be_covered = |task: &TaskRef| match task {
        TaskRef::Id(id) if *id == scope.task => true,
        TaskRef::Id(id) => id.offset > scope.task.offset && is_own_partition(&id.topic),
        TaskRef::Name(named) => is_own_partition(&named.queue),
    };
    if !task.is_some_and(may_be_covered) {
        return Err(not_for_this_task(scope));
    }
    if is_replaced(view, scope) {
        return denied(format!("this task token is for an earlier topic `{}`", scope.task.topic));
    }
    if access.call == CANCEL.call && !scope.may_cancel {
        return denied("this task token cannot cancel; issue one with `may_cancel`".to_owned());
    }
    Ok(())
}

/// Returns whether the token's topic was replaced by another of the same name, in which its task id
/// may identify a different message.
fn is_replaced(view: &Catalog, scope: &TaskScope) -> bool {
    view.topic(&scope.task.topic).is_some_and(|topic| topic.id != scope.topic_id)
        && !view.is_of_deleted_queue(&scope.task)
}

/// Returns whether a call issues a task token or cancels with one, which the audit log records.
pub(super) fn is_audited(claims: Option<&TokenClaims>, access: &Access) -> bool {
    access.call == ISSUE.call
        || (access.call == CANCEL.call && claims.is_some_and(|claims| claims.scope.is_some()))
}

/// Returns whether the call has a task token that admits it. This is a check before forwarding; the
/// topic's owner authorizes the call again.
pub fn has_task_token_for(
    control: &AccessControl,
    view: &Catalog,
    context: &CallContext,
    access: &Access,
    request: &dyn AuthorizableRequest,
) -> bool {
    let Ok(Some(claims)) = control.authenticate(&context.headers, context.peer.as_ref()) else {
        return false;
    };
    let may = |resource: AuthResource| control.may(view, &claims, access.permission, &resource);
    claims.scope.is_some()
        && check_scope(view, &claims, access, request.single_task().as_ref()).is_ok()
        && request.resource(view).is_ok_and(may)
}

/// The number of readers of each task token that has any, by its id.
#[derive(Default, Clone)]
pub(super) struct TokenReaders(Arc<Mutex<HashMap<u64, u32>>>);

struct TokenReader {
    readers: TokenReaders,
    token_id: u64,
}

impl TokenReaders {
    fn add(&self, token_id: u64) -> Result<TokenReader, Fault> {
        let mut counts = self.0.lock();
        let count = counts.entry(token_id).or_default();
        if *count >= TOKEN_READERS_MAX {
            return Err(Fault::exhausted(format!(
                "this task token already has {TOKEN_READERS_MAX} readers; issue one for each viewer"
            )));
        }
        *count += 1;
        Ok(TokenReader { readers: self.clone(), token_id })
    }
}

impl Drop for TokenReader {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.readers.0.lock().entry(self.token_id) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// Counts a reader of a task's output until it is dropped.
pub struct OutputReader {
    _share: Permit,
    _token: Option<TokenReader>,
}

impl AccessControl {
    /// Denies and audits a `call` about a task that is neither the task token's own nor one of its
    /// successors.
    pub fn deny_task(&self, caller: Caller, call: &'static str, scope: &TaskScope) -> Fault {
        let fault = not_for_this_task(scope);
        // Do not audit twice: a cancellation with a task token is always audited with its outcome.
        if call == CANCEL.call {
            return fault;
        }
        let resource = AuthResource::Topic(scope.task.topic.clone());
        caller.into_stream_authorization().for_call(call).refused(self, &resource, fault)
    }

    /// Counts the caller of an authorized call as a reader of a task's output.
    ///
    /// # Errors
    /// `Exhausted` if the caller has its share of readers, or its task token has too many.
    /// `Unauthenticated` if its token has ended meanwhile.
    pub fn add_output_reader(&self, context: &CallContext) -> Result<OutputReader, Fault> {
        let peer = context.peer.as_ref();
        let claims = self.authenticate(&context.headers, peer)?;
        let scope = claims.as_ref().and_then(|claims| claims.scope.as_ref());
        let token = scope.map(|scope| self.token_readers.add(scope.token_id)).transpose()?;
        let address = super::client_address(&context.headers, peer);
        let holder = Holder::admitted(claims.as_ref(), address);
        let share = self.shares.try_take(Resource::OutputReaders, &holder, 1)?;
        Ok(OutputReader { _share: share, _token: token })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_forgotten_with_its_last_reader() {
        let readers = TokenReaders::default();
        let held: Vec<_> = (0..2 * TOKEN_READERS_MAX).filter_map(|_| readers.add(1).ok()).collect();
        assert_eq!(held.len(), TOKEN_READERS_MAX as usize);
        assert!(readers.add(2).is_ok());
        drop(held);
        assert!(readers.0.lock().is_empty());
    }
}
