//! Checks each request before a page sees it: its host, its size, its origin, and who has sent it.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::OriginalUri;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use tokio::time::timeout;

use crate::access::{Access, Proof, Token, are_equal};
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::Reply;
use crate::view::layout;
use crate::visit::Visit;

const MOST_QUERY_BYTES: usize = 16 << 10;
const MOST_BODY_BYTES: usize = 2 << 20;
/// The only form that a stranger may send is the one with the token.
const MOST_STRANGER_BYTES: usize = 32 << 10;

/// Fills in the visit. Returns a response if the request ends here, because the visitor has to sign in or has just done
/// so.
pub(crate) async fn admit(
    access: &Access,
    request: &Parts,
    body: Body,
    visit: &mut Visit,
) -> Result<Option<Response>, Problem> {
    let query = request.uri.query().unwrap_or_default();
    if query.len() > MOST_QUERY_BYTES {
        let remedy = "A query may have up to 16 KiB.";
        return Err(Problem::new(
            StatusCode::URI_TOO_LONG,
            "The address is too long",
            remedy,
        ));
    }
    let token = match &access.proof {
        Proof::Token(token) => Some(token),
        Proof::Login(visitor) => {
            let refusal = || Problem::forbidden("You may not enter", "Sign in to the site that serves this console.");
            visit.who = Some(visitor(request).ok_or_else(refusal)?);
            None
        }
    };
    let bearer = text(request, "authorization").and_then(|value| value.strip_prefix("Bearer "));
    let is_script = token.zip(bearer).is_some_and(|(token, bearer)| token.is(bearer));
    if is_script || token.is_some_and(|token| has_cookie(request, token)) {
        visit.who = Some("token".to_owned());
    }
    visit.params = match request.method {
        Method::GET | Method::HEAD => Params::parse(query.as_bytes()),
        Method::POST => {
            check_origin(request, is_script)?;
            form(body, visit.who.is_some()).await?
        }
        _ => {
            let (title, remedy) = ("This method is not allowed", "The console takes `GET` and `POST`.");
            return Err(Problem::new(StatusCode::METHOD_NOT_ALLOWED, title, remedy));
        }
    };
    Ok(token.and_then(|token| sign_in(token, request, visit)))
}

pub(crate) fn check_host(access: &Access, request: &Parts) -> Result<(), Problem> {
    if host(request).is_some_and(|host| access.allows_host(host)) {
        return Ok(());
    }
    let remedy = "Use `localhost` or an IP address, or allow the name with `idem console --host` or `Access::host`.";
    Err(Problem::forbidden(
        "The console does not answer under this name",
        remedy,
    ))
}

/// The path under which the console is mounted. It goes into links and cookies, and part of it may be a parameter.
pub(crate) fn base(request: &Parts) -> Result<String, Problem> {
    let Some(OriginalUri(whole)) = request.extensions.get() else {
        return Ok(String::new());
    };
    let (whole, own) = (whole.path(), request.uri.path());
    let base = whole.strip_suffix(own).unwrap_or(whole).trim_end_matches('/');
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%+*".contains(&byte);
    if base.starts_with("//") || !base.bytes().all(is_plain) {
        return Err(Problem::bad_request(
            "The console's path may only have letters, digits and `/-._~%+*`.",
        ));
    }
    Ok(base.to_owned())
}

fn text<'r>(request: &'r Parts, name: &str) -> Option<&'r str> {
    request
        .headers
        .get(name)
        .map(|value| value.to_str().unwrap_or_default())
}

fn host(request: &Parts) -> Option<&str> {
    text(request, "host").or_else(|| Some(request.uri.authority()?.as_str()))
}

fn has_cookie(request: &Parts, token: &Token) -> bool {
    let (wanted, headers) = (token.cookie(), request.headers.get_all(header::COOKIE));
    let mut cookies = headers
        .iter()
        .flat_map(|list| list.as_bytes().split(|byte| *byte == b';'));
    cookies.any(|cookie| are_equal(String::from_utf8_lossy(cookie).trim(), &wanted))
}

/// Refuses a forged request. Browsers set these headers themselves, and no page can change them. Unlike a secret in each
/// form, this needs no state that the processes behind a load balancer would have to share.
fn check_origin(request: &Parts, is_script: bool) -> Result<(), Problem> {
    let is_own = match (text(request, "sec-fetch-site"), text(request, "origin")) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => origin.split_once("://").map(|(_, authority)| authority) == host(request),
        (None, None) => is_script,
    };
    let remedy = "Nothing was changed. Open the console itself, and make the change there.";
    let refusal = || Problem::forbidden("This request did not come from the console", remedy);
    is_own.then_some(()).ok_or_else(refusal)
}

async fn form(body: Body, is_admitted: bool) -> Result<Params, Problem> {
    let limit = if is_admitted {
        MOST_BODY_BYTES
    } else {
        MOST_STRANGER_BYTES
    };
    match timeout(Duration::from_mins(1), to_bytes(body, limit)).await {
        Ok(Ok(bytes)) => Ok(Params::parse(&bytes)),
        Ok(Err(_)) => Err(Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "The form is too large",
            format!("A form may have up to {} KiB. Nothing was changed.", limit >> 10),
        )),
        Err(_) => Err(Problem::bad_request("The form did not arrive within a minute.")),
    }
}

/// Exchanges a token for a cookie, so that it does not stay in the address bar. Asks a stranger for the token.
fn sign_in(token: &Token, request: &Parts, visit: &Visit) -> Option<Response> {
    let offered = visit.params.get("token");
    if visit.who.is_some() && offered.is_none() {
        return None;
    }
    // The form goes to the page that was asked for, with its query, so that a shared link still leads there.
    let query = Params::parse(request.uri.query().unwrap_or_default().as_bytes());
    let path = format!("/{}", visit.path.trim_start_matches(['/', '\\']));
    let wanted = visit.url_with(path, &query.without("token"));
    if !offered.is_some_and(|offered| token.is(offered.trim())) {
        let form = layout::sign_in(&wanted, offered.is_some());
        return Some(Reply::Page(StatusCode::UNAUTHORIZED, "Sign in".to_owned(), form).into_response(visit));
    }
    let is_https = text(request, "x-forwarded-proto") == Some("https") || request.uri.scheme_str() == Some("https");
    let secure = if is_https { "; Secure" } else { "" };
    let cookie = format!(
        "{}; Path={}; HttpOnly; SameSite=Lax{secure}",
        token.cookie(),
        visit.url("/")
    );
    let mut response = Reply::Redirect(wanted).into_response(visit);
    if let Ok(cookie) = HeaderValue::try_from(cookie) {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    Some(response)
}
