//! The warnings about schema changes that stop producers, weaken a check or strand messages.
//! Commands and manifest plans share them, so that both say the same.

use crate::{CompatibilitySettings, SchemaConfig};
use danube_core::schema::{Compatibility, JsonLevel, ProtobufLevel, ValidationPolicy};
use danube_core::text::shell_operand;

/// Maximum number of topics or versions that a warning names.
const NAMED_MAX: usize = 20;

/// Warns that the version after `version` refuses the values of the producers of `topics`.
pub fn stopped_producers(version: u32, why: &str, topics: &[String]) -> String {
    format!(
        "the new version refuses values that fit version {version}: {why}. This stops producers \
         that send such values without a pinned version, on {}; pin them to version {version} \
         with the option `schema_version` (`schemaVersion`, `--schema-version`)",
        listed(topics)
    )
}

/// Warns that a definition that is registered as `version` does not become the latest of the
/// ascending `versions`. Returns `None` if it is the latest.
pub fn not_latest(subject: &str, version: u32, versions: &[u32]) -> Option<String> {
    let later: Vec<u32> = versions.iter().copied().filter(|other| *other > version).collect();
    let latest = later.last()?;
    let to_delete = match later.as_slice() {
        [only] => format!("version {only}"),
        several => format!("each of the versions {}", listed(several)),
    };
    Some(format!(
        "the definition is version {version}, but version {latest} stays the latest, and \
         producers without a pinned version go on using it. To go back, pin them to version \
         {version} with the option `schema_version`. Or delete {to_delete}, whose stored messages \
         then become unreadable: danube ctl schemas delete --version {latest} --confirm {}",
        shell_operand(subject)
    ))
}

/// Warns that deleting one version, or all if `version` is `None`, strands the messages that
/// `topics` store.
pub fn unreadable_messages(version: Option<u32>, topics: &[String]) -> String {
    let deleted = match version {
        Some(version) => format!("version {version}"),
        None => "any version of the subject".to_owned(),
    };
    let warning = format!(
        "stored messages that were written with {deleted} become unreadable for good, and \
         producers that pin it are refused"
    );
    if topics.is_empty() {
        warning
    } else {
        format!("{warning}; such messages may be in {}", listed(topics))
    }
}

/// Warns if a topic's settings `new` replace the subject of `old` with another.
pub fn changed_subject(old: &SchemaConfig, new: &SchemaConfig) -> Option<String> {
    let old = old.subject.as_deref()?;
    let new = new.subject.as_deref().filter(|new| *new != old)?;
    Some(format!(
        "the subject changes from `{old}` to `{new}`. Running producers are refused, or their \
         messages are stored under `{new}`, where a pinned version is another definition. Stored \
         messages keep `{old}`, so consumers must read both"
    ))
}

/// Warns if the settings `new` accept messages that `old` refuses or reports.
pub fn weakened_validation(old: &SchemaConfig, new: &SchemaConfig) -> Option<String> {
    let old_policy = effective_policy(old);
    let new_policy = effective_policy(new);
    if old_policy == ValidationPolicy::None {
        return None;
    }
    let mut changes = Vec::new();
    if strictness(new_policy) < strictness(old_policy) {
        changes.push(format!("the policy falls from `{old_policy}` to `{new_policy}`"));
    }
    if old.enable_payload_validation && !new.enable_payload_validation {
        changes.push("payload validation is switched off".to_owned());
    }
    (!changes.is_empty()).then(|| format!("validation is weakened: {}", changes.join(", and ")))
}

/// Warns that the topics of a deleted template, whose policy was `policy`, are not validated.
pub fn deleted_template(policy: ValidationPolicy) -> Option<String> {
    (policy != ValidationPolicy::None).then(|| {
        format!(
            "validation is weakened: new topics no longer get this template's schema subject and \
             its policy `{policy}`"
        )
    })
}

/// Warns if the settings `new` accept versions that `old` refuses.
pub fn weakened_compatibility(
    old: CompatibilitySettings,
    new: CompatibilitySettings,
) -> Option<String> {
    if old.mode == Compatibility::None {
        return None;
    }
    let mut changes = Vec::new();
    if new.mode != old.mode && new.mode != Compatibility::Full {
        changes.push(format!("the mode changes from `{}` to `{}`", old.mode, new.mode));
    }
    if old.levels.json == JsonLevel::Strict && new.levels.json == JsonLevel::Lenient {
        changes.push("the JSON Schema level falls from `strict` to `lenient`".to_owned());
    }
    if old.levels.protobuf == ProtobufLevel::Json && new.levels.protobuf == ProtobufLevel::Wire {
        changes.push("the Protobuf level falls from `json` to `wire`".to_owned());
    }
    (!changes.is_empty()).then(|| {
        format!(
            "the compatibility check is weakened: {}; later versions may break readers that it \
             protected",
            changes.join(", and ")
        )
    })
}

/// Returns the policy that applies to messages. Without a subject, nothing is validated.
fn effective_policy(config: &SchemaConfig) -> ValidationPolicy {
    if config.subject.is_some() { config.validation_policy } else { ValidationPolicy::None }
}

fn strictness(policy: ValidationPolicy) -> u8 {
    match policy {
        ValidationPolicy::None => 0,
        ValidationPolicy::Warn => 1,
        ValidationPolicy::Enforce => 2,
    }
}

fn listed(items: &[impl ToString]) -> String {
    let named: Vec<String> = items.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    let more = if items.len() > NAMED_MAX { " and others" } else { "" };
    format!("{}{more}", named.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use Compatibility::{Backward, Forward, Full};
    use ValidationPolicy::{Enforce, Warn};
    use danube_core::schema::CompatibilityLevels;

    #[test]
    fn validation_is_weakened_if_a_check_that_was_on_is_lowered() {
        let config = |validation_policy, enable_payload_validation| SchemaConfig {
            subject: Some("order".to_owned()),
            validation_policy,
            enable_payload_validation,
        };
        let none = ValidationPolicy::None;
        let without_subject = SchemaConfig { subject: None, ..config(Warn, false) };
        for (old, new, is_weakened) in [
            (config(Enforce, true), config(Enforce, true), false),
            (config(Enforce, true), config(Enforce, false), true),
            (config(Enforce, false), config(Warn, true), true),
            (config(Warn, false), config(none, false), true),
            (config(Warn, true), config(Enforce, false), true),
            (config(Warn, false), config(Enforce, true), false),
            (config(none, true), config(none, false), false),
            (config(Warn, false), without_subject.clone(), true),
            (without_subject, config(none, false), false),
        ] {
            assert_eq!(weakened_validation(&old, &new).is_some(), is_weakened, "{old:?} {new:?}");
        }
    }

    #[test]
    fn compatibility_is_weakened_if_a_direction_or_a_level_is_lost() {
        let of_mode = |mode| CompatibilitySettings { mode, levels: CompatibilityLevels::default() };
        let with_levels = |json, protobuf| CompatibilitySettings {
            mode: Backward,
            levels: CompatibilityLevels { json, protobuf },
        };
        let strict_json = with_levels(JsonLevel::Strict, ProtobufLevel::Wire);
        let strict_protobuf = with_levels(JsonLevel::Lenient, ProtobufLevel::Json);
        for (old, new, is_weakened) in [
            (of_mode(Backward), of_mode(Backward), false),
            (of_mode(Backward), of_mode(Full), false),
            (of_mode(Backward), of_mode(Forward), true),
            (of_mode(Full), of_mode(Backward), true),
            (of_mode(Forward), of_mode(Compatibility::None), true),
            (of_mode(Compatibility::None), of_mode(Forward), false),
            (strict_json, of_mode(Backward), true),
            (strict_protobuf, of_mode(Backward), true),
            (of_mode(Backward), strict_json, false),
        ] {
            assert_eq!(weakened_compatibility(old, new).is_some(), is_weakened, "{old:?} {new:?}");
        }
    }

    #[test]
    fn a_revert_names_every_later_version() {
        assert_eq!(not_latest("order", 5, &[1, 3, 5]), None);
        let warning = not_latest("an order", 1, &[1, 3, 5]).expect("5 is the latest");
        assert!(warning.contains("version 5 stays the latest"), "{warning}");
        assert!(warning.contains("each of the versions 3, 5,"), "{warning}");
        assert!(warning.ends_with("--version 5 --confirm 'an order'"), "{warning}");
    }

    #[test]
    fn a_long_list_of_topics_is_cut() {
        let topics: Vec<String> = (0..=NAMED_MAX).map(|n| format!("/default/t{n}")).collect();
        assert!(unreadable_messages(None, &topics).ends_with("/default/t19 and others"));
        assert!(unreadable_messages(None, &topics[..NAMED_MAX]).ends_with("/default/t19"));
    }
}
