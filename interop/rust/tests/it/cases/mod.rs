//! Failure scenarios that users have reported for other brokers, tested with the upstream client
//! where it can express them. The table shows where each scenario is tested against the binary.
//! `crates/core/src/delivery/tests` tests the delivery engine in isolation.
//!
//! | Scenario | Tests |
//! |---|---|
//! | Late ack | `late_ack` |
//! | Consumer crash, also with KeyShared | `dying_consumers` |
//! | Delivery count survives a restart | `attempts` |
//! | Exact number of deliveries | `attempts`, `../poison.rs` |
//! | Exact redelivery delays | Engine only, because the test must control the clock |
//! | Waiting in the client's buffer | `buffered` |
//! | Failed dead-letter write | `crates/danube/tests/it/cases/failing_copy.rs` |
//! | Interrupted and repeated replay | `crates/danube/tests/it/tools/replay.rs` |
//! | A nacked or blocked message holds back its key | `../key_shared.rs` |
//! | Failover subscription | `failover`, `../active_consumer.rs` |
//! | Seek with messages in flight | `crates/danube/tests/it/tools/seek.rs` |
//! | Ack holes across a restart | `ack_holes`, `crates/danube/tests/it/cases/late_acks.rs` |
//! | Peek has no side effects | `crates/danube/tests/it/tools/peek.rs` |
//! | A lost lease stays lost | `crates/broker/src/tests/reliable.rs`; this client has no leases |

mod ack_holes;
mod attempts;
mod buffered;
mod child_consumer;
mod dying_consumers;
mod failover;
mod late_ack;

use crate::broker::Broker;

const TOPIC: &str = "/default/cases";
const DEAD_LETTERS: &str = "/default/cases-dlq";
const SUB: &str = "s";

/// Starts a broker with a task queue. `policy` holds flags that override the failure policy.
async fn task_queue(policy: &str) -> Broker {
    let broker = Broker::start().await;
    broker.ctl(&format!("topics create {TOPIC} --intent task_queue")).await;
    broker.ctl(&format!("topics set-failure-policy {TOPIC} -s {SUB} {policy}")).await;
    broker
}
