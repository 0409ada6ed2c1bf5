//! Completions, man pages, and the commands in the guide.

use std::process::Command;

use idem_tests::examples::text;
use tempfile::TempDir;

use crate::run::run;

#[test]
fn completions_are_generated_for_each_shell() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = run(&["completions", shell]).done();
        assert!(script.contains("drop-expired"), "{shell}");
        let json = run(&["completions", shell, "--json"]).json();
        assert_eq!(json["shell"], shell);
        assert_eq!(json["script"], script);
    }
    // The shell itself checks the script.
    let mut bash = Command::new("bash");
    let script = run(&["completions", "bash"]).done();
    let bash = bash.args(["-n", "-c", &script]).output().unwrap();
    assert!(bash.status.success(), "{}", text(&bash.stderr));
}

#[test]
fn man_pages_are_generated_for_each_command() {
    let page = run(&["man"]).done();
    assert!(page.contains(".TH idem 1"), "{page}");
    assert!(page.contains("Exit codes"), "{page}");
    assert!(page.contains("idem\\-status(1)"), "{page}");
    let directory = TempDir::new().unwrap();
    let pages = directory.path().join("man1");
    let written = run(&["man", pages.to_str().unwrap()]).done();
    assert!(written.starts_with("51 man pages written to"), "{written}");
    for command in [
        "",
        "-schema",
        "-migrate",
        "-console",
        "-status",
        "-show",
        "-accept",
        "-adopt",
        "-forget",
        "-prune",
        "-days",
        "-days-create",
        "-dead",
        "-dead-replay",
        "-effects-settle",
        "-outbox-resend",
        "-doctor",
        "-completions",
        "-man",
    ] {
        let page = std::fs::read_to_string(pages.join(format!("idem{command}.1"))).unwrap();
        assert!(page.contains(&format!(".TH idem{command} 1")), "{command}: {page}");
    }
    let json = run(&["man", "--json"]).json();
    assert_eq!(json["pages"][0]["name"], "idem.1");
    let nowhere = run(&["man", "/dev/null/man1"]);
    nowhere.fails(8, &["/dev/null/man1 cannot be written", "hint: "]);
}

/// Splits a command line into words, and keeps text in single quotes together.
fn words(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for (index, part) in line.split('\'').enumerate() {
        if index % 2 == 0 {
            words.extend(part.split_whitespace());
        } else {
            words.push(part);
        }
    }
    words
}

/// The program accepts each of these lines.
#[test]
fn every_command_shown_in_the_guide_exists() {
    let mut guide = String::new();
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../guide/src")).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            guide += &std::fs::read_to_string(path).unwrap();
        }
    }
    let blocks = guide.split("```").skip(1).step_by(2);
    let lines: Vec<&str> = blocks
        .flat_map(str::lines)
        .filter_map(|line| line.strip_prefix("idem "))
        .map(|line| line.split(['#', '>', '|']).next().unwrap().trim())
        .collect();
    assert!(lines.len() >= 8, "{lines:?}");
    for line in lines {
        let mut arguments = words(line);
        // Arguments are read from left to right, so any error before `--help` is reported.
        arguments.push("--help");
        run(&arguments).done();
    }
}
