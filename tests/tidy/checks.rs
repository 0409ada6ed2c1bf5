//! A service knows the name of each check, so that it can warn of a waiver that names none.

use std::collections::BTreeSet;

use crate::source::{Token, product_code, root};

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|letter| letter.is_ascii_lowercase() || letter == '-')
}

/// Finds the names that follow a constructor of `Finding` or the field `check`, and those that a text tells users to waive.
fn names_in(tokens: &[Token]) -> Vec<&str> {
    let mut names = Vec::new();
    for (position, token) in tokens.iter().enumerate() {
        let Token::Text(text) = token else { continue };
        let is_in_finding = match &tokens[..position] {
            [.., Token::Punct(':'), last] if ["error", "warning", "note"].iter().any(|name| last.is(name)) => true,
            [.., field, Token::Punct(':')] => field.is("check"),
            [.., severity, _, _, _, Token::Punct(',')] if severity.is("Severity") => true,
            [.., severity, Token::Punct(',')] => severity.is("severity"),
            _ => false,
        };
        if is_in_finding && is_name(text) {
            names.push(text.as_str());
        }
        let waivers = text.split("waive(\"").skip(1).filter_map(|rest| rest.split('"').next());
        names.extend(waivers.filter(|name| is_name(name)));
    }
    names
}

#[test]
fn every_check_can_be_waived_without_a_warning() {
    let mut code = product_code(&root().join("idem-consume/src"));
    let own = code.iter().position(|(source, _)| source.file == "service/waivers.rs");
    let (_, tokens) = code.remove(own.unwrap());
    let list = tokens.iter().find_map(|token| match token {
        Token::Text(text) => Some(text),
        _ => None,
    });
    let known: BTreeSet<&str> = list.unwrap().split(' ').collect();

    code.extend(product_code(&root().join("idem-runtime/src")));
    let used: BTreeSet<&str> = code.iter().flat_map(|(_, tokens)| names_in(tokens)).collect();
    assert!(used.len() > 50, "{used:?}");
    assert_eq!(&used - &known, BTreeSet::new());
}
