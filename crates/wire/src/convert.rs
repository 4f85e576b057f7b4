//! Conversions between protobuf types and the types of `danube_core`.
//!
//! A protobuf enum can hold any number, so an unknown one is an error. Whether values are
//! consistent with each other is validated in `danube_core`.

use crate::proto::{control, danube, danube_admin, stream};
use danube::consumer_request::SubscriptionType as WireType;
use danube_admin::{SubscriptionBackoffStrategy, SubscriptionPoisonPolicy};
use danube_core::{
    Backoff, Delivery, FailurePolicy, Fault, Offset, PoisonPolicy, Position, SubscriptionType,
    TopicName, WallMs,
};

fn unknown(what: &str, number: i32) -> Fault {
    Fault::invalid(format!("unknown {what} `{number}`; this broker version does not support it"))
}

/// Converts a protobuf `DispatchStrategy` value to a delivery guarantee. The packages `danube` and
/// `danube_admin` use the same values.
///
/// # Errors
/// [`Invalid`](danube_core::FaultKind::Invalid) for an unknown number.
pub fn delivery(number: i32) -> Result<Delivery, Fault> {
    match danube::DispatchStrategy::try_from(number) {
        Ok(danube::DispatchStrategy::NonReliable) => Ok(Delivery::NonReliable),
        Ok(danube::DispatchStrategy::Reliable) => Ok(Delivery::Reliable),
        Err(_) => Err(unknown("dispatch strategy", number)),
    }
}

/// Converts the protobuf enum `danube.stream.v1.Delivery` to the delivery guarantee of a new topic.
/// An unspecified value means reliable.
///
/// # Errors
/// [`Invalid`](danube_core::FaultKind::Invalid) for an unknown number.
pub fn stream_delivery(number: i32) -> Result<Delivery, Fault> {
    match stream::Delivery::try_from(number) {
        Ok(stream::Delivery::Unspecified | stream::Delivery::Reliable) => Ok(Delivery::Reliable),
        Ok(stream::Delivery::NonReliable) => Ok(Delivery::NonReliable),
        Err(_) => Err(unknown("delivery", number)),
    }
}

/// Converts a value of the protobuf enum `danube.stream.v1.SubscriptionType` to a subscription
/// type.
///
/// # Errors
/// [`Invalid`](danube_core::FaultKind::Invalid) for an unknown number.
pub fn stream_subscription_type(number: i32) -> Result<SubscriptionType, Fault> {
    match stream::SubscriptionType::try_from(number) {
        Ok(stream::SubscriptionType::Shared) => Ok(SubscriptionType::Shared),
        Ok(stream::SubscriptionType::Exclusive) => Ok(SubscriptionType::Exclusive),
        Ok(stream::SubscriptionType::Failover) => Ok(SubscriptionType::Failover),
        Ok(stream::SubscriptionType::KeyShared) => Ok(SubscriptionType::KeyShared),
        Err(_) => Err(unknown("subscription type", number)),
    }
}

/// Converts a subscription type to a `danube.stream.v1.SubscriptionType`.
pub fn to_stream_subscription_type(kind: SubscriptionType) -> stream::SubscriptionType {
    match kind {
        SubscriptionType::Shared => stream::SubscriptionType::Shared,
        SubscriptionType::Exclusive => stream::SubscriptionType::Exclusive,
        SubscriptionType::Failover => stream::SubscriptionType::Failover,
        SubscriptionType::KeyShared => stream::SubscriptionType::KeyShared,
    }
}

/// Converts a `danube.stream.v1.Position`. Returns `None` if it is unset.
pub fn stream_position(position: Option<stream::Position>) -> Option<Position> {
    use stream::position::At;
    Some(match position?.at? {
        At::Earliest(_) => Position::Earliest,
        At::Latest(_) => Position::Latest,
        At::Offset(offset) => Position::Offset(Offset(offset)),
        At::Time(at) => Position::Time(WallMs(at)),
    })
}

/// Converts a position to a `danube.stream.v1.Position`.
pub fn to_stream_position(position: Position) -> stream::Position {
    use stream::position::At;
    let at = match position {
        Position::Earliest => At::Earliest(true),
        Position::Latest => At::Latest(true),
        Position::Offset(offset) => At::Offset(offset.0),
        Position::Time(at) => At::Time(at.0),
    };
    stream::Position { at: Some(at) }
}

/// Parses a delivery mode as `danube.control.v1` spells it: `NonReliable` or `Reliable`. Case, `-`
/// and `_` are ignored.
///
/// # Errors
/// [`Invalid`](danube_core::FaultKind::Invalid) for any other string.
pub fn parse_delivery(word: &str) -> Result<Delivery, Fault> {
    Delivery::parse(word)
}

/// Converts a value of the protobuf enum `ConsumerRequest.SubscriptionType` to a subscription type.
///
/// # Errors
/// [`Invalid`](danube_core::FaultKind::Invalid) for an unknown number.
pub fn subscription_type(number: i32) -> Result<SubscriptionType, Fault> {
    match WireType::try_from(number) {
        Ok(WireType::Exclusive) => Ok(SubscriptionType::Exclusive),
        Ok(WireType::Shared) => Ok(SubscriptionType::Shared),
        Ok(WireType::Failover) => Ok(SubscriptionType::Failover),
        Ok(WireType::KeyShared) => Ok(SubscriptionType::KeyShared),
        Err(_) => Err(unknown("subscription type", number)),
    }
}

/// Returns the `ConsumerRequest.SubscriptionType` number of `kind`.
pub fn subscription_type_number(kind: SubscriptionType) -> i32 {
    let wire = match kind {
        SubscriptionType::Exclusive => WireType::Exclusive,
        SubscriptionType::Shared => WireType::Shared,
        SubscriptionType::Failover => WireType::Failover,
        SubscriptionType::KeyShared => WireType::KeyShared,
    };
    wire.into()
}

/// Converts a failure policy from its protobuf form in the `danube_admin` API, without validating
/// it. The caller must fill in defaults and then call [`FailurePolicy::check`].
///
/// # Errors
/// [`Invalid`](danube_core::FaultKind::Invalid) for an unknown enum number or an invalid topic
/// name.
pub fn failure_policy(
    wire: &danube_admin::SubscriptionFailurePolicy,
) -> Result<FailurePolicy, Fault> {
    let backoff_strategy = match SubscriptionBackoffStrategy::try_from(wire.backoff_strategy) {
        Ok(SubscriptionBackoffStrategy::Fixed) => Backoff::Fixed,
        Ok(SubscriptionBackoffStrategy::Exponential) => Backoff::Exponential,
        Err(_) => return Err(unknown("backoff strategy", wire.backoff_strategy)),
    };
    let poison_policy = match SubscriptionPoisonPolicy::try_from(wire.poison_policy) {
        Ok(SubscriptionPoisonPolicy::DeadLetter) => PoisonPolicy::DeadLetter,
        Ok(SubscriptionPoisonPolicy::Block) => PoisonPolicy::Block,
        Ok(SubscriptionPoisonPolicy::Drop) => PoisonPolicy::Drop,
        Err(_) => return Err(unknown("poison policy", wire.poison_policy)),
    };
    let dead_letter_topic = wire.dead_letter_topic.as_deref().filter(|name| !name.is_empty());
    Ok(FailurePolicy {
        max_redelivery_count: wire.max_redelivery_count,
        ack_timeout_ms: wire.ack_timeout_ms,
        base_redelivery_delay_ms: wire.base_redelivery_delay_ms,
        max_redelivery_delay_ms: wire.max_redelivery_delay_ms,
        backoff_strategy,
        dead_letter_topic: dead_letter_topic.map(TopicName::parse).transpose()?,
        poison_policy,
    })
}

/// Converts a failure policy to its protobuf form in the `danube_admin` API.
///
/// # Errors
/// [`Precondition`](danube_core::FaultKind::Precondition) for [`PoisonPolicy::None`], which that
/// API cannot express and which only non-reliable topics use.
pub fn to_admin_failure_policy(
    policy: &FailurePolicy,
) -> Result<danube_admin::SubscriptionFailurePolicy, Fault> {
    let poison_policy = match policy.poison_policy {
        PoisonPolicy::DeadLetter => SubscriptionPoisonPolicy::DeadLetter,
        PoisonPolicy::Block => SubscriptionPoisonPolicy::Block,
        PoisonPolicy::Drop => SubscriptionPoisonPolicy::Drop,
        PoisonPolicy::None => {
            return Err(Fault::precondition(
                "poison policy `none` is for NonReliable topics, whose subscriptions have no \
                 failure policy; set dead_letter, block or drop",
            ));
        }
    };
    let backoff_strategy = match policy.backoff_strategy {
        Backoff::Fixed => SubscriptionBackoffStrategy::Fixed,
        Backoff::Exponential => SubscriptionBackoffStrategy::Exponential,
    };
    Ok(danube_admin::SubscriptionFailurePolicy {
        max_redelivery_count: policy.max_redelivery_count,
        ack_timeout_ms: policy.ack_timeout_ms,
        base_redelivery_delay_ms: policy.base_redelivery_delay_ms,
        max_redelivery_delay_ms: policy.max_redelivery_delay_ms,
        backoff_strategy: backoff_strategy.into(),
        dead_letter_topic: policy.dead_letter_topic.as_ref().map(ToString::to_string),
        poison_policy: poison_policy.into(),
    })
}

/// Converts a failure policy to its `danube.control.v1` form, which `danube ctl` uses.
pub fn to_control_failure_policy(policy: &FailurePolicy) -> control::FailurePolicy {
    let backoff_strategy = match policy.backoff_strategy {
        Backoff::Fixed => "fixed",
        Backoff::Exponential => "exponential",
    };
    control::FailurePolicy {
        max_redelivery_count: policy.max_redelivery_count,
        ack_timeout_ms: policy.ack_timeout_ms,
        base_redelivery_delay_ms: policy.base_redelivery_delay_ms,
        max_redelivery_delay_ms: policy.max_redelivery_delay_ms,
        backoff_strategy: backoff_strategy.to_owned(),
        dead_letter_topic: policy.dead_letter_topic.as_ref().map(ToString::to_string),
        poison_policy: policy.poison_policy.as_str().to_owned(),
    }
}

/// Converts a failure policy from its `danube.control.v1` form.
///
/// # Errors
/// [`Invalid`](danube_core::FaultKind::Invalid) for an unknown backoff strategy or poison policy,
/// or an invalid topic name.
pub fn control_failure_policy(wire: &control::FailurePolicy) -> Result<FailurePolicy, Fault> {
    let unknown_value = |what: &str, word: &str| {
        Fault::invalid(format!("unknown {what} `{word}`; this version does not support it"))
    };
    let backoff_strategy = match wire.backoff_strategy.as_str() {
        "fixed" => Backoff::Fixed,
        "exponential" => Backoff::Exponential,
        other => return Err(unknown_value("backoff strategy", other)),
    };
    let policies =
        [PoisonPolicy::None, PoisonPolicy::DeadLetter, PoisonPolicy::Block, PoisonPolicy::Drop];
    let poison_policy = policies
        .into_iter()
        .find(|policy| policy.as_str() == wire.poison_policy)
        .ok_or_else(|| unknown_value("poison policy", &wire.poison_policy))?;
    Ok(FailurePolicy {
        max_redelivery_count: wire.max_redelivery_count,
        ack_timeout_ms: wire.ack_timeout_ms,
        base_redelivery_delay_ms: wire.base_redelivery_delay_ms,
        max_redelivery_delay_ms: wire.max_redelivery_delay_ms,
        backoff_strategy,
        dead_letter_topic: wire.dead_letter_topic.as_deref().map(TopicName::parse).transpose()?,
        poison_policy,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::{FaultKind, Intent};

    #[test]
    fn known_enum_numbers_round_trip_and_others_are_rejected() {
        for number in 0..4 {
            let kind = subscription_type(number).expect("known");
            assert_eq!(subscription_type_number(kind), number);
        }
        assert_eq!((delivery(0), delivery(1)), (Ok(Delivery::NonReliable), Ok(Delivery::Reliable)));
        for fault in [delivery(2).expect_err("2"), subscription_type(-1).expect_err("-1")] {
            assert_eq!(fault.kind, FaultKind::Invalid);
            assert!(fault.message.starts_with("unknown "), "{fault}");
        }
    }

    #[test]
    fn delivery_mode_parses_in_any_spelling() {
        for word in ["NonReliable", "non_reliable", "NON-RELIABLE"] {
            assert_eq!(parse_delivery(word), Ok(Delivery::NonReliable), "{word}");
        }
        for delivery in [Delivery::NonReliable, Delivery::Reliable] {
            assert_eq!(parse_delivery(delivery.as_str()), Ok(delivery));
        }
        assert_eq!(parse_delivery("fast").expect_err("unknown").kind, FaultKind::Invalid);
    }

    #[test]
    fn failure_policy_round_trips() {
        let jobs = TopicName::parse("/default/jobs").expect("well formed");
        for intent in [Intent::EventStream, Intent::TaskQueue, Intent::AuditLog] {
            let policy = intent.expand(&jobs).failure_policy(&jobs).expect("reliable");
            let wire = to_admin_failure_policy(&policy).expect("the admin API can express it");
            assert_eq!(failure_policy(&wire), Ok(policy.clone()));
            let wire = to_control_failure_policy(&policy);
            assert_eq!(wire.poison_policy, policy.poison_policy.as_str());
            assert_eq!(control_failure_policy(&wire), Ok(policy));
        }
    }

    #[test]
    fn an_invalid_failure_policy_is_rejected() {
        let wire = danube_admin::SubscriptionFailurePolicy::default();
        // Some tools send an empty name to mean that there is none.
        let empty = danube_admin::SubscriptionFailurePolicy {
            dead_letter_topic: Some(String::new()),
            ..wire.clone()
        };
        assert_eq!(failure_policy(&empty).expect("readable").dead_letter_topic, None);
        for bad in [
            danube_admin::SubscriptionFailurePolicy { poison_policy: 9, ..wire.clone() },
            danube_admin::SubscriptionFailurePolicy { backoff_strategy: 9, ..wire.clone() },
            danube_admin::SubscriptionFailurePolicy {
                dead_letter_topic: Some("jobs".to_owned()),
                ..wire
            },
        ] {
            assert_eq!(failure_policy(&bad).expect_err("bad").kind, FaultKind::Invalid);
        }
        let none = FailurePolicy { poison_policy: PoisonPolicy::None, ..FailurePolicy::default() };
        assert!(to_admin_failure_policy(&none).is_err());
    }
}
