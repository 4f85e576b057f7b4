//! Sanitizes the user input that clap quotes in its errors, which may be long, contain control
//! characters, or be a secret, and adds a tip for commands in the upstream project's syntax.

mod upstream;

use clap::Command;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use danube_core::secret::REDACTED;
use danube_core::text;
use std::error::Error as _;
use std::ffi::OsString;

/// Returns a safe-to-print form of `error`, which came from parsing `words` with `command`.
pub fn clean(error: Error, command: &Command, words: &[OsString]) -> Error {
    let tip = upstream::tip(&error, command, words);
    let mut error = sanitize(error, command, words);
    if let Some(tip) = tip {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn sanitize(mut error: Error, command: &Command, words: &[OsString]) -> Error {
    let mut secret_flags = Vec::new();
    collect_secret_flags(command, &mut secret_flags);
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    let is_stray = error.kind() == ErrorKind::UnknownArgument;
    let mut is_changed = false;
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand]
    {
        let Some(ContextValue::String(quoted)) = error.get(kind) else { continue };
        let shown = if is_stray && follows_secret_flag(quoted, &words, &secret_flags) {
            REDACTED.to_owned()
        } else {
            text::message(quoted)
        };
        if shown != *quoted {
            error.insert(kind, ContextValue::String(shown));
            is_changed = true;
        }
    }
    if !is_changed {
        return error;
    }
    // clap's suggestion would repeat the value.
    error.remove(ContextKind::Suggested);
    // A value parser's error may repeat it too, and cannot be replaced in place.
    match error.source() {
        Some(_) => Error::raw(error.kind(), with_clean_source(&error)),
        None => error,
    }
}

fn with_clean_source(error: &Error) -> String {
    let source = error.source().map(ToString::to_string).unwrap_or_default();
    let rendered = error.to_string().replacen(&source, &text::message(&source), 1);
    rendered.trim_start_matches("error: ").to_owned()
}

fn collect_secret_flags(command: &Command, flags: &mut Vec<String>) {
    let secrets =
        command.get_arguments().filter(|argument| danube_ops::secret::is_secret(argument));
    flags.extend(secrets.filter_map(|argument| Some(format!("--{}", argument.get_long()?))));
    command.get_subcommands().for_each(|subcommand| collect_secret_flags(subcommand, flags));
}

/// Returns whether `quoted` directly follows a secret flag or its value, with no other flag in
/// between, as in `--option secret_key VALUE`.
fn follows_secret_flag(quoted: &str, words: &[impl AsRef<str>], flags: &[String]) -> bool {
    let mut is_after_secret = false;
    for word in words.iter().map(AsRef::as_ref) {
        if word.starts_with('-') {
            let flag = word.split('=').next().unwrap_or_default();
            is_after_secret = flags.iter().any(|secret| secret == flag);
        } else if is_after_secret && word == quoted {
            return true;
        }
    }
    false
}
