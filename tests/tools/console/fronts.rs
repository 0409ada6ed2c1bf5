//! The two ways in which a person makes a change, behind one interface: the console, and the command line in a terminal.

use idem::effects::EffectKey;

use crate::http::{Answer, Site};
use crate::run::{Terminal, command};

pub(crate) enum Front {
    Console(Site),
    /// Has the database's URL.
    CommandLine(String),
}

/// A change that both fronts offer.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    /// Drops the letters in this state.
    Drop(&'a str),
    ReplayAll,
    Replay(i64),
    /// Gives a letter this payload.
    Correct(i64, &'a str),
    /// Settles as `done`, `not done` or `undone`.
    Settle(EffectKey, &'a str),
    ResendAll,
    Erase(&'a str),
    /// Does this, `run` or `drop`, to the inbox's delayed messages.
    Inbox(&'a str),
}

/// What a front has shown, from its question to its result.
#[derive(Debug)]
pub(crate) struct Said {
    /// Whether the front has refused the change as a whole.
    pub(crate) is_refused: bool,
    pub(crate) text: String,
}

impl Said {
    #[track_caller]
    pub(crate) fn done(&self, parts: &[&str]) {
        assert!(!self.is_refused, "{self:?}");
        has(&self.text, parts);
    }

    #[track_caller]
    pub(crate) fn refused(&self, parts: &[&str]) {
        assert!(self.is_refused, "{self:?}");
        has(&self.text, parts);
    }
}

#[track_caller]
pub(crate) fn has(text: &str, parts: &[&str]) {
    // A terminal breaks lines, and a page escapes quotes.
    let words = text.replace("&quot;", "\"").to_lowercase();
    let words = words.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in parts {
        assert!(words.contains(&part.to_lowercase()), "{part:?} is not in:\n{text}");
    }
}

/// A question that waits for its answer.
pub(crate) enum Question<'f> {
    Page(&'f Site, String, String, Answer),
    Prompt(Terminal, Option<tempfile::NamedTempFile>),
}

impl Front {
    pub(crate) async fn ask(&self, change: Change<'_>) -> Question<'_> {
        match self {
            Self::Console(site) => ask_console(site, change).await,
            Self::CommandLine(url) => ask_terminal(url, change).await,
        }
    }

    pub(crate) async fn make(&self, change: Change<'_>) -> Said {
        self.ask(change).await.confirm().await
    }

    pub(crate) async fn letter(&self, id: i64) -> String {
        self.read(&format!("/letters/{id}"), &["dead", "show", &id.to_string(), "--json"])
            .await
    }

    pub(crate) async fn inbox(&self) -> String {
        self.read("/inbox", &["inbox", "list"]).await
    }

    pub(crate) async fn history(&self, key: &str) -> String {
        self.read(&format!("/message?id={key}"), &["history", key]).await
    }

    async fn read(&self, page: &str, arguments: &[&str]) -> String {
        match self {
            Self::Console(site) => site.get(page).await.has(200, &[]).body.clone(),
            Self::CommandLine(url) => {
                crate::run::Answer::from(command(arguments).args(["--url", url]).output().unwrap()).done()
            }
        }
    }
}

async fn ask_console<'f>(site: &'f Site, change: Change<'_>) -> Question<'f> {
    // A letter is only counted once its millisecond has passed.
    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    let (path, query, fields) = match change {
        Change::Drop(state) => ("/letters/drop".to_owned(), format!("state={state}"), String::new()),
        Change::ReplayAll => ("/letters/replay".to_owned(), "all=1".to_owned(), String::new()),
        Change::Replay(id) => ("/letters/replay".to_owned(), format!("id={id}"), String::new()),
        Change::Correct(id, payload) => (
            format!("/letters/{id}/correct"),
            String::new(),
            format!("&step=replay&payload={payload}"),
        ),
        Change::Settle(key, answer) => (
            format!("/effects/{key}/settle"),
            format!("as={}", answer.replace(' ', "+")),
            "&result=1".to_owned(),
        ),
        Change::ResendAll => ("/outbox/resend".to_owned(), "all=1".to_owned(), String::new()),
        Change::Erase(key) => ("/message/erase".to_owned(), format!("id={key}"), String::new()),
        Change::Inbox(verb) => (format!("/inbox/{verb}"), "state=delayed".to_owned(), String::new()),
    };
    let page = site.get(&format!("{path}?{query}")).await;
    let form = page.form() + &fields;

    // An operator reviews a correction before replaying it, unless the editor refuses the payload.
    if fields.contains("step=replay") && page.status == 200 {
        let review = site.post(&path, &form.replace("step=replay", "step=review")).await;
        if review.body.contains("Your change") {
            return Question::Page(site, path, form, review);
        }
    }
    Question::Page(site, path, form, page)
}

async fn ask_terminal(url: &str, change: Change<'_>) -> Question<'static> {
    let mut file = None;
    let line = match change {
        Change::Drop(state) => format!("dead drop --state {state}"),
        Change::ReplayAll => "dead replay --all".to_owned(),
        Change::Replay(id) => format!("dead replay {id}"),
        Change::Correct(id, payload) => {
            let path = file.insert(tempfile::NamedTempFile::new().unwrap()).path();
            std::fs::write(path, payload).unwrap();
            format!("dead replay {id} --payload {}", path.display())
        }
        Change::Settle(key, "done") => format!("effects settle {key} --done 1"),
        Change::Settle(key, answer) => format!("effects settle {key} --{}", answer.replace(' ', "-")),
        Change::ResendAll => "outbox resend --all".to_owned(),
        Change::Erase(key) => format!("erase {key}"),
        Change::Inbox(verb) => format!("inbox {verb} --state delayed"),
    };
    let environment = [("DATABASE_URL", url), ("IDEM_OPERATOR", "on-call"), ("NO_COLOR", "1")];
    let mut terminal = Terminal::start(&line.split(' ').collect::<Vec<_>>(), &environment);
    crate::until("the question", async || {
        terminal.screen().contains("N] ") || terminal.has_ended()
    })
    .await;
    Question::Prompt(terminal, file)
}

impl Question<'_> {
    pub(crate) async fn confirm(self) -> Said {
        match self {
            Self::Page(_, _, _, page) if page.status != 200 || !page.body.contains("method=\"post\"") => Said {
                is_refused: page.status != 200,
                text: page.body,
            },
            Self::Page(site, path, form, page) => {
                let logged = site.log().len();
                let mut answer = site.post(&path, &form).await;
                let is_refused = answer.status != 303;
                if !is_refused {
                    let location = answer.header("location").to_owned();
                    // A job logs its start and its end.
                    let is_job = ["/letters/drop", "/letters/replay"].contains(&path.as_str());
                    let entries = if is_job { 2 } else { 0 };
                    crate::until("the job", async || site.log().len() >= logged + entries).await;
                    answer = site.get(&location).await;
                }
                let text = page.body + &answer.body;
                Said { is_refused, text }
            }
            Self::Prompt(mut terminal, _file) => {
                if terminal.screen().contains("N] ") {
                    terminal.type_in("y\n");
                }
                let (code, text) = terminal.end();
                let is_refused = text.contains("error:");
                assert!(code != 0 || !is_refused, "{text}");
                Said { is_refused, text }
            }
        }
    }
}
