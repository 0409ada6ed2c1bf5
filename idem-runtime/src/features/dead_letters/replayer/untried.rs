//! Finds the dead letters to replay next, so that those which were marked for replay together are replayed in their
//! order.

use std::collections::HashSet;

use crate::error::Error;

/// The most ids that one query returns.
pub(super) const PAGE: usize = 200;

/// Returns the lowest ids of the dead letters that are marked for replay and are not in `tried`. `marked` reads the
/// page of ids above a given id.
///
/// An operator may mark several letters between the queries for two pages. The second query would then return the later
/// letters, although the first missed the earlier ones. So a result from beyond the first page is returned only after a
/// second search from the start found the same ids.
pub(super) async fn first_untried<F>(tried: &HashSet<i64>, marked: impl Fn(i64) -> F) -> Result<Vec<i64>, Error>
where
    F: Future<Output = Result<Vec<i64>, Error>>,
{
    let mut unconfirmed = Vec::new();
    let mut after = 0;

    loop {
        let mut ids = marked(after).await?;
        let end_of_full_page = ids.get(PAGE - 1).copied();
        ids.retain(|id| !tried.contains(id));
        if ids.is_empty() {
            // All ids on this page were tried. Read the next page, if there can be one.
            let Some(end) = end_of_full_page else { return Ok(ids) };
            after = end;
        } else if after == 0 || ids == unconfirmed {
            return Ok(ids);
        } else {
            // These ids are from a later page, so search again from the start to confirm them.
            unconfirmed = ids;
            after = 0;
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use futures_util::FutureExt as _;

    use super::*;

    /// Searches a table in which the `tried` dead letters stay marked for replay, and the `new` ones are marked after
    /// this many queries.
    fn search(tried: &[i64], new: &[i64], queries_before: usize) -> Vec<i64> {
        let queries = Cell::new(0);
        let marked = |after| {
            let mut ids = tried.to_vec();
            if queries.replace(queries.get() + 1) >= queries_before {
                ids.extend(new);
            }
            ids.sort_unstable();
            ready(Ok(ids.into_iter().filter(|id| *id > after).take(PAGE).collect()))
        };
        let tried = tried.iter().copied().collect();
        first_untried(&tried, marked).now_or_never().unwrap().unwrap()
    }

    #[test]
    fn dead_letters_that_are_marked_between_two_queries_are_returned_in_order() {
        for last_tried in [2, 201, 500] {
            let tried: Vec<i64> = (2..=last_tried).collect();
            for queries_before in 0..4 {
                let found = search(&tried, &[1, 1000], queries_before);
                assert!(
                    found.is_empty() || found[0] == 1,
                    "{last_tried}, {queries_before}: {found:?}"
                );
            }
        }
    }

    #[test]
    fn an_untried_dead_letter_is_found_after_several_pages_of_tried_ones() {
        let tried: Vec<i64> = (1..=500).collect();
        assert_eq!(search(&tried, &[1000], 0), [1000]);
    }
}
