//! Lets an operator accept unsafe changes to handlers.

use crate::backend::Backend;
use crate::error::step::Step;
use crate::features::declarations::hazard::is_change_name;
use crate::features::declarations::table::Snapshot;
use crate::features::history::entry::Action;
use crate::features::history::recorder::Subject;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::outcome::{ActionError, Applied, Disposition, ObjectionKind};
use crate::protocol::connection::ConnectionGuard;

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Accepts the changes with these names, which a refused start shows. A program with such a change then starts, and
    /// a shorter window takes effect with the pruner's next run. A change can be accepted before any program has tried
    /// it.
    ///
    /// The result has an item for each name, identified by its index. It objects to a text that is not the name of a
    /// change.
    pub async fn accept(&self, changes: &[String]) -> Result<Applied, ActionError> {
        if let Some(name) = changes.iter().find(|name| !is_change_name(name)) {
            let what = format!(
                "`{}` is not the name of a change",
                &name[..name.floor_char_boundary(100)]
            );
            let remedy = "copy it from the error of the refused start, as in `billing:3f9a1c2e7b40`";
            return Err(ObjectionKind::Invalid.because(what, remedy).into());
        }
        let recorder = self.recorder(Step::Declarations).await?;
        loop {
            let stored = self.stored().await?;
            let mut next = stored.clone();
            let mut applied = Applied::new(recorder.is_active);
            let mut subjects = Vec::new();
            for (index, name) in (0..).zip(changes) {
                if next.is_accepted(name) {
                    applied.items.push((index, Disposition::Already));
                } else {
                    applied.items.push((index, Disposition::Done));
                    subjects.push(Subject::named(name));
                }
                next.accept(name, &self.who);
            }
            let history = Vec::from_iter(recorder.statement(DB::SYNTAX, Action::Accept, &subjects));
            // `replace` writes nothing and returns `false` if another process changed the stored declarations in the
            // meantime. The loop then reads them again.
            if stored.replace(&self.pool, &next, &history).await? {
                return Ok(applied);
            }
        }
    }

    /// Reads the tables of declarations, and objects if they are missing or unreadable.
    pub(super) async fn stored(&self) -> Result<Snapshot, ActionError> {
        let stored = Snapshot::read(&mut ConnectionGuard::acquire(&self.pool).await?).await?;
        let what = "the tables `idem_declarations` and `idem_changes` are missing, or this user may not read them";
        let remedy = "create them with `idem migrate --letters`, or grant SELECT, INSERT, UPDATE and DELETE on them";
        Ok(stored.ok_or_else(|| ObjectionKind::Missing.because(what, remedy))?)
    }
}
