//! Tests a subscription whose namespace exceeds its share of memory.

use super::script::engine_after;
use crate::delivery::{StateLimit, WaitReason};
use crate::ids::{Offset, Tick};

const POLICY: &str = "5,30000,1000,60000,block window=100 lookahead=200";

#[test]
fn new_messages_wait_until_earlier_ones_are_finished() {
    let keys: Vec<String> = (0..40).map(|key| format!("k{key}")).collect();
    for kind in ["shared", "exclusive", "keyshared"] {
        let setup = format!("{kind} {POLICY}\nlimit;join a;publish {}", keys.join(" "));
        let after = |commands: &str| engine_after(&format!("{setup};{commands}"));
        let in_flight = |commands: &str| after(commands).stats(Tick(0)).in_flight;
        assert_eq!(in_flight("stats"), 16);
        assert_eq!(after("stats").wait_reason(Tick(0)), WaitReason::StateLimited);
        assert_eq!(in_flight("nack 0..16"), 0, "a failure makes no room");
        assert_eq!(in_flight("nack 0..16;+2s"), 16, "redeliveries go on");
        assert_eq!(in_flight("nack 0..15;ack 15"), u64::from(kind != "exclusive"));
        assert_eq!(in_flight("nack 0..15;ack 15;+2s"), 16);
        assert_eq!(after("ack 0..40").wait_reason(Tick(0)), WaitReason::Drained);
        assert_eq!(in_flight("unlimit"), 40);
    }
}

#[test]
fn messages_that_have_state_are_read_again() {
    let setup = format!("shared {POLICY}\njoin a;publish m*40");
    let in_flight =
        |commands: &str| engine_after(&format!("{setup};{commands}")).stats(Tick(0)).in_flight;
    assert_eq!(in_flight("nack 0..30;limit;restart;join a;+2s"), 30);
    assert_eq!(in_flight("park 0;limit;publish m"), 39);
    assert_eq!(in_flight("park 0;limit;publish m;resume 0"), 40);
}

#[test]
fn far_past_the_share_a_subscription_with_many_lasting_records_reads_no_further() {
    let limits = [300, 301, 400, 401].map(|bytes| StateLimit::of(bytes, 300));
    assert_eq!(limits, [StateLimit::None, StateLimit::Slow, StateLimit::Slow, StateLimit::Stop]);

    // Every second task is parked, so each of the others leaves an acknowledged range.
    let after = |ranges: u64, commands: &str| {
        let settle = |pair: u64| format!("publish m*2;park {};ack {};", 2 * pair, 2 * pair + 1);
        let history: String = (0..ranges).map(settle).collect();
        engine_after(&format!("shared {POLICY}\njoin a;{history}{commands}"))
    };
    let in_flight = |ranges, commands| after(ranges, commands).stats(Tick(0)).in_flight;
    assert_eq!(in_flight(256, "limit;publish m"), 1);
    assert_eq!(in_flight(255, "limit-far;publish m"), 1);
    assert_eq!(in_flight(256, "limit-far;publish m"), 0);
    assert_eq!(after(256, "limit-far;publish m").wait_reason(Tick(0)), WaitReason::StateLimited);
    assert_eq!(in_flight(256, "limit-far;publish m;resume 0"), 1, "parked tasks go on");
    assert_eq!(in_flight(256, "limit-far;publish m;limit"), 1);
}

#[test]
fn the_reason_of_a_failure_is_shortened() {
    let reason = "x".repeat(1_000);
    let engine = engine_after(&format!("shared {POLICY}\njoin a;publish m;limit;nack 0 {reason}"));
    assert_eq!(engine.progress().attempts(Offset(0)).unwrap().reason, reason[..128]);
}

#[test]
fn a_key_counts_once_until_its_last_message_is_finished() {
    let long = "k".repeat(1_001);
    let key_bytes = |kind: &str, commands: &str| {
        engine_after(&format!("{kind} {POLICY}\njoin a;{commands}")).key_bytes()
    };
    let short_bytes = key_bytes("keyshared", "publish k");
    assert_eq!(key_bytes("keyshared", &format!("publish {long}*2")), short_bytes + 1_000);
    assert_eq!(key_bytes("keyshared", &format!("publish {long}*2 k;ack 0;ack 1")), short_bytes);
    assert_eq!(key_bytes("keyshared", "publish k;ack 0"), 0);
    assert_eq!(key_bytes("shared", &format!("publish {long}")), 0);
}
