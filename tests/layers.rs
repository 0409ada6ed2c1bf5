//! Each crate's modules are layered as listed in `CONTRIBUTING.md`: no module imports from a higher one, and no files
//! import each other in a cycle.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

#[path = "layers/imports.rs"]
mod imports;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use imports::Crate;

const CRATES: [&str; 5] = ["idem-runtime", "idem-macros", "idem-consume", "idem-outbox", "idem-cli"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

type Arrows = BTreeMap<String, BTreeSet<String>>;

/// A cycle in the imports, if there is one.
fn cycle(arrows: &Arrows) -> Option<Vec<String>> {
    fn go<'a>(
        at: &'a str,
        arrows: &'a Arrows,
        way: &mut Vec<&'a str>,
        done: &mut BTreeSet<&'a str>,
    ) -> Option<Vec<String>> {
        if let Some(begin) = way.iter().position(|before| *before == at) {
            return Some(way[begin..].iter().map(|&file| file.to_owned()).collect());
        }
        if done.contains(at) {
            return None;
        }
        way.push(at);
        let next = arrows.get(at).into_iter().flatten();
        let found = next.into_iter().find_map(|next| go(next, arrows, way, done));
        way.pop();
        done.insert(at);
        found
    }
    let mut done = BTreeSet::new();
    arrows.keys().find_map(|at| go(at, arrows, &mut Vec::new(), &mut done))
}

#[test]
fn no_files_import_each_other_in_a_cycle() {
    for name in CRATES {
        let files = Crate::read(&root().join(name).join("src")).arrows();
        // Shows that the files were found. The publishers are eight in all.
        let least = if name == "idem-outbox" { 8 } else { 11 };
        assert!(files.len() >= least, "{name}: {files:?}");
        assert_eq!(cycle(&files), None, "{name}: a cycle");
    }
}

#[test]
fn a_cycle_is_found_however_it_is_written() {
    for (parent, is_cycle) in [
        ("use child::f;", true),
        ("use crate::parent::{child::f as h};", true),
        ("fn g() { child::f() }", true),
        ("fn g() { assert!(child::f()) }", true),
        ("fn g() { other_crate::f() }", false),
    ] {
        let src = tempfile::tempdir().unwrap();
        fs::create_dir(src.path().join("parent")).unwrap();
        fs::write(src.path().join("parent.rs"), parent).unwrap();
        fs::write(src.path().join("parent/child.rs"), "use super::g;").unwrap();
        assert_eq!(cycle(&Crate::read(src.path()).arrows()).is_some(), is_cycle, "{parent}");
    }
}

/// The top-level modules of a crate, and which of the others each imports from.
fn modules(name: &str) -> Arrows {
    let module = |file: &str| file.split("::").next().unwrap().to_owned();
    let mut modules = Arrows::new();
    for (file, others) in Crate::read(&root().join(name).join("src")).arrows() {
        let others = others.iter().map(|other| module(other));
        let from = modules.entry(module(&file)).or_default();
        from.extend(others.filter(|other| *other != module(&file)));
    }
    // The root only re-exports names.
    modules.remove("");
    modules
}

/// The modules as `CONTRIBUTING.md` lists them, from the highest down, each with those that it uses.
fn listed(name: &str) -> Vec<(String, BTreeSet<String>)> {
    let text = fs::read_to_string(root().join("CONTRIBUTING.md")).unwrap();
    let (_, table) = text
        .split_once(&format!("| `{name}` | uses |"))
        .unwrap_or_else(|| panic!("CONTRIBUTING.md lists the modules of {name}"));
    let rows = table.lines().skip(2).take_while(|row| row.starts_with('|'));
    let names = |cell: &str| -> BTreeSet<String> {
        let names = cell.split('`').skip(1).step_by(2);
        names.map(str::to_owned).collect()
    };
    rows.map(|row| {
        let cells: Vec<&str> = row.split('|').collect();
        let module = names(cells[1]).pop_first().expect("a module");
        (module, names(cells[2]))
    })
    .collect()
}

#[test]
fn the_modules_are_layered_as_listed() {
    for name in CRATES {
        let listed = listed(name);
        for (row, (module, uses)) in listed.iter().enumerate() {
            let below: BTreeSet<String> = listed[row + 1..].iter().map(|(module, _)| module.clone()).collect();
            let up: Vec<_> = uses.difference(&below).collect();
            assert!(up.is_empty(), "{name}: `{module}` uses {up:?}, listed above it");
        }
        let listed: Arrows = listed.into_iter().collect();
        let modules = modules(name);
        for (module, uses) in &modules {
            assert_eq!(listed.get(module), Some(uses), "{name}: what `{module}` uses");
        }
        assert_eq!(listed.len(), modules.len(), "{name}: {:?}", listed.keys());
    }
}
