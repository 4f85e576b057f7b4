//! Keeps the broker's reason code with an error.
//!
//! The variants of [`Error`] cannot gain a field without breaking the programs that match them. So
//! this library appends the code to their text, in a form that only this module writes and reads.

use crate::Error;
use danube_core::Reason;
use danube_wire::proto::stream::BrokerFrame;

const BEFORE_CODE: &str = " [reason: ";

fn read(text: &str) -> Reason {
    let parts = text.strip_suffix(']').and_then(|text| text.rsplit_once(BEFORE_CODE));
    parts.map_or(Reason::Other, |(_, code)| Reason::from_code(code))
}

/// Makes [`Error::reason_code`] return `reason` for an error with this text.
pub(crate) fn attach(text: &mut String, reason: Reason) {
    if read(text) != reason {
        text.push_str(&format!("{BEFORE_CODE}{reason}]"));
    }
}

/// Attaches its code to the text of each error in `frame`.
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
    let reason = danube_wire::reason::read(code, text);
    attach(text, reason);
}

impl Error {
    /// Returns the stable code of the cause of an [`Error::Refused`] or [`Error::NotSettled`], and
    /// otherwise [`Reason::Other`].
    pub fn reason_code(&self) -> Reason {
        match self {
            Error::Refused { reason, .. } | Error::NotSettled { reason, .. } => read(reason),
            _ => Reason::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::Fault;
    use danube_wire::proto::stream::Settled;
    use danube_wire::status::to_status;

    #[test]
    fn the_code_is_the_brokers_whatever_its_text_says() {
        for text in ["no", "no [reason: rate_limited]"] {
            for reason in [Reason::Other, Reason::MessageTooLarge] {
                let status = to_status(&Fault::invalid(text).because(reason));
                let error = Error::from_status("http://h:1", "a call", &status);
                assert_eq!(error.reason_code(), reason);
            }
        }
    }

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
