//! Tests that the open questions and withdrawn deferred tasks of an earlier release are preserved,
//! in its data directory and in its backup.
//!
//! `compat/data/workflows_app.py` has their handlers. The tests play the worker over HTTP, and
//! `python/tests/test_stored_steps.py` runs the handlers themselves, with their strict steps and
//! patches.

use crate::archive::{Archive, describe, pull, succeeds};
use crate::harness::Node;
use crate::sessions::{assert_deferred, finish};

#[test]
fn the_data_of_aa9f8e8f_opens() {
    let archive = Archive::unpack("aa9f8e8f", "workflows");
    let mut node = archive.start("data", &[]);
    archive.assert_unchanged(&node, &[]);
    node.kill();
    node.restart();
    assert_work_continues(&node);
}

#[test]
fn the_backup_of_aa9f8e8f_is_restored() {
    let archive = Archive::unpack("aa9f8e8f", "workflows");
    let node = archive.restore_backup();
    archive.assert_unchanged(&node, &[]);
    assert_work_continues(&node);
}

pub fn assert_work_continues(node: &Node) {
    assert_questions_can_be_answered(node);
    assert_withdrawal_holds(node);
}

fn assert_questions_can_be_answered(node: &Node) {
    let answered = pull(node, "claims");
    assert_eq!(answered["id"], "/default/claims@3");
    finish(node, &answered, &[]);

    for (offset, name) in ["before the patch", "patch is false", "patch is true"].iter().enumerate()
    {
        let id = format!("/default/claims@{offset}");
        let question = describe(node, &id)["questions"][0].take();
        assert_eq!(question["text"], format!("Pay {name}?"));
        let signal = question["signal"].as_str().expect("a name");
        succeeds(node, &format!("tasks signal {id} {signal} yes"));
        let resumed = pull(node, "claims");
        assert_eq!(resumed["id"], id);
        finish(node, &resumed, &[]);
    }
}

/// Both purchases have deferred a refund, and the second has withdrawn it.
fn assert_withdrawal_holds(node: &Node) {
    succeeds(node, "tasks cancel /default/purchases@1");
    succeeds(node, "tasks cancel /default/purchases@0");
    assert_eq!(assert_deferred(node, "refunds", "/default/purchases@0", "cancelled"), r#""paid""#);
    succeeds(node, "tasks submit /default/refunds -m last");
    assert_eq!(pull(node, "refunds")["text"], "last", "no other deferred task was published");
}
