//! The command line's subcommands, arguments and exit codes, as its help lists them.

use crate::command_line::idem;
use crate::snapshot::{Promises, assert_kept};

#[test]
fn p17_the_cli_help_still_lists_every_command_and_option_of_the_last_release() {
    let mut today = Promises::new();
    walk(&[], &mut today);
    assert_kept("help.txt", &today);
}

fn walk(words: &[&str], promises: &mut Promises) {
    let output = idem().args(words).arg("--help").output().unwrap();
    let help = idem_tests::examples::succeeded(&output);
    let command = [&["idem"], words].concat().join(" ");
    let mut position = 0;
    for (heading, entry) in entries(help) {
        let first = entry.split(' ').next().unwrap();
        match heading {
            "Commands" if first != "help" => walk(&[words, &[first]].concat(), promises),
            "Exit codes" if first.parse::<u8>().is_ok() => promises.extend([format!("exit code {first}")]),
            "Commands" | "Examples" | "Exit codes" => {}
            _ if first.starts_with('-') => promises.extend(option(&command, &entry)),
            _ => {
                position += 1;
                promises.extend(details(&format!("{command} (argument {position})"), &entry));
                if first.starts_with('[') {
                    promises.insert(format!("{command} (argument {position}) is optional"));
                }
            }
        }
    }
    promises.insert(command);
}

/// Each indented entry with its heading. The lines of an entry's description, which are indented further, are joined.
fn entries(help: &str) -> Vec<(&str, String)> {
    let mut heading = "";
    let mut entries = Vec::<(&str, String)>::new();
    for line in help.lines() {
        let text = line.trim_start();
        match line.len() - text.len() {
            0 if text.is_empty() => {}
            0 => heading = text.strip_suffix(':').unwrap_or(""),
            _ if heading.is_empty() => {}
            1..=6 => entries.push((heading, text.to_owned())),
            _ => entries.last_mut().unwrap().1.extend(["  ", text]),
        }
    }
    entries
}

/// The promises of an entry such as `-y, --yes  Do not ask`.
fn option(command: &str, entry: &str) -> Vec<String> {
    let usage = entry.split("  ").next().unwrap();
    let value = if usage.contains('<') { " VALUE" } else { "" };
    let names = usage.split([' ', ',']).filter(|word| word.starts_with('-'));
    let promises = names.flat_map(|name| details(&format!("{command} {name}{value}"), entry));
    promises.collect()
}

/// The argument itself, with its default, its environment variable and its possible values.
fn details(argument: &str, entry: &str) -> Vec<String> {
    let text = entry.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut promises = vec![argument.to_owned()];
    for kind in ["default", "env", "possible values"] {
        if let Some((_, rest)) = text.split_once(&format!("[{kind}: ")) {
            let values = rest.split(']').next().unwrap().split(", ");
            promises.extend(values.map(|value| format!("{argument}, {kind}: {value}")));
        }
    }
    // Values with descriptions are a list: `- name: description`.
    if let Some((_, list)) = text.split_once("Possible values:") {
        let values = list
            .split(" - ")
            .skip(1)
            .map(|item| item.split([':', ' ']).next().unwrap());
        promises.extend(values.map(|value| format!("{argument}, possible values: {value}")));
    }
    promises
}
