//! `danube ctl security tokens create` and `validate`: sign and verify tokens offline.
//!
//! These are not admin operations, so the signing secret never reaches the MCP server or the
//! console.

use crate::config::Hidden;
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::security::Security;
use clap::{ArgMatches, Command, FromArgMatches, Subcommand};
use danube_catalog::manifest::lifetime_s;
use danube_catalog::security::{Principal, PrincipalKind};
use danube_catalog::time_limits::check_duration;
use danube_core::WallMs;
use danube_core::name::PrincipalName;
use danube_keys::TokenKey;
use danube_ops::flags;
use danube_ops::view;
use serde_json::json;
use std::time::{SystemTime, UNIX_EPOCH};

/// Manage tokens
#[derive(Debug, Subcommand)]
pub(super) enum Tokens {
    /// Sign a token offline with the brokers' secret, and print it
    Create {
        /// Principal that the token identifies, as named in role bindings
        #[arg(long, value_name = "NAME")]
        subject: String,
        #[command(flatten)]
        key: Key,
        /// Token lifetime: 24h, 30d, 4w
        #[arg(long, value_name = "TIME", default_value = "8760h")]
        ttl: String,
        /// Principal type
        #[arg(
            long,
            value_name = "TYPE",
            default_value = "service_account",
            value_parser = flags::one_of(PrincipalKind::ALL.map(PrincipalKind::as_str))
        )]
        r#type: String,
    },
    /// Verify --token offline with the brokers' secret, and print its principal and expiry
    Validate {
        #[command(flatten)]
        key: Key,
    },
}

/// The token signing secret.
#[derive(Debug, clap::Args)]
pub(super) struct Key {
    /// The brokers' token signing secret
    #[arg(long, value_name = "SECRET", env = "DANUBE_JWT_SECRET_KEY", hide_env_values = true)]
    secret_key: Hidden,
}

impl Key {
    fn open(&self) -> Result<TokenKey, Failure> {
        let secret = self.secret_key.expose().trim_end().as_bytes().to_vec();
        TokenKey::new(&secret.into()).map_err(|error| Failure::usage(error.to_string()))
    }
}

/// Adds the offline subcommands to `security tokens`.
pub(super) fn augment(command: Command) -> Command {
    command.mut_subcommand("security", |security| {
        security.mut_subcommand("tokens", Tokens::augment_subcommands)
    })
}

/// Parses an offline token subcommand, or returns `None` for any other command.
pub(super) fn parse_subcommand(matches: &ArgMatches) -> Option<Result<Tokens, clap::Error>> {
    let ("security", security_matches) = matches.subcommand()? else { return None };
    let ("tokens", tokens_matches) = security_matches.subcommand()? else { return None };
    let is_offline = Tokens::has_subcommand(tokens_matches.subcommand_name()?);
    is_offline.then(|| Tokens::from_arg_matches(tokens_matches))
}

/// Creates or validates a token and prints the result.
pub(super) fn run(tokens: Tokens, security: &Security, format: Format) -> Result<(), Failure> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = WallMs(u64::try_from(now.as_millis()).unwrap_or(u64::MAX));
    match tokens {
        Tokens::Create { subject, key, ttl, r#type } => {
            let name = PrincipalName::parse(&subject)?;
            let principal = Principal { kind: PrincipalKind::parse(&r#type)?, name };
            let ttl_ms = lifetime_s(&ttl)?.saturating_mul(1_000);
            check_duration("ttl", ttl_ms)?;
            let issued = key.open()?.issue(principal, now, ttl_ms, false);
            let expires_at = view::time(issued.claims.expires_at.0);
            let document = json!({"token": issued.token, "expires_at": expires_at});
            output::print(format, &document, &issued.token)?;
            eprint_line!("note: valid until {expires_at}; keep it secret, like a password");
        }
        Tokens::Validate { key } => {
            let token = security.token()?.ok_or_else(|| {
                Failure::usage("no token to validate").help("pass one with --token")
            })?;
            let claims = key.open()?.verify(token.trim(), now).map_err(|why| {
                Failure::refused(format!("the token is invalid: {why}"))
                    .help("issue a new one with `danube ctl security tokens issue`")
            })?;
            let expires_at = view::time(claims.expires_at.0);
            let document = json!({
                "subject": claims.subject,
                "principal_type": claims.principal.kind,
                "principal_name": claims.principal.name,
                "expires_at": expires_at,
            });
            output::print(format, &document, &format!("{}, until {expires_at}", claims.principal))?;
            eprint_line!(
                "note: revocation is not checked offline; use `danube ctl security whoami`"
            );
        }
    }
    Ok(())
}
