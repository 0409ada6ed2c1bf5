//! Sets `cfg(postgres_only)` if `IDEM_TEST_POSTGRES_ONLY` is set. The feature suites then leave out their copies for MySQL
//! and SQLite, which the gate does not run. A Cargo feature would not do, because CI builds with `--all-features`.

fn main() {
    println!("cargo::rerun-if-env-changed=IDEM_TEST_POSTGRES_ONLY");
    println!("cargo::rustc-check-cfg=cfg(postgres_only)");
    if std::env::var_os("IDEM_TEST_POSTGRES_ONLY").is_some() {
        println!("cargo::rustc-cfg=postgres_only");
    }
}
