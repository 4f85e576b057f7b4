//! Keeps the broker's reason code with an error.
//!
//! The variants of `Error` cannot gain a field without breaking the programs that match them. So
//! this library appends the code to their text, in a form that only this module writes and reads.

use danube_core::Reason;
use danube_wire::proto::stream::BrokerFrame;

const BEFORE_CODE: &str = " [reason: ";

pub(crate) fn read(text: &str) -> Reason {
    let parts = text.strip_suffix(']').and_then(|text| text.rsplit_once(BEFORE_CODE));
    parts.map_or(Reason::Other, |(_, code)| Reason::from_code(code))
}

/// Appends the reason code to an error's text, unless [`read`] already returns it.
pub(crate) fn attach(text: &mut String, reason: Reason) {
    if read(text) != reason {
        text.push_str(&format!("{BEFORE_CODE}{reason}]"));
    }
}

/// Appends the broker's reason code to the text of each error in `frame`.
pub(crate) fn attach_all(frame: &mut BrokerFrame) {
    for refusal in &mut frame.refusals {
        attach_code(&mut refusal.reason, &refusal.reason_code);
    }
    for left in &mut frame.left {
        attach_code(&mut left.reason, &left.reason_code);
    }
    let mut codes = frame.settle_reason_codes.iter();
    for settled in frame.settled.iter_mut().filter(|settled| !settled.failure.is_empty()) {
        attach_code(&mut settled.failure, codes.next().map_or("", String::as_str));
    }
}

fn attach_code(text: &mut String, code: &str) {
    attach(text, Reason::from_code(code));
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::stream::Settled;

    #[test]
    fn the_codes_of_a_frame_belong_to_its_failed_settlements() {
        let settled = |failure: &str| Settled { failure: failure.into(), ..Settled::default() };
        let mut frame = BrokerFrame {
            settled: vec![settled(""), settled("a"), settled("b")],
            settle_reason_codes: vec!["other".into(), "journal_behind".into()],
            ..BrokerFrame::default()
        };
        attach_all(&mut frame);
        let reasons: Vec<_> = frame.settled.iter().map(|one| read(&one.failure)).collect();
        assert_eq!(reasons, [Reason::Other, Reason::Other, Reason::JournalBehind]);
    }
}
