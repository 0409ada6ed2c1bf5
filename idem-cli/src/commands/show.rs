use idem::DeadLetters;
use idem::failures::Filter;
use sqlx::Pool;

use super::claim;
use crate::args::ClaimArgs;
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::store::Store;
use crate::{terminal, text};

pub(super) async fn run<DB: Store>(pool: &Pool<DB>, database: &Database, args: &ClaimArgs) -> Result<Report, Failure> {
    let mut found = claim::find(pool, database, args).await?;
    found.hints.splice(..0, letters_without_key(pool, &found.key).await);
    if found.claims.is_empty() {
        terminal::note(claim::not_found(&found));
        return Ok(Report::new("", &found)?.code(Code::No));
    }
    for hint in &found.hints {
        terminal::note(format_args!("note: {hint}"));
    }
    Report::new(claim::text(&found), &found)
}

/// Such a letter has no claim, and may bear another name than its handler. The table of letters is optional, and so is
/// the right to read it.
async fn letters_without_key<DB: Store>(pool: &Pool<DB>, id: &str) -> Vec<String> {
    let letters = DeadLetters::new(pool).list(&Filter::all().key(id), 100).await;
    let letters = letters.into_iter().flatten().filter(|letter| letter.key.is_none());
    letters
        .map(|letter| {
            format!(
                "a message with this id is a dead letter of `{}`; `idem dead show {}` shows it",
                text::shown(&letter.consumer),
                letter.id
            )
        })
        .collect()
}
