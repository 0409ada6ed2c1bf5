//! What a page returns, and the HTTP response that it becomes.

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use maud::Html;

use crate::problem::Problem;
use crate::view::layout;
use crate::visit::Visit;

pub(crate) type Answer = Result<Reply, Problem>;

pub(crate) enum Reply {
    Page(StatusCode, String, Html),
    Redirect(String),
    /// A file name that needs no quoting, and the file.
    Download(String, Vec<u8>),
}

impl Reply {
    pub(crate) fn page(title: impl Into<String>, body: Html) -> Self {
        Self::Page(StatusCode::OK, title.into(), body)
    }

    pub(crate) fn from_problem(problem: &Problem) -> Self {
        Self::Page(problem.status, problem.title.clone(), layout::problem(problem))
    }

    pub(crate) fn into_response(self, visit: &Visit) -> Response {
        match self {
            Self::Page(status, title, body) => {
                let page = layout::page(visit, &title, &body).into_string();
                (status, [(header::CONTENT_TYPE, "text/html; charset=utf-8")], page).into_response()
            }
            Self::Redirect(url) => (StatusCode::SEE_OTHER, [(header::LOCATION, url)]).into_response(),
            // Send a binary content type, so that a browser never renders a payload that happens to be HTML.
            Self::Download(name, bytes) => {
                let headers = [
                    (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
                    (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
                ];
                (headers, bytes).into_response()
            }
        }
    }
}

/// Serves a static file. These files hold no data, so they need no authentication.
pub(crate) fn asset(path: &str) -> Option<Response> {
    let (content_type, text) = match path {
        "/assets/style.css" => ("text/css; charset=utf-8", include_str!("assets/style.css")),
        "/assets/script.js" => ("text/javascript; charset=utf-8", include_str!("assets/script.js")),
        "/assets/icon.svg" => ("image/svg+xml", include_str!("assets/icon.svg")),
        _ => return None,
    };
    Some(([(header::CONTENT_TYPE, content_type)], text).into_response())
}

/// Adds the security headers that every response has.
pub(crate) fn secured(mut response: Response) -> Response {
    const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
        form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // Use `same-origin` and not `no-referrer`, with which browsers would send `Origin: null` for the console's own
        // forms, and fail the CSRF check.
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
