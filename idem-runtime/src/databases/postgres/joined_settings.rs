//! Keeps the user, the role and the `search_path` that a joined body has set, for the deferred triggers of its transaction.
//!
//! The end of a joined delivery restores the caller's values, because the next claim has to find the caller's tables. Under
//! plain sqlx, the body's values would last until COMMIT. So the delivery saves them in settings of its own, which end with the
//! transaction or a rollback to a savepoint, and idem puts them back just before it commits.

/// The order is the one in which they can be set.
pub(super) const NAMES: [&str; 3] = ["session_authorization", "role", "search_path"];

/// Returns columns that save each setting which differs from the caller's, together with the caller's value.
/// `callers` are SQL constants.
pub(super) fn save(callers: [String; 3]) -> String {
    let save = |(name, callers): (&&str, String)| {
        format!(
            "CASE WHEN pg_catalog.current_setting('{name}') OPERATOR(pg_catalog.<>) {callers} THEN pg_catalog.concat(\
             pg_catalog.set_config('idem.body_{name}', pg_catalog.current_setting('{name}'), true), \
             pg_catalog.set_config('idem.caller_{name}', {callers}, true)) END"
        )
    };
    let columns: Vec<String> = NAMES.iter().zip(callers).map(save).collect();
    columns.join(", ")
}

/// Returns the SQL condition that a joined body has changed a setting.
pub(super) fn exist() -> String {
    let saved = NAMES.map(|name| format!("pg_catalog.current_setting('idem.body_{name}', true)"));
    format!("pg_catalog.concat({}) OPERATOR(pg_catalog.<>) ''", saved.join(", "))
}

/// Returns the SQL for the value that COMMIT should see. That is the body's, unless the caller has set another since.
pub(super) fn at_commit(name: &str) -> String {
    let current = format!("pg_catalog.current_setting('{name}')");
    format!(
        "CASE WHEN pg_catalog.current_setting('idem.caller_{name}', true) OPERATOR(pg_catalog.=) {current} \
         THEN pg_catalog.current_setting('idem.body_{name}') ELSE {current} END"
    )
}
