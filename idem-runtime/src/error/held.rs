use crate::fault;

/// What a delivery was waiting for when it gave up on a message in flight.
pub(super) fn what_held(error: &sqlx::Error) -> &'static str {
    if let sqlx::Error::Io(_) = error {
        "an earlier call of this message's effect may still be under way"
    } else if fault::waited_for_a_worker(error) {
        "another worker is still processing this message"
    } else {
        "the claim waited too long for a lock that is held by another delivery of this message or by a statement on the whole table"
    }
}
