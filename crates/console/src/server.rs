//! The console's HTTP router: authenticates the user, dispatches requests, and renders errors.
//!
//! Invariant: every response has the security headers, which forbid inline code, external resources
//! and framing. Pages are never cached.

use crate::access::{Access, RandomToken, check_form};
use crate::admin::OpClient;
use crate::cookies;
use crate::held_secrets::HeldSecrets;
use crate::layout::{self, ConsolePage, THEMES};
use crate::live;
use crate::outcome::FormOutcomes;
use crate::problem::ConsoleError;
use crate::request::{PageRequest, local_target, pairs};
use crate::sign_in;
use crate::state::ConsoleState;
use crate::submit::{self, FormResponse};
use crate::viewers::ViewerLimit;
use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use danube_ops::Channel;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The Content Security Policy. Pages may load resources from, and submit forms to, only their own
/// origin.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; \
    img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
    frame-ancestors 'none'";

/// Options for [`Console::new`].
#[derive(Debug, Clone)]
pub struct Options {
    /// The gRPC channel to the broker in the same process.
    pub broker: Channel,
    /// Whether the broker requires authentication, in which case users must sign in.
    pub requires_sign_in: bool,
    /// Whether the console is read-write, read-only or off.
    pub access: Access,
    pub viewers: Arc<dyn ViewerLimit>,
    /// Cancelled when the broker begins to shut down, which ends the live update streams.
    pub stopping: CancellationToken,
}

/// The web console of one broker.
#[derive(Debug)]
pub struct Console {
    shared: Arc<ConsoleState>,
}

impl Console {
    /// Creates a console. It sends no requests to the broker until a page is requested.
    pub fn new(options: Options) -> Console {
        let shared = ConsoleState {
            admin: OpClient::new(options.broker.clone(), None),
            broker: options.broker,
            requires_sign_in: options.requires_sign_in,
            access: options.access,
            csrf_token: RandomToken::new(),
            outcomes: FormOutcomes::default(),
            held: HeldSecrets::default(),
            viewers: options.viewers,
            stopping: options.stopping,
            identity: None,
        };
        Console { shared: Arc::new(shared) }
    }

    /// Returns a router that handles every path that has no other route. The router is empty if the
    /// console is off.
    pub fn router(&self) -> Router {
        match self.shared.access {
            Access::Off => Router::new(),
            Access::On | Access::ReadOnly => {
                Router::new().fallback(handle).with_state(Arc::clone(&self.shared))
            }
        }
    }
}

/// Handles a request without a network connection, for tests.
#[cfg(test)]
pub(crate) async fn handle_for_test(
    console: &Console,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    handle(State(Arc::clone(&console.shared)), method, uri, headers, body).await
}

async fn handle(
    State(shared): State<Arc<ConsoleState>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let mut request = PageRequest::new(uri.path(), uri.query());
    request.headers = headers;
    // HTTP/2 sends the host in the URI authority instead of a `Host` header.
    if let Some(Ok(host)) = uri.authority().map(|host| host.as_str().try_into()) {
        request.headers.insert(header::HOST, host);
    }
    let is_asset = request.parts.first().is_some_and(|first| first == "assets");
    let shared = match cookies::token(&request).filter(|_| shared.requires_sign_in && !is_asset) {
        Some(token) => Arc::new(shared.for_user(Some(token)).identified().await),
        None => shared,
    };
    let mut response = match method {
        Method::GET | Method::HEAD => get(&shared, &request).await,
        Method::POST => {
            request.form = pairs(&body);
            post(&shared, &request).await
        }
        _ => Err(ConsoleError {
            status: StatusCode::METHOD_NOT_ALLOWED,
            ..ConsoleError::invalid(format!(
                "the console does not support the HTTP method {method}"
            ))
        }),
    }
    .unwrap_or_else(|problem| {
        // The token is missing or no longer valid, so ask the user to sign in.
        if problem.status == StatusCode::UNAUTHORIZED && method == Method::GET {
            return sign_in::redirect(&request);
        }
        let page = layout::problem(&problem);
        let mut response = render(&shared, &request, &page);
        *response.status_mut() = problem.status;
        response
    });
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::REFERRER_POLICY, "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

async fn get(shared: &Arc<ConsoleState>, request: &PageRequest) -> Result<Response, ConsoleError> {
    match request.parts.split_first() {
        Some((first, [name])) if first == "assets" => {
            crate::assets::find(name).ok_or_else(|| ConsoleError::not_found("file not found"))
        }
        Some((first, [second])) if first == "live" && second == "output" => {
            live::stream_output(Arc::clone(shared), request).await
        }
        Some((first, [second])) if first == "tasks" && second == "download" => {
            crate::pages::download(shared, request).await
        }
        Some((first, rest)) if first == "live" => {
            let target = request.target.strip_prefix("/live").unwrap_or_default().to_owned();
            let page =
                PageRequest { parts: rest.to_vec(), target, is_update: true, ..request.clone() };
            live::stream_updates(Arc::clone(shared), page).await
        }
        Some((first, [])) if first == "sign-in" && shared.requires_sign_in => {
            Ok(render(shared, request, &sign_in::page(shared, request, None)))
        }
        _ => {
            let page = crate::pages::show(shared, request).await?;
            Ok(render(shared, request, &page))
        }
    }
}

async fn post(shared: &Arc<ConsoleState>, request: &PageRequest) -> Result<Response, ConsoleError> {
    match request.parts.first().map(String::as_str) {
        Some("theme") => return theme(shared, request),
        Some("sign-out") => return sign_in::sign_out(shared, request),
        Some("sign-in") if shared.requires_sign_in => {
            return Ok(sign_in::submit(shared, request).await.unwrap_or_else(|problem| {
                let page = sign_in::page(shared, request, Some(&problem));
                let mut response = render(shared, request, &page);
                *response.status_mut() = problem.status;
                response
            }));
        }
        _ => {}
    }
    Ok(match submit::post(shared, request).await? {
        FormResponse::Redirect(path) => Redirect::to(&path).into_response(),
        FormResponse::Page(page) => render(shared, request, &page),
    })
}

/// Stores the selected theme in a cookie and redirects back.
fn theme(shared: &ConsoleState, request: &PageRequest) -> Result<Response, ConsoleError> {
    check_form(request, &shared.csrf_token)?;
    let requested = request.field("theme").unwrap_or_default();
    let theme = THEMES.into_iter().find(|theme| *theme == requested).unwrap_or("auto");
    let then = local_target(request.field("then")).unwrap_or("/");
    let cookie = format!("theme={theme}; Path=/; Max-Age=31536000; SameSite=Strict; HttpOnly");
    Ok(([(header::SET_COOKIE, cookie)], Redirect::to(then)).into_response())
}

fn render(shared: &ConsoleState, request: &PageRequest, page: &ConsolePage) -> Response {
    Html(crate::sanitize::html(layout::document(page, shared, request))).into_response()
}
