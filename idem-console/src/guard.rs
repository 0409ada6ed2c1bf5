//! Checks each request before a page sees it: its host, its size, its origin, and who has sent it.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::OriginalUri;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};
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
/// The paths of the sections that have a list.
const LISTS: [&str; 4] = ["/letters", "/effects", "/inbox", "/outbox"];

/// The body limit for a visitor who is not signed in, and so only needs to send the sign-in form.
const MOST_STRANGER_BYTES: usize = 32 << 10;

/// Authenticates the request, and stores the visitor's name and the parameters in `visit`. Returns a response if the
/// request ends here, because the visitor has to sign in or just did.
pub(crate) async fn admit(
    access: &Access,
    request: &Parts,
    body: Body,
    visit: &mut Visit,
) -> Result<Option<Response>, Problem> {
    let query = request.uri.query().unwrap_or_default();
    if query.len() > MOST_QUERY_BYTES {
        let remedy = "The query string is limited to 16 KiB.";
        return Err(Problem::new(StatusCode::URI_TOO_LONG, "The URL is too long", remedy));
    }

    // The console is protected either by a secret token, or by the application's own function that names the visitor.
    let token = match &access.proof {
        Proof::Token(token) => Some(token),
        Proof::Login(visitor) => {
            let refusal = || Problem::forbidden("Access denied", "Sign in to the site that serves this console.");
            visit.who = Some(visitor(request).ok_or_else(refusal)?);
            None
        }
    };

    // A script sends the token in a header. A browser that has signed in sends it as a cookie.
    let bearer = text(request, "authorization").and_then(|value| value.strip_prefix("Bearer "));
    let is_script = token.zip(bearer).is_some_and(|(token, bearer)| token.is(bearer));
    if is_script || token.is_some_and(|token| has_cookie(request, token)) {
        visit.who = Some("token".to_owned());
    }

    visit.params = match request.method {
        Method::GET | Method::HEAD => Params::parse(query.as_bytes()),
        Method::POST => {
            // Refuse a form from another site. Then read the form, with a lower size limit if the visitor is unknown.
            check_origin(access, request, is_script)?;
            form(body, visit.who.is_some()).await?
        }
        _ => {
            let title = "This method is not allowed";
            let remedy = "The console accepts `GET` and `POST`.";
            return Err(Problem::new(StatusCode::METHOD_NOT_ALLOWED, title, remedy));
        }
    };

    // With a token, show an unknown visitor the sign-in form, or exchange a submitted token for the cookie.
    Ok(token.and_then(|token| sign_in(token, request, visit)))
}

pub(crate) fn check_host(access: &Access, request: &Parts) -> Result<(), Problem> {
    if host(request).is_some_and(|host| access.allows_host(host)) {
        return Ok(());
    }
    let remedy = "Use `localhost` or an IP address, or allow the name with `idem console --host` or `Access::host`.";
    Err(Problem::forbidden("This host name is not allowed", remedy))
}

/// Splits the request's path into the console's base path, as the browser sees it, and the page's path below that.
///
/// They are stored in `visit.base` and `visit.path`. Fails if the base has characters that are unsafe in a link or a
/// cookie, since it may come from a header.
pub(crate) fn locate(request: &Parts, visit: &mut Visit) -> Result<(), Problem> {
    // If the console is nested in another router, axum has removed that router's prefix from the URI. `mount` is the
    // removed prefix.
    let own = request.uri.path();
    let whole = request.extensions.get().map_or(own, |OriginalUri(whole)| whole.path());
    let mount = whole.strip_suffix(own).unwrap_or(whole).trim_end_matches('/');

    let base = if let Some(base) = &visit.mode.base_path {
        // Strip the base path from the request's path if it is there. Some reverse proxies remove it before they
        // forward a request, and others do not.
        if let Some(rest) = own
            .strip_prefix(base)
            .filter(|rest| rest.is_empty() || rest.starts_with('/'))
        {
            visit.path = if rest.is_empty() { "/" } else { rest }.to_owned();
        }
        base.clone()
    } else {
        // No base path is configured, so derive it from the reverse proxy's prefix and the router's.
        visit.is_mounted = !mount.is_empty();
        let prefix = forwarded(request, "x-forwarded-prefix").unwrap_or_default();
        format!("{}{mount}", prefix.trim_end_matches('/'))
    };

    if !is_base(&base) {
        // The error page has links too, so make them start at the root.
        visit.is_mounted = false;
        return Err(Problem::bad_request(
            "The console's path has to start with one `/`, and may only contain letters, digits and `/-._~%+*`.",
        ));
    }

    visit.base = base;
    Ok(())
}

/// Whether a path can go into links and cookies. Part of it may come from a parameter or a header.
pub(crate) fn is_base(path: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%+*".contains(&byte);
    path.is_empty() || path.starts_with('/') && !path.starts_with("//") && path.bytes().all(is_plain)
}

/// Returns the first value of an `X-Forwarded-*` header, which the proxy nearest to the browser set.
fn forwarded<'r>(request: &'r Parts, name: &str) -> Option<&'r str> {
    text(request, name)?.split(',').next().map(str::trim)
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
    let wanted = token.cookie();
    let headers = request.headers.get_all(header::COOKIE);
    let mut cookies = headers
        .iter()
        .flat_map(|list| list.as_bytes().split(|byte| *byte == b';'));
    cookies.any(|cookie| are_equal(String::from_utf8_lossy(cookie).trim(), &wanted))
}

/// Refuses a cross-site request (CSRF), by `Sec-Fetch-Site` and `Origin`. Browsers set these headers themselves, and no
/// page can change them. Unlike a secret in each form, this needs no state that the processes behind a load balancer
/// would have to share.
fn check_origin(access: &Access, request: &Parts, is_script: bool) -> Result<(), Problem> {
    // Also accept `X-Forwarded-Host`, because a proxy may replace `Host`. A page of another origin cannot send that
    // header, since the console grants no CORS preflight.
    let public = forwarded(request, "x-forwarded-host").filter(|host| access.allows_host(host));
    let is_own = match (text(request, "sec-fetch-site"), text(request, "origin")) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => {
            let origin = origin.split_once("://").map(|(_, authority)| authority);
            origin.is_some() && [host(request), public].contains(&origin)
        }
        (None, None) => is_script,
    };

    let remedy = "Nothing was changed. Open the console itself, and make the change there.";
    if !is_own {
        return Err(Problem::forbidden("This request did not come from the console", remedy));
    }
    Ok(())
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
            format!("Forms are limited to {} KiB. Nothing was changed.", limit >> 10),
        )),
        Err(_) => Err(Problem::bad_request("The form did not arrive within a minute.")),
    }
}

/// Exchanges a correct token for a cookie and redirects, so that the token leaves the address bar. Without a correct
/// token, returns the sign-in form. Returns `None` if the visitor is signed in and sent no token.
fn sign_in(token: &Token, request: &Parts, visit: &Visit) -> Option<Response> {
    let offered = visit.params.get("token");
    if visit.who.is_some() && offered.is_none() {
        return None;
    }

    // Build the URL of the requested page, with its query but without the token. The sign-in form posts to it and the
    // redirect leads to it, so that a shared link still opens the right page.
    let query = Params::parse(request.uri.query().unwrap_or_default().as_bytes());
    let path = format!("/{}", visit.path.trim_start_matches(['/', '\\']));
    let wanted = if request.method == Method::POST && offered.is_none() {
        // This was a change. Its selection is in the form, so its path alone would select nothing.
        let list = LISTS.into_iter().find(|list| path.starts_with(list)).unwrap_or("/");
        visit.url_with(list, &Params::single("notice", "unchanged"))
    } else {
        visit.url_with(path, &query.without("token"))
    };

    if !offered.is_some_and(|offered| token.is(offered.trim())) {
        // Each process has its own random token, so behind a load balancer the form adds a hint about that.
        let mut names = request.headers.keys().map(HeaderName::as_str);
        let has_proxy = names.any(|name| name.starts_with("x-forwarded-") || name == "forwarded");
        let form = layout::sign_in(&wanted, offered.is_some(), has_proxy && token.is_random);
        return Some(Reply::Page(StatusCode::UNAUTHORIZED, "Sign in".to_owned(), form).into_response(visit));
    }

    // The token is correct. Set the cookie, and restrict it to HTTPS if that is what the browser uses.
    let is_https =
        forwarded(request, "x-forwarded-proto") == Some("https") || request.uri.scheme_str() == Some("https");
    let secure = if is_https { "; Secure" } else { "" };
    let cookie = format!(
        "{}; Path={}; HttpOnly; SameSite=Lax{secure}",
        token.cookie(),
        if visit.base.is_empty() { "/" } else { &visit.base }
    );
    let mut response = Reply::Redirect(wanted).into_response(visit);
    if let Ok(cookie) = HeaderValue::try_from(cookie) {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    Some(response)
}
