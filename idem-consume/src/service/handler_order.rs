//! Derives from a consumer's routes which handlers wait for which, for the query that wakes waiting copies.
//!
//! A copy that is woken checks the order for itself, so an order that is missing here only costs work.

use idem::Backend;
use idem::internal::HandlerOrder;

use crate::overlap::overlap;
use crate::service::routes::{RouteEntry, Routes};

impl<DB: Backend> Routes<DB> {
    pub(super) fn handler_orders(&self) -> Vec<HandlerOrder> {
        let mut orders = Vec::new();
        for earlier in self.entries.iter().filter(|entry| !entry.is_lagging) {
            orders.extend(self.entries.iter().filter_map(|later| order(earlier, later)));
        }
        orders
    }
}

/// Returns `None` if `later` never waits for `earlier`.
fn order<DB: Backend>(earlier: &RouteEntry<DB>, later: &RouteEntry<DB>) -> Option<HandlerOrder> {
    // A lagging handler goes last, wherever its route is.
    let is_in_order = |first: usize, second: usize| first < second || later.is_lagging;
    let ever_waits = earlier.routes().any(|(first, one)| {
        later
            .routes()
            .any(|(second, other)| is_in_order(first, second) && overlap(&one.text, &other.text))
    });
    if !ever_waits || earlier.declared.consumer == later.declared.consumer {
        return None;
    }

    let waits_with = |kind: &String| {
        let types = std::slice::from_ref(kind);
        let routes = earlier.first_match(types).zip(later.first_match(types));
        routes.is_some_and(|(first, second)| is_in_order(first, second))
    };
    let types = earlier
        .patterns
        .iter()
        .chain(&later.patterns)
        .map(|pattern| pattern.text.clone());
    Some(HandlerOrder {
        earlier: earlier.declared.consumer,
        later: later.declared.consumer,
        except: types.filter(|kind| !waits_with(kind)).collect(),
    })
}
