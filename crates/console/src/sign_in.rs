//! Signing in: the browser keeps the token, and every page asks the broker with it.
//!
//! The console has no users and no rights of its own. What somebody sees and does here is what the broker
//! allows their token, from one click to the next; who leaves takes the token along.
//!
//! Law: the token is in a cookie that no script can read and no other site can have sent, and nowhere else.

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

/// Longest token that is kept: browsers take no larger cookies.
const TOKEN_LEN_MAX: usize = 3_800;
/// Where one signs in.
pub(crate) const PATH: &str = "/sign-in";

/// Who the broker says that it is.
#[derive(Deserialize)]
struct Identity {
    principal: Option<String>,
}

/// To the page where one signs in, and back afterwards.
pub(crate) fn first(request: &Request) -> Response {
    Redirect::to(&with_query(PATH, &[("then", &request.target)])).into_response()
}

/// That page; `problem` is why the last token was not taken.
pub(crate) fn page(shared: &Shared, request: &Request, problem: Option<&Problem>) -> Page {
    let then = local(request.query("then").or(request.field("then"))).unwrap_or("/");
    let body = html! {
        @if let Some(problem) = problem { (layout::refusal(problem)) }
        p.lead {
            "This broker wants to know who asks. Paste a token; you will see and do here what it allows."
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
        h2 { "Where to get one" }
        ul {
            li { "The first administrator's is in a file of the broker's machine: "
                code { "<data-dir>/tls/bootstrap_admin.token" } }
            li { "An administrator makes others: "
                code { "danube ctl security tokens issue --subject ann --type user" } }
        }
    };
    Page { title: "Sign in".to_owned(), body, ..Page::default() }
}

/// Takes a token, if the broker does.
///
/// # Errors
/// Why not.
pub(crate) async fn enter(shared: &Shared, request: &Request) -> Result<Response, Problem> {
    check_form(request, &shared.token)?;
    let token = request.field("caller").unwrap_or_default().trim();
    let token = token.trim_start_matches("Bearer ").trim();
    let is_one = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if token.is_empty() || token.len() > TOKEN_LEN_MAX || !is_one {
        return Err(Problem::invalid("that is no token")
            .next("copy the whole line, which begins with `ey`, and nothing else"));
    }
    let caller = shared.of(Some(token));
    let Answer { data, .. } =
        caller.admin.read::<Identity>(("security", "whoami"), json!({})).await?;
    let name = data.principal.unwrap_or_default();
    let then = local(request.field("then")).unwrap_or("/");
    let cookies = [cookie(request, TOKEN, token), cookie(request, NAME, &name)];
    Ok((headers(cookies), Redirect::to(then)).into_response())
}

/// Forgets the token.
///
/// # Errors
/// When another page asks for it.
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
    // Where the page came over TLS, the cookie leaves over nothing else.
    let is_secure = request.header("origin").is_some_and(|origin| origin.starts_with("https://"));
    let secure = if is_secure { "; Secure" } else { "" };
    format!("{name}={value}; Path=/; SameSite=Strict; HttpOnly{secure}")
}
