//! `danube ctl context`: named cluster connections, stored in a per-user file.
//!
//! ```yaml
//! current: prod
//! contexts:
//!   prod:
//!     endpoint: https://broker.example:6650
//!     ca: /home/ann/.config/danube/prod-ca.pem
//!     token_file: /home/ann/.config/danube/prod.token
//! ```
//!
//! The file is replaced atomically. It holds paths to secrets, never the secrets themselves.

use crate::channel::Broker;
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::security::Security;
use crate::yaml;
use clap::Subcommand;
use danube_ops::text_file;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{PathBuf, absolute};

/// Manage named cluster connections
#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the contexts and mark the current one
    List,
    /// Print the current context
    Show,
    /// Create or replace a context; the first one becomes current. The paths given with --ca,
    /// --token-file, --cert and --tls-key are saved with it
    Set {
        /// Context name
        #[arg(value_name = "NAME")]
        name: String,
        /// Address of one of the cluster's brokers
        #[arg(value_name = "URL")]
        url: String,
    },
    /// Make a context the current one
    Use {
        /// Context name
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Remove a context
    Remove {
        /// Context name
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// Contents of the context file.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Contexts {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    current: Option<String>,
    #[serde(default)]
    contexts: BTreeMap<String, Context>,
}

/// The endpoint and credential files of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Context {
    endpoint: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ca: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cert: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token_file: Option<PathBuf>,
}

impl Context {
    /// Validates the endpoint and credential files, and makes the paths absolute.
    fn new(endpoint: String, security: Security) -> Result<Context, Failure> {
        if security.token.is_some() {
            return Err(Failure::usage("a context stores the path of a token file, not a token")
                .help("write the token to a file that only you can read, and pass --token-file"));
        }
        Broker { service_addr: Some(endpoint.clone()), security: security.clone() }
            .target()?
            .check()?;
        let absolute = |path: Option<PathBuf>| path.map(|path| absolute(&path).unwrap_or(path));
        let Security { ca, cert, tls_key, token_file, .. } = security;
        let [ca, cert, key, token_file] = [ca, cert, tls_key, token_file].map(absolute);
        Ok(Context { endpoint, ca, cert, key, token_file })
    }

    /// Converts the context to broker connection flags.
    pub(super) fn broker(self) -> Broker {
        let Context { endpoint, ca, cert, key: tls_key, token_file } = self;
        let security = Security { ca, cert, tls_key, token_file, ..Security::default() };
        Broker { service_addr: Some(endpoint), security }
    }
}

/// JSON output of `context show`.
#[derive(Serialize)]
struct CurrentContext {
    current: Option<String>,
    #[serde(flatten)]
    context: Context,
}

/// Returns `$DANUBE_CONTEXT_FILE`, or `danube/contexts.yml` in the user's configuration directory.
fn path() -> Option<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    if let Some(file) = set("DANUBE_CONTEXT_FILE") {
        return Some(file.into());
    }
    let home = || set("HOME").map(|home| PathBuf::from(home).join(".config"));
    let config = set("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home)?;
    Some(config.join("danube").join("contexts.yml"))
}

impl Contexts {
    /// Reads the context file; a missing file counts as empty.
    pub(super) fn read() -> Result<Contexts, Failure> {
        let Some(path) = path() else { return Ok(Contexts::default()) };
        let text = match text_file::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Contexts::default()),
            Err(error) => {
                return Err(Failure::usage(format!(
                    "context file `{}` cannot be read: {error}",
                    path.display()
                )));
            }
        };
        yaml::read::<Contexts>(&text).map(Option::unwrap_or_default).map_err(|error| {
            Failure::usage(format!("context file `{}`: {error}", path.display()))
                .help("fix the file, or set DANUBE_CONTEXT_FILE to another one")
        })
    }

    /// Returns the context called `name`, or an error that lists the known ones.
    pub(super) fn named(&self, name: &str) -> Result<Context, Failure> {
        self.contexts.get(name).cloned().ok_or_else(|| {
            let names: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let names = if names.is_empty() {
                "no contexts are defined".to_owned()
            } else {
                names.join(", ")
            };
            Failure::usage(format!("context `{}` is not known: {names}", name.escape_debug()))
                .help("create one with `danube ctl context set NAME URL`")
        })
    }

    /// Returns the current context, if one is set.
    pub(super) fn current(&self) -> Result<Option<Context>, Failure> {
        self.current.as_deref().map(|name| self.named(name)).transpose()
    }

    fn write(&self) -> Result<(), Failure> {
        let path = path().ok_or_else(|| {
            Failure::usage("there is no home directory for the context file")
                .help("set DANUBE_CONTEXT_FILE to a file path")
        })?;
        let write_failed = |error: std::io::Error| {
            Failure::refused(format!(
                "context file `{}` cannot be written: {error}",
                path.display()
            ))
        };
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent).map_err(write_failed)?;
        }
        let temp_path = path.with_extension("new");
        std::fs::write(&temp_path, yaml::write(&json!(self))).map_err(write_failed)?;
        std::fs::rename(&temp_path, &path).map_err(write_failed)
    }
}

pub(super) fn run(arguments: Arguments, security: Security, format: Format) -> Result<(), Failure> {
    let mut contexts = Contexts::read()?;
    match arguments.verb {
        Verb::List => {
            let rows = contexts.contexts.iter().map(|(name, context)| {
                let mark = if contexts.current.as_ref() == Some(name) { "*" } else { " " };
                format!("{mark} {name}  {}", context.endpoint)
            });
            let text = rows.collect::<Vec<_>>().join("\n");
            return output::print(format, &json!(contexts), &text);
        }
        Verb::Show => {
            let context = contexts.current()?;
            let text = match (&contexts.current, &context) {
                (Some(name), Some(context)) => format!("{name}  {}", context.endpoint),
                _ => "no current context".to_owned(),
            };
            let data = match context {
                Some(context) => json!(CurrentContext { current: contexts.current, context }),
                None => json!({ "current": null, "endpoint": null }),
            };
            return output::print(format, &data, &text);
        }
        Verb::Set { name, url } => {
            contexts.contexts.insert(name.clone(), Context::new(url, security)?);
            contexts.current.get_or_insert(name);
        }
        Verb::Use { name } => {
            contexts.named(&name)?;
            contexts.current = Some(name);
        }
        Verb::Remove { name } => {
            contexts.named(&name)?;
            contexts.contexts.remove(&name);
            contexts.current.take_if(|current| *current == name);
        }
    }
    contexts.write()
}
