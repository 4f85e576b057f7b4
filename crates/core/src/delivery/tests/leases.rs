//! Tests of leases: an ack, nack or extension that names a delivery attempt is accepted only while
//! that attempt is current.

use super::script::check;
use expect_test::expect;

/// An extension counts from the time of the request, and an expired lease cannot be revived.
#[test]
fn an_expired_lease_cannot_be_revived() {
    check(
        "shared 5,2000,100,1000,dlq
        join a
        join b room=0
        publish t
        +1500ms
        claim a 0#1 extend=2000
        +1900ms
        why
        join b
        +300ms
        claim a 0#1 extend=2000
        claim a 0#1 nack
        claim a 0#1 ack
        stats
        claim b 0#2 ack
        claim b 0#2 ack
        why",
        expect![[r#"
            join a                 |
            join b room=0          |
            publish t              | a<-0#1
            +1500ms                |
            claim a 0#1 extend=2000 | Extended { for_ms: 2000 }
            +1900ms                |
            why                    | offset 0 is in flight to consumer `1`; its ack timeout expires in 0.1 s
            join b                 |
            +300ms                 | 3.500s:failed:0#1(ack timeout) 3.600s:b<-0#2
            claim a 0#1 extend=2000 | Stale
            claim a 0#1 nack       | Stale
            claim a 0#1 ack        | Stale
            stats                  | backlog=1 in_flight=1 consumers=2 attached=2
            claim b 0#2 ack        | done:0 Applied
            claim b 0#2 ack        | Stale
            why                    | drained: every message is finished
        "#]],
    );
}

/// Each lease extension is capped, and so is the total lease time.
#[test]
fn extensions_are_capped_individually_and_in_total() {
    check(
        "shared 5,2000,100,1000,dlq lease=5000 total=12000
        join a
        publish t
        +1s
        claim a 0#1 extend=60000
        +4s
        claim a 0#1 extend=60000
        +4s
        claim a 0#1 extend=60000
        +2900ms
        claim a 0#1 extend=60000
        +100ms
        claim a 0#1 extend=60000
        +1s
        claim a 0#2 extend=100
        +100ms",
        expect![[r#"
            join a                 |
            publish t              | a<-0#1
            +1s                    |
            claim a 0#1 extend=60000 | Extended { for_ms: 5000 }
            +4s                    |
            claim a 0#1 extend=60000 | Extended { for_ms: 5000 }
            +4s                    |
            claim a 0#1 extend=60000 | Extended { for_ms: 3000 }
            +2900ms                |
            claim a 0#1 extend=60000 | Extended { for_ms: 100 }
            +100ms                 | 12.000s:failed:0#1(ack timeout)
            claim a 0#1 extend=60000 | Stale
            +1s                    | 12.100s:a<-0#2
            claim a 0#2 extend=100 | Extended { for_ms: 100 }
            +100ms                 | 13.100s:failed:0#2(ack timeout)
        "#]],
    );
}

/// A lease expires by the clock, even if the extension is handled before the deadline event.
#[test]
fn an_extension_at_the_expiry_time_is_rejected() {
    check(
        "shared 5,2000,100,1000,dlq
        join a
        publish t
        sleep 2000
        claim a 0#1 extend=5000
        +0s",
        expect![[r#"
            join a                 |
            publish t              | a<-0#1
            sleep 2000             |
            claim a 0#1 extend=5000 | Stale
            +0s                    | 2.000s:failed:0#1(ack timeout)
        "#]],
    );
}

/// Extending by 0 releases the message without counting the attempt. The previous consumer cannot
/// ack the next delivery, although it has the same attempt number.
#[test]
fn a_release_uses_no_attempt() {
    check(
        "shared 0,2000,100,1000,drop
        join a
        join b
        publish t
        claim a 0#1 extend=0
        claim a 0#1 ack
        claim b 0#1 ack",
        expect![[r#"
            join a                 |
            join b                 |
            publish t              | a<-0#1
            claim a 0#1 extend=0   | b<-0#1 Applied
            claim a 0#1 ack        | Stale
            claim b 0#1 ack        | done:0 Applied
        "#]],
    );
}

/// A seek resets the attempt numbers and invalidates earlier attempt ids.
#[test]
fn a_seek_invalidates_earlier_attempt_ids() {
    check(
        "exclusive
        join a
        publish m*2
        claim a 0#1 nack
        seek 0
        claim a 0#1 ack epoch=0
        claim a 1#1 extend=5000 epoch=0
        claim a 1#1 nack epoch=0
        claim a 0#1 ack
        claim a 1#1 ack",
        expect![[r#"
            join a                 |
            publish m*2            | a<-0#1 a<-1#1
            claim a 0#1 nack       | failed:0#1 Applied
            seek 0                 | recall scope(seek=0) moved:0 scope(seek=0) a<-0#1 a<-1#1
            claim a 0#1 ack epoch=0 | Stale
            claim a 1#1 extend=5000 epoch=0 | Stale
            claim a 1#1 nack epoch=0 | Stale
            claim a 0#1 ack        | done:0 Applied
            claim a 1#1 ack        | done:1 Applied
        "#]],
    );
}

/// A client's ack, nack or extension is accepted even if it arrives before the broker reports that
/// the message left the send queue.
#[test]
fn a_response_may_arrive_before_the_drain() {
    check(
        "shared 5,2000,100,1000,dlq
        join a room=5
        publish m*3
        claim a 0#1 ack
        claim a 1#1 extend=3000
        claim a 2#1 nack
        claim b 1#1 ack
        drain a 3
        stats
        +2900ms
        +100ms",
        expect![[r#"
            join a room=5          |
            publish m*3            | a<-0#1 a<-1#1 a<-2#1
            claim a 0#1 ack        | void:a<-0 done:0 Applied
            claim a 1#1 extend=3000 | Extended { for_ms: 3000 }
            claim a 2#1 nack       | void:a<-2 failed:2#1 Applied
            claim b 1#1 ack        | Stale
            drain a 3              |
            stats                  | backlog=2 in_flight=1 waiting=1 consumers=1 attached=1
            +2900ms                | 0.100s:a<-2#2
            +100ms                 | 3.000s:failed:1#1(ack timeout)
        "#]],
    );
}

/// A client that sends no attempt id can still extend the lease of an in-flight message.
#[test]
fn an_extension_without_an_attempt_id_applies_to_the_current_delivery() {
    check(
        "shared 5,2000,100,1000,dlq
        join a
        publish m
        extend 0 3000
        extend 7 3000
        +3s
        extend 0 3000",
        expect![[r#"
            join a                 |
            publish m              | a<-0#1
            extend 0 3000          | Extended { for_ms: 3000 }
            extend 7 3000          | Stale
            +3s                    | 3.000s:failed:0#1(ack timeout)
            extend 0 3000          | Stale
        "#]],
    );
}

#[test]
fn a_permanent_failure_outlasts_a_restart_but_not_a_seek() {
    check(
        "shared 5,2000,100,1000,block
        join a
        publish t
        claim b 0#1 reject
        claim a 0#1 reject
        restart
        join a
        +60s
        stats
        seek 0
        claim a 0#1 nack
        stats",
        expect![[r#"
            join a                 |
            publish t              | a<-0#1
            claim b 0#1 reject     | Stale
            claim a 0#1 reject     | Rejected(Offset(0)) blocked:0#1 Applied
            restart                |
            join a                 |
            +60s                   |
            stats                  | backlog=1 blocked=1 consumers=1 attached=1
            seek 0                 | scope(seek=0) moved:0 scope(seek=0) a<-0#1
            claim a 0#1 nack       | failed:0#1 Applied
            stats                  | backlog=1 waiting=1 consumers=1 attached=1
        "#]],
    );
}
