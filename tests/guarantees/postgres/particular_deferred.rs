//! P4: an error that the user's own deferred triggers raise at COMMIT is the user's error, whatever its code, and is
//! not taken for the seal's.

use crate::contract::kinds::{Act, From, Kind};
use crate::contract::*;

const KINDS: [Kind; 5] = [Kind::Plain, Kind::Replay, Kind::BusinessKey, Kind::Batch, Kind::Part];

/// What the trigger does, its error code, and whether that is transient, as it would be in a body. The seal can fail
/// with some of these codes, too.
const RAISES: [(&str, &str, bool); 8] = [
    ("PERFORM 1 / 0", "22012", false),
    ("RAISE division_by_zero", "22012", false),
    ("RAISE EXCEPTION 'as asked' USING ERRCODE = '3B001'", "3B001", false),
    ("RAISE EXCEPTION 'as asked' USING ERRCODE = '25P01'", "25P01", false),
    ("RAISE EXCEPTION 'as asked' USING ERRCODE = '25P02'", "25P02", false),
    ("PERFORM * FROM nowhere", "42P01", true),
    ("PERFORM missing FROM effects", "42703", true),
    ("RAISE EXCEPTION 'as asked' USING ERRCODE = '55P03'", "55P03", true),
];

#[tokio::test]
async fn p4_an_error_from_a_deferred_trigger_is_returned_as_the_handlers_error() {
    let test = Test::new(1).await;
    let trigger = "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$; \
        CREATE CONSTRAINT TRIGGER fail AFTER INSERT ON effects DEFERRABLE INITIALLY DEFERRED \
        FOR EACH ROW WHEN (NEW.message LIKE 'bad%') EXECUTE FUNCTION fail()";
    run(&mut test.pool.acquire().await.unwrap(), trigger).await.unwrap();
    for (raises, code, is_transient) in RAISES {
        let function = format!(
            "CREATE OR REPLACE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {raises}; RETURN NULL; END $$"
        );
        run(&mut test.pool.acquire().await.unwrap(), function).await.unwrap();
        for from in [From::Pool, From::Held, From::Plain] {
            for kind in KINDS {
                let message = format!("bad {raises} {from:?} {kind:?}");
                let (result, _) = from.deliver(&test, kind, &message, &[Act::Writes]).await;
                let error = result.expect_err(&message);
                let Fail::Delivery(Error::Database { step, source }) = &error else {
                    panic!("{message}: {error:?}");
                };
                assert_eq!(*step, idem::error::Step::Commit, "{message}");
                let database = source.as_database_error().unwrap();
                assert_eq!(database.code().as_deref(), Some(code), "{message}");
                assert_eq!(error.is_transient(), is_transient, "{message}: {error:?}");
                assert_eq!(code_in_chain(&error).as_deref(), Some(code), "{message}");
                assert_eq!(test.effects_of(&message).await, 0, "{message}");
                test.assert_all_or_nothing(&message).await;
                test.assert_pool_is_clean(&message).await;
            }
        }
        // In the caller's transaction, the caller's commit fails.
        let message = format!("bad {raises} joined");
        let (result, committed) = From::Joined.deliver(&test, Kind::Plain, &message, &[Act::Writes]).await;
        assert!(result.unwrap().is_processed(), "{message}");
        let error = committed.unwrap().expect_err(&message);
        assert_eq!(error.is_transient(), is_transient, "{message}: {error:?}");
        assert_eq!(code_in_chain(&error).as_deref(), Some(code), "{message}");
        assert_eq!(test.effects_of(&message).await, 0, "{message}");
        test.assert_pool_is_clean(&message).await;
        // A trigger that was made immediate fails within the body.
        let message = format!("bad {raises} immediate");
        let acts = [Act::Runs("SET CONSTRAINTS ALL IMMEDIATE"), Act::Writes];
        let (result, _) = From::Pool.deliver(&test, Kind::Plain, &message, &acts).await;
        let Err(Fail::Database(error)) = result else {
            panic!("{message}: {result:?}");
        };
        assert_eq!(error.as_database_error().unwrap().code().as_deref(), Some(code));
        test.assert_pool_is_clean(&message).await;
    }
}

/// Finds the code as a caller does who does not know how the library has wrapped it.
fn code_in_chain(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let mut links = std::iter::successors(Some(error), |link| link.source());
    links.find_map(|link| {
        let error = link.downcast_ref::<sqlx::Error>()?;
        let database = error.as_database_error()?;
        database.code().map(std::borrow::Cow::into_owned)
    })
}
