//! The login form, and the routes that start and end a login.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::header::{ORIGIN, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::post;
use maud::html;
use url::form_urlencoded;

use super::Gate;
use super::request::{Credentials, LOGIN_BYTES_MAX, cookie, is_cross_origin, local_target};
use crate::console::html::layout::bare_page;
use crate::console::html::units::shortened;
use crate::console::screens::Failure;

pub fn routes(gate: &Arc<Gate>) -> Router {
    if !gate.requires_login {
        return Router::new();
    }
    Router::new()
        .route("/login", post(log_in).route_layer(from_fn(require_own_origin)).get(Redirect::to("./")))
        .route("/logout", post(log_out).route_layer(from_fn(require_own_origin)))
        .with_state(gate.clone())
}

/// Takes the place of the page `target`.
pub(super) fn form(gate: &Gate, reason: Failure, target: &str, user: &str) -> Response {
    let content = html! {
        div.answer.info { h1 { (reason.answer.headline) } p.detail { (reason.answer.detail) } }
        form.card.fields method="post" action="login" {
            input type="hidden" name="next" value=(local_target(target));
            label {
                "User"
                input name="user" value=(user) autocomplete="username" autocapitalize="none" required
                    autofocus[user.is_empty()];
            }
            label {
                "Password"
                input type="password" name="password" autocomplete="current-password" required autofocus[!user.is_empty()];
            }
            button.primary { "Log in" }
        }
        @if gate.tokens.are_accepted() {
            form.card.fields method="post" action="login" {
                input type="hidden" name="next" value=(local_target(target));
                label { "Token (JWT)" input type="password" name="token" autocomplete="off" required; }
                button { "Log in with the token" }
            }
        }
    };
    (reason.status, Html(bare_page("Log in", content).into_string())).into_response()
}

async fn require_own_origin(request: Request, next: Next) -> Response {
    if is_cross_origin(request.headers()) {
        return (StatusCode::FORBIDDEN, "the form is not from this console\n").into_response();
    }
    next.run(request).await
}

async fn log_in(State(gate): State<Arc<Gate>>, request: Request) -> Response {
    let peer = gate.client(&request);
    let (head, body) = request.into_parts();
    let Ok(body) = to_bytes(body, LOGIN_BYTES_MAX).await else {
        return form(&gate, Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "The credentials are too long.", ""), "", "");
    };
    let [user, password, bearer, target] = ["user", "password", "token", "next"]
        .map(|name| form_urlencoded::parse(&body).find(|(own, _)| own == name).unwrap_or_default().1.into_owned());
    let view = gate.cluster.view();
    let audit = gate.audit(peer, None);
    let (method, checked) = if !bearer.is_empty() {
        ("token", gate.tokens.check(&bearer, audit).await)
    } else {
        let credentials = Credentials { user: user.clone(), password };
        ("password", gate.passwords.check(credentials, view.clone(), audit).await.map(|user| (user, Duration::MAX)))
    };
    let (user, lifetime_max) = match checked {
        Ok(login) => login,
        Err(failure) => return form(&gate, failure, &target, &user),
    };
    gate.audit(peer, Some(&user)).log_details("Login", format!("User:{}", shortened(&user)), method.to_owned());
    let token = gate.sessions.start(&user, view.scram_credentials(), lifetime_max);
    replace_login(&gate, &head.headers, Some(&token), &local_target(&target))
}

async fn log_out(State(gate): State<Arc<Gate>>, headers: HeaderMap) -> Response {
    replace_login(&gate, &headers, None, "./")
}

/// Ends the login that the browser has, and sets or removes its cookie.
fn replace_login(gate: &Gate, headers: &HeaderMap, token: Option<&str>, target: &str) -> Response {
    let name = gate.cookie_name();
    if let Some(previous) = cookie(headers, &name) {
        gate.sessions.end(previous);
    }
    let mut cookie = format!("{name}={}; Path=/; HttpOnly; SameSite=Lax", token.unwrap_or_default());
    // A proxy may provide TLS.
    if gate.requires_tls || headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:")) {
        cookie += "; Secure";
    }
    if token.is_none() {
        cookie += "; Max-Age=0";
    }
    ([(SET_COOKIE, cookie)], Redirect::to(target)).into_response()
}
