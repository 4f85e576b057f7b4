//! Removes a template.

use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::pattern::TopicPattern;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["deleted", "unknown: not_found"];

/// Deletes a template. Topics created from it remain and no longer expire.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{FaultKind, TopicPattern, WallMs};
/// let delete = DeleteTemplate { pattern: TopicPattern::parse("/agents/**")? };
/// let command = Command::new(delete.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such template");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteTemplate {
    /// The template's exact pattern.
    pub pattern: TopicPattern,
}

impl DeleteTemplate {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        let pattern = &self.pattern;
        if !catalog.templates_mut().remove_mut(pattern) {
            return Err(Fault::not_found(format!(
                "template `{pattern}` does not exist; `danube ctl templates list` lists the \
                 existing templates"
            )));
        }
        Ok(Outcome::TemplateDeleted)
    }
}
