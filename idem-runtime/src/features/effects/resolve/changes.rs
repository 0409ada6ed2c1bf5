//! Fails a delivery if a deploy or an operator changed something that an earlier call of the effect depends on.

use serde_json::Value;

use crate::backend::Backend;
use crate::backend::ledger::{is_replaced, name_of};
use crate::error::Error;
use crate::features::effects::effect::NO_REQUEST;
use crate::features::effects::key::EffectKey;
use crate::features::effects::names;
use crate::features::effects::read::Fence;
use crate::features::effects::record::{OtherRow, Record};
use crate::features::effects::resolve::request::HttpRequest;
use crate::features::effects::resolve::{Resolution, Resolver};
use crate::verdict::group::LAST_ERROR;

impl<DB: Backend> Resolver<'_, '_, DB> {
    /// Returns the error for a call whose outcome is unknown, and which cannot safely be repeated. `cause` is the
    /// last call's error, which is empty after a crash.
    pub(super) fn uncertain(&self, key: EffectKey, cause: &str) -> Error {
        let mut reason = format!(
            "and another call could repeat it; ask its provider, then run `idem effects settle {key}`, or use `idem::effects::Ledger`"
        );
        if !cause.is_empty() {
            reason.extend([LAST_ERROR, cause]);
        }
        refusal(self.name, key, reason)
    }

    /// Returns the stored result, after checking that the call was made for this client and this payload.
    pub(super) async fn done(&mut self, record: Record) -> Result<Resolution, Error> {
        self.check_client(&record)?;
        self.check_payload(&record).await?;
        // Make the handler's transaction check that the result is still stored. Another HTTP request may use this
        // result, reply with a refusal, and so free the business key before this request claims it.
        let mut fence = None;
        if self.http.as_ref().is_some_and(HttpRequest::has_business_key) {
            fence = Some(Fence {
                effect: self.name.to_owned(),
                statement: self.statements.fence_result(record.key),
            });
        }
        Ok(Resolution::Done(record.key, record.result, fence))
    }

    /// Fails if an operator corrected the dead letter's payload after the external call was made. The handler's body
    /// would then get a result that belongs to a different payload.
    pub(super) async fn check_payload(&mut self, record: &Record) -> Result<(), Error> {
        if !self.is_for_other_payload(record) {
            return Ok(());
        }
        self.change(&self.statements.refuse(record)).await?;
        let reason = format!(
            "and its dead letter was corrected since, so the body would not see what was sent; replay the payload that it was called for, \
             or ask its provider and run `idem effects settle {}`: with `--not-done` once it is uncertain or too old, \
             with `--done JSON` and then `--undone` after a refund, or with `--done JSON --replace` if the call is right for this payload too",
            record.key
        );
        Err(refusal(self.name, record.key, reason))
    }

    /// Whether the call was made for another payload than this delivery has.
    ///
    /// A correction is harmless if it leaves the effect's request the same, unless the effect declares no request. A
    /// different request alone does not show a correction, since a request may contain the time.
    fn is_for_other_payload(&self, record: &Record) -> bool {
        let is_same_request = record.request == self.request && self.request != NO_REQUEST;
        record.content.correction != self.statements.content.correction && !is_same_request
    }

    /// Fails if the stored request loses a value when it is read as the request's current type. A repeated call must
    /// send the same request as the first.
    pub(super) fn check_request(&self, record: &Record) -> Result<(), Error> {
        let why = match (self.reread)(&record.request) {
            Ok(reread) if keeps_values(&record.request, &reread) => return Ok(()),
            Ok(_) => "loses a value when it is read as the present type".to_owned(),
            Err(why) => why,
        };
        let reason = format!(
            "and cannot be repeated, because its stored request {why}; let `request` accept its earlier form, \
             or ask its provider and run `idem effects settle {}`",
            record.key
        );
        Err(refusal(self.name, record.key, reason))
    }

    /// Whether the next call can reuse the stored key and request, given that no earlier call can act any more. A
    /// request that changed after a rejection needs a new key, because the provider may have stored the rejection under
    /// the old key. A request that `read` changed needs a new key too.
    pub(super) fn can_keep_key(&self, record: &Record) -> bool {
        let is_fit = if record.state.may_have_acted() && self.read.is_none() {
            self.check_request(record).is_ok()
        } else {
            record.request == self.request
        };
        is_fit && !self.is_for_other_payload(record)
    }

    /// Looks for another row of the message that may be this same effect under another key, as after a rename. Returns
    /// that row's key, and an error that tells the operator what to do.
    ///
    /// The rows are read after "started" is committed, so if two programs start at once, at least one sees the other's
    /// row. A repeated call checks too, because the earlier worker may have died before its own check.
    pub(super) fn rival(&self) -> Option<(EffectKey, Error)> {
        self.others.iter().find_map(|OtherRow { message, effect, key }| {
            let settle = format!("`idem effects settle {key}`");

            // A name is unknown if neither the handler's attribute nor a call of `Delivery::effect` uses it.
            let is_unknown = |declared: &[&str]| {
                !declared.contains(&effect.as_str()) && !names::is_noted(self.message.consumer, effect)
            };

            // Each reason completes an error message which says that the effect was called.
            let reason = if is_replaced(effect) {
                format!("under an earlier key; undo that call, and run {settle} with `--undone`")
            } else if self.declared.is_some_and(is_unknown) {
                format!(
                    "but the handler has no effect of that name, and `{}` could repeat it; if it was renamed, give it `name = {effect:?}`; \
                     if it was removed, run {settle} with `--not-done` or `--undone`",
                    self.name
                )
            } else if effect == self.name && message != self.message.identity().key {
                format!(
                    "before the handler had a `business_key`, and a call under the new key could repeat it; \
                     finish the message without `business_key`, or run {settle} with `--not-done` or `--undone`"
                )
            } else {
                return None;
            };
            Some((*key, refusal(name_of(effect), *key, reason)))
        })
    }
}

fn refusal(effect: &str, key: EffectKey, reason: String) -> Error {
    let effect = effect.to_owned();
    let key = key.to_string();
    Error::EffectUncertain { effect, key, reason }
}

/// Whether each value in the JSON `stored` is also in the JSON `reread`. Names and order do not count, because a field
/// may have an alias, and a set has no order.
fn keeps_values(stored: &str, reread: &str) -> bool {
    let mut kept = values(reread).into_iter();
    values(stored).into_iter().all(|value| kept.any(|other| other == value))
}

/// The strings, numbers and booleans in this JSON, sorted.
fn values(json: &str) -> Vec<String> {
    let mut open = vec![serde_json::from_str(json).unwrap_or_default()];
    let mut values = Vec::new();
    while let Some(value) = open.pop() {
        match value {
            Value::Null => {}
            Value::Array(items) => open.extend(items),
            Value::Object(fields) => open.extend(fields.into_values()),
            value => values.push(value.to_string()),
        }
    }
    values.sort_unstable();
    values
}
