//! The options of `tasks retry` and `topics replay-dlq` that select which workflow steps run again,
//! and the report on those steps.

use crate::view::one_line;
use danube_wire::proto::task::RetryPlan;
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Debug, clap::Args)]
pub(crate) struct RetryStepsArgs {
    /// Run this step and all later ones again [default: continue at the failure]
    #[arg(long, value_name = "NAME", conflicts_with = "from_start")]
    pub(crate) from_step: Option<String>,
    /// Run all steps again
    #[arg(long)]
    pub(crate) from_start: bool,
    /// Give this step a new idempotency key, because its effect was undone; repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) new_key: Vec<String>,
}

/// What a retry does with the recorded steps. Each list has the first 50.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct RetriedSteps {
    /// Those that run again.
    repeated: Vec<String>,
    repeated_count: u32,
    /// Those that stay failed.
    kept_failures: Vec<String>,
    /// Deferred tasks that have run, and can run again when the retry ends.
    deferred_again: Vec<String>,
    warnings: Vec<String>,
}

impl From<RetryPlan> for RetriedSteps {
    fn from(plan: RetryPlan) -> RetriedSteps {
        let RetryPlan { repeated, repeated_count, kept_failures, deferred_again, warnings } = plan;
        RetriedSteps { repeated, repeated_count, kept_failures, deferred_again, warnings }
    }
}

impl RetriedSteps {
    pub(crate) fn lines(&self) -> Vec<String> {
        let list = |names: &[String]| one_line(&names.join(", "));
        let unlisted = (self.repeated_count as usize).saturating_sub(self.repeated.len());
        let mut lines = vec![match unlisted {
            0 if self.repeated.is_empty() => "no recorded step runs again".to_owned(),
            0 => format!("runs again: {}", list(&self.repeated)),
            more => format!("runs again: {} and {more} more", list(&self.repeated)),
        }];
        if !self.kept_failures.is_empty() {
            lines.push(format!("stays failed: {}", list(&self.kept_failures)));
        }
        if !self.deferred_again.is_empty() {
            lines.push(format!("deferred again: {}", list(&self.deferred_again)));
        }
        lines.extend(self.warnings.iter().map(|warning| one_line(warning)));
        lines
    }
}
