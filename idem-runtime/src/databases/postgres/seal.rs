//! The *seal*: the check before COMMIT that the transaction still holds the claim. It also restores the session's settings.

use std::sync::LazyLock;

use sqlx::{PgConnection, Row as _, postgres::PgRow};

use crate::backend::transactions::next_nonce;
use crate::databases::postgres::joined_settings;
use crate::databases::postgres::query::{BoundQuery, Template, fetch_own, keeps_statements, quote};
use crate::databases::postgres::wait::STOP_WATCHING;
use crate::util::erased::erased;

/// The seal whose answer the client checks. Setting a value to itself undoes a `SET` that a `SET LOCAL` hides.
static REPORT: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT $1::pg_catalog.int8,
  pg_catalog.current_setting('session_authorization'),
  pg_catalog.set_config('role', pg_catalog.current_setting('role'), false),
  pg_catalog.set_config('search_path', pg_catalog.current_setting('search_path'), false),
  pg_catalog.txid_current_if_assigned(),
  {has_joined_settings},
  pg_catalog.set_config('client_encoding', 'UTF8', false),
  {STOP_WATCHING}",
        has_joined_settings = joined_settings::exist()
    )
});

/// The seal that the server checks, so that other statements can follow it in one packet. It selects the nonce
/// $1, and divides by zero unless the transaction's id is $2. Names are qualified, since the body may have put its own
/// schemas first.
///
/// It also gives the session back the settings that the claim ran with: the user $3, the role $4, the `search_path` $5
/// and the encoding. Otherwise a body's `SET` would remain after COMMIT, and the next claim could use another table or
/// another key. The first three only take effect with the commit, so deferred triggers still see the body's values.
///
/// The result has only one column, since each further column costs the server and the client time.
pub(crate) static SEAL: LazyLock<Template> = LazyLock::new(|| seal_template(["$3", "$4", "$5"].map(String::from)));

/// [`SEAL`] for [`Expected::bind`].
static RESTORE: LazyLock<Template> = LazyLock::new(|| seal_template(bound_settings()));

static BEFORE_WRITING: LazyLock<String> = LazyLock::new(|| before_writing(""));

/// What the seal expects: the id of the claim's transaction, and the claim's settings.
#[derive(Clone, Copy)]
pub(crate) struct Expected<'s> {
    pub(crate) xid: i64,
    pub(crate) settings: &'s Settings,
}

impl Expected<'_> {
    /// Returns whether the claim's transaction is still open. Takes a second round trip if the body has changed a setting.
    pub(super) async fn verify(self, conn: &mut PgConnection) -> sqlx::Result<bool> {
        let nonce = next_nonce();
        let row = fetch_own(conn, sqlx::query(REPORT.as_str()).bind(nonce), nonce).await?;
        let is_open = row.try_get::<Option<i64>, _>(4)? == Some(self.xid);
        let has_joined_settings: bool = row.try_get(5)?;
        if is_open && (has_joined_settings || Settings::read(&row)? != *self.settings) {
            erased(fetch_own(conn, self.bind(&RESTORE.sql, nonce), nonce)).await?;
        }
        Ok(is_open)
    }

    /// Seals the transaction for the library's own writes. They cannot be a part of this statement, because the server finds
    /// their tables and checks the rights before it runs anything. If the body has changed its settings, returns a statement
    /// that brings them back, for whatever runs at COMMIT.
    pub(super) async fn before_writing(self, conn: &mut PgConnection) -> sqlx::Result<Option<String>> {
        self.before_writing_with(conn, &BEFORE_WRITING, |seal| seal).await
    }

    /// The same, for another query of [`before_writing`], whose further parameters `bind` passes.
    pub(super) async fn before_writing_with(
        self,
        conn: &mut PgConnection,
        sql: &'static str,
        bind: impl FnOnce(BoundQuery) -> BoundQuery,
    ) -> sqlx::Result<Option<String>> {
        let nonce = next_nonce();
        let seal = bind(self.bind(sql, nonce)).persistent(keeps_statements(conn));
        let body = Settings::read(&fetch_own(conn, seal, nonce).await?)?;
        Ok((body != *self.settings).then(|| body.set_locally()))
    }

    /// Binds the parameters of [`SEAL`]. The settings are bytes, since the body may have changed the encoding.
    pub(super) fn bind(self, sql: &'static str, nonce: i64) -> BoundQuery {
        let Settings {
            user,
            role,
            search_path,
        } = self.settings;
        let seal = sqlx::query(sql).bind(nonce).bind(self.xid);
        seal.bind(user.as_bytes())
            .bind(role.as_bytes())
            .bind(search_path.as_bytes())
    }

    /// Returns the parameters of [`SEAL`].
    pub(crate) fn constants(self, nonce: i64) -> [String; 5] {
        let [user, role, path] = self.settings.quoted();
        [format!("'{nonce}'"), format!("'{}'", self.xid), user, role, path]
    }
}

/// The settings that decide which tables a session uses, and with which rights.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    /// The setting `session_authorization`.
    pub(crate) user: String,
    pub(crate) role: String,
    pub(crate) search_path: String,
}

impl Settings {
    /// Reads the three columns after the nonce.
    pub(super) fn read(row: &PgRow) -> sqlx::Result<Self> {
        Ok(Self {
            user: row.try_get(1)?,
            role: row.try_get(2)?,
            search_path: row.try_get(3)?,
        })
    }

    pub(super) fn quoted(&self) -> [String; 3] {
        [&self.user, &self.role, &self.search_path].map(|text| quote(text))
    }

    /// Builds a [`SEAL`] that has these settings as constants, and so takes only the first two parameters.
    pub(crate) fn seal(&self) -> Template {
        // Escape each `$`, which a template would take for the start of a parameter.
        seal_template(self.quoted().map(|constant| constant.replace('$', "\\x24")))
    }

    /// Returns columns that set these settings for the whole session, at once.
    pub(crate) fn set_columns(&self) -> String {
        set_all(self.quoted())
    }

    /// Returns a query that makes these the settings for the rest of the transaction. It returns one row.
    pub(crate) fn set_locally(&self) -> String {
        format!("SELECT {}", self.restore_columns(|_, _| "true".to_owned()))
    }

    /// Returns columns that restore those of these settings that have changed. A column is NULL if its setting is
    /// unchanged. Given a setting's name and value, `is_local` returns the last argument of `set_config`.
    pub(crate) fn restore_columns(&self, is_local: impl Fn(&str, &str) -> String) -> String {
        let restore = |name: &str, value: &str| {
            let value = quote(value);
            set_if_changed(name, &value, &is_local(name, &value))
        };
        // Restore the user before the role, because a role can only be set if the session's user may take it. Without
        // both, the table of claims may not be accessible.
        [
            restore("session_authorization", &self.user),
            restore("role", &self.role),
            restore("search_path", &self.search_path),
            restore("client_encoding", "UTF8"),
        ]
        .join(", ")
    }
}

/// Builds [`SEAL`] with these SQL expressions for the settings.
///
/// The seal sets the claim's values for the session, and then the body's values for the rest of the transaction. As
/// after a `SET` that a `SET LOCAL` follows, the former return when the transaction has committed:
/// <https://www.postgresql.org/docs/current/sql-set.html>. `OFFSET 0` makes the server read the body's values first.
fn seal_template(settings: [String; 3]) -> Template {
    let for_the_session = set_all(settings);
    let until_commit = [
        set_if_changed("session_authorization", "body.user", "true"),
        set_if_changed("role", "body.role", "true"),
        set_if_changed("search_path", "body.path", "true"),
    ]
    .join(", ");
    Template::new(select(&format!("{for_the_session}, {until_commit}"), ""))
}

/// Builds a seal for when one of the library's own statements follows the body. That statement needs the claim's settings, so
/// this seal leaves them in force, and selects the body's after the nonce. It also evaluates `more`, which is empty or has
/// expressions that each follow a comma.
pub(super) fn before_writing(more: &str) -> String {
    select(&format!("{}{more}", set_all(bound_settings())), ", body.*")
}

/// Returns the expressions for the settings that [`Expected::bind`] passes.
fn bound_settings() -> [String; 3] {
    ["$3", "$4", "$5"].map(|parameter| format!("pg_catalog.convert_from({parameter}, 'UTF8')"))
}

/// Returns a query that reads the settings into `body`, evaluates `changes`, and checks the transaction's id.
fn select(changes: &str, more_columns: &str) -> String {
    let [user, role, path] = joined_settings::NAMES.map(joined_settings::at_commit);
    format!(
        "SELECT CASE WHEN pg_catalog.concat({changes}, {STOP_WATCHING}) IS NOT NULL \
           THEN $1::pg_catalog.int8 OPERATOR(pg_catalog./) \
             (coalesce(pg_catalog.txid_current_if_assigned(), '0') OPERATOR(pg_catalog.=) $2)::pg_catalog.int4 END{more_columns} \
         FROM (SELECT {user} AS user, {role} AS role, {path} AS path OFFSET 0) AS body"
    )
}

/// Returns columns that set the session's settings to these SQL expressions, even if they seem unchanged. A body's
/// `SET` cannot be seen if a `SET LOCAL` back to the old value follows it, and would take effect at COMMIT.
///
/// The user is only set if it has changed. Setting it fails once the login role has been renamed, and only a superuser
/// can change it.
fn set_all([user, role, search_path]: [String; 3]) -> String {
    [
        set_if_changed("session_authorization", &user, "false"),
        set("role", &role, "false"),
        set("search_path", &search_path, "false"),
        set("client_encoding", "'UTF8'", "false"),
    ]
    .join(", ")
}

fn set_if_changed(name: &str, value: &str, is_local: &str) -> String {
    let set = set(name, value, is_local);
    format!("CASE WHEN pg_catalog.current_setting('{name}') OPERATOR(pg_catalog.<>) {value} THEN {set} END")
}

fn set(name: &str, value: &str, is_local: &str) -> String {
    format!("pg_catalog.set_config('{name}', {value}, {is_local})")
}

/// Makes [`Settings::restore_columns`] restore every setting for the whole session, and not only for the transaction.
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

/// Returns columns that give the settings of [joined bodies](joined_settings) to the rest of the transaction.
pub(super) fn put_back_joined_settings() -> String {
    let set = |name| set_if_changed(name, &joined_settings::at_commit(name), "true");
    joined_settings::NAMES.map(set).join(", ")
}
