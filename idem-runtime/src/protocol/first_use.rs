//! A check that runs once for each pool, before its first delivery: whether the table of claims is transactional. On
//! MySQL and MariaDB, a non-transactional table keeps the claim of a failed delivery. Its redelivery would then be a
//! duplicate, and the message would be lost.
//!
//! It also refuses a group with several primaries. The claim does that too, but only after the delivery's effects.

use std::any::Any;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use sqlx::Pool;

use crate::database::dialect::Dialect;
use crate::database::route::PoolId;
use crate::database::which::{Kind, Which};
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::step::Step;
use crate::fault::{self, Fault};
use crate::finding::{Finding, Report};
use crate::protocol::connection::Link;

/// Pools that passed the check. While an entry is here, no other pool's options can have the same address.
static FIT: Mutex<Vec<Weak<dyn Any + Send + Sync>>> = Mutex::new(Vec::new());

/// `None` if the database needs no check.
pub(crate) fn id<DB: Dialect>(pool: &Pool<DB>) -> Option<PoolId> {
    (DB::KIND == Kind::MySql).then(|| pool.connect_options() as PoolId)
}

pub(crate) async fn check<DB: Dialect>(link: &mut Link<'_, DB>, pool: PoolId) -> Result<(), Error> {
    if is_fit(&pool) {
        return Ok(());
    }
    let engine: Result<Option<String>, sqlx::Error> = match DB::which(link.guarded()) {
        #[cfg(feature = "mysql")]
        Which::MySql(conn) => examine(conn).await,
        _ => Ok(None),
    };
    link.disarm();
    match engine {
        // The claim will report that the table is missing.
        Ok(None) => Ok(()),
        Ok(Some(engine)) if engine == "InnoDB" => {
            let mut fit = FIT.lock().unwrap_or_else(PoisonError::into_inner);
            fit.retain(|pool| pool.strong_count() > 0);
            fit.push(Arc::downgrade(&pool));
            Ok(())
        }
        Ok(Some(engine)) => Err(Error::Unfit {
            report: Report::of(vec![Finding::engine(&engine)]),
            source: Cause::unfit(),
        }),
        // The table is locked. How long to wait for that is up to the claim; the next delivery repeats the check.
        Err(error) if fault::of(&error) == Fault::LockTimeout => Ok(()),
        Err(error) if fault::unfit(&error).is_some() => Err(Error::at_claim(error)),
        Err(error) => Err(Error::database(Step::Begin)(error)),
    }
}

/// Returns the table's engine. Without a table, `migrate` has to get through: the waiver is a comment on the table.
#[cfg(feature = "mysql")]
async fn examine(conn: &mut sqlx::MySqlConnection) -> sqlx::Result<Option<String>> {
    use crate::database::mysql::{engine::engine, primaries};
    let engine = engine(conn).await?;
    if engine.is_some() {
        primaries::check(conn).await?;
    }
    Ok(engine)
}

fn is_fit(pool: &PoolId) -> bool {
    let fit = FIT.lock().unwrap_or_else(PoisonError::into_inner);
    fit.iter()
        .any(|known| std::ptr::addr_eq(known.as_ptr(), Arc::as_ptr(pool)))
}
