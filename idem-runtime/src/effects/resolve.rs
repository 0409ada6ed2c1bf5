//! Gets an effect's result: from the ledger, from `find`, or by calling the provider.

mod call;
mod changes;

use std::time::{Duration, Instant};

use crate::database::dialect::{Backend, BoxFuture};
use crate::database::rows::Stored;
use crate::effects::answer::{Failed, Found};
use crate::effects::effect::{Ask, Calls, Json, Reread, Sent};
use crate::effects::guard::{Deadline, Guarded};
use crate::effects::key::{EffectKey, namespace};
use crate::effects::next::{Next, next};
use crate::effects::provider::Provider;
use crate::effects::record::{Other, Record, State};
use crate::effects::statements::Statements;
use crate::effects::statements::run::{Change, Seen};
use crate::effects::{content, places, trace};
use crate::error::Error;
use crate::error::mark::Marked;
use crate::protocol::aside;
use crate::protocol::backoff::Backoff;
use crate::protocol::line::Line;
use crate::protocol::points::{self, Stage};
use crate::protocol::request::{MessageRequest, Request};
use crate::verdict::received::Moment;

pub(crate) enum Resolved {
    Done(EffectKey, Json),
    /// The message has these claims, so nothing was called.
    Claimed(Vec<Stored>),
}

pub(crate) fn resolve<'a, 'e: 'a, DB: Backend>(
    line: &'a mut Line<'_, DB>,
    message: &'a MessageRequest<'a>,
    calls: Calls<'e>,
) -> BoxFuture<'a, Result<Resolved, Error>> {
    const NO_NAMESPACE: &str =
        "its key needs a namespace; call `idem::effects::set_namespace(\"shop-production\")` at start-up";
    Box::pin(async move {
        let mut statements = Statements::new(DB::KIND, message, &calls, line.letter());
        statements.content.correction = correction(line).await?;
        let Calls {
            name,
            provider,
            has_ledger,
            declared,
            request,
            reread,
            call,
            find,
        } = calls;
        let ready = match (namespace(), request) {
            (Some(namespace), Ok(request)) => Ok((namespace, request)),
            (None, _) => Err(Failed::rejected(Marked::outage(NO_NAMESPACE))),
            (_, Err(why)) => Err(Failed::rejected(format!("its request {why}"))),
        };
        let (namespace, request) = match ready {
            Ok(ready) => ready,
            Err(failed) => {
                // A message that has a claim needs no call, so it is not refused.
                let claims = statements.run(line, Change::None).await?.claims;
                let claimed = (!claims.is_empty()).then_some(Resolved::Claimed(claims));
                return claimed.ok_or_else(|| failed.into_error(name));
            }
        };
        line.note_store().await;
        // Before "started", or a delivery that ends while it waits would leave its effect uncertain.
        let places = provider.concurrency.map(|calls| places::of(name, calls));
        let _place = match (places.as_ref().and_then(|places| places.try_acquire(1)), &places) {
            (None, Some(places)) => {
                line.release();
                Some(places.acquire(1).await)
            }
            (place, _) => place,
        };
        let mut resolver = Resolver {
            line,
            message,
            name,
            namespace,
            provider,
            declared,
            request,
            reread,
            statements,
            others: Vec::new(),
            can_find: find.is_some(),
        };
        if has_ledger {
            resolver.with_ledger(call, find).await
        } else {
            resolver.without_ledger(call).await
        }
    })
}

/// The digest of the payload, if this is the replay of a letter that has another one than it came with.
async fn correction<DB: Backend>(line: &mut Line<'_, DB>) -> Result<Option<String>, Error> {
    let Some((id, _)) = line.letter() else {
        return Ok(None);
    };
    let select = format!(
        "SELECT corrected FROM idem_dead_letters WHERE id = {id} AND (payload IS NULL OR corrected <> payload)"
    );
    let row = points::spared(aside::run(line.outside_transaction().await?, &select))
        .await?
        .rows
        .pop();
    let corrected = row.map_or(Ok(None), |row| row.optional_bytes(0));
    Ok(corrected.map_err(Error::at_letters)?.as_deref().map(content::digest))
}

struct Resolver<'a, 'c, DB: Backend> {
    line: &'a mut Line<'c, DB>,
    message: &'a MessageRequest<'a>,
    name: &'a str,
    namespace: &'a str,
    provider: Provider,
    declared: Option<&'a [&'a str]>,
    request: String,
    reread: Reread<'a>,
    statements: Statements,
    /// As the last statement saw them.
    others: Vec<Other>,
    can_find: bool,
}

impl<DB: Backend> Resolver<'_, '_, DB> {
    async fn with_ledger(
        &mut self,
        call: Ask<'_, Json>,
        find: Option<Ask<'_, Found<Json>>>,
    ) -> Result<Resolved, Error> {
        let (asked, record) = match self.start().await? {
            Ok(started) => started,
            Err(resolved) => return Ok(resolved),
        };
        if self.statements.holds(&record) {
            return self.call(call, record, asked, None).await;
        }
        let found = match find.filter(|_| record.state.may_have_acted()) {
            Some(find) => match self.find(find, record.key).await {
                // A repetition under the same key is safe whatever `find` would have said.
                Err(_) if matches!(next::<()>(&self.provider, &record, None), Next::Repeat(_)) => None,
                found => Some(found?),
            },
            None => None,
        };
        if let Some(Found::Done(result)) = &found {
            return self.finish(record.key, result).await;
        } else if found.is_some() {
            points::stage(Stage::NotFound).await;
        }
        let (mut afresh, mut window) = (None, None);
        match next(&self.provider, &record, found.as_ref()) {
            Next::Repeat(left) => {
                self.check_payload(&record).await?;
                self.check_request(&record)?;
                window = Some(Deadline(asked, left));
            }
            Next::Afresh if self.can_keep_key(&record) => {
                let (key, request) = (record.key, record.request.clone());
                afresh = Some((record.generation, Sent { key, request }));
            }
            Next::Afresh | Next::NewKey => {
                afresh = Some((record.generation + 1, self.first_call(record.generation + 1)));
            }
            Next::Wait(time) => return Err(Error::effect_in_flight(self.name, time)),
            Next::Uncertain => {
                points::stage(Stage::Uncertain).await;
                return Err(self.uncertain(record.key));
            }
            Next::TooOld => {
                return Err(Error::EffectTooOld {
                    effect: self.name.to_owned(),
                    key: record.key.to_string(),
                });
            }
        }
        let take = self
            .statements
            .take(&record, afresh.as_ref().map(|(generation, call)| (*generation, call)));
        let asked = Moment::now();
        match self.change(&take).await? {
            Some(record) if self.statements.holds(&record) => self.call(call, record, asked, window).await,
            Some(record) if record.state == State::Done => self.done(record).await,
            other => Err(Error::effect_in_flight(
                self.name,
                other.and_then(|it| it.leased_for()).unwrap_or_default(),
            )),
        }
    }

    /// Records "started", or waits as `in_flight` allows for another worker's lease. Returns the record, and a moment
    /// before it was read.
    async fn start(&mut self) -> Result<Result<(Moment, Record), Resolved>, Error> {
        let patience = Request::Message(self.message)
            .in_flight()
            .milliseconds()
            .unwrap_or(10_000);
        let patience = Deadline(Moment::now(), Duration::from_millis(patience.unsigned_abs().into()));
        let (start, mut backoff) = (self.statements.start(&self.first_call(0)), Backoff::new(u32::MAX));
        loop {
            let asked = Moment::now();
            let Seen { record, claims, .. } = self.run(Change::First(&start)).await?;
            if !claims.is_empty() {
                return Ok(Err(Resolved::Claimed(claims)));
            }
            if let Some(record) = &record {
                self.statements.compare(record)?;
            }
            let lease = match record {
                Some(record) if record.state == State::Done => return self.done(record).await.map(Err),
                Some(record) => match record.leased_for().filter(|_| !self.statements.holds(&record)) {
                    Some(lease) => lease,
                    None => return Ok(Ok((asked, record))),
                },
                // Another node of a cluster has won, and its row has not arrived yet.
                None => Duration::ZERO,
            };
            if patience.left().is_zero() {
                return Err(Error::effect_in_flight(self.name, lease));
            }
            self.line.release();
            sqlx_core::rt::timeout(patience.left(), backoff.wait()).await.ok();
        }
    }

    async fn find(&mut self, find: Ask<'_, Found<Json>>, key: EffectKey) -> Result<Found<Json>, Error> {
        self.line.release();
        let (started, limit) = (Instant::now(), Deadline(Moment::now(), self.provider.timeout));
        let found = Guarded::within(
            find(Sent {
                key,
                request: String::new(),
            }),
            limit,
        )
        .await;
        trace::found(self.message.consumer, self.name, key, &found, started);
        // If the delivery ends here, `attempts` records that on this connection.
        self.line.link().await.ok();
        found.map_err(|failed| Failed::unknown(failed.source).into_error(self.name))
    }

    async fn change(&mut self, change: &str) -> Result<Option<Record>, Error> {
        Ok(self.run(Change::Later(change)).await?.record)
    }

    async fn run(&mut self, change: Change<'_>) -> Result<Seen, Error> {
        let mut seen = self.statements.run(self.line, change).await?;
        self.others = std::mem::take(&mut seen.others);
        Ok(seen)
    }

    fn first_call(&self, generation: i64) -> Sent {
        let key = EffectKey::derive(
            self.namespace,
            self.line.route.tenant.as_ref(),
            self.message.identity(),
            self.name,
            generation,
        );
        Sent {
            key,
            request: self.request.clone(),
        }
    }
}
