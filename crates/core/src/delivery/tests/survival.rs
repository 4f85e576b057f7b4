//! Tests of the state that survives a broker crash: attempt counts, redelivery delays and blocked
//! messages.

use super::script::{check, engine_after};
use crate::delivery::STANDBY_DEATHS_MAX;
use crate::ids::Tick;
use expect_test::expect;

/// A crash of the broker counts against each delivery, except the first, which is not journaled,
/// and the last.
#[test]
fn a_crash_of_the_broker_does_not_use_up_the_last_attempt() {
    check(
        "shared 1,30000,100,1000,dlq
        join a; publish p
        restart; join a; restart; join a; restart; join a; nack 0",
        expect![[r#"
            join a                 |
            publish p              | a<-0#1
            restart                |
            join a                 | a<-0#1
            restart                |
            join a                 | a<-0#2 Suspected(Offset(0), Suspicion { deaths: 0, standby_deaths: 1, isolation: None, is_standby: false })
            restart                |
            join a                 | a<-0#2 Suspected(Offset(0), Suspicion { deaths: 0, standby_deaths: 2, isolation: None, is_standby: false })
            nack 0                 | failed:0#2 DLQ:0#2
        "#]],
    );
}

#[test]
fn a_message_that_keeps_crashing_consumer_and_broker_is_dead_lettered() {
    // The first delivery is not journaled, so its crash does not count.
    let crashes_max = usize::from(STANDBY_DEATHS_MAX) + 1;
    for (crashes, dead_letters) in [(crashes_max, 0), (crashes_max + 1, 1)] {
        let crashes = "; restart; join a".repeat(crashes);
        let engine = engine_after(&format!("shared 0,30000,0,0,dlq\njoin a; publish p{crashes}"));
        assert_eq!(engine.stats(Tick(0)).dead_lettering, dead_letters);
    }
}

#[test]
fn a_clean_stop_uses_no_attempt_and_accepts_a_late_settlement() {
    check(
        "shared 5,30000,0,0,block all
        join a; publish m*3; nack 0..3
        stopping; stopping; ack 1; nack 2; stopping; restart; join a",
        expect![[r#"
            join a                 |
            publish m*3            | a<-0#1 a<-1#1 a<-2#1
            nack 0..3              | failed:0#1 a<-0#2 sent:0#2 failed:1#1 a<-1#2 sent:1#2 failed:2#1 a<-2#2 sent:2#2
            stopping               | sent:0#1 sent:1#1 sent:2#1
            stopping               |
            ack 1                  | done:1
            nack 2                 | failed:2#2 a<-2#3 sent:2#3
            stopping               | sent:2#2
            restart                |
            join a                 | a<-0#2 a<-2#3 sent:0#2 sent:2#3
        "#]],
    );
}

/// A delivery is journaled if the message may have been in flight before the restart, but not if it
/// is new.
#[test]
fn a_first_delivery_is_journaled_only_if_it_may_be_a_repeat() {
    check(
        "shared 5,30000,1000,60000,block window=2 lookahead=3 all
        join a
        publish m*6
        ack 1
        restart
        join a
        ack 0 2 3 4 5",
        expect![[r#"
            join a                 |
            publish m*6            | a<-0#1 a<-1#1
            ack 1                  | done:1 a<-2#1
            restart                |
            join a                 | a<-0#1 a<-2#1 sent:0#1 sent:2#1
            ack 0 2 3 4 5          | done:0 a<-3#1 sent:3#1 done:2 a<-4#1 done:3 a<-5#1 done:4 done:5
        "#]],
    );
}

/// A redelivery delay starts again in full after a restart, unless the redelivery has already
/// begun.
#[test]
fn redelivery_delays_survive_a_restart() {
    check(
        "shared 5,30000,1000,60000,block all
        join a
        publish m*2
        nack 0 delay=8000; nack 1 delay=2000
        +3s
        restart
        +5s
        join a
        +3s
        restart
        join a
        +8s",
        expect![[r#"
            join a                 |
            publish m*2            | a<-0#1 a<-1#1
            nack 0 delay=8000      | failed:0#1 delay:0=8000ms
            nack 1 delay=2000      | failed:1#1 delay:1=2000ms
            +3s                    | 2.000s:a<-1#2 2.000s:sent:1#2
            restart                |
            +5s                    |
            join a                 | a<-1#3 sent:1#3
            +3s                    |
            restart                |
            join a                 | a<-1#4 sent:1#4
            +8s                    | 19.000s:a<-0#2 19.000s:sent:0#2
        "#]],
    );
}

/// A delivery that ended because its consumer closed gracefully does not count as an attempt, even
/// after a broker restart.
#[test]
fn a_clean_close_is_not_counted_after_a_restart() {
    check(
        "shared 5,30000,0,0,block all
        join a
        publish m
        nack 0
        close a
        restart
        join a
        close a
        restart
        join a",
        expect![[r#"
            join a                 |
            publish m              | a<-0#1
            nack 0                 | failed:0#1 a<-0#2 sent:0#2
            close a                | sent:0#1
            restart                |
            join a                 | a<-0#2 sent:0#2
            close a                | sent:0#1
            restart                |
            join a                 | a<-0#2 sent:0#2
        "#]],
    );
}

/// A client that holds a message when the broker crashes can still ack it before it is redelivered.
#[test]
fn an_ack_counts_after_a_restart_before_the_message_is_read_again() {
    check(
        "shared 5,30000,1000,60000,block window=2
        join a
        publish m*8
        restart
        ack 1
        restart
        ack 3
        ack 1
        join b
        ack 0
        seek 0
        restart
        seek 0
        ack 0
        ack 7
        why",
        expect![[r#"
            join a                 |
            publish m*8            | a<-0#1 a<-1#1
            restart                |
            ack 1                  | done:1
            restart                |
            ack 3                  | done:3
            ack 1                  |
            join b                 | b<-0#1 b<-2#1
            ack 0                  | done:0 b<-4#1
            seek 0                 | recall scope(seek=0) moved:0 scope(seek=0) b<-0#1 b<-1#1
            restart                |
            seek 0                 | moved:0 scope(seek=0)
            ack 0                  |
            ack 7                  |
            why                    | no consumer has an open stream
        "#]],
    );
}
