//! The repository checks itself: versions agree, documents are true, and the library adds no dependencies of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::source::{root, sources};

/// Each broker's feature, and its client's crate.
const CLIENTS: [(&str, &str); 5] = [
    ("rabbitmq", "lapin"),
    ("kafka", "rdkafka"),
    ("nats", "async-nats"),
    ("redis", "redis"),
    ("sqs", "aws-sdk-sqs"),
];

fn read(file: &str) -> String {
    fs::read_to_string(root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

fn cargo(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO"))
        .current_dir(root())
        .args(arguments)
        .args(["--offline", "--locked"])
        .output()
        .expect("cargo");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn packages() -> Vec<Value> {
    // Dependencies of other platforms were not downloaded.
    let rustc = Command::new("rustc").arg("-vV").output().expect("rustc");
    let version = String::from_utf8(rustc.stdout).unwrap();
    let host = version.lines().find_map(|line| line.strip_prefix("host: ")).unwrap();
    let arguments = ["metadata", "--format-version", "1", "--filter-platform", host];
    let metadata: Value = serde_json::from_str(&cargo(&arguments)).unwrap();
    metadata["packages"].as_array().unwrap().clone()
}

fn package<'p>(packages: &'p [Value], name: &str) -> &'p Value {
    packages
        .iter()
        .find(|package| package["name"] == name)
        .unwrap_or_else(|| panic!("{name} is among the packages"))
}

#[test]
fn the_minimum_rust_version_is_the_one_that_is_tested() {
    let packages = packages();
    let minimum = package(&packages, "idem-sqlx")["rust_version"].as_str().unwrap();
    for ours in [
        "idem-duration",
        "idem-macros",
        "idem-runtime",
        "idem-connect",
        "idem-consume",
        "idem-outbox",
        "idem-axum",
        "idem-sea-orm",
        "idem-console",
        "idem-cli",
    ] {
        assert_eq!(package(&packages, ours)["rust_version"], minimum, "{ours}");
    }
    assert!(read("rust-toolchain.toml").contains(&format!("channel = \"{minimum}.")));
    assert!(read("README.md").contains(&format!("MSRV: {minimum}.")));
}

#[test]
fn all_crates_and_the_changelog_have_the_same_version() {
    let packages = packages();
    let version = package(&packages, "idem-sqlx")["version"].as_str().unwrap();
    for ours in [
        "idem-duration",
        "idem-macros",
        "idem-runtime",
        "idem-connect",
        "idem-consume",
        "idem-outbox",
        "idem-axum",
        "idem-sea-orm",
        "idem-console",
    ] {
        assert_eq!(package(&packages, ours)["version"], version, "{ours}");
        let pinned = format!("{ours} = {{ version = \"={version}\"");
        assert!(read("Cargo.toml").contains(&pinned), "{pinned}");
    }
    let changelog = read("CHANGELOG.md");
    let headings = changelog.lines().filter_map(|line| line.strip_prefix("## ["));
    let mut names = headings.filter_map(|heading| heading.split(']').next());
    assert_eq!(names.next(), Some(version), "the changelog starts with this version");
}

/// Cargo builds one version of each compatible range, so a cap makes it refuse programs that need a newer one.
#[test]
fn no_dependency_has_an_upper_version_bound() {
    let packages = packages();
    let ours = packages.iter().filter(|package| package["source"].is_null());
    let dependencies = ours.flat_map(|package| package["dependencies"].as_array().unwrap());
    // The workspace's own packages move in lockstep.
    let others: Vec<&Value> = dependencies.filter(|dependency| dependency["path"].is_null()).collect();
    assert!(others.iter().any(|dependency| dependency["name"] == "inventory"));
    for dependency in others {
        let wanted = dependency["req"].as_str().unwrap();
        let is_open = wanted.starts_with('^') && !wanted.contains(',');
        assert!(is_open, "{}: {wanted}", dependency["name"]);
    }
}

#[test]
fn the_guide_shows_the_table_that_migrate_creates() {
    let table = idem::sql::POSTGRES;
    assert!(read("guide/src/attribute.md").contains(table.trim()), "{table}");
}

#[test]
fn every_example_has_a_test_and_is_listed_in_the_readme() {
    let packages = packages();
    let targets = package(&packages, "idem-examples")["targets"].as_array().unwrap();
    let suite = sources(&root().join("tests/docs/examples"))
        .into_iter()
        .map(|source| source.text);
    let tests: String = suite.chain([read("tests/integrations/brokers/examples.rs")]).collect();
    let documents = read("examples/README.md");
    let examples: Vec<&str> = targets.iter().map(|target| target["name"].as_str().unwrap()).collect();
    assert!(examples.len() >= 4, "{examples:?}");
    for example in examples {
        assert!(tests.contains(&format!("\"{example}\"")), "a test runs {example}");
        assert!(documents.contains(example), "a document names {example}");
    }
}

#[test]
fn the_readmes_commands_build_no_broker_client_no_console_and_only_sqlite() {
    let tree = cargo(&["tree", "--prefix", "none"]);
    assert!(tree.contains("\nidem-consume v"), "{tree}");
    let clients = CLIENTS.map(|(_, client)| client);
    for unneeded in clients.iter().chain(&["idem-console", "sqlx-postgres", "sqlx-mysql"]) {
        assert!(!tree.contains(&format!("\n{unneeded} v")), "{unneeded}");
    }
}

#[test]
fn the_default_test_run_builds_no_broker_client() {
    let tiers = read("tests/tiers.toml");
    let packages = tiers.lines().find_map(|line| line.strip_prefix("packages = ")).unwrap();
    let packages: Vec<&str> = serde_json::from_str(packages).unwrap();
    let tree = cargo(&[&["tree", "--prefix", "none"], &packages[..]].concat());
    assert!(tree.contains("\nidem-consume v"), "{tree}");
    for (_, client) in CLIENTS {
        assert!(!tree.contains(&format!("\n{client} v")), "{client}");
    }
}

/// Each package in a lock file, with its versions and the names of its dependencies.
fn locked(file: &str) -> BTreeMap<String, (BTreeSet<String>, BTreeSet<String>)> {
    let mut packages = BTreeMap::<_, (BTreeSet<_>, BTreeSet<_>)>::new();
    for package in read(file).split("[[package]]").skip(1) {
        let value = |key: &str| {
            let mut lines = package.lines();
            let line = lines.find_map(|line| line.strip_prefix(key)).unwrap();
            line.trim_matches('"').to_owned()
        };
        let (versions, needs) = packages.entry(value("name = ")).or_default();
        versions.insert(value("version = "));
        let lines = package.lines();
        let names = lines.filter_map(|line| line.strip_prefix(" \"")?.split([' ', '"']).next());
        needs.extend(names.map(str::to_owned));
    }
    packages
}

/// The suites run on two versions of sqlx, inventory and fastrand, and everything else is the same.
#[test]
fn the_lock_file_for_the_oldest_sqlx_differs_from_cargo_lock_only_in_the_chosen_crates() {
    let newest = locked("Cargo.lock");
    let oldest = locked(".ci/oldest.lock");
    let versions_of_sqlx = |lock: &BTreeMap<String, (BTreeSet<String>, _)>| lock["sqlx"].0.clone();
    let wanted = read("Cargo.toml");
    let (_, wanted) = wanted.split_once("\nsqlx = { version = \"").unwrap();
    let wanted = BTreeSet::from([wanted.split('"').next().unwrap().to_owned()]);
    assert_eq!(versions_of_sqlx(&oldest), wanted);
    assert_ne!(versions_of_sqlx(&newest), wanted);
    for (name, (versions, needs)) in &newest {
        // sqlx decides on the version of SQLite.
        if name.starts_with("sqlx") || ["libsqlite3-sys", "inventory", "fastrand"].contains(&name.as_str()) {
            continue;
        }
        let is_same = match oldest.get(name) {
            Some((old, needed)) => versions.is_subset(old) && (needs == needed || !name.starts_with("idem-")),
            // Only a newer sqlx needs it.
            None => !name.starts_with("idem-"),
        };
        assert!(is_same, "{name}: run `.ci/oldest --update`");
    }
}

/// A float that is read back as another one changes the fingerprint, and differs from the stored value.
#[test]
fn replay_and_fingerprint_enable_exact_float_parsing_in_serde_json() {
    let packages = packages();
    let runtime = package(&packages, "idem-runtime");
    for feature in ["replay", "fingerprint"] {
        let needs = runtime["features"][feature].as_array().unwrap();
        assert!(needs.contains(&"dep:serde_json".into()), "{feature}");
    }
    let mut dependencies = runtime["dependencies"].as_array().unwrap().iter();
    let json = dependencies.find(|dependency| dependency["name"] == "serde_json" && dependency["kind"].is_null());
    let features = json.unwrap()["features"].as_array().unwrap();
    assert!(features.contains(&"float_roundtrip".into()), "{features:?}");
}

/// What a user with `features = ["postgres"]` builds in addition to sqlx.
#[test]
fn the_library_adds_only_the_listed_dependencies_to_sqlx() {
    let tree = cargo(&[
        "tree",
        "-p",
        "idem-sqlx",
        "--no-default-features",
        "--features",
        "postgres",
        "-e",
        "normal",
        "--prefix",
        "depth",
    ]);
    let allowed = [
        "idem-sqlx",
        "idem-duration",
        "idem-macros",
        "idem-runtime",
        // Has no dependencies, and lists the program's handlers.
        "inventory",
        // Random numbers for the backoff, without dependencies.
        "fastrand",
        // sqlx builds these as well.
        "futures-core",
        "futures-io",
        "futures-sink",
        "futures-task",
        "futures-util",
        "hex",
        "memchr",
        "parking_lot",
        "parking_lot_core",
        "lock_api",
        "cfg-if",
        "libc",
        "scopeguard",
        "smallvec",
        "percent-encoding",
        "pin-project-lite",
        "slab",
        "sqlx",
        "sqlx-core",
        "syn",
        "quote",
        "proc-macro2",
        "unicode-ident",
        "thiserror",
        "thiserror-impl",
    ];
    let mut below_sqlx: Option<usize> = None;
    let mut others = BTreeSet::new();
    for line in tree.lines() {
        let digits = line.chars().take_while(char::is_ascii_digit).count();
        let depth: usize = line[..digits].parse().unwrap();
        let name = line[digits..].split(' ').next().unwrap();
        if below_sqlx.is_some_and(|sqlx| depth > sqlx) {
            continue;
        }
        below_sqlx = if matches!(name, "sqlx" | "sqlx-core") {
            Some(depth)
        } else {
            None
        };
        if !allowed.contains(&name) {
            others.insert(name);
        }
    }
    assert!(tree.contains("sqlx-postgres"), "{tree}");
    assert!(
        !tree.contains("tokio v") && !tree.contains("rustls"),
        "no runtime, no TLS: {tree}"
    );
    assert_eq!(others, BTreeSet::new());
}

#[test]
fn enabling_one_broker_feature_compiles_only_that_brokers_client() {
    for feature in CLIENTS.map(|(feature, _)| feature).into_iter().chain([""]) {
        let tree = cargo(&[
            "tree",
            "-p",
            "idem-consume",
            "-F",
            feature,
            "-e",
            "no-dev",
            "--prefix",
            "none",
        ]);
        for (broker, client) in CLIENTS {
            let is_compiled = tree.contains(&format!("\n{client} v"));
            assert_eq!(is_compiled, broker == feature, "{client} with `{feature}`");
        }
    }
}
