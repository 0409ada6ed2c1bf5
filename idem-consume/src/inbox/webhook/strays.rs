//! Counts the webhooks that are sent to a path without a route, such as `/stripe/` for `/stripe`.

use std::sync::Arc;

use axum::Router;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use idem::Backend;
use sqlx::Pool;

use crate::inbox::webhook::outcome::{Outcome, Refusal};
use crate::inbox::webhook::traffic::Traffic;

type Routes = Arc<[Arc<Traffic>]>;

/// Marks the response of a webhook's route. Behind `nest_service`, the outer router cannot tell that a route will match.
#[derive(Clone, Copy)]
pub(super) struct Routed;

/// Makes the router count such requests as refusals of the pool's webhook routes. The responses stay as they are.
pub(crate) fn watch<DB: Backend>(router: Router, pool: &Pool<DB>) -> Router {
    let webhooks: Routes = Traffic::all(pool).into();
    if webhooks.is_empty() {
        return router;
    }
    router.layer(from_fn_with_state(webhooks, count))
}

async fn count(State(routes): State<Routes>, request: Request, next: Next) -> Response {
    if request.method() != Method::POST || request.extensions().get::<MatchedPath>().is_some() {
        return next.run(request).await;
    }

    let path = request.uri().path().to_owned();
    let is_alike = |own: &str| own.trim_matches('/').eq_ignore_ascii_case(path.trim_matches('/'));
    let by_path = routes.iter().find(|route| route.route().split(' ').any(is_alike));
    let by_signature = routes.iter().find(|route| route.has_signature(request.headers()));

    let response = next.run(request).await;
    if response.extensions().get::<Routed>().is_some() {
        return response;
    }

    // The program's fallback may handle another of the sender's endpoints, so a signature alone is not enough.
    let is_unknown = matches!(
        response.status(),
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED
    );
    let meant = if is_unknown { by_path.or(by_signature) } else { by_path };
    if let Some(route) = meant {
        let why = format!("it was sent to {}", &path[..path.floor_char_boundary(200)]);
        route.refuse(&Refusal::new(Outcome::WrongPath, why));
    }
    response
}
