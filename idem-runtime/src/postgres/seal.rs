//! The SQL of the *seal*, the check before COMMIT, which also restores the session's settings.

use std::sync::LazyLock;

use crate::postgres::query::{Template, quote};

/// The *seal*: the check before COMMIT that the transaction is still the one that holds the claim. It selects the nonce
/// $1, and divides by zero unless the transaction's id is $2. It also restores the settings that the claim ran with:
/// the user, the role, the `search_path` and the encoding. Names are qualified, since the body may have put its own
/// schemas first.
///
/// Without the restore, a body's `SET` would remain in the session after COMMIT, and the next claim could use another
/// table or another key. The result has only one column, since each further column costs the server and the client
/// time.
pub(crate) static SEAL: LazyLock<Template> = LazyLock::new(|| seal_template("$3", "$4", "$5"));

/// The settings that decide which tables a session uses, and with which rights.
#[derive(Debug)]
pub(crate) struct Settings {
    /// The setting `session_authorization`.
    pub(crate) user: String,
    pub(crate) role: String,
    pub(crate) search_path: String,
}

impl Settings {
    /// Builds a [`SEAL`] that has these settings as constants, and so takes only the first two parameters.
    pub(crate) fn seal(&self) -> Template {
        // Escape each `$`, which a template would take for the start of a parameter.
        let constant = |value: &str| quote(value).replace('$', "\\x24");
        seal_template(
            &constant(&self.user),
            &constant(&self.role),
            &constant(&self.search_path),
        )
    }

    /// Returns the columns of [`restore`] for these settings.
    pub(crate) fn restore_columns(&self, is_local: impl Fn(&str, &str) -> String) -> String {
        let user = quote(&self.user);
        let role = quote(&self.role);
        let search_path = quote(&self.search_path);
        restore(&user, &role, &search_path, is_local)
    }
}

/// Builds [`SEAL`] with these SQL expressions for the settings.
fn seal_template(user: &str, role: &str, search_path: &str) -> Template {
    Template::new(format!(
        "SELECT CASE WHEN pg_catalog.concat({}) IS NOT NULL THEN $1::pg_catalog.int8 OPERATOR(pg_catalog./) \
           (coalesce(pg_catalog.txid_current_if_assigned(), '0') OPERATOR(pg_catalog.=) $2)::pg_catalog.int4 END",
        restore(user, role, search_path, never_local),
    ))
}

/// Returns columns that restore the session's settings to these SQL constants. Given a setting's name and value,
/// `is_local` returns the expression for the last argument of `set_config`.
fn restore(user: &str, role: &str, search_path: &str, is_local: impl Fn(&str, &str) -> String) -> String {
    let one = |name: &str, value: &str| {
        let is_local = is_local(name, value);
        format!(
            "CASE WHEN pg_catalog.current_setting('{name}') OPERATOR(pg_catalog.<>) {value} \
             THEN pg_catalog.set_config('{name}', {value}, {is_local}) END"
        )
    };
    // Restore the user before the role, because a role can only be set if the session's user may take it. Without both,
    // the table of claims may not be accessible.
    [
        one("session_authorization", user),
        one("role", role),
        one("search_path", search_path),
        one("client_encoding", "'UTF8'"),
    ]
    .join(", ")
}

/// Makes [`restore`] restore every setting for the whole session, and not only for the transaction.
pub(crate) fn never_local(_name: &str, _value: &str) -> String {
    "false".to_owned()
}

/// Returns an expression that is true if the claim's value of a setting differs from the session's default. The caller
/// then set that value, perhaps with `SET LOCAL`, so it is restored only for the transaction. A default is restored for
/// the whole session, which undoes a body's `SET` without LOCAL. The server evaluates the expression only if there is
/// something to restore.
pub(crate) fn is_the_callers(name: &str, value: &str) -> String {
    // Find the setting's default. The role and the session's user are special cases, because `pg_settings` lists
    // neither.
    let default = match name {
        "role" => "'none'".to_owned(),
        "session_authorization" => "pg_catalog.pg_get_userbyid(usesysid) \
            FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid())"
            .to_owned(),
        _ => format!("reset_val FROM pg_catalog.pg_settings WHERE name OPERATOR(pg_catalog.=) '{name}'"),
    };
    format!("(SELECT {default}) OPERATOR(pg_catalog.<>) {value}")
}
