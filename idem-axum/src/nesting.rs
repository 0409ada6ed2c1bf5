//! Detects a request that passes through two `IdempotencyLayer`s with the same pool, as when a router and a router
//! nested in it both have one.

use std::sync::Arc;

use axum::http::{Extensions, request::Parts};
use idem::Backend;

use crate::layer::IdempotencyLayer;
use crate::problem::Problem;
use crate::running::Running;

/// How a layer relates to the layers of the same pool that the request already passed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Nesting {
    /// This is the request's first layer on this pool.
    Outermost,
    /// An outer layer with the same settings already claimed the key, so this layer passes the request on.
    Repeated,
}

/// The settings with which the nearest outer layer handles the request.
#[derive(Clone)]
struct Outer(Arc<Running>, Settings);

#[derive(Clone, PartialEq, Eq)]
struct Settings {
    consumer: &'static str,
    scope: String,
    key: Option<String>,
    has_fingerprint: bool,
}

/// Whether the request has passed a layer of this pool.
pub(crate) fn is_behind_layer(extensions: &Extensions, pool: &Arc<Running>) -> bool {
    let outer = extensions.get::<Outer>();
    outer.is_some_and(|Outer(running, _)| Arc::ptr_eq(running, pool))
}

/// Compares this layer with the nearest outer one, and records its settings in the request for any inner one.
///
/// Only an outer layer on the same pool counts. Returns `Outermost` if there is none, and `Repeated` if it has the same
/// settings and so has already claimed the key. Fails if the settings differ.
pub(crate) fn enter<DB: Backend>(
    layer: &IdempotencyLayer<DB>,
    scope: &str,
    key: Option<&str>,
    head: &mut Parts,
) -> Result<Nesting, Problem> {
    let own = Settings {
        consumer: layer.consumer,
        scope: scope.to_owned(),
        key: key.map(str::to_owned),
        has_fingerprint: layer.fingerprint.is_some(),
    };

    // `insert` returns what the outer layer has stored. Each pool has one `running`, so equal pointers mean the same
    // pool.
    let outer = head.extensions.insert(Outer(Arc::clone(&layer.running), own.clone()));
    match outer.filter(|Outer(running, _)| Arc::ptr_eq(running, &layer.running)) {
        None => Ok(Nesting::Outermost),
        Some(Outer(_, outer)) if outer == own => Ok(Nesting::Repeated),
        Some(_) => Err(Problem::TwoLayers),
    }
}
