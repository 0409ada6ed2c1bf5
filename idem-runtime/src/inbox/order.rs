//! Reads the lanes of waiting copies, for a message that has to keep its key's order.

use crate::backend::Backend;
use crate::error::Error;
use crate::inbox::queue::Queue;
use crate::inbox::statements::{firsts, numbers, run};

#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> Queue<DB> {
    /// Those of the lanes that have rows.
    pub async fn occupied(&self, lanes: &[i64]) -> Result<Vec<i64>, Error> {
        numbers(&run(&self.pool, &[firsts(lanes, "h.lane").join("; ")]).await?.rows)
    }
}
