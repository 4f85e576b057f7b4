//! Tests that messages waiting for redelivery hold up only their own key, and that gaps in the log
//! hold up nothing.

use super::script::check;
use expect_test::expect;

#[test]
fn delayed_messages_do_not_count_against_the_window() {
    check(
        "shared 5,30000,1000,60000,block window=2 lookahead=4
        join a
        publish m*9
        nack 0..8 delay=60000
        ack 8
        why
        stats
        publish m
        ack 9
        +60s",
        expect![[r#"
            join a                 |
            publish m*9            | a<-0#1 a<-1#1
            nack 0..8 delay=60000  | failed:0#1 a<-2#1 failed:1#1 a<-3#1 failed:2#1 evict:2 a<-4#1 failed:3#1 evict:3 a<-5#1 failed:4#1 evict:4 a<-6#1 failed:5#1 evict:5 a<-7#1 failed:6#1 evict:6 a<-8#1 failed:7#1 evict:7
            ack 8                  | done:8
            why                    | offset 0 will be redelivered in 60.0 s
            stats                  | backlog=8 waiting=8 consumers=1 attached=1
            publish m              | a<-9#1
            ack 9                  | done:9
            +60s                   | 60.000s:a<-0#2 60.000s:a<-1#2
        "#]],
    );
}

#[test]
fn a_window_of_one_preserves_order_across_retries() {
    check(
        "exclusive 5,30000,1000,60000,block window=1 lookahead=4
        join a
        publish m*3
        nack 0 delay=5000
        why
        +5s
        ack 0
        ack 1",
        expect![[r#"
            join a                 |
            publish m*3            | a<-0#1
            nack 0 delay=5000      | failed:0#1
            why                    | offset 0 will be redelivered in 5.0 s
            +5s                    | 5.000s:a<-0#2
            ack 0                  | done:0 a<-1#1
            ack 1                  | done:1 a<-2#1
        "#]],
    );
}

#[test]
fn beyond_their_limit_delayed_messages_fill_the_window() {
    check(
        "shared 5,30000,1000,60000,block window=2 lookahead=4 delayed=3
        join a
        publish m*9
        nack 0..4 delay=60000
        why
        nack 4 delay=60000
        why
        ack 0
        +60s",
        expect![[r#"
            join a                 |
            publish m*9            | a<-0#1 a<-1#1
            nack 0..4 delay=60000  | failed:0#1 a<-2#1 failed:1#1 a<-3#1 failed:2#1 evict:2 a<-4#1 failed:3#1 evict:3
            why                    | more than 3 messages have failed and wait for redelivery: delivery resumes when some of them are due or acknowledged
            nack 4 delay=60000     | failed:4#1 evict:4
            why                    | more than 3 messages have failed and wait for redelivery: delivery resumes when some of them are due or acknowledged
            ack 0                  | done:0 a<-5#1
            +60s                   | 30.000s:failed:5#1(ack timeout) 30.000s:evict:5 31.000s:a<-6#1 31.000s:read:5..6 60.000s:a<-1#2
        "#]],
    );
}

#[test]
fn a_delayed_message_holds_its_key_and_no_other() {
    check(
        "keyshared 5,30000,1000,60000,block window=1
        join a
        publish k1 k2 k3 k1 k2 k3 k4
        nack 0 delay=5000
        nack 1 delay=5000
        nack 2 delay=5000
        ack 6
        why
        +5s
        ack 0
        ack 3",
        expect![[r#"
            join a                 |
            publish k1 k2 k3 k1 k2 k3 k4 | a<-0#1
            nack 0 delay=5000      | failed:0#1 a<-1#1
            nack 1 delay=5000      | failed:1#1 evict:1 a<-2#1
            nack 2 delay=5000      | failed:2#1 evict:2 a<-6#1
            ack 6                  | done:6
            why                    | offset 0 will be redelivered in 5.0 s
            +5s                    | 5.000s:a<-0#2
            ack 0                  | done:0 a<-3#1 read:1..3
            ack 3                  | done:3 a<-1#2
        "#]],
    );
}

/// Delivery of other messages continues while the evicted bodies of redeliveries are reloaded. The
/// redeliveries keep their log order.
#[test]
fn delivery_continues_while_evicted_redeliveries_are_reloaded() {
    check(
        "shared 5,30000,1000,60000,block window=1
        join a
        publish m*4
        nack 0..4 delay=5000
        publish m*3
        hold
        +5s
        ack 4
        ack 0
        answer
        ack 5 1 2 3 6
        why",
        expect![[r#"
            join a                 |
            publish m*4            | a<-0#1
            nack 0..4 delay=5000   | failed:0#1 a<-1#1 failed:1#1 evict:1 a<-2#1 failed:2#1 evict:2 a<-3#1 failed:3#1 evict:3
            publish m*3            | a<-4#1
            hold                   |
            +5s                    |
            ack 4                  | done:4 a<-0#2
            ack 0                  | done:0 a<-5#1 read:1..4
            answer                 |
            ack 5 1 2 3 6          | done:5 a<-1#2 done:1 a<-2#2 done:2 a<-3#2 done:3 a<-6#1 done:6
            why                    | drained: every message is finished
        "#]],
    );
}

#[test]
fn a_policy_change_applies_to_evicted_delayed_messages() {
    check(
        "shared 5,30000,1000,60000,block window=1
        join a
        publish m*3
        nack 0..3 delay=5000
        policy 0,30000,1000,60000,dlq
        dead ok 0
        dead ok 1
        dead ok 2
        why",
        expect![[r#"
            join a                 |
            publish m*3            | a<-0#1
            nack 0..3 delay=5000   | failed:0#1 a<-1#1 failed:1#1 evict:1 a<-2#1 failed:2#1 evict:2
            policy 0,30000,1000,60000,dlq | DLQ:0#1 read:1..3 DLQ:1#1 DLQ:2#1
            dead ok 0              | ended:0(DeadLettered) done:0
            dead ok 1              | ended:1(DeadLettered) done:1
            dead ok 2              | ended:2(DeadLettered) done:2
            why                    | drained: every message is finished
        "#]],
    );
}

#[test]
fn a_policy_change_writes_dead_letters_in_order_whichever_bodies_are_cached() {
    check(
        "shared 5,30000,1000,60000,block window=1
        join a
        publish m*6
        nack 0..2 delay=5000
        ack 2
        nack 3 delay=5000
        ack 4
        ack 0
        nack 5 delay=5000
        hold
        policy 0,30000,1000,60000,dlq
        answer",
        expect![[r#"
            join a                 |
            publish m*6            | a<-0#1
            nack 0..2 delay=5000   | failed:0#1 a<-1#1 failed:1#1 evict:1 a<-2#1
            ack 2                  | done:2 a<-3#1
            nack 3 delay=5000      | failed:3#1 evict:3 a<-4#1
            ack 4                  | done:4 a<-5#1
            ack 0                  | done:0
            nack 5 delay=5000      | failed:5#1 evict:5
            hold                   |
            policy 0,30000,1000,60000,dlq | read:1..2
            answer                 | DLQ:1#1 read:3..4 DLQ:3#1 read:5..6 DLQ:5#1
        "#]],
    );
}

#[test]
fn restored_delays_do_not_hold_up_other_messages() {
    check(
        "shared 5,30000,1000,60000,block window=1 lookahead=2
        join a
        publish m*5
        nack 0..4 delay=5000
        restart
        join a
        ack 4
        +5s
        ack 0..4
        why",
        expect![[r#"
            join a                 |
            publish m*5            | a<-0#1
            nack 0..4 delay=5000   | failed:0#1 a<-1#1 failed:1#1 evict:1 a<-2#1 failed:2#1 evict:2 a<-3#1 failed:3#1 evict:3 a<-4#1
            restart                |
            join a                 | evict:1 evict:2 evict:3 a<-4#1
            ack 4                  | done:4
            +5s                    | 5.000s:a<-0#2
            ack 0..4               | done:0 read:1..4 a<-1#2 done:1 a<-2#2 done:2 a<-3#2 done:3
            why                    | drained: every message is finished
        "#]],
    );
}

/// Offsets lost in a power failure do not count as backlog, before or after a seek. The journal
/// marks them as skipped in the record that acks the next message.
#[test]
fn lost_offsets_are_not_backlog() {
    check(
        "exclusive
        publish m*2
        promised 1000
        promised 0
        publish m*2
        stats
        join a
        ack 0..2
        seek 1
        stats
        ack 1 1003 1002
        restart
        why",
        expect![[r#"
            publish m*2            |
            promised 1000          |
            promised 0             |
            publish m*2            |
            stats                  | backlog=4
            join a                 | a<-0#1 a<-1#1 a<-1002#1 a<-1003#1
            ack 0..2               | done:0 done:1
            seek 1                 | recall scope(seek=1) moved:1 scope(seek=1) a<-1#1 a<-1002#1 a<-1003#1
            stats                  | backlog=3 in_flight=3 consumers=1 attached=1
            ack 1 1003 1002        | done:1 done:1003 done:2..1003
            restart                |
            why                    | drained: every message is finished
        "#]],
    );
}
