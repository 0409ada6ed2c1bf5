//! P2, P3: COPY in a handler. A COPY that is neither finished nor aborted leaves sqlx with an outstanding answer, which
//! must not decide whether a message is a duplicate.

use crate::contract::*;
use crate::particular_copying::{ALL, Copying, HANDLERS, Handler};

/// The source of the deliveries, which run one after the other.
enum On<'a> {
    Pool(&'a Pool<Db>),
    Held(&'a mut sqlx::pool::PoolConnection<Db>),
    /// Also in the caller's transaction.
    Conn(&'a mut Conn),
}

impl On<'_> {
    async fn copy(&mut self, handler: Handler, message: &str, copying: Copying) -> Result<Outcome<u64>, Fail> {
        match self {
            On::Pool(pool) => handler.deliver(*pool, message, copying).await,
            On::Held(held) => handler.deliver(&mut **held, message, copying).await,
            On::Conn(conn) => handler.deliver(&mut **conn, message, copying).await,
        }
    }

    async fn deliver(&mut self, form: Form, message: &str) -> Result<Outcome<u64>, Fail> {
        match self {
            On::Pool(pool) => deliver(form, *pool, message, Body::Succeeds).await,
            On::Held(held) => deliver(form, &mut **held, message, Body::Succeeds).await,
            On::Conn(conn) => deliver(form, &mut **conn, message, Body::Succeeds).await,
        }
    }

    /// A query by the connection's holder.
    async fn answer(&mut self, asked: usize) -> Result<i64, sqlx::Error> {
        let question = format!("SELECT {asked}::int8");
        match self {
            On::Pool(pool) => number(&mut *pool.acquire().await?, question).await,
            On::Held(held) => number(held, question).await,
            On::Conn(conn) => number(conn, question).await,
        }
    }

    /// Delivers a message with a COPY, and then fresh messages, each once, with an old duplicate in between. Returns
    /// the acknowledged messages and the others.
    async fn deliver_all(&mut self, handler: Handler, copying: Copying, what: &str) -> (Vec<String>, Vec<String>) {
        let mut acknowledged = Vec::new();
        let mut refused = Vec::new();
        let message = format!("copy {what}");
        let result = self.copy(handler, &message, copying).await;
        let is_sound = result.is_ok() || matches!(self, On::Pool(_));
        assert!(result.is_ok() || !copying.is_orderly(), "{what}: {result:?}");
        let sort = |message, result: &Result<_, _>| match result {
            Ok(_) => acknowledged.push(message),
            Err(_) => refused.push(message),
        };
        let mut sort = sort;
        sort(message, &result);
        // By then, a pool has another connection.
        let others = if matches!(self, On::Pool(_)) { 6 } else { 30 };
        for number in 0..others {
            let (message, expected) = if number % 10 == 5 {
                ("known".to_owned(), Outcome::Duplicate)
            } else {
                (format!("{number} {what}"), Outcome::Processed(7))
            };
            let result = self.deliver(FORMS[number % FORMS.len()], &message).await;
            match &result {
                Ok(outcome) => assert_eq!(*outcome, expected, "{message}"),
                Err(error) => assert!(!is_sound, "{message}: {error:?}"),
            }
            sort(message, &result);
            match self.answer(number).await {
                Ok(answer) => assert_eq!(usize::try_from(answer), Ok(number), "{what}"),
                Err(error) => assert!(!is_sound, "{what}: {error:?}"),
            }
        }
        (acknowledged, refused)
    }
}

async fn assert_true(test: &Test, what: &str, acknowledged: &[String], refused: &[String]) {
    test.assert_pool_is_clean(what).await;
    for message in acknowledged {
        assert_eq!(test.effects_of(message).await, 1, "{message}");
    }
    for message in refused {
        test.assert_all_or_nothing(message).await;
    }
    if let Some(message) = refused.first() {
        let again = deliver(Form::Once, &test.pool, message, Body::Succeeds).await;
        assert!(again.is_ok(), "{message}: {again:?}");
        assert_eq!(test.effects_of(message).await, 1, "{message}");
    }
}

async fn new_test() -> Test {
    let test = Test::slow(1).await;
    let known = deliver(Form::Once, &test.pool, "known", Body::Succeeds).await;
    assert!(known.unwrap().is_processed());
    test
}

#[tokio::test]
async fn p2_sql_copy_in_a_handler_is_atomic_on_a_pool() {
    let test = new_test().await;
    for copying in ALL {
        for handler in HANDLERS {
            let what = format!("{copying:?} {handler:?}");
            let mut on = On::Pool(&test.pool);
            let (acknowledged, refused) = on.deliver_all(handler, copying, &what).await;
            assert_true(&test, &what, &acknowledged, &refused).await;
        }
    }
}

#[tokio::test]
async fn p2_sql_copy_in_a_handler_is_atomic_on_an_acquired_pool_connection() {
    let test = new_test().await;
    for copying in ALL {
        for handler in HANDLERS {
            let what = format!("{copying:?} {handler:?}");
            let mut held = test.pool.acquire().await.unwrap();
            let mut on = On::Held(&mut held);
            let (acknowledged, refused) = on.deliver_all(handler, copying, &what).await;
            drop(held);
            assert_true(&test, &what, &acknowledged, &refused).await;
        }
    }
}

/// The library cannot close the connection, so if it gives the connection up, the server ends it.
#[tokio::test]
async fn p2_sql_copy_in_a_handler_is_atomic_on_a_plain_connection() {
    let test = new_test().await;
    for copying in ALL {
        for handler in HANDLERS {
            let what = format!("{copying:?} {handler:?}");
            let mut held = test.pool.acquire().await.unwrap();
            let mut on = On::Conn(&mut held);
            let (acknowledged, refused) = on.deliver_all(handler, copying, &what).await;
            drop(held);
            assert_true(&test, &what, &acknowledged, &refused).await;
        }
    }
}

#[tokio::test]
async fn p2_sql_copy_in_a_handler_is_atomic_in_an_outer_transaction() {
    let test = new_test().await;
    for copying in ALL {
        for handler in HANDLERS {
            let what = format!("{copying:?} {handler:?}");
            let mut outer = test.pool.begin().await.unwrap();
            let mut on = On::Conn(&mut outer);
            let (mut acknowledged, mut refused) = on.deliver_all(handler, copying, &what).await;
            let committed = idem::commit(outer).await;
            assert!(committed.is_ok() || !copying.is_orderly(), "{what}: {committed:?}");
            if committed.is_err() {
                refused.append(&mut acknowledged);
            }
            refused.retain(|message| message != "known");
            assert_true(&test, &what, &acknowledged, &refused).await;
        }
    }
}
