//! Replaces the durations of a new message by times, so that its delay and its lifetime do not
//! depend on the producer's clock.

use bytes::Bytes;
use danube_broker_telemetry::Clock;
use danube_catalog::time_limits::check_duration;
use danube_core::Fault;
use danube_core::clock::TimeBase;
use danube_core::task::attribute::{CLOCK_JUMP, DELAY, DELIVER_AT, EXPIRES_AT, EXPIRES_IN};
use danube_wire::proto::stream::Message;
use danube_wire::unary::Message as _;
use std::collections::BTreeMap;

type Attributes = BTreeMap<String, String>;

/// Returns whether [`resolve_durations`] would change `attributes`.
pub fn has_durations(attributes: &Attributes) -> bool {
    attributes.contains_key(DELAY) || attributes.contains_key(EXPIRES_IN)
}

/// Replaces each duration by the time at which it ends, which overrides a time from the producer.
///
/// # Errors
/// `Invalid` if a duration is no number, or too long.
pub fn resolve_durations(attributes: &mut Attributes) -> Result<(), Fault> {
    if has_durations(attributes) { resolve_from(attributes, Clock::time_base()) } else { Ok(()) }
}

/// Like [`resolve_durations`], for a valid message of the native protocol.
pub(super) fn resolve_encoded(encoded: Bytes) -> Result<Bytes, Fault> {
    let mut message = Message::decode(encoded)
        .map_err(|error| Fault::invalid(format!("{error}; encode the message again")))?;
    resolve_durations(&mut message.attributes)?;
    Ok(message.encode_to_vec().into())
}

fn resolve_from(attributes: &mut Attributes, base: TimeBase) -> Result<(), Fault> {
    let delay_ms = duration_ms(attributes, DELAY)?;
    let lifetime_ms = duration_ms(attributes, EXPIRES_IN)?;
    attributes.remove(DELAY);
    attributes.remove(EXPIRES_IN);
    if let Some(ms) = delay_ms {
        attributes.insert(DELIVER_AT.to_owned(), (base.now.0 + ms).to_string());
        match base.jump {
            Some(jump) => attributes.insert(CLOCK_JUMP.to_owned(), jump.to_string()),
            None => attributes.remove(CLOCK_JUMP),
        };
    }
    if let Some(ms) = lifetime_ms {
        attributes.insert(EXPIRES_AT.to_owned(), (base.now.0 + ms).to_string());
    }
    Ok(())
}

fn duration_ms(attributes: &Attributes, name: &str) -> Result<Option<u64>, Fault> {
    let Some(text) = attributes.get(name) else { return Ok(None) };
    let ms = text.parse().map_err(|_| {
        Fault::invalid(format!("attribute `{name}` is not a whole number of milliseconds"))
    })?;
    check_duration(name, ms)?;
    Ok(Some(ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::time_limits::DURATION_MS_MAX;
    use danube_core::WallMs;

    fn attributes(pairs: &[(&str, &str)]) -> Attributes {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    fn resolved(pairs: &[(&str, &str)], system: u64) -> Result<Attributes, Fault> {
        let mut attributes = attributes(pairs);
        resolve_from(&mut attributes, TimeBase::new(WallMs(1_000), WallMs(system)))?;
        Ok(attributes)
    }

    #[test]
    fn a_duration_overrides_the_time_of_the_producers_clock() {
        let given = [(DELAY, "5"), (DELIVER_AT, "99"), (EXPIRES_IN, "7"), (EXPIRES_AT, "1")];
        let expected = attributes(&[(DELIVER_AT, "1005"), (EXPIRES_AT, "1007")]);
        assert_eq!(resolved(&given, 1_001), Ok(expected));
    }

    #[test]
    fn a_delay_carries_the_jump_that_the_broker_ignores() {
        let expected = attributes(&[(DELIVER_AT, "61005"), (CLOCK_JUMP, "61000,60000")]);
        assert_eq!(resolved(&[(DELAY, "5")], 61_000), Ok(expected));
    }

    #[test]
    fn a_duration_is_a_number_of_at_most_100_years() {
        for name in [DELAY, EXPIRES_IN] {
            assert!(resolved(&[(name, &DURATION_MS_MAX.to_string())], 0).is_ok());
            for text in [&(DURATION_MS_MAX + 1).to_string(), "-1", "1s", ""] {
                let refused = resolved(&[(name, text)], 0).expect_err(text);
                assert!(refused.message.contains(name), "{refused}");
            }
        }
    }
}
