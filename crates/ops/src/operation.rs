//! What an operation is, and how the list holds operations of different types.
//!
//! Law: everything that a face needs of an operation is in its [`Spec`], its arguments' doc
//! comments and its [`Output`]; no face knows an operation by name.

use crate::error::OpError;
use crate::session::Session;
use crate::view;
use clap::{Arg, ArgAction, ArgMatches, Command};
use danube_catalog::access::{Access, Effect};
use danube_core::text::escape_document;
use schemars::{JsonSchema, SchemaGenerator, generate::SchemaSettings};
use serde::Serialize;
use serde_json::Value;
use std::fmt;
use std::future::Future;
use std::pin::Pin;

/// The flag of who agrees beforehand.
const YES: &str = "yes";

/// What there is to say about an operation besides its arguments.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// Noun and verb, such as `topics create`.
    pub path: (&'static str, &'static str),
    /// The call that it makes of the broker, the weightiest one if there are several: it says what a
    /// caller must be allowed to do.
    pub access: Access,
    /// What it may change: no more than the call may.
    pub effect: Effect,
    /// Arguments of a call that makes sense, as typed after noun and verb.
    pub example: &'static str,
}

/// An administrative operation; the type is its arguments, whose doc comments are its help.
pub trait Operation: clap::Args + Send + Sync + 'static {
    /// What it answers.
    type Output: Output;
    /// What there is to say about it.
    const SPEC: Spec;

    /// What going back does not undo once it is done, in a sentence, for who is asked whether to go on.
    fn warning(&self) -> Option<String> {
        None
    }

    /// Does it.
    ///
    /// # Errors
    /// [`OpError`]: nothing was done, and why. What was done in part is an output that says so.
    fn run(self, session: &Session) -> impl Future<Output = Result<Self::Output, OpError>> + Send;
}

/// The result of an operation: a document by its `Serialize`, and a view for people.
pub trait Output: Serialize + JsonSchema + Send {
    /// The view for people, without a line end after the last line; empty when there is nothing.
    fn text(&self) -> String;

    /// Returns whether the view is a document that may be saved to a file. It is never truncated.
    fn is_document(&self) -> bool {
        false
    }

    /// What should be known besides, such as that there was more.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }

    /// Whether it is for nobody but who asked, so that no face keeps it.
    fn is_secret(&self) -> bool {
        false
    }

    /// Whether it is a dry run that would have changed something.
    fn pending(&self) -> bool {
        false
    }

    /// What was not done, where the rest was.
    fn partial(&self) -> Option<String> {
        None
    }

    /// Why the answer is no, where somebody asked whether something may be.
    fn refused(&self) -> Option<String> {
        None
    }
}

/// The result of an operation of any type. `data` has whole values; all other text is escaped for
/// a terminal, and truncated.
#[derive(Clone, PartialEq, Eq)]
pub struct Reply {
    /// The document.
    pub data: Value,
    /// The view for people.
    pub text: String,
    /// What should be known besides.
    pub notes: Vec<String>,
    /// What was not done, where the rest was.
    pub partial: Option<String>,
    /// Whether it is for nobody but who asked.
    pub is_secret: bool,
    /// Whether it was a dry run that would have changed something.
    pub pending: bool,
    /// Why the answer is no.
    pub refused: Option<String>,
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = if self.is_secret { "***" } else { &self.text };
        f.debug_struct("Reply")
            .field("text", &text)
            .field("notes", &self.notes)
            .finish_non_exhaustive()
    }
}

impl Reply {
    fn of(output: &impl Output) -> Reply {
        let data = serde_json::to_value(output).expect("plain data with text keys is JSON");
        Reply {
            data,
            text: match output.is_document() {
                true => escape_document(&output.text()).into_owned(),
                false => view::bounded(&output.text()),
            },
            notes: output.notes().iter().map(|note| view::message(note)).collect(),
            partial: output.partial().as_deref().map(view::message),
            is_secret: output.is_secret(),
            pending: output.pending(),
            refused: output.refused().as_deref().map(view::message),
        }
    }
}

type Running<'a> = Pin<Box<dyn Future<Output = Result<Reply, OpError>> + Send + 'a>>;

trait Run: Send {
    fn warning(&self) -> Option<String>;
    fn run<'a>(self: Box<Self>, session: &'a Session) -> Running<'a>;
}

impl<O: Operation> Run for O {
    fn warning(&self) -> Option<String> {
        O::warning(self)
    }

    fn run<'a>(self: Box<Self>, session: &'a Session) -> Running<'a> {
        Box::pin(async move { Ok(Reply::of(&O::run(*self, session).await?)) })
    }
}

/// An operation with its arguments, ready to run.
pub struct Call {
    /// The operation.
    pub op: &'static Op,
    run: Box<dyn Run>,
    /// Whoever typed it has said so beforehand.
    is_agreed: bool,
}

impl Call {
    /// What going back does not undo once it is done, in a sentence, unless whoever typed it has agreed.
    pub fn warning(&self) -> Option<String> {
        if self.is_agreed { None } else { self.run.warning().as_deref().map(view::message) }
    }

    /// Runs it.
    ///
    /// # Errors
    /// As [`Operation::run`].
    pub async fn run(self, session: &Session) -> Result<Reply, OpError> {
        self.run.run(session).await
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("op", self.op).finish_non_exhaustive()
    }
}

/// An operation of any type, as the list holds it.
pub struct Op {
    /// What there is to say about it.
    pub spec: Spec,
    augment: fn(Command) -> Command,
    parse: fn(&ArgMatches) -> Result<Box<dyn Run>, clap::Error>,
    pub(crate) output: fn() -> Value,
}

impl Op {
    /// The entry of `O`.
    pub(crate) const fn of<O: Operation>() -> Op {
        Op {
            spec: O::SPEC,
            augment: O::augment_args,
            parse: |matches| Ok(Box::new(O::from_arg_matches(matches)?)),
            output: || {
                let settings = SchemaSettings::draft2020_12().for_serialize();
                SchemaGenerator::new(settings).into_root_schema_for::<O::Output>().to_value()
            },
        }
    }

    /// Its command line: the verb with its arguments and their help.
    pub fn command(&self) -> Command {
        (self.augment)(Command::new(self.spec.path.1))
    }

    /// The same for a shell, where a person is asked before something cannot be undone, and can say yes
    /// beforehand.
    pub(crate) fn verb(&self) -> Command {
        let command = self.command();
        // One that wants to be confirmed in any case has a flag for it.
        if !self.removes() || command.get_arguments().any(|known| known.get_short() == Some('y')) {
            return command;
        }
        let help = "Do it without asking; nobody is asked but at a terminal";
        command.arg(Arg::new(YES).short('y').long(YES).action(ArgAction::SetTrue).help(help))
    }

    /// A call from a command line that [`Op::command`] has parsed.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(&'static self, matches: &ArgMatches) -> Result<Call, clap::Error> {
        let is_agreed = matches.try_get_one(YES).ok().flatten().copied().unwrap_or_default();
        Ok(Call { op: self, run: (self.parse)(matches)?, is_agreed })
    }
}

impl fmt::Debug for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Op").field("spec", &self.spec).finish_non_exhaustive()
    }
}
