//! The direction of imports: a module imports only from lower modules, no files import each other in a cycle, and shared
//! code does not import a database's module.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::imports::{Crate, Import, Location};
use crate::source::{assert_none, root, tree};

/// The modules of each crate, lowest first. A module imports only from the entries before its own, so modules that share
/// an entry do not import each other. A submodule belongs to its parent, unless it is listed itself.
#[rustfmt::skip]
const LAYERS: [(&str, &[&str]); 9] = [
    ("idem-runtime", &[
        "duration decode message sqlx_internals codes copies tls",
        "backoff finding registry",
        "backend",
        "error",
        "telemetry",
        "observe",
        "verdict",
        "event",
        "protocol",
        "delivery",
        "health",
        "background",
        "engines reach",
        "format",
        "pruning",
        "archive history",
        "dead_letters",
        "attempts",
        "coalescing failures",
        "effects",
        "outbox",
        "inbox",
        "replicas",
        "declarations test_support",
        "retention",
        "testing",
        "doctor",
        "memory",
        "expansion",
        "schema",
        "declare operator",
        "postgres mysql sqlite",
        "deprecated",
    ]),
    ("idem-macros", &[
        "duration errors page types",
        "args",
        "handler",
        "check normal_form",
        "render",
        "expand",
    ]),
    ("idem-connect", &[
        "tls",
        "kafka nats rabbitmq redis",
    ]),
    ("idem-consume", &[
        "error log stop brokers/budget delivery/state",
        "health",
        "delivery/decide delivery/history delivery/pace delivery/places delivery/result",
        "delivery/outages delivery/workload",
        "delivery/entrance delivery/lanes",
        "gather",
        "consumer/doctor delivery/running",
        "brokers",
        "message/origin",
        "message/id",
        "message/reader",
        "consumer/hazards message",
        "delivery",
        "replicas inbox/statement",
        "inbox/commands inbox/order",
        "inbox/waits",
        "consumer/run",
        "consumer",
        "brokers/ack_deadline",
        "brokers/custom brokers/kafka brokers/nats brokers/rabbitmq brokers/redis brokers/sqs inbox testing",
        "brokers/contract service testing/simulation/contract",
        "compiled",
    ]),
    ("idem-outbox", &[
        "headers reconnecting throttle",
        "kafka nats rabbitmq redis sqs",
    ]),
    ("idem-axum", &[
        "fingerprint reply running",
        "response",
        "problem",
        "body detach key layer transaction",
        "endpoint nesting",
        "answer",
        "handler service",
    ]),
    ("idem-sea-orm", &[
        "driver",
        "savepoints",
        "orm",
    ]),
    ("idem-console", &[
        "error loops problem text",
        "access cache log params summary",
        "visit",
        "view",
        "reply",
        "app guard",
        "pages",
        "routes",
        "console",
        "compiled",
    ]),
    ("idem-cli", &[
        "failure",
        "args",
        "terminal",
        "report",
        "text",
        "url",
        "explain",
        "database",
        "commands",
    ]),
];

/// The runtime's top-level modules that hold one database each.
pub(crate) const DATABASES: [&str; 3] = ["postgres", "mysql", "sqlite"];

pub(crate) fn is_database(module: &str) -> bool {
    DATABASES.contains(&module)
}

fn read(name: &str) -> Crate {
    Crate::read(&root().join(name).join("src"))
}

/// The imports that the layers govern. The crate's root may name everything, and a shared module may give an item of a
/// database's module its public path.
fn governed(krate: &Crate) -> Vec<Import> {
    let mut imports = krate.imports();
    imports.retain(|import| {
        let is_public_path = import.is_pub_use && is_database(&import.to.top) && !is_database(&import.from.top);
        !import.from.top.is_empty() && !is_public_path
    });
    imports
}

/// The cycles among a crate's files, each with one import for each of its steps.
fn cycles(krate: &Crate) -> Vec<String> {
    type Arrows<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a Import>>;
    fn visit<'a>(
        file: &'a str,
        arrows: &Arrows<'a>,
        way: &mut Vec<&'a Import>,
        seen: &mut BTreeSet<&'a str>,
        found: &mut Vec<String>,
    ) {
        if let Some(begin) = way.iter().position(|step| step.from.file == file) {
            let steps: Vec<String> = way[begin..].iter().map(ToString::to_string).collect();
            found.push(steps.join("\n    and "));
        } else if seen.insert(file) {
            for (next, import) in arrows.get(file).into_iter().flatten() {
                way.push(import);
                visit(next, arrows, way, seen, found);
                way.pop();
            }
        }
    }
    let imports = governed(krate);
    let mut arrows = Arrows::new();
    for import in &imports {
        let targets = arrows.entry(&import.from.file).or_default();
        targets.entry(&import.to.file).or_insert(import);
    }
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    for file in arrows.keys() {
        visit(file, &arrows, &mut Vec::new(), &mut seen, &mut found);
    }
    found
}

#[test]
fn no_files_import_each_other_in_a_cycle() {
    let mut found = Vec::new();
    for name in LAYERS.map(|(name, _)| name).into_iter().chain(["benches"]) {
        let krate = read(name);
        // Shows that the files were found.
        let least = match name {
            "idem-connect" | "idem-sea-orm" => 4,
            "idem-axum" | "idem-outbox" => 8,
            _ => 11,
        };
        assert!(krate.files().count() >= least, "{name}");
        found.extend(cycles(&krate).iter().map(|cycle| format!("{name}: {cycle}")));
    }
    assert_none("files import each other in a cycle", &found);
}

#[test]
fn the_cycle_check_finds_a_cycle_whatever_the_import_syntax() {
    for (parent, is_cycle) in [
        ("use child::f;", true),
        ("use crate::parent::{child::f as h};", true),
        ("fn g() { child::f() }", true),
        ("fn g() { assert!(child::f()) }", true),
        ("macro_rules! g { () => { $crate::parent::child::f() } }", true),
        ("fn g() { other_crate::f() }", false),
        ("pub use child::f;", false),
        ("#[cfg(all(test, unix))] mod tests { use super::child::f; }", false),
    ] {
        let src = tree(&[("parent.rs", parent), ("parent/child.rs", "use super::g;")]);
        assert_eq!(
            cycles(&Crate::read(src.path())).len(),
            usize::from(is_cycle),
            "{parent}"
        );
    }
}

/// The innermost listed module that contains the file, or else its top-level module.
fn unit<'a>(file: &'a Location, layers: &[&'a str]) -> &'a str {
    let path = Path::new(file.file.trim_end_matches(".rs"));
    let listed = layers.iter().flat_map(|layer| layer.split(' '));
    let containing = listed.filter(|module| path.starts_with(module));
    containing.max_by_key(|module| module.len()).unwrap_or(&file.top)
}

/// The imports that do not point to a lower layer, and the differences between the list and the crate's modules.
fn against_the_layers(krate: &Crate, layers: &[&str]) -> Vec<String> {
    let mut ranks = BTreeMap::new();
    let mut found = Vec::new();
    let modules: BTreeSet<&str> = krate.files().map(|file| unit(file, layers)).collect();
    for (rank, layer) in layers.iter().enumerate() {
        for module in layer.split(' ') {
            if ranks.insert(module, rank).is_some() {
                found.push(format!("`{module}` is listed twice"));
            } else if !modules.contains(module) {
                found.push(format!("`{module}` is listed, but does not exist"));
            }
        }
    }
    let unlisted = modules
        .iter()
        .filter(|module| !module.is_empty() && !ranks.contains_key(*module));
    found.extend(unlisted.map(|module| format!("`{module}` is not listed")));
    for import in governed(krate) {
        let from = unit(&import.from, layers);
        let to = unit(&import.to, layers);
        if from != to && ranks.get(from).is_some_and(|own| ranks.get(to) >= Some(own)) {
            found.push(import.to_string());
        }
    }
    found
}

#[test]
fn modules_import_only_from_lower_layers() {
    let mut found = Vec::new();
    for (name, layers) in LAYERS {
        let violations = against_the_layers(&read(name), layers);
        found.extend(violations.iter().map(|violation| format!("{name}: {violation}")));
    }
    assert_none("a module imports only from those before it in `LAYERS`", &found);
}

#[test]
fn the_layer_check_reports_every_violation() {
    let src = tree(&[
        ("lib.rs", "pub use high::Item;"),
        ("low.rs", ""),
        ("low/part.rs", "use crate::Item;"),
        ("high.rs", "pub struct Item;"),
    ]);
    let check = |layers| against_the_layers(&Crate::read(src.path()), layers);
    let upward = "low/part.rs imports `crate::Item` from high.rs";
    assert_eq!(check(&["high", "low"]), [""; 0]);
    assert_eq!(check(&["low", "high"]), [upward]);
    assert_eq!(check(&["high low"]), [upward]);
    assert_eq!(check(&["low", "high", "low/part"]), [""; 0]);
    assert_eq!(check(&["low/part", "high", "low"]), [upward]);
    assert_eq!(
        check(&["gone", "low", "low"]),
        [
            "`gone` is listed, but does not exist",
            "`low` is listed twice",
            "`high` is not listed"
        ]
    );
}

fn imports_of_databases(krate: &Crate) -> Vec<String> {
    let mut imports = governed(krate);
    imports.retain(|import| is_database(&import.to.top) && import.from.top != import.to.top);
    imports.iter().map(ToString::to_string).collect()
}

#[test]
fn shared_code_does_not_import_a_database_specific_module() {
    let krate = read("idem-runtime");
    for database in DATABASES {
        assert!(krate.files().any(|file| file.top == database), "no module `{database}`");
    }
    assert_none(
        "shared code reaches a database through the traits of `backend`",
        &imports_of_databases(&krate),
    );
}

#[test]
fn the_import_check_finds_a_database_import_through_a_re_export() {
    for (file, text, is_found) in [
        ("shared.rs", "use crate::postgres::Days;", true),
        ("shared.rs", "use crate::public::Days;", true),
        ("shared.rs", "pub(crate) use crate::postgres::Days;", true),
        ("shared.rs", "fn f() { each!(pool => crate::postgres::f(pool)) }", true),
        ("mysql/days.rs", "use crate::postgres::Days;", true),
        ("mysql.rs", "pub use crate::postgres::Days;", true),
        ("shared.rs", "pub use crate::postgres::Days;", false),
        ("shared.rs", "use sqlx::postgres::PgRow;", false),
        ("lib.rs", "use postgres::Days;", false),
        ("postgres/days.rs", "use super::Days;", false),
    ] {
        let src = tree(&[
            ("postgres.rs", "pub struct Days;"),
            ("public.rs", "pub use crate::postgres::Days;"),
            (file, text),
        ]);
        let found = imports_of_databases(&Crate::read(src.path()));
        assert_eq!(found.len(), usize::from(is_found), "{file}: {text}");
    }
}
