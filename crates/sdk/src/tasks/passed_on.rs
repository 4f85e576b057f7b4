//! Removes the attributes that a handler has copied from its own task to a subtask, but that apply
//! only to the parent.

use danube_core::task::attribute;
use std::collections::BTreeMap;

/// The attributes that describe one task's own state and history.
const STATE: [&str; 12] = [
    attribute::PARENT,
    attribute::ANCESTORS,
    attribute::CHECKPOINT,
    attribute::ANSWER,
    attribute::STEPS,
    "x-danube-replayed-from-dlq",
    "x-danube-replayed-subscription",
    "x-original-idempotency-key",
    "x-replayed-from",
    "x-replay-count",
    "x-reply-as-result",
    danube_core::task::REPLY_FROM,
];
/// The two attributes that mark a task as the request of a request-reply call. Either one alone is
/// an ordinary application attribute.
const REPLY_ADDRESS: [&str; 2] = [attribute::REPLY_TO, attribute::CORRELATION_ID];
/// The attributes with a task's delivery and expiry times, which a handler may copy to a subtask by
/// accident or on purpose. The deduplication key is never removed: it keeps a retried parent from
/// submitting its subtask twice.
const TIMES: [&str; 2] = [attribute::DELIVER_AT, attribute::EXPIRES_AT];

/// Removes from `child` the state attributes that were copied from `parent`. Also removes the
/// delivery and expiry times if `child` has all of the parent's attributes.
pub(super) fn remove_own(child: &mut Vec<(String, String)>, mut parent: BTreeMap<String, String>) {
    // Detect whether the handler has copied all of the parent's attributes, which then appear in
    // sorted order. If the parent has only an expiry time, a match is more likely deliberate.
    let mut given = child.iter();
    let has_all = parent.keys().any(|name| name != attribute::EXPIRES_AT)
        && parent.iter().all(|own| given.any(|(name, value)| (name, value) == own));
    let is_request = REPLY_ADDRESS.iter().all(|name| parent.contains_key(*name));
    child.retain(|(name, value)| {
        let is_own = STATE.contains(&name.as_str())
            || (is_request && REPLY_ADDRESS.contains(&name.as_str()))
            || (has_all && TIMES.contains(&name.as_str()));
        // Only an attribute's first occurrence is the copy from the parent. A later one was set on
        // purpose.
        let is_copy = is_own && parent.get(name) == Some(value) && parent.remove(name).is_some();
        !is_copy
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Keep, NewMessage};

    #[test]
    fn copies_are_removed_and_what_is_set_on_purpose_stays() {
        let deduplicated = NewMessage::default().dedup("k", Keep::Latest);
        let check = |parent: &NewMessage, child: NewMessage, expected: &NewMessage| {
            let mut child = child.into_parts().2;
            remove_own(&mut child, parent.clone().into_parts().2.into_iter().collect());
            assert_eq!(child, expected.clone().into_parts().2);
        };
        check(&deduplicated, deduplicated.clone(), &deduplicated);

        let parent = deduplicated
            .clone()
            .attribute(attribute::CHECKPOINT, "AA==")
            .attribute(attribute::DELIVER_AT, "1");
        let all: BTreeMap<_, _> = parent.clone().into_parts().2.into_iter().collect();
        let kept: BTreeMap<_, _> = deduplicated.into_parts().2.into_iter().collect();
        let copy = NewMessage::default().attributes(all);
        let expected = NewMessage::default().attributes(kept);
        check(&parent, copy.clone(), &expected);
        let delayed = |message: NewMessage| message.attribute(attribute::DELIVER_AT, "2");
        check(&parent, delayed(copy), &delayed(expected));
    }

    #[test]
    fn only_a_request_keeps_its_reply_address_from_a_subtask() {
        let count_passed_on = |names: &[&str]| {
            let mut child: Vec<(String, String)> =
                names.iter().map(|&name| (name.to_owned(), "value".to_owned())).collect();
            let parent = child.iter().cloned().collect();
            remove_own(&mut child, parent);
            child.len()
        };
        assert_eq!(count_passed_on(&[attribute::CORRELATION_ID]), 1);
        assert_eq!(count_passed_on(&[attribute::REPLY_TO]), 1);
        assert_eq!(count_passed_on(&REPLY_ADDRESS), 0);
    }
}
