//! The common frame of the claiming statements.

use sqlx::MySqlConnection;

use crate::database::mysql::anchor::Anchor;
use crate::database::mysql::answer::{Answer, ask, next_number};
use crate::database::mysql::{fence, primaries};
use crate::database::rows::Call;

/// The index of the claim's own statement in the answer.
pub(crate) const CLAIM: usize = 2;

/// Claims within the fence, which stays up if this condition says that the claim is fresh. Returns the answer and its
/// number.
pub(crate) async fn claim(
    conn: &mut MySqlConnection,
    call: Call<'_>,
    anchor: &Anchor,
    claim: &str,
    is_fresh: &str,
    is_one: bool,
) -> Result<(Answer, u64), sqlx::Error> {
    let number = next_number();
    let start = anchor.begin().map(|begin| format!("{begin}; ")).unwrap_or_default();
    let before = start.matches(';').count();
    let begin = fence::begin(number, call.joins, call.in_flight);
    let end = fence::end(is_fresh, number, call, is_one);
    let claimed = async {
        let answer = ask(conn, format!("{start}{begin}{claim}{end}")).await;
        let answer = answer.whole(number, before + 5)?;
        primaries::check_claim(conn, answer.first(number)?).await?;
        Ok(answer)
    };
    match claimed.await {
        Ok(mut answer) => {
            answer.done.drain(..before);
            Ok((answer, number))
        }
        Err(error @ (sqlx::Error::Database(_) | sqlx::Error::Configuration(_))) => {
            anchor.lift(conn, call).await?;
            Err(error)
        }
        Err(error) => Err(error),
    }
}
