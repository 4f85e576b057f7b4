//! Sets the template for auto-created topics that match a pattern.

use super::{Outcome, Stamp};
use crate::{Catalog, TEMPLATES_MAX, Template};
use danube_core::fault::Fault;
use danube_core::pattern::TopicPattern;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "set",
    "replaced",
    "reserved: precondition",
    "no namespace: not_found",
    "unknown subject: not_found",
    "not reliable: precondition",
    "bad dead-letter topic: precondition",
    "zero expiry: invalid",
    "too many templates: precondition",
];

/// Creates or replaces a topic template. Existing topics keep their settings.
///
/// ```
/// # use danube_catalog::{Catalog, Template, TopicOverrides, change::*};
/// # use danube_core::{Delivery, Intent, TopicName, TopicPattern, WallMs};
/// let template = Template {
///     intent: Some(Intent::TaskQueue),
///     delivery: Delivery::Reliable, // the intent decides
///     schema: None,
///     overrides: TopicOverrides::default(),
///     expires_after_idle_ms: Some(3_600_000),
/// };
/// let pattern = TopicPattern::parse("/default/agents/**")?;
/// let set = SetTemplate { pattern: pattern.clone(), template };
/// let mut catalog = Catalog::default();
/// catalog.apply(&Command::new(set.into(), WallMs(5)))?;
/// let found = catalog.template_for(&TopicName::parse("/default/agents/emea/planner")?);
/// assert_eq!(found.map(|(found, _)| found), Some(&pattern));
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetTemplate {
    /// Pattern of the topic names that the template applies to.
    pub pattern: TopicPattern,
    /// Settings for the auto-created topics.
    pub template: Template,
}

impl SetTemplate {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        let SetTemplate { pattern, template } = self;
        template.check(pattern, catalog)?;
        let templates = catalog.templates_mut();
        if !templates.contains_key(pattern) && templates.size() >= TEMPLATES_MAX {
            return Err(Fault::at_limit(format!(
                "template `{pattern}` cannot be added: the limit of {TEMPLATES_MAX} templates is \
                 reached; delete one, or combine several under a wider pattern"
            )));
        }
        templates.insert_mut(pattern.clone(), template.clone());
        Ok(Outcome::TemplateSet)
    }
}
