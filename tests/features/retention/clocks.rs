//! A PostgreSQL database whose clock is set by the test: its schema has its own versions of the functions that tell the
//! time, which are found before the server's.

pub(crate) fn clocked(url: &str, schema: &str) -> String {
    let path = format!("search_path]={schema}");
    url.replace(&path, &format!("{path},pg_catalog"))
}

pub(crate) fn clock(schema: &str) -> String {
    format!(
        "CREATE TABLE clock (time timestamptz NOT NULL); INSERT INTO clock VALUES ('2126-11-30 12:00:00+00'); \
         CREATE FUNCTION now() RETURNS timestamptz LANGUAGE sql STABLE AS 'SELECT time FROM {schema}.clock'; \
         CREATE FUNCTION clock_timestamp() RETURNS timestamptz LANGUAGE sql AS 'SELECT time FROM {schema}.clock'"
    )
}

/// A session with a different time zone and date format. Every second one searches a schema without the table first.
pub(crate) fn session(schema: &str, number: usize) -> String {
    let first = if number % 2 == 1 {
        format!("CREATE SCHEMA IF NOT EXISTS {schema}_first; SET search_path = {schema}_first, {schema}, pg_catalog")
    } else {
        format!("SET search_path = {schema}, pg_catalog")
    };
    format!("{first}; SET timezone = 'Pacific/Auckland'; SET DateStyle = 'German'")
}

pub(crate) fn end(schema: &str) -> String {
    format!("DROP SCHEMA IF EXISTS {schema}_first CASCADE")
}
