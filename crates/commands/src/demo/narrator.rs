//! Terminal output of the demo. Pauses and colours are used only on a terminal.

use super::temporary::TemporaryBroker;
use crate::failure::Failure;
use crate::output;
use clap::Command;
use danube_ops::{AdminClient, Credentials, Reply};
use std::io::IsTerminal;
use std::time::Duration;

/// Pause after narration, a command or its output.
const READING_PAUSE: Duration = Duration::from_millis(450);
/// Pause after an event line.
const EVENT_PAUSE: Duration = Duration::from_millis(180);

const BOLD: &str = "\x1b[1m";
const DIM: &str = "\x1b[2m";
const GREEN: &str = "\x1b[32m";
const RED: &str = "\x1b[31m";
const RESET: &str = "\x1b[0m";

/// Whether a demo event is shown as a success or a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventOutcome {
    Good,
    Bad,
}

/// Prints the demo and runs its `ctl` commands against the broker.
pub struct Narrator {
    has_pauses: bool,
    has_colours: bool,
    admin: AdminClient,
}

impl Narrator {
    /// Creates the demo's output, enabling pauses and colours if stdout is a terminal.
    pub fn new(fast: bool, broker: &TemporaryBroker) -> Narrator {
        let is_terminal = std::io::stdout().is_terminal();
        let no_colour = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let address = broker.addresses().admin;
        Narrator {
            has_pauses: is_terminal && !fast,
            has_colours: is_terminal && !no_colour,
            admin: AdminClient::new(format!("http://{address}"), Credentials::default()),
        }
    }

    /// Prints a section heading.
    pub async fn heading(&self, text: &str) -> Result<(), Failure> {
        output::line("")?;
        output::styled_line(self.coloured(BOLD, text))?;
        self.pause(READING_PAUSE).await;
        Ok(())
    }

    /// Prints narration and pauses.
    pub async fn narrate(&self, text: &str) -> Result<(), Failure> {
        output::line(text)?;
        self.pause(READING_PAUSE).await;
        Ok(())
    }

    /// Prints one event line: the actor, the job and the coloured outcome.
    pub async fn event(
        &self,
        actor: &str,
        job: &str,
        outcome: EventOutcome,
        detail: &str,
    ) -> Result<(), Failure> {
        let colour = if outcome == EventOutcome::Good { GREEN } else { RED };
        output::styled_line(format!("    {actor:<10}{job:<18}{}", self.coloured(colour, detail)))?;
        self.pause(EVENT_PAUSE).await;
        Ok(())
    }

    /// Prints a `danube ctl` command, runs it and prints its output.
    pub async fn ctl(&self, words: &str) -> Result<Reply, Failure> {
        let command_line = format!("$ danube ctl {words}");
        output::styled_line(format!("  {}", self.coloured(BOLD, &command_line)))?;
        self.pause(READING_PAUSE).await;
        let (words, as_json) = match words.strip_suffix(" --output json") {
            Some(words) => (words, true),
            None => (words, false),
        };
        let reply = self.ctl_silently(words).await?;
        let text = if as_json { format!("{:#}", reply.data) } else { reply.text.clone() };
        for line in text.lines() {
            output::styled_line(format!("    {}", self.coloured(DIM, line)))?;
        }
        self.pause(READING_PAUSE).await;
        Ok(reply)
    }

    /// Runs a `danube ctl` command without printing anything.
    pub async fn ctl_silently(&self, words: &str) -> Result<Reply, Failure> {
        let line = std::iter::once("ctl").chain(words.split_whitespace());
        let matches = danube_ops::commands(Command::new("ctl")).try_get_matches_from(line);
        let call = matches.and_then(|matches| danube_ops::find(&matches));
        let call = call.map_err(|error| Failure::refused(error.to_string()))?;
        Ok(call.run(&self.admin).await?)
    }

    fn coloured(&self, colour: &str, text: &str) -> String {
        if self.has_colours { format!("{colour}{text}{RESET}") } else { text.to_owned() }
    }

    async fn pause(&self, pause: Duration) {
        if self.has_pauses {
            tokio::time::sleep(pause).await;
        }
    }
}
