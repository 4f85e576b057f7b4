//! Sign-in and sign-out. The browser keeps the user's token in an `HttpOnly`, `SameSite=Strict`
//! cookie.
//!
//! The console has no accounts or permissions of its own. It passes the token with every operation,
//! and the broker authorizes each one.

use crate::access::check_form;
use crate::admin::Answer;
use crate::layout::{self, Page};
use crate::problem::Problem;
use crate::request::{Request, local, with_query};
use crate::session::{NAME, TOKEN};
use crate::state::Shared;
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
pub(crate) fn first(request: &Request) -> Response {
    Redirect::to(&with_query(PATH, &[("then", &request.target)])).into_response()
}

/// Builds the sign-in page. `problem` is the reason why the previous token was rejected, if any.
pub(crate) fn page(shared: &Shared, request: &Request, problem: Option<&Problem>) -> Page {
    let then = local(request.query("then").or(request.field("then"))).unwrap_or("/");
    let body = html! {
        @if let Some(problem) = problem { (layout::refusal(problem)) }
        p.lead {
            "This broker requires authentication. Paste a token; its permissions determine \
             what you can see and do."
        }
        form method="post" action=(PATH) {
            (crate::form::token(shared))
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
    Page { title: "Sign in".to_owned(), body, ..Page::default() }
}

/// Verifies the submitted token with the broker, sets the session cookies and redirects.
///
/// # Errors
/// The form fails the CSRF check, or the token is malformed or rejected by the broker.
pub(crate) async fn enter(shared: &Shared, request: &Request) -> Result<Response, Problem> {
    check_form(request, &shared.token)?;
    let token = request.field("caller").unwrap_or_default().trim();
    let token = token.trim_start_matches("Bearer ").trim();
    let is_one = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if token.is_empty() || token.len() > TOKEN_LEN_MAX || !is_one {
        return Err(Problem::invalid("the value entered is not a valid token")
            .next("paste only the token, which is one line that begins with `ey`"));
    }
    let caller = shared.of(Some(token));
    let Answer { data, .. } =
        caller.admin.read::<Identity>(("security", "whoami"), json!({})).await?;
    let name = data.principal.unwrap_or_default();
    let then = local(request.field("then")).unwrap_or("/");
    let cookies = [cookie(request, TOKEN, token), cookie(request, NAME, &name)];
    Ok((headers(cookies), Redirect::to(then)).into_response())
}

/// Clears the session cookies and redirects to the sign-in page.
///
/// # Errors
/// The form fails the CSRF check.
pub(crate) fn leave(shared: &Shared, request: &Request) -> Result<Response, Problem> {
    check_form(request, &shared.token)?;
    let gone = [TOKEN, NAME].map(|name| format!("{}; Max-Age=0", cookie(request, name, "")));
    Ok((headers(gone), Redirect::to(PATH)).into_response())
}

fn headers(cookies: [String; 2]) -> HeaderMap {
    let values = cookies.iter().filter_map(|cookie| HeaderValue::from_str(cookie).ok());
    values.map(|value| (header::SET_COOKIE, value)).collect()
}

fn cookie(request: &Request, name: &str, value: &str) -> String {
    // If the page was loaded over TLS, restrict the cookie to TLS.
    let is_secure = request.header("origin").is_some_and(|origin| origin.starts_with("https://"));
    let secure = if is_secure { "; Secure" } else { "" };
    format!("{name}={value}; Path=/; SameSite=Strict; HttpOnly{secure}")
}
