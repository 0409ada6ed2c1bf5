//! In a terminal: the prompt, the progress bar, colours.

use crate::db::{Db, on_each_database};
use crate::run::Terminal;

on_each_database! {
    forget_prompts_and_removes_the_claim_after_a_yes
    forget_keeps_the_claim_after_any_answer_but_yes
    prune_shows_a_progress_bar_on_a_terminal
}

const QUESTION: &str = "[y/N] ";

async fn forget_prompts_and_removes_the_claim_after_a_yes(db: Db) {
    let db = db.migrated();
    for (key, answer) in [("evt-1", "y\n"), ("evt-2", "YES\n")] {
        db.insert("billing", &[key], 0).await;
        let mut terminal = db.terminal(&["forget", "billing", key]);
        terminal.wait_for(QUESTION);
        let screen = terminal.screen();
        for part in [
            "consumer      billing",
            key,
            "runs again",
            "not undone",
            "Remove this claim from `",
        ] {
            assert!(screen.contains(part), "{part}: {screen}");
        }
        assert_eq!(db.claims().await, 1, "it asks first");
        terminal.type_in(answer);
        let (code, screen) = terminal.end();
        assert_eq!(code, 0, "{screen}");
        assert!(screen.contains("removed the claim of `billing`"), "{screen}");
        assert_eq!(screen.matches("runs again").count(), 1, "said once: {screen}");
        assert_eq!(db.claims().await, 0);
    }
}

async fn forget_keeps_the_claim_after_any_answer_but_yes(db: Db) {
    let db = db.migrated();
    db.insert("billing", &["evt-1"], 0).await;
    // The last one is Ctrl-D, the end of the input.
    for answer in ["n\n", "\n", "yikes\n", "\x04"] {
        let mut terminal = db.terminal(&["forget", "billing", "evt-1"]);
        terminal.wait_for(QUESTION);
        terminal.type_in(answer);
        let (code, screen) = terminal.end();
        assert_eq!(code, 7, "{answer:?}: {screen}");
        assert!(screen.contains("declined; nothing was removed"), "{answer:?}: {screen}");
        assert_eq!(db.claims().await, 1, "{answer:?}");
    }
    let mut terminal = db.terminal(&["forget", "billing", "evt-1"]);
    terminal.wait_for(QUESTION);
    // Ctrl-C.
    terminal.type_in("\x03");
    let (code, screen) = terminal.end();
    assert_eq!(code, 130, "{screen}");
    assert_eq!(db.claims().await, 1);
    let terminal = db.terminal(&["forget", "billing", "evt-1", "--yes"]);
    let (code, screen) = terminal.end();
    assert_eq!((code, screen.contains(QUESTION)), (0, false), "{screen}");
}

async fn prune_shows_a_progress_bar_on_a_terminal(db: Db) {
    let db = db.migrated();
    let prune = [
        "prune",
        "--window=billing=7d",
        "--window=mail=7d",
        "--window=search=7d",
        "--window=audit=7d",
        "--redelivery",
        "4d",
        "--chunk",
        "100",
        "--pause",
        "60ms",
    ];
    for consumer in ["billing", "mail", "search", "audit"] {
        let keys: Vec<String> = (0..1000).map(|key| format!("evt-{key}")).collect();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        db.insert(consumer, &keys, 30).await;
    }
    let (code, screen) = db.terminal(&prune).end();
    assert_eq!(code, 0, "{screen}");
    assert!(screen.contains("pruning ["), "{screen}");
    assert!(screen.contains("/4,000 claims"), "{screen}");
    assert!(screen.contains("/s  ") && screen.contains(" left"), "{screen}");
    assert!(screen.contains("removed 4,000 claims in "), "{screen}");
    // There is no progress bar without a terminal.
    db.insert("billing", &["evt-1"], 30).await;
    let answer = db.idem(&prune).done();
    assert!(answer.starts_with("removed 1 claim in 1 chunk"), "{answer}");
}

#[tokio::test]
async fn output_is_coloured_only_on_a_terminal_that_allows_it() {
    let db = Db::sqlite().await.migrated();
    db.insert("billing", &["evt-1"], 0).await;
    let status = |environment: &[(&str, &str)]| {
        let url = ("DATABASE_URL", db.url.as_str());
        let environment = [&[url], environment].concat();
        Terminal::start(&["status"], &environment).end().1
    };
    assert!(status(&[]).contains("\x1b[1mconsumer"));
    for plain in [("NO_COLOR", "1"), ("TERM", "dumb")] {
        for screen in [status(&[plain]), status(&[plain, ("CI", "true")])] {
            assert!(screen.contains("consumer") && !screen.contains('\x1b'), "{screen:?}");
        }
    }
    assert!(
        status(&[("NO_COLOR", "")]).contains('\x1b'),
        "an empty one counts for nothing"
    );
    assert!(!db.idem(&["status"]).done().contains('\x1b'));
    let error = Terminal::start(&["status"], &[("DATABASE_URL", "sqlite:/nowhere/app.db")]);
    let (code, screen) = error.end();
    assert_eq!(code, 3);
    assert!(screen.contains("\x1b[1m\x1b[31merror:\x1b[0m "), "{screen:?}");
}

#[tokio::test]
async fn command_output_fits_the_terminal_width() {
    let db = Db::sqlite().await.migrated();
    for consumer in ["billing", "mail", "search-index-of-products"] {
        db.insert(consumer, &["evt-1"], 30).await;
    }
    for (columns, blocks) in [(80, 2), (140, 1)] {
        let screen = |command: &str| {
            let arguments: Vec<&str> = command.split(' ').collect();
            let environment = [("DATABASE_URL", db.url.as_str()), ("NO_COLOR", "1")];
            let (_, screen) = Terminal::of_width(columns, &arguments, &environment).end();
            for line in screen.lines() {
                // The path of the database is one word of any length.
                assert!(
                    line.chars().count() <= columns || line.contains("test.db"),
                    "{columns}: {screen}"
                );
            }
            screen
        };
        for command in [
            "--help",
            "prune --help",
            "prune --retain 1w",
            "prune --retain 7d --redelivery 4d --dry-run",
        ] {
            assert!(screen(command).lines().count() > 1, "{command}");
        }
        let status = screen("status");
        assert_eq!(status.matches("\nbilling ").count(), blocks, "{status}");
        let error = screen("prune --retain 1d --redelivery 4d");
        assert!(error.lines().count() > 1, "{error}");
        assert!(error.lines().skip(1).all(|line| line.starts_with("  ")), "{error}");
        let doctor = screen("doctor --window mail=70d --redelivery 4d");
        assert_eq!(doctor.matches("note    growth").count(), 2, "{doctor}");
        assert_eq!(
            doctor
                .matches("-> set `retain` and `redelivery` on its handler")
                .count(),
            1,
            "{doctor}"
        );
    }
}

#[tokio::test]
async fn escape_sequences_in_keys_cannot_control_the_terminal() {
    const KEY: &str = "a\u{9b}2J\u{202e}b\u{2066}";
    let db = Db::sqlite().await.migrated();
    db.insert("billing", &[KEY], 0).await;
    db.insert(KEY, &["evt-1"], 0).await;
    let json = ["show", "billing", KEY, "--json"];
    for arguments in [
        &json[..],
        &json[..3],
        &["show", "mail", KEY],
        &["status"],
        &["status", "--json"],
        &[KEY],
    ] {
        let (_, screen) = db.terminal(arguments).end();
        assert!(screen.contains("202e"), "{arguments:?}: {screen:?}");
        assert!(
            !screen.contains(['\u{9b}', '\u{202e}', '\u{2066}']),
            "{arguments:?}: {screen:?}"
        );
    }
    assert_eq!(db.idem(&json).json()["key"], KEY);
}
