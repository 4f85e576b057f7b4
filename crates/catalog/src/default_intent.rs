//! Gives an intent to the topics that are declared without an intent and without a delivery mode.
//! A topic that a producer creates is not declared.

use crate::{Catalog, ObjectKey};
use danube_core::intent::Intent;

const DECLARED_INTENT: Intent = Intent::EventStream;

impl Catalog {
    /// Returns the intent of a new topic whose command, manifest or template names neither an
    /// intent nor a delivery mode.
    pub fn declared_intent(&self) -> Option<Intent> {
        self.has_safe_defaults().then_some(DECLARED_INTENT)
    }

    /// Gives that intent to the stored templates whose manifests name neither.
    pub(crate) fn adopt_template_intents(&mut self) {
        let mut undeclared = Vec::new();
        for (pattern, template) in self.templates() {
            let key = ObjectKey::Template(pattern.clone());
            let record = self.owner_of(&key).and_then(|owner| self.applied_by(owner)?.get(&key));
            if template.intent.is_none()
                && record.is_some_and(|record| !record.fields.contains_key("delivery"))
            {
                undeclared.push(pattern.clone());
            }
        }
        for pattern in undeclared {
            if let Some(template) = self.templates_mut().get_mut(&pattern) {
                template.intent = Some(DECLARED_INTENT);
                template.delivery = DECLARED_INTENT.delivery();
            }
        }
    }
}
