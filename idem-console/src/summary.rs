//! Finds what needs attention, for the overview and for `idem status`.

pub(crate) mod behind;
mod concern;
mod declarations;
pub(crate) mod letters;
mod pauses;
pub(crate) mod replicas;
pub(crate) mod waiting;
pub(crate) mod webhooks;

use idem::declarations::Records;
use idem::effects::{Ledger, Status};
use idem::failures::Backlog;
use idem::health::thresholds::{LAG, STALL};
use idem::operator::{Actions, Job, JobState, Operator};
use idem::replicas::Replicas;
use idem::{Backend, DeadLetters, Outbox};
use sqlx::Pool;

use crate::problem::{Problem, if_used};
pub use crate::summary::concern::Concern;
use crate::summary::waiting::Waiting;
use crate::text::{self, MOST_COUNTED, count};

/// Returns what needs attention among the processes, the effects, the dead letters, the inbox and the outbox.
///
/// Letters and waiting messages are counted up to 10,000 for each consumer. The doctor is not run, since that can take
/// long: see [`Concern::of_report`].
///
/// A feature whose tables do not exist has no concerns. A failure to read is itself a concern.
pub async fn concerns<DB: Backend>(pool: &Pool<DB>) -> Vec<Concern> {
    let tables = Tables::read(pool).await;
    tables.concerns(&Replicas::read(pool).await.map_err(Problem::from))
}

impl Concern {
    /// Returns what needs attention in the processes' reports about the handler with this `consumer`.
    #[doc(hidden)]
    #[must_use]
    pub fn of_handler(replicas: &Replicas, handler: &str) -> Vec<Self> {
        let mut concerns = replicas::concerns(replicas, &Waiting::default());
        concerns.retain(|concern| concern.handler.as_deref() == Some(handler));
        concerns
    }
}

/// The part of the overview that takes longer to read the larger the tables are.
#[derive(Default)]
pub(crate) struct Tables {
    concerns: Vec<Concern>,
    /// `None` if the inbox could not be counted.
    pub(crate) inbox: Option<Waiting>,
    pub(crate) letters: Vec<Backlog>,
    has_replayer: bool,
    pub(crate) records: Records,
}

impl Tables {
    /// Reads idem's tables, and collects what needs an operator's attention in `concerns`. This never fails: an error
    /// in reading becomes a concern itself.
    pub(crate) async fn read<DB: Backend>(pool: &Pool<DB>) -> Self {
        let mut tables = Self::default();
        match Operator::new(pool).shape().await {
            Ok(shape) if shape.missing_columns.is_empty() => {
                // The table of claims is in order, so read each feature's tables. The `read_` methods also keep their
                // rows in `tables`. The inbox yields no concerns yet, because those depend on which processes are
                // running.
                let effects = Ledger::new(pool).needing_attention().await;
                let effects = effects.map(|counts| effects_concerns(&counts));
                let letters = tables.read_letters(&DeadLetters::new(pool)).await;
                let jobs = Actions::new(pool, "").open_jobs().await;
                let jobs = jobs.map(|jobs| jobs.iter().filter_map(job_concern).collect());
                let inbox = tables.read_inbox(pool).await.map(|()| Vec::new());
                let outbox = Outbox::new(pool).status().await.map(outbox_concerns);
                let records = tables.read_records(pool).await;

                // A missing table only means that its feature is not used, so `if_used` turns that error into `None`.
                for part in [effects, letters, jobs, inbox, outbox, records] {
                    match if_used(part) {
                        Ok(concerns) => tables.concerns.extend(concerns.unwrap_or_default()),
                        Err(problem) => tables.concerns.push(Concern::from_problem(&problem)),
                    }
                }
            }
            Ok(shape) => tables.concerns = vec![Concern::from_problem(&Problem::no_claims(&shape.place))],
            Err(error) => tables.concerns = vec![Concern::from_problem(&error.into())],
        }
        tables
    }

    async fn read_letters<DB: Backend>(&mut self, letters: &DeadLetters<DB>) -> Result<Vec<Concern>, idem::Error> {
        self.letters = letters.backlog(MOST_COUNTED).await?;
        if self.letters.iter().any(|backlog| backlog.marked > 0) {
            self.has_replayer = letters.has_active_worker().await?;
        }
        Ok(Vec::from_iter(letters::dead(&self.letters)))
    }

    async fn read_records<DB: Backend>(&mut self, pool: &Pool<DB>) -> Result<Vec<Concern>, idem::Error> {
        self.records = Records::read(pool).await?;
        Ok(declarations::concerns(&self.records))
    }

    async fn read_inbox<DB: Backend>(&mut self, pool: &Pool<DB>) -> Result<(), idem::Error> {
        self.inbox = Some(Waiting::read(pool).await?);
        Ok(())
    }

    /// Combines the problems found in the tables with those from the processes' status rows, which come first.
    pub(crate) fn concerns(&self, replicas: &Result<Replicas, Problem>) -> Vec<Concern> {
        let none = Replicas::default();
        let is_unreadable = self.concerns.iter().any(|concern| concern.kind == "unreadable");
        let problem = if is_unreadable { None } else { replicas.as_ref().err() };
        let replicas = replicas.as_ref().unwrap_or(&none);
        let mut all = Vec::from_iter(problem.map(Concern::from_problem));
        let empty = Waiting::default();
        let inbox = self.inbox.as_ref().unwrap_or(&empty);
        all.extend(replicas::concerns(replicas, inbox));
        let unhandled = replicas.unhandled(&inbox.groups, &self.letters);
        all.extend(unhandled.iter().map(replicas::unhandled_concern));
        all.extend(self.concerns.iter().cloned());
        if !replicas::awaits_replay(replicas) {
            all.extend(letters::marked(&self.letters, self.has_replayer, replicas));
        }
        all.extend(inbox.concerns(replicas));
        all
    }
}

/// The texts and links of the concern for effects with one status.
struct EffectTexts {
    status: Status,
    kind: &'static str,
    what: &'static str,
    next_step: &'static str,
    command: &'static str,
    page: &'static str,
}

/// Returns a concern for each status in which calls to external APIs (effects) need an operator. `counts` has the
/// number of effects in each status that occurs.
fn effects_concerns(counts: &[(Status, u64)]) -> Vec<Concern> {
    const ASK: &str = "Ask the provider whether the call went through, and settle the effect with the answer.";
    let all = [
        EffectTexts {
            status: Status::Unanswered,
            kind: "unanswered_effects",
            what: "got no answer, and nobody has repeated the call",
            next_step: "Repeat the request or replay the message, or ask the provider and settle the effect. To settle it as not \
 done, first pause its handler, unless the message is dead or dropped.",
            command: "idem effects list --status unanswered",
            page: "/effects?status=unanswered&attention=1",
        },
        EffectTexts {
            status: Status::Uncertain,
            kind: "uncertain_effects",
            what: "may or may not have happened",
            next_step: ASK,
            command: "idem effects list --status uncertain",
            page: "/effects?status=uncertain",
        },
        EffectTexts {
            status: Status::TooOld,
            kind: "too_old_effects",
            what: "went unanswered for too long",
            next_step: ASK,
            command: "idem effects list --status too_old",
            page: "/effects?status=too_old",
        },
        EffectTexts {
            status: Status::Stranded,
            kind: "stranded_effects",
            what: "happened, but the message was not processed",
            next_step: "Replay the message or repeat the request to finish it, or undo the effect at the provider and \
                        record that.",
            command: "idem effects list --status stranded",
            page: "/effects?status=stranded&attention=1",
        },
    ];
    let found = all.into_iter().filter_map(|texts| {
        let (_, effects) = counts.iter().find(|(counted, _)| *counted == texts.status)?;
        let what = format!("{} {}", count(*effects, "effect"), texts.what);
        let concern = Concern::new(texts.kind, what, texts.next_step).counting(*effects, false);
        Some(concern.shown_by(texts.command, texts.page, "Settle effects"))
    });
    found.collect()
}

fn job_concern(job: &Job) -> Option<Concern> {
    if job.state != JobState::Interrupted {
        return None;
    }
    let what = format!(
        "Job {} was interrupted before it could {} all its dead letters",
        job.id,
        job.action.name()
    );
    let concern = Concern::new("interrupted_job", what, "Continue it, or stop it.").because(job.error.clone());
    Some(concern.shown_by("idem dead jobs", "/letters", "See the job"))
}

/// Returns what needs an operator's attention in the outbox: events that were given up, events that the broker refuses,
/// and events that have waited too long.
pub(crate) fn outbox_concerns(status: idem::outbox::Status) -> Vec<Concern> {
    let mut concerns = Vec::new();
    if status.dead > 0 {
        let what = format!("{} could not be sent", count(status.dead, "event"));
        let next_step =
            "Fix the cause of the error, then retry. Later events with the same ordering key may be waiting.";
        let concern = Concern::new("dead_events", what, next_step).counting(status.dead, false);
        concerns.push(concern.shown_by("idem outbox list --state dead", "/outbox?state=dead", "Unblock events"));
    }

    if status.refused > 0 {
        let what = format!("The broker has not accepted {}", count(status.refused, "event"));
        let next_step = "The relay keeps trying. Check the error and the broker.";
        let concern = Concern::new("refused_events", what, next_step).counting(status.refused, false);
        concerns.push(concern.shown_by(
            "idem outbox list --state refused",
            "/outbox?state=refused",
            "See events",
        ));
    }

    // Blame a missing relay if events have waited for a minute while some keys have no relay, or if another schema has
    // events and no relay at all. Otherwise only report a wait of over five minutes.
    let lag = status.oldest.unwrap_or_default();
    let waited = format!("An event has waited for {}", text::duration(lag));
    let stuck = if lag > STALL && status.ranges_without_owner > 0 || status.schemas_without_relay > 0 {
        let next_step =
            "Start your service, or run `Outbox::relay` for each outbox. If a relay is running, check its errors.";
        Some(Concern::new(
            "no_relay",
            "Events are waiting, but no relay is sending them".to_owned(),
            next_step,
        ))
    } else if lag > LAG {
        let next_step = "Unless its ordering key is blocked, check the broker or run more relays.";
        Some(Concern::new("outbox_lag", waited, next_step))
    } else {
        None
    };

    concerns.extend(stuck.map(|concern| concern.shown_by("idem outbox status", "/outbox", "See the outbox")));
    concerns
}
