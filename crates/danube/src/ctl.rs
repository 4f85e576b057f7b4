//! Adds `produce` and `consume` to the administrative subcommands of `danube ctl`.

use crate::{consume, produce};
use clap::{ArgMatches, Args, Command, FromArgMatches};
use danube_commands::ctl::{self as admin, ClientFlags};
use danube_commands::failure::Failure;

/// A parsed `ctl` subcommand with its flags.
#[derive(Debug)]
pub enum Arguments {
    Admin(admin::Arguments),
    Produce(ClientFlags, Box<produce::Arguments>),
    Consume(ClientFlags, Box<consume::Arguments>),
}

impl FromArgMatches for Arguments {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Arguments, clap::Error> {
        Ok(match matches.subcommand() {
            Some(("produce", inner)) => Arguments::Produce(
                ClientFlags::parse(matches)?,
                Box::new(produce::Arguments::from_arg_matches(inner)?),
            ),
            Some(("consume", inner)) => Arguments::Consume(
                ClientFlags::parse(matches)?,
                Box::new(consume::Arguments::from_arg_matches(inner)?),
            ),
            _ => Arguments::Admin(admin::Arguments::from_arg_matches(matches)?),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Arguments::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for Arguments {
    fn augment_args(command: Command) -> Command {
        admin::Arguments::augment_args(command)
            .subcommand(produce::Arguments::augment_args(Command::new("produce")))
            .subcommand(consume::Arguments::augment_args(Command::new("consume")))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Arguments::augment_args(command)
    }
}

pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    match arguments {
        Arguments::Admin(arguments) => danube_commands::run_ctl(arguments).await,
        Arguments::Produce(flags, mut arguments) => {
            flags.apply_to(&mut arguments.broker)?;
            produce::run(*arguments).await
        }
        Arguments::Consume(flags, mut arguments) => {
            flags.apply_to(&mut arguments.broker)?;
            consume::run(*arguments).await
        }
    }
}
