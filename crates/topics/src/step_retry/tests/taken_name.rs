//! Tests of the signals of a retry that takes its name back.

use super::*;
use danube_wire::session::signal_hash;

#[test]
fn a_waiting_signal_that_the_later_task_has_taken_is_dropped() {
    let ids = ["skipped", "taken", "resent", "other", "resent", ""];
    let mut log = workflow(&format!("{}wait m", "signal m, ".repeat(ids.len())));
    for (step, id) in log.iter_mut().zip(ids) {
        id.clone_into(&mut step.entry.id);
    }
    log[ids.len()].entry.value = br#"{"signal": "m", "number": 2}"#.to_vec();
    let taken = log[..3].iter().filter_map(|step| signal_hash(&step.entry)).collect();
    let later = LaterTask { id: "/a/b@4".parse().unwrap(), taken };
    let cut = Cut::decide(&log, &options(""), Ending::DeadLettered).unwrap().after(Some(later));
    assert_eq!(
        cut.report(&log).warnings,
        [
            "the signals of the later task `/a/b@4` do not move to the retry",
            "drops the waiting signals whose ids `/a/b@4` has taken: `resent`",
            "keeps 3 waiting signals, although `/a/b@4` may have handled repeats",
        ]
    );
    let head = LogHead { last: Offset(7), len: log.len() as u32 };
    cut.apply(&mut log, head, Offset(5), RetryWait { from: WallMs(1), until: WallMs(2) });
    let signals = log.iter().filter(|step| step.entry.kind == "signal");
    let kept = Vec::from_iter(signals.map(|step| step.entry.id.as_str()));
    assert_eq!(kept, ["skipped", "taken", "other", ""]);
}
