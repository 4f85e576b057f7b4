//! Applies the steps of a manifest plan.
//!
//! Invariant: each step is atomic, and applies only if its object is unchanged since planning.

use super::{Change, Outcome, Stamp};
use crate::object_fields::revision;
use crate::{AppliedRecord, Catalog, Fields, ObjectKey};
use danube_core::fault::Fault;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "done",
    "conflict",
    "refused",
    "forgotten",
    "too many steps: invalid",
    "nested steps: invalid",
];

/// Maximum number of plan steps in one command.
pub const APPLY_STEPS_MAX: usize = 256;

/// Applies each plan step whose object still has the expected revision. A rejected or conflicting
/// step does not affect the others.
///
/// ```
/// # use danube_catalog::{*, change::*};
/// # use danube_core::{WallMs, NamespaceName};
/// let agents = NamespaceName::parse("agents")?;
/// let step = ApplyStep {
///     object: ObjectKey::Namespace(agents.clone()),
///     expects: None, // it does not exist
///     changes: vec![CreateNamespace { name: agents }.into()],
///     record: Some(Fields::new()),
/// };
/// let apply = ApplySteps { owner: "apply".into(), by: "docs".into(), steps: vec![step] };
/// let outcome = Catalog::default().apply(&Command::new(apply.into(), WallMs(5)))?;
/// let done = StepResult::Done(vec![Outcome::NamespaceCreated]);
/// assert_eq!(outcome, Outcome::StepsApplied { results: vec![done] });
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApplySteps {
    /// Owner name of the manifest.
    pub owner: String,
    /// Identity of the requester, as determined by the broker.
    pub by: String,
    /// The plan steps to apply, at most [`APPLY_STEPS_MAX`].
    pub steps: Vec<ApplyStep>,
}

/// The catalog changes that a manifest plan makes to one object.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApplyStep {
    pub object: ObjectKey,
    /// The object's revision at planning time; `None` if it did not exist.
    pub expects: Option<u64>,
    pub changes: Vec<Change>,
    /// The declared fields to record as last applied; `None` if the manifest no longer declares the
    /// object.
    pub record: Option<Fields>,
}

/// The result of applying one plan step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepResult {
    /// The step was applied. Holds the outcome of each of its changes.
    Done(Vec<Outcome>),
    /// The object was modified after planning; the step was not applied.
    Conflict,
    /// One of the step's changes was rejected; the step was not applied.
    Refused(Fault),
}

impl ApplySteps {
    pub(super) fn level(&self) -> u32 {
        let changes = self.steps.iter().flat_map(|step| &step.changes).map(Change::level);
        // A step with no changes still stores its object key, which has a format level too.
        let objects = self.steps.iter().map(|step| step.object.level());
        changes.chain(objects).max().unwrap_or(0).max(4)
    }

    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        if self.steps.len() > APPLY_STEPS_MAX {
            return Err(Fault::invalid(format!(
                "{} steps in one command; at most {APPLY_STEPS_MAX} are allowed",
                self.steps.len()
            )));
        }
        let nested = self.steps.iter().flat_map(|step| &step.changes);
        if nested.into_iter().any(|change| matches!(change, Change::ApplySteps(_))) {
            return Err(Fault::invalid("plan steps cannot be nested"));
        }
        let results = self.steps.iter().map(|step| self.apply_step(catalog, stamp, step)).collect();
        Ok(Outcome::StepsApplied { results })
    }

    fn apply_step(&self, catalog: &mut Catalog, stamp: Stamp, step: &ApplyStep) -> StepResult {
        if revision(catalog, &step.object) != step.expects {
            return StepResult::Conflict;
        }
        let mut next = catalog.clone();
        match self.apply_changes(&mut next, stamp, step) {
            Ok(outcomes) => {
                *catalog = next;
                StepResult::Done(outcomes)
            }
            Err(fault) => StepResult::Refused(fault),
        }
    }

    fn apply_changes(
        &self,
        catalog: &mut Catalog,
        stamp: Stamp,
        step: &ApplyStep,
    ) -> Result<Vec<Outcome>, Fault> {
        let changes = step.changes.iter();
        let outcomes =
            changes.map(|change| change.apply(catalog, stamp)).collect::<Result<_, _>>()?;
        match &step.record {
            Some(fields) => {
                let record =
                    AppliedRecord { fields: fields.clone(), at: stamp.at, by: self.by.clone() };
                catalog.set_applied(&self.owner, &step.object, record)?;
            }
            None => catalog.remove_applied(&self.owner, &step.object),
        }
        Ok(outcomes)
    }
}
