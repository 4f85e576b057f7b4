//! Upper bounds on the durations and timestamps in requests. They apply to new input only: stored
//! settings and messages that exceed them stay valid.

use danube_core::fault::Fault;
use danube_core::ids::WallMs;
use danube_core::position::Rfc3339;
use danube_core::task::{TaskOptions, attribute};

/// The longest duration that a request may specify, in milliseconds: 100 years.
pub const DURATION_MS_MAX: u64 = 36_525 * 86_400_000;
/// The latest time until which a message may be delayed: the end of the year 2199.
pub const TIME_MAX: WallMs = WallMs(7_258_118_399_999);

/// Checks the duration of the setting `name`.
///
/// # Errors
/// `Invalid` if it exceeds [`DURATION_MS_MAX`].
pub fn check_duration(name: &str, ms: u64) -> Result<(), Fault> {
    if ms <= DURATION_MS_MAX {
        return Ok(());
    }
    Err(Fault::invalid(format!(
        "`{name}` is {ms} ms; at most 100 years ({DURATION_MS_MAX} ms) are allowed"
    )))
}

/// Checks the times and durations in the attributes of a new message.
///
/// # Errors
/// `Invalid`, naming the attribute.
pub fn check_task(task: &TaskOptions) -> Result<(), Fault> {
    if let Some(at) = task.deliver_at.filter(|at| *at > TIME_MAX) {
        return Err(Fault::invalid(format!(
            "attribute `{}` is {} ms since 1970; a message can be delayed until {} at most",
            attribute::DELIVER_AT,
            at.0,
            Rfc3339(TIME_MAX)
        )));
    }
    if task.expires_at.is_some_and(|expires_at| task.deliver_at >= Some(expires_at)) {
        return Err(Fault::invalid(
            "the task would expire before its delay ends, and so never run; give it a later \
             expiry or a shorter delay",
        ));
    }
    check_duration(attribute::DEDUP_WINDOW, task.dedup_window_ms.unwrap_or(0))?;
    check_duration(attribute::RATE, task.limits.rate.map_or(0, |rate| rate.period_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, value: impl ToString) -> Result<(), Fault> {
        let mut task = TaskOptions::default();
        task.apply_attribute(name, &value.to_string()).expect("well formed");
        check_task(&task)
    }

    #[test]
    fn the_limit_is_accepted_and_the_next_millisecond_is_refused() {
        assert_eq!(check(attribute::DELIVER_AT, TIME_MAX.0), Ok(()));
        let refused = check(attribute::DELIVER_AT, TIME_MAX.0 + 1).expect_err("too late");
        assert!(refused.message.contains("2199-12-31T23:59:59.999Z"), "{refused}");
        assert_eq!(check(attribute::DEDUP_WINDOW, DURATION_MS_MAX), Ok(()));
        assert!(check(attribute::DEDUP_WINDOW, DURATION_MS_MAX + 1).is_err());
        assert_eq!(check(attribute::RATE, "1/36525d"), Ok(()));
        assert!(check(attribute::RATE, "1/36526d").is_err());
    }
}
