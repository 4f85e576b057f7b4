//! Checks the prerequisites of the selected steps before any of them runs.

use super::suite::Step;
use crate::workspace::Workspace;

/// Something that a step needs and cannot install.
pub struct Prerequisite {
    pub name: &'static str,
    /// How to get it.
    pub remedy: &'static str,
    pub is_met: fn(&Workspace) -> bool,
}

/// The prerequisites that this machine does not meet, each with the steps that require it.
#[derive(Default)]
pub struct Missing(Vec<(&'static Prerequisite, Vec<&'static str>)>);

impl Missing {
    /// Calls `is_met` once for each prerequisite of `steps`. A step also requires what the steps
    /// that it needs do, and those come before it.
    pub fn find(steps: &[&'static Step], is_met: impl Fn(&Prerequisite) -> bool) -> Missing {
        let mut required: Vec<(&'static Prerequisite, Vec<&'static str>)> = Vec::new();
        for step in steps {
            for prerequisite in step.requires {
                if required.iter().all(|(known, _)| known.name != prerequisite.name) {
                    required.push((prerequisite, Vec::new()));
                }
            }
            for (prerequisite, names) in &mut required {
                let is_own = step.requires.iter().any(|own| own.name == prerequisite.name);
                if is_own || step.needs.iter().any(|needed| names.contains(needed)) {
                    names.push(step.name);
                }
            }
        }
        required.retain(|(prerequisite, _)| !is_met(prerequisite));
        Missing(required)
    }

    /// Returns why `step` cannot run, if it cannot.
    pub fn skip_reason(&self, step: &str) -> Option<String> {
        let lacking = self.0.iter().filter(|(_, steps)| steps.contains(&step));
        let names: Vec<&str> = lacking.map(|(prerequisite, _)| prerequisite.name).collect();
        (!names.is_empty()).then(|| format!("missing: {}", names.join("; ")))
    }

    /// Says what is missing and how to get it. The text is empty if nothing is.
    pub fn message(&self) -> String {
        if self.0.is_empty() {
            return String::new();
        }
        let mut text =
            "== this machine lacks the following, so some steps are skipped:\n".to_owned();
        for (Prerequisite { name, remedy, .. }, steps) in &self.0 {
            text.push_str(&format!("   {name}: {remedy}\n      needed by {}\n", steps.join(", ")));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::step::VERIFY;

    #[test]
    fn one_message_names_everything_that_is_missing_and_only_its_steps_are_skipped() {
        let steps = VERIFY.select(&[]).expect("all steps");
        let missing =
            Missing::find(&steps, |required| !["Chromium", "rustfmt"].contains(&required.name));
        let expected = "== this machine lacks the following, so some steps are skipped:
   rustfmt: run `rustup component add rustfmt`
      needed by fmt
   Chromium: install it (Debian package `chromium`), or set DANUBE_CHROMIUM
      needed by browser
";
        assert_eq!(missing.message(), expected);
        assert_eq!(missing.skip_reason("browser").as_deref(), Some("missing: Chromium"));
        assert_eq!(missing.skip_reason("http"), None);
        assert_eq!(Missing::find(&steps, |_| true).message(), "");

        let missing = Missing::find(&steps, |required| required.name != "Clippy");
        assert!(missing.skip_reason("observability").is_some(), "it needs `lakehouse-binary`");
    }
}
