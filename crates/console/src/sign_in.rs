//! Sign-in and sign-out. The browser keeps the user's token in an `HttpOnly`, `SameSite=Strict`
//! cookie.
//!
//! The console has no accounts or permissions of its own. It passes the token with every operation,
//! and the broker authorizes each one.

use crate::access::check_form;
use crate::admin::OpResult;
use crate::cookies::{NAME_COOKIE, TOKEN_COOKIE};
use crate::layout::{self, ConsolePage};
use crate::problem::ConsoleError;
use crate::request::{PageRequest, local_target, with_query};
use crate::state::ConsoleState;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use serde::Deserialize;
use serde_json::json;

/// Maximum token length in bytes. Browsers do not accept much larger cookies.
const TOKEN_LEN_MAX: usize = 3_800;
/// URL path of the sign-in page.
pub(crate) const PATH: &str = "/sign-in";

/// The result of `security whoami`.
#[derive(Deserialize)]
struct Identity {
    principal: Option<String>,
}

/// Redirects to the sign-in page, which returns the user to the requested page afterwards.
pub(crate) fn redirect(request: &PageRequest) -> Response {
    Redirect::to(&with_query(PATH, &[("then", &request.target)])).into_response()
}

/// Builds the sign-in page. `problem` is the reason why the previous token was rejected, if any.
pub(crate) fn page(
    shared: &ConsoleState,
    request: &PageRequest,
    problem: Option<&ConsoleError>,
) -> ConsolePage {
    let then = local_target(request.query("then").or(request.field("then"))).unwrap_or("/");
    let body = html! {
        @if let Some(problem) = problem { (layout::error_notice(problem)) }
        p.lead {
            "This broker requires authentication. Paste a token; its permissions determine \
             what you can see and do."
        }
        form method="post" action=(PATH) {
            (crate::form::csrf_field(shared))
            input type="hidden" name="then" value=(then);
            div.field {
                label for="caller" { "Token" }
                input #caller type="password" name="caller" required autocomplete="current-password"
                    spellcheck="false" autofocus;
            }
            div.actions { button.action type="submit" { "Sign in" } }
        }
        h2 { "Getting a token" }
        ul {
            li { "The first administrator's token is in a file on the broker's machine: "
                code { "<data-dir>/tls/bootstrap_admin.token" } }
            li { "An administrator can issue more tokens: "
                code { "danube ctl security tokens issue --subject ann --type user" } }
        }
    };
    ConsolePage { title: "Sign in".to_owned(), body, ..ConsolePage::default() }
}

/// Verifies the submitted token with the broker, sets the sign-in cookies and redirects.
///
/// # Errors
/// Fails if the form does not pass the CSRF check, or if the token is malformed or the broker
/// rejects it.
pub(crate) async fn submit(
    shared: &ConsoleState,
    request: &PageRequest,
) -> Result<Response, ConsoleError> {
    check_form(request, &shared.csrf_token)?;
    let token = request.field("caller").unwrap_or_default().trim();
    let token = token.trim_start_matches("Bearer ").trim();
    let is_well_formed =
        token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if token.is_empty() || token.len() > TOKEN_LEN_MAX || !is_well_formed {
        return Err(ConsoleError::invalid("the value entered is not a valid token")
            .with_remedy("paste only the token, which is one line that begins with `ey`"));
    }
    let caller = shared.for_user(Some(token));
    let OpResult { data, .. } =
        caller.admin.read::<Identity>(("security", "whoami"), json!({})).await?;
    let name = data.principal.unwrap_or_default();
    let then = local_target(request.field("then")).unwrap_or("/");
    let cookies = [cookie(request, TOKEN_COOKIE, token), cookie(request, NAME_COOKIE, &name)];
    Ok((headers(cookies), Redirect::to(then)).into_response())
}

/// Clears the sign-in cookies and redirects to the sign-in page.
///
/// # Errors
/// Fails if the form does not pass the CSRF check.
pub(crate) fn sign_out(
    shared: &ConsoleState,
    request: &PageRequest,
) -> Result<Response, ConsoleError> {
    check_form(request, &shared.csrf_token)?;
    let expired =
        [TOKEN_COOKIE, NAME_COOKIE].map(|name| format!("{}; Max-Age=0", cookie(request, name, "")));
    Ok((headers(expired), Redirect::to(PATH)).into_response())
}

fn headers(cookies: [String; 2]) -> HeaderMap {
    let values = cookies.iter().filter_map(|cookie| HeaderValue::from_str(cookie).ok());
    values.map(|value| (header::SET_COOKIE, value)).collect()
}

fn cookie(request: &PageRequest, name: &str, value: &str) -> String {
    // If the page was loaded over TLS, restrict the cookie to TLS.
    let is_secure = request.header("origin").is_some_and(|origin| origin.starts_with("https://"));
    let secure = if is_secure { "; Secure" } else { "" };
    format!("{name}={value}; Path=/; SameSite=Strict; HttpOnly{secure}")
}
