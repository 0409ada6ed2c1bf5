//! The direction of imports: a module imports only from lower modules, no files import each other in a cycle, and shared
//! code does not import a database's module.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::imports::{Crate, Import, Location};
use crate::source::{assert_none, root, tree};

/// The modules of each crate, lowest first. A module imports only from the entries before its own, so modules that share
/// an entry do not import each other. A submodule belongs to its parent, unless it is listed itself.
#[rustfmt::skip]
const LAYERS: [(&str, &[&str]); 9] = [
    ("idem-runtime", &[
        "util/erased",
        "util/decode message util/sqlx_internals util/codes util/content_hash util/copies util/queue_name util/rate util/redact util/sort util/tls util/warn",
        "util/backoff util/finding registry",
        "backend",
        "error",
        "telemetry",
        "util/observe",
        "verdict",
        "event",
        "protocol",
        "delivery",
        "features/health features/http",
        "features/background",
        "features/engines features/reach",
        "features/format",
        "features/pruning",
        "features/archive features/content_ids features/history",
        "features/dead_letters",
        "features/attempts",
        "features/coalescing features/failures",
        "features/effects",
        "features/outbox",
        "features/inbox",
        "features/finished features/replicas",
        "features/declarations features/inbox/migrations features/test_support",
        "operating/retention",
        "operating/testing",
        "operating/doctor",
        "operating/schema",
        "operating/declare operating/operator",
        "expansion",
        "databases/staging",
        "databases/postgres databases/mysql databases/sqlite",
        "util features operating databases internal",
    ]),
    ("idem-macros", &[
        "errors page types",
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
        "error log overlap stop brokers/budget delivery/state",
        "health",
        "delivery/decide delivery/history delivery/obstacle delivery/places delivery/rate delivery/result",
        "delivery/shared_rate",
        "delivery/error_run delivery/pace",
        "delivery/outages delivery/workload",
        "delivery/entrance delivery/lanes",
        "gather",
        "consumer/doctor delivery/running",
        "brokers",
        "message/origin",
        "message/id",
        "message/order",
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
        "access cache log params steps summary",
        "visit",
        "view",
        "reply",
        "app guard",
        "pages",
        "routes",
        "console",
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

/// The modules of the runtime's folder `databases`.
pub(crate) const DATABASES: [&str; 3] = ["postgres", "mysql", "sqlite"];

/// The runtime's groups above its foundations, lowest first.
const GROUPS: [&str; 6] = [
    "protocol",
    "delivery",
    "features",
    "operating",
    "expansion",
    "databases",
];

/// The database whose module contains this file.
fn database(file: &Location) -> Option<&str> {
    let module = file.file.strip_prefix("databases/")?.split(['/', '.']).next();
    module.filter(|name| DATABASES.contains(name))
}

fn group(file: &Location) -> Option<usize> {
    GROUPS.iter().position(|group| *group == file.top)
}

fn read(name: &str) -> Crate {
    Crate::read(&root().join(name).join("src"))
}

/// The imports that the layers govern. The crate's root may name everything, and a module may give an item of a
/// database or of `features/http` its public path.
fn governed(krate: &Crate) -> Vec<Import> {
    let mut imports = krate.imports();
    imports.retain(|import| {
        let is_private = database(&import.to).is_some() || import.to.file.starts_with("features/http/");
        let is_public_path = import.is_pub_use && is_private && import.from.top != import.to.top;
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

/// The imports from another group that is not lower, or that the importing group's root does not name after "May import".
fn against_the_groups(src: &Path) -> Vec<String> {
    let is_named = |import: &Import| {
        let root = fs::read_to_string(src.join(format!("{}.rs", import.from.top))).unwrap();
        let rule = root.lines().find(|line| line.contains(" May import "));
        rule.is_some_and(|rule| rule.contains(&format!("`{}`", import.to.top)))
    };
    let mut found = Vec::new();
    for import in governed(&Crate::read(src)) {
        // `internal.rs` only re-exports items from everywhere.
        if group(&import.to).is_none() || import.from.top == import.to.top || import.from.top == "internal" {
            continue;
        }
        if group(&import.to) > group(&import.from) || !is_named(&import) {
            found.push(import.to_string());
        }
    }
    found
}

#[test]
fn each_group_of_the_runtime_imports_only_what_its_root_allows() {
    assert_none(
        "a group imports only the foundations, and the lower groups that its root names",
        &against_the_groups(&root().join("idem-runtime/src")),
    );
}

#[test]
fn the_group_check_finds_an_import_that_points_upward_or_is_not_named() {
    for (file, rule, is_found) in [
        ("operating.rs", "May import `features`.", false),
        ("operating.rs", "May import `protocol`.", true),
        ("protocol.rs", "May import `features`.", true),
        ("error.rs", "Errors.", true),
    ] {
        let text = format!("//! {rule}\nuse crate::features::Item;");
        let src = tree(&[("features.rs", "pub struct Item;"), (file, &text)]);
        assert_eq!(
            against_the_groups(src.path()).len(),
            usize::from(is_found),
            "{file}: {rule}"
        );
    }
}

fn imports_of_databases(krate: &Crate) -> Vec<String> {
    let mut imports = governed(krate);
    imports.retain(|import| database(&import.to).is_some() && database(&import.from) != database(&import.to));
    imports.iter().map(ToString::to_string).collect()
}

#[test]
fn shared_code_does_not_import_a_database_specific_module() {
    let krate = read("idem-runtime");
    for name in DATABASES {
        assert!(
            krate.files().any(|file| database(file) == Some(name)),
            "no module `{name}`"
        );
    }
    assert_none(
        "shared code reaches a database through the traits of `backend`",
        &imports_of_databases(&krate),
    );
}

#[test]
fn the_import_check_finds_a_database_import_through_a_re_export() {
    for (file, text, is_found) in [
        ("shared.rs", "use crate::databases::postgres::Days;", true),
        ("shared.rs", "use crate::public::Days;", true),
        ("shared.rs", "pub(crate) use crate::databases::postgres::Days;", true),
        (
            "shared.rs",
            "fn f() { each!(pool => crate::databases::postgres::f(pool)) }",
            true,
        ),
        ("databases/mysql/days.rs", "use crate::databases::postgres::Days;", true),
        ("databases/mysql.rs", "pub use crate::databases::postgres::Days;", true),
        ("shared.rs", "pub use crate::databases::postgres::Days;", false),
        ("shared.rs", "use sqlx::postgres::PgRow;", false),
        ("lib.rs", "use databases::postgres::Days;", false),
        ("databases/postgres/days.rs", "use super::Days;", false),
    ] {
        let src = tree(&[
            ("databases/postgres.rs", "pub struct Days;"),
            ("public.rs", "pub use crate::databases::postgres::Days;"),
            (file, text),
        ]);
        let found = imports_of_databases(&Crate::read(src.path()));
        assert_eq!(found.len(), usize::from(is_found), "{file}: {text}");
    }
}
