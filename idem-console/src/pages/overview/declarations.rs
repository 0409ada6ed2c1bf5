//! The overview's card that shows the handlers' settings as the database has recorded them, and the changes to those.

use idem::declarations::{Change, Owner, Records, Summary};
use maud::{Html, html};

use crate::text::{count, visible};
use crate::view::parts::{Tone, badge, name, prose, time};

const NEWEST_CHANGES: usize = 20;

pub(super) fn card(records: &Records) -> Html {
    html! {
        @if !records.handlers.is_empty() || records.outbox.is_some() {
            details.card id="declarations" {
                summary {
                    strong { "Declarations" }
                    span.faint {
                        (count(records.handlers.len() as u64, "handler")) ", " (count(records.changes.len() as u64, "change"))
                    }
                }
                ul.rows {
                    @for handler in &records.handlers { (self::handler(handler)) }
                    @if let Some(owner) = &records.outbox {
                        li { div.main { strong.title { "The outbox " (self::owner(owner)) } } }
                    }
                    @for change in records.changes.iter().take(NEWEST_CHANGES) { (self::change(change)) }
                }
            }
        }
    }
}

fn handler(handler: &Summary) -> Html {
    html! {
        li {
            div.main {
                strong.title { (name(&handler.consumer)) " " @if let Some(owner) = &handler.owner { (self::owner(owner)) } }
                @for declaration in &handler.declarations { p.small { (visible(declaration)) } }
                p.faint.small {
                    @if let Some(retain) = handler.retain { "retain " (retain) " · " }
                    "last started " (time(handler.last_start))
                }
            }
        }
    }
}

fn owner(owner: &Owner) -> Html {
    html! {
        span.faint.small { (name(&owner.namespace)) }
        @if !owner.is_confirmed { " " (badge(Tone::Plain, "owner not confirmed")) }
    }
}

fn change(change: &Change) -> Html {
    html! {
        li {
            div.main {
                strong.title {
                    (name(&change.name)) " "
                    @if change.accepted.is_some() { (badge(Tone::Info, "accepted")) } @else { (badge(Tone::Warn, "not accepted")) }
                }
                p.small { (prose(&change.description)) }
                p.faint.small {
                    @if let Some(who) = &change.accepted_by { (name(who)) " · " }
                    (time(change.accepted.unwrap_or(change.seen)))
                }
            }
        }
    }
}
