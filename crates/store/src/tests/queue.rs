//! Unit tests of the work queue. `tests/queue.rs` tests it under many thread interleavings.

use crate::shared::queue::{Queue, Refused};
use std::time::Duration;

#[test]
fn queue_is_bounded_by_count_and_bytes_and_drains_in_order() {
    let queue = Queue::new(3, 10);
    assert_eq!(queue.push('a', 4), Ok(()));
    assert_eq!(queue.push('b', 7), Err((Refused::Full, 'b')));
    assert_eq!(queue.push('b', 6), Ok(()));
    assert_eq!(queue.push('c', 0), Ok(()));
    assert_eq!(queue.push('d', 0), Err((Refused::Full, 'd')));
    assert_eq!(queue.push_always('e'), Ok(()));
    assert_eq!(queue.load(), (4, 10));
    assert_eq!(queue.drain(5), Some(vec!['a']));
    assert_eq!(queue.drain(1), Some(vec!['b']), "at least one");
    queue.close();
    assert_eq!(queue.push('f', 0), Err((Refused::Closed, 'f')));
    assert_eq!(queue.push_always('g'), Ok(()), "the consumer is still draining");
    assert_eq!(queue.drain(9), Some(vec!['c', 'e', 'g']));
    assert_eq!(queue.drain(9), None);
    assert_eq!(queue.push_always('h'), Err('h'), "the consumer has exited");
}

#[test]
fn linger_is_skipped_for_a_single_item_and_ends_when_the_batch_is_full() {
    // The test would hang if a drain waited for this linger time.
    let forever = Duration::from_secs(1_000_000);
    let queue = Queue::new(9, 100);
    assert_eq!(queue.push('a', 1), Ok(()));
    assert_eq!(queue.drain_with(10, forever), Some(vec!['a']));
    assert_eq!((queue.push('b', 1), queue.push('c', 1)), (Ok(()), Ok(())));
    std::thread::scope(|scope| {
        let drained = scope.spawn(|| queue.drain_with(10, forever));
        assert_eq!(queue.push('d', 8), Ok(()));
        assert_eq!(drained.join().expect("joins"), Some(vec!['b', 'c', 'd']));
    });
    assert_eq!((queue.push('e', 1), queue.push('f', 1)), (Ok(()), Ok(())));
    queue.close();
    assert_eq!(
        queue.drain_with(10, forever),
        Some(vec!['e', 'f']),
        "a closed queue does not linger"
    );
}
