//! `idem dead replay` marks letters for the replayer.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use idem::Backend;
use idem::failures::MAX_LETTER_BYTES;
use serde::Serialize;

use super::letters::{Letters, count, note_unmatched};
use super::list::{self, OfGroup};
use crate::args::ReplayArgs;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::{terminal, text};

#[derive(Serialize)]
struct Document<'g> {
    dry_run: bool,
    selected: u64,
    marked: u64,
    rate: Option<u32>,
    groups: Vec<OfGroup<'g>>,
}

const WORKER: &str = "Nothing is replayed unless your program runs a `Service` or `idem::DeadLetters::worker`.\n\
    `idem dead groups --state replay` shows what is still to do.";

pub(super) async fn run<DB: Backend>(letters: &Letters<'_, DB>, args: &ReplayArgs) -> Result<Report, Failure> {
    let (change, table) = (&args.change, &letters.table);
    let payload = args.payload.as_deref().map(read).transpose()?;
    let filter = letters.filter(&change.filter);
    let groups = table.groups(&filter).await.map_err(letters.explain())?;
    let mut document = Document {
        dry_run: change.dry_run,
        selected: list::total(&groups),
        marked: 0,
        rate: args.rate,
        groups: groups.iter().map(OfGroup::from).collect(),
    };
    if groups.is_empty() {
        terminal::note(letters.none(&change.filter).await?);
        return Ok(Report::new("", &document)?.code(Code::No));
    }
    note_unmatched(&change.filter, document.selected);
    let summary = list::summary(&groups);
    let how = match (&payload, args.rate) {
        (Some(_), _) => " with the corrected payload".to_owned(),
        (None, Some(rate)) => format!(" at up to {} per second for each consumer", text::number(rate)),
        (None, None) => String::new(),
    };
    if change.dry_run {
        let selected = count(document.selected);
        let text = format!("{summary}\n\n{selected} would be marked for replay{how}; nothing was changed (--dry-run)");
        return Report::new(text, &document);
    }
    let marked = match (payload.zip(change.filter.ids.first()), args.rate) {
        (Some((payload, id)), _) => table.replay_corrected(*id, &payload).await.map(u64::from),
        (None, Some(rate)) => table.replay_at(&filter, rate).await,
        (None, None) => table.replay(&filter).await,
    };
    document.marked = marked.map_err(letters.explain())?;
    let text = format!(
        "{summary}\n\nmarked {} for replay{how}\n{WORKER}",
        count(document.marked)
    );
    Report::new(text, &document)
}

fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    let (mut payload, limit) = (Vec::new(), MAX_LETTER_BYTES as u64 + 1);
    let length = if file == Path::new("-") {
        io::stdin().take(limit).read_to_end(&mut payload)
    } else {
        File::open(file).and_then(|file| file.take(limit).read_to_end(&mut payload))
    };
    let problem = match length {
        // Most likely, an earlier command in the pipeline has failed.
        Ok(0) => "is empty".to_owned(),
        Ok(1..=MAX_LETTER_BYTES) => return Ok(payload),
        Ok(_) => format!("is over the limit of {} bytes", text::number(MAX_LETTER_BYTES)),
        Err(error) => format!("cannot be read: {error}"),
    };
    Err(
        Failure::usage(format!("--payload {}: the payload {problem}", file.display()))
            .remedy("name a file with the corrected payload, or `-` for stdin; nothing was changed"),
    )
}
