//! Command failures: a message, an optional remedy and an exit code.
//!
//! Commands return a [`Failure`] instead of calling `exit` or printing the error themselves.

use danube_core::text;
use danube_core::{Fault, FaultKind, Reason};
use danube_ops::{ErrorKind, OpError};
use serde_json::json;
use std::process::ExitCode;

/// Process exit code of a command that ended early or failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The reader of stdout closed the pipe (`danube consume | head`). Not an error.
    PipeClosed = 0,
    /// The server or the operating system rejected the operation.
    Refused = 1,
    /// A flag, a configuration key or a file given by the user is wrong.
    Usage = 2,
    /// The server could not be reached.
    Unreachable = 3,
    /// Some of the work was done, and some was refused.
    Partial = 4,
    /// A dry run found changes to apply. Not an error.
    Pending = 10,
}

#[derive(Debug)]
pub struct Failure {
    pub exit: Exit,
    /// The failed action, its object and the cause, in lower case and without a final period.
    pub message: String,
    /// Suggested remedy, printed after the message.
    pub help: Option<String>,
    /// The kind and the reason code of a broker's refusal.
    pub codes: Option<(FaultKind, Reason)>,
    /// Whether the output of the command is JSON.
    pub is_json: bool,
}

impl Failure {
    fn new(exit: Exit, message: impl Into<String>) -> Failure {
        Failure { exit, message: message.into(), help: None, codes: None, is_json: false }
    }

    pub fn refused(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Refused, message)
    }

    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Usage, message)
    }

    pub fn unreachable(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Unreachable, message)
    }

    pub fn partial(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Partial, message)
    }

    pub fn pipe_closed() -> Failure {
        Failure::new(Exit::PipeClosed, "stdout was closed")
    }

    pub fn pending() -> Failure {
        Failure::new(Exit::Pending, "nothing was changed yet")
    }

    /// Attaches a suggested remedy.
    pub fn help(self, help: impl Into<String>) -> Failure {
        Failure { help: Some(help.into()), ..self }
    }

    /// Prints the error and turns it into the exit code.
    pub fn report(self) -> ExitCode {
        if !matches!(self.exit, Exit::PipeClosed | Exit::Pending) {
            eprint_line!("error: {}", self.message);
            if let Some(help) = self.help {
                eprint_line!(" help: {help}");
            }
            // The JSON error does not go to stdout, where scripts would mistake any document for a
            // result.
            if let Some((kind, reason)) = self.codes.filter(|_| self.is_json) {
                let message = text::message(&self.message);
                let error = json!({"kind": kind, "message": message, "reason": reason});
                crate::stderr::print(format_args!("{}\n", json!({"error": error})));
            }
        }
        ExitCode::from(self.exit as u8)
    }
}

/// Maps invalid user input to a usage error and any other fault to a refusal.
impl From<Fault> for Failure {
    fn from(fault: Fault) -> Failure {
        match fault.kind {
            FaultKind::Invalid => Failure::usage(fault.message),
            _ => Failure::refused(fault.message),
        }
    }
}

impl From<OpError> for Failure {
    fn from(error: OpError) -> Failure {
        let exit = match error.kind {
            ErrorKind::Refused => Exit::Refused,
            ErrorKind::Usage => Exit::Usage,
            ErrorKind::Unreachable => Exit::Unreachable,
        };
        Failure { help: error.help, codes: error.codes, ..Failure::new(exit, error.message) }
    }
}
