//! Flags of the upstream Danube project that this version does not support. Each is rejected with
//! an explanation instead of as a typo.

use crate::failure::Failure;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

/// Each unsupported flag, the reason it is rejected, and the values that are accepted as no-ops.
const FLAGS: &[(&str, &str, &[&str])] = &[
    (
        "node-role",
        "is for lakehouse-only brokers, which this version does not support",
        &["all", "broker"],
    ),
    ("cloud-endpoint", EDGE, &[]),
    ("edge-name", EDGE, &[]),
    ("edge-token", EDGE, &[]),
    ("mqtt-addr", EDGE, &[]),
];
const EDGE: &str = "is for edge nodes, which this version does not support";

/// The unsupported flags found on the command line, as indexes into [`FLAGS`].
#[derive(Debug, Clone, Default)]
pub struct Flags {
    given: Vec<usize>,
}

impl Flags {
    /// Returns a usage error for the first unsupported flag that was given.
    pub fn check(&self) -> Result<(), Failure> {
        let Some(first) = self.given.first() else { return Ok(()) };
        let (flag, why, _) = FLAGS[*first];
        Err(Failure::usage(format!("--{flag} {why}"))
            .help("remove the flag to run a regular broker; nothing was started"))
    }
}

impl Args for Flags {
    fn augment_args(command: Command) -> Command {
        command.args(FLAGS.iter().map(|(flag, ..)| {
            Arg::new(*flag).long(*flag).num_args(0..).action(ArgAction::Append).hide(true)
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Flags, clap::Error> {
        let is_given = |at: &usize| {
            let (flag, _, harmless) = FLAGS[*at];
            let mut values = matches.get_many::<String>(flag).into_iter().flatten().peekable();
            matches.value_source(flag).is_some()
                && (values.peek().is_none()
                    || values.any(|value| !harmless.contains(&value.as_str())))
        };
        Ok(Flags { given: (0..FLAGS.len()).filter(is_given).collect() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Flags::from_arg_matches(matches)?;
        Ok(())
    }
}
