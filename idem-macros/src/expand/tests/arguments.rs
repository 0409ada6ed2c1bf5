//! What each argument adds to the expansion. Tests with a database show that it works; these look at the generated
//! code.

use super::*;

/// An expansion without whitespace, in which `P` stands for the path of the runtime. What is only there for editors
/// is left out: the underscores before variables, and the empty `::<>`.
pub(super) fn expansion(attribute: &str, handler: &str) -> String {
    let expanded = idempotent(args(attribute), &handler.parse().unwrap());
    assert_eq!(messages(expanded.clone()), [""; 0], "{attribute}");
    without_blanks(&expanded).replace("::idem::private", "P")
}

fn without_blanks(tokens: &TokenStream) -> String {
    let text: String = tokens.to_string().split_whitespace().collect();
    text.replace("__", "").replace("::<>", "")
}

pub(super) fn contains(expanded: &str, parts: &[TokenStream]) {
    let mut rest = expanded;
    for part in parts {
        let part = without_blanks(part);
        let Some(place) = rest.find(&part) else {
            panic!("not there, or not here:\n{part}\nin\n{rest}");
        };
        rest = &rest[place + part.len()..];
    }
}

pub(super) const ONE: &str =
    "async fn add(&self, tx: &mut PgConnection, event: &Event) -> Result<i64, Error> { Ok(1) }";
pub(super) const ALL: &str =
    "async fn add(tx: &mut PgConnection, mut events: Vec<Event>) -> Result<i64, Error> { Ok(1) }";

#[test]
fn business_key_fingerprint_in_flight_and_isolation_become_builder_calls() {
    let expanded = expansion(
        "key = event.id, consumer = \"billing\", business_key = \"(event.order_id, \\\"charge\\\")\",
        fingerprint = (event.amount, (event.currency, event.sign as u8)), in_flight = \"1m30s\", isolation = \"serializable\"",
        ONE,
    );
    contains(
        &expanded,
        &[quote! {
            let message = P::Delivery::with_business_key(
                "billing",
                P::optional_key(&event.id),
                P::key(&(P::part(&event.order_id), P::part(&"charge"),))
            )
            .fingerprint(P::fingerprint(&(P::content(&event.amount), (P::content(&event.currency), P::content(&(event.sign as u8)),),)))
            .in_flight(P::InFlight::within_ms(90000))
            .isolation(P::Isolation::Serializable);
            let mut runs
        }],
    );
    let expanded = expansion(
        "key = event.id, consumer = \"billing\", version = event.version, gapless, in_flight = \"fail\"",
        ONE,
    );
    contains(
        &expanded,
        &[quote! {
            let message = P::Delivery::of("billing", P::key(&event.id))
                .version(P::version(&event.version))
                .gapless_from(1)
                .in_flight(P::InFlight::Fail);
        }],
    );
    let expanded = expansion(
        "key = event.id, consumer = \"billing\", version = \"event.version\", gapless = -3, in_flight = \"wait\"",
        ONE,
    );
    contains(
        &expanded,
        &[quote!(.version(P::version(&event.version)).gapless_from(-3); let mut runs)],
    );
}

#[test]
fn the_replay_argument_passes_a_codec_for_the_result_to_the_runtime() {
    let expanded = expansion("key = event.id, consumer = \"billing\", replay", ONE);
    contains(
        &expanded,
        &[
            quote!(let failed = P::failed::<Error>(); let codec = P::Some(P::replay::<i64>());),
            quote!(.replaying(); let mut runs = P::Runs::of::<PgConnection>();),
            quote!(runs.begin(P::Some(tx), P::message(&message), failed, codec).await),
            quote!(runs.end().await; ended.outcome()),
        ],
    );
    let alias = ONE.replace("Result<i64, Error>", "Answer");
    let expanded = expansion("key = event.id, consumer = \"billing\", replay", &alias);
    contains(
        &expanded,
        &[quote!(let codec = P::Some(P::replay::<P::ValueOf<Answer> >());)],
    );
}

#[test]
fn the_retries_argument_wraps_the_delivery_in_a_loop() {
    let expanded = expansion("key = event.id, consumer = \"billing\", retries = 3", ONE);
    contains(
        &expanded,
        &[quote! {
            let mut retries = P::Retries::new(3, P::conflicts::<Error, _>());
            let mut runs = P::Runs::of::<PgConnection>();
            runs.called_at(P::site!("billing", "add"));
            let mut source = P::Some(tx);
            let ended = loop {
                let ended = match runs.begin(source.take(), P::message(&message), failed, P::None).await {
                    P::Err(ended) => ended,
                    P::Ok(mut delivery) => {
                        let span = delivery.span();
                        let transaction: &mut PgConnection = delivery.transaction();
                        let returns = P::returns::<Result<i64, Error> >;
                        let result = span
                            .within(async {
                                if false {
                                    return returns();
                                }
                                let tx = transaction;
                                Ok(1)
                            })
                            .await;
                        delivery.finish(result, P::probe(failed).classify()).await
                    }
                };
                if let P::Some(ended) = retries.over(ended).await {
                    break ended;
                }
            };
        }],
    );
    let expanded = expansion(
        "key = event.id, consumer = \"billing\", retries = 3, replay, pool = self.pool",
        ONE,
    );
    contains(
        &expanded,
        &[
            quote! {
                let pool = P::pool::<P::Postgres>(&self.pool);
                let mut runs = P::Runs::of::<PgConnection>();
                runs.called_at(P::site!("billing", "add"));
                let mut source = P::Some(&pool);
            },
            quote!(runs.begin(source.take(), P::message(&message), failed, codec).await),
        ],
    );
}

#[test]
fn the_each_argument_makes_the_handler_claim_all_messages_in_one_batch() {
    let expanded = expansion(
        "key = event.id, consumer = \"billing\", each = \"event in events\"",
        ALL,
    );
    contains(
        &expanded,
        &[
            quote!(events: Vec<Event>),
            quote!(-> Result<P::BatchOutcome<i64>, Error>),
            quote! {
                let mut messages = P::Batch::of("billing");
                for event in &events {
                    messages.push(P::key(&event.id));
                }
                let mut runs = P::Runs::of::<PgConnection>();
                runs.called_at(P::site!("billing", "add"));
                let view = runs.counting_if_asked(&tx, P::viewer(failed).view());
                let messages = messages.with_letters_if(view.is_some());
                let ended = match runs.begin(P::Some(tx), P::messages(&messages), failed, P::None).await
            },
            quote!(let mut events = delivery.fresh(events); let span),
            quote!(async),
            quote!(runs.end().await; ended.outcome_of_batch()),
        ],
    );
    // `mut events` must appear only once: on the body's binding, and no longer in the signature.
    assert_eq!(expanded.matches("mutevents").count(), 1, "{expanded}");
    let expanded = expansion(
        "key = id, consumer = \"billing\", each = Event { id, amount, .. } in events, fingerprint = amount, in_flight = \"fail\"",
        "async fn add(tx: &mut PgConnection, Json(events): Json<Vec<Event>>) -> Answer { Ok(1) }",
    );
    contains(
        &expanded,
        &[
            quote!(Json(events): Json<Vec<Event> >),
            quote!(-> P::BatchOutcomeOf<Answer>),
            quote! {
                for Event { id, amount, .. } in &events {
                    messages.push(P::key(&id)).fingerprint(P::fingerprint(&amount));
                }
                let messages = messages.in_flight(P::InFlight::Fail);
            },
            quote!(let events = delivery.fresh(events);),
        ],
    );
}

#[test]
fn the_pool_argument_removes_the_transaction_parameter_from_the_signature() {
    let expanded = expansion("key = event.id, consumer = \"billing\", pool = \"self.pool\"", ONE);
    contains(
        &expanded,
        &[
            quote!(async fn add(&self, event: &Event) -> Result<P::Outcome<i64>, Error>),
            quote!(let pool = P::pool::<P::Postgres>(&self.pool);),
            quote!(runs.begin(P::Some(&pool), P::message(&message), failed, P::None)),
            quote!(let transaction: &mut PgConnection = running.transaction();),
        ],
    );
    // A parameter that is a pool is allowed if `pool` names it. Any other pool parameter is refused.
    let handler = "async fn add<'t>(#[tx] tx: &'t mut Alias<'t>, State(pool): State<PgPool>, event: Event) -> Result<i64, Error> { Ok(1) }";
    let attribute = "key = event.id, consumer = \"billing\", pool = pool";
    let expanded = expansion(attribute, handler);
    contains(
        &expanded,
        &[
            quote!(async fn add(State(pool): State<PgPool>, event: Event) -> Result),
            quote!(P::pool::<P::DatabaseOf<Alias<'static>>>(&pool)),
        ],
    );
    let other = handler.replace("event: Event", "event: Event, other: &PgPool");
    let faults = messages(idempotent(args(attribute), &other.parse().unwrap()));
    assert_eq!(faults.len(), 1, "{faults:?}");
}

#[test]
fn the_crate_argument_replaces_the_path_of_the_library_in_the_expansion() {
    for root in ["crate::deps::idem", "\"crate::deps::idem\""] {
        let attribute = format!("crate = {root}, key = event.id, consumer = \"billing\", retries = 1, replay");
        let expanded = expansion(&attribute, ONE);
        let expanded = expanded.replace("crate::depsP", "Q");
        contains(
            &expanded,
            &[
                quote!(tx: impl Q::Source<'_, Database = Q::Postgres>),
                quote!(Result<Q::Outcome<i64>, Error>),
                quote!(Q::Delivery::of("billing", Q::key(&event.id))),
                quote!(Q::Retries::new),
            ],
        );
        assert!(!expanded.contains("P::"), "{expanded}");
    }
}

#[test]
fn every_spelling_of_the_tx_type_is_recognised_as_the_transaction() {
    for (ty, database) in [
        ("Tx<'_, Postgres>", quote!(P::Postgres)),
        ("Tx<Postgres>", quote!(P::Postgres)),
        ("Tx<DB>", quote!(P::DatabaseOf<Tx<'static, DB>>)),
        ("idem::Tx<'_, sqlx::MySql>", quote!(P::MySql)),
        ("Tx<'t, DB>", quote!(P::DatabaseOf<Tx<'static, DB>>)),
    ] {
        let handler =
            format!("async fn add<'t, DB: Backend>(tx: &'t mut {ty}, event: &Event) -> Result<i64, Error> {{ Ok(1) }}");
        let expanded = expansion("key = event.id, consumer = \"billing\"", &handler);
        contains(&expanded, &[quote!(tx: impl P::Source<'_, Database = #database>)]);
    }
}
