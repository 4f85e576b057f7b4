//! Decides whether the gateway may send a call again.
//!
//! Invariant: a call that is not idempotent is sent again only if no earlier attempt can have run.

use danube_core::Reason;
use danube_wire::status::reason_of;
use std::error::Error;
use tonic::{ConnectError, Status};

/// Methods that store a message again, or let a task run again, each time that they run.
const NON_IDEMPOTENT_METHODS: [&str; 8] = [
    "/danube.ProducerService/SendMessage",
    "/danube.task.v1.Tasks/AcceptChange",
    "/danube.task.v1.Tasks/ResumeTask",
    "/danube.task.v1.Tasks/SignalTask",
    "/danube.task.v1.Tasks/StartTask",
    "/danube.task.v1.Tasks/UnblockTask",
    "/danube_admin.TopicAdmin/ReplayDlq",
    "/danube.control.v1.Control/ReplayDeadLetters",
];

/// Returns whether it does no harm if a call of `method` runs twice.
pub(super) fn is_idempotent(method: &str) -> bool {
    !NON_IDEMPOTENT_METHODS.contains(&method)
}

/// Returns whether the attempt that failed with `status` may have taken effect.
pub(super) fn may_have_run(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |cause| (*cause).source());
    let is_connection_lost =
        status.source().is_some() && !causes.any(|cause| cause.is::<ConnectError>());
    is_connection_lost || reason_of(status) == Reason::OutcomeUnknown
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::owner_unreachable;
    use danube_broker_topics::in_doubt;
    use danube_core::Fault;
    use danube_wire::status::to_status;
    use std::io;

    #[test]
    fn the_methods_that_are_not_idempotent_exist() {
        assert!(is_idempotent("/danube.ConsumerService/Ack"));
        for method in NON_IDEMPOTENT_METHODS {
            assert_eq!(danube_catalog::access::of(method).call, method);
            assert!(!is_idempotent(method));
        }
    }

    #[test]
    fn a_call_that_never_reached_its_topic_has_not_run() {
        let io_error = |kind: io::ErrorKind| Box::new(io::Error::from(kind));
        let refused = ConnectError(io_error(io::ErrorKind::ConnectionRefused));
        assert!(!may_have_run(&Status::from_error(Box::new(refused))));
        assert!(!may_have_run(&owner_unreachable("no route")));
        assert!(may_have_run(&Status::from_error(io_error(io::ErrorKind::ConnectionReset))));
        assert!(may_have_run(&to_status(&in_doubt::fault("the topic is fenced"))));
    }

    #[test]
    fn the_code_decides_and_not_the_wording() {
        let fault = in_doubt::fault("the topic is fenced");
        assert!(may_have_run(&to_status(&fault.reworded("other words"))));
        assert!(!may_have_run(&to_status(&Fault::retry(fault.message.clone()))));
        assert!(!may_have_run(&Status::unavailable(fault.message)));
    }
}
