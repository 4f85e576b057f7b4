//! Sets a schema subject's compatibility rules.

use super::delete_schema::unknown_subject;
use super::{Outcome, Stamp};
use crate::{Catalog, CompatibilitySettings, SubjectEvent};
use danube_core::fault::Fault;
use danube_core::schema::{
    Compatibility, CompatibilityLevels, JsonLevel, ProtobufLevel, SubjectName,
};
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["set", "unchanged", "unknown subject: not_found"];

/// Sets a subject's compatibility mode and levels; `None` keeps the current value. Existing
/// versions are not rechecked.
///
/// ```
/// # use danube_core::{Compatibility, FaultKind, SubjectName, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let set = SetCompatibility {
///     subject: SubjectName::parse("a")?,
///     mode: Some(Compatibility::Full),
///     json: None,
///     protobuf: None,
///     by: "docs".into(),
/// };
/// let command = Command::new(set.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such subject");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetCompatibility {
    pub subject: SubjectName,
    pub mode: Option<Compatibility>,
    /// How strictly the compatibility of JSON Schema versions is checked.
    pub json: Option<JsonLevel>,
    /// How strictly the compatibility of Protobuf versions is checked.
    pub protobuf: Option<ProtobufLevel>,
    /// Identity of the requester, as determined by the broker.
    pub by: String,
}

impl SetCompatibility {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let name = self.subject.as_str();
        if catalog.subject(name).is_none() {
            return Err(unknown_subject(&self.subject));
        }
        let subject = catalog.subject_mut(name).expect("it was found");
        let from = CompatibilitySettings { mode: subject.compatibility, levels: subject.levels };
        let to = CompatibilitySettings {
            mode: self.mode.unwrap_or(from.mode),
            levels: CompatibilityLevels {
                json: self.json.unwrap_or(from.levels.json),
                protobuf: self.protobuf.unwrap_or(from.levels.protobuf),
            },
        };
        if from != to {
            subject.compatibility = to.mode;
            subject.levels = to.levels;
            // Invalidate compatibility checks made under the old rules.
            subject.revision += 1;
            subject.record_event(stamp.at, &self.by, SubjectEvent::CompatibilitySet { from, to });
        }
        Ok(Outcome::CompatibilitySet { promise: to })
    }
}
