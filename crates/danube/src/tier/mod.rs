//! `danube tier`: the log's second home, looked at without a broker.
//!
//! Law: nothing here changes what a store has, and whoever writes to it is not disturbed.

mod cat;
mod copy;
mod doctor;
mod ls;
mod verify;

use crate::failure::Failure;
use danube_ops::secret::SecretOption;
use danube_tier::Place;

/// Look at what a store has of a log, without a broker
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Print the logs that are there, and from when on they can be restored
    Ls(ls::Ls),
    /// Print the messages of a topic
    Cat(cat::Cat),
    /// Restore everything into a temporary directory, and check all of it
    Verify(verify::Verify),
    /// Try whether a store does what a log needs; nothing is left behind
    Doctor(doctor::Doctor),
}

/// Where the store is.
#[derive(Debug, clap::Args)]
struct At {
    /// s3://bucket/prefix, gs://bucket/prefix, az://container/prefix or file:///mnt/shared
    #[arg(value_name = "URL")]
    url: String,
    /// How to get in, such as endpoint=http://127.0.0.1:9000
    #[arg(long = "store-option", value_name = "NAME=VALUE")]
    options: Vec<SecretOption>,
}

impl At {
    fn place(self) -> Result<Place, Failure> {
        place(&self.url, &self.options)
    }
}

/// Returns the store at `url`, with its `--store-option` values.
pub(crate) fn place(url: &str, options: &[SecretOption]) -> Result<Place, Failure> {
    let options = SecretOption::expose_all(options)?.into_iter().map(|pair| (pair.key, pair.value));
    Place::parse(url, options.collect()).map_err(|error| Failure::usage(error.to_string()))
}

/// Does what is asked.
///
/// # Errors
/// [`Exit::Usage`](crate::failure::Exit::Usage) for a place that cannot be,
/// [`Exit::Refused`](crate::failure::Exit::Refused) for a store that does not answer, or has not what it should have.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    match arguments.verb {
        Verb::Ls(verb) => verb.run().await,
        Verb::Cat(verb) => verb.run().await,
        Verb::Verify(verb) => verb.run().await,
        Verb::Doctor(verb) => verb.run().await,
    }
}
