//! SQL with parameters, which keep users' data out of the text that sqlx and the servers log.
//!
//! A statement's text refers to each value by its index, between two NULs. No other part of a statement has a NUL, and each
//! database replaces these references with its own kind of parameter.

use std::borrow::Cow;
use std::fmt::Write as _;

const MARK: char = '\0';

/// The value of a parameter.
#[derive(Debug, Clone)]
#[cfg_attr(
    not(all(feature = "effects", feature = "outbox")),
    allow(dead_code, reason = "those need some kinds")
)]
pub(crate) enum Value {
    Number(Option<i64>),
    /// A key, an id or a name, which may also be written as a constant.
    Key(Option<String>),
    /// Users' data, as text.
    Text(Option<String>),
    /// Users' data, as bytes.
    Bytes(Vec<u8>),
    /// One column of several rows, on a database that has arrays.
    Column(Vec<Value>),
    /// A condition that every row of a write has to meet. The way in which the write is run decides what it is.
    Guard,
}

#[cfg_attr(
    not(all(feature = "effects", feature = "outbox")),
    allow(dead_code, reason = "those need some kinds")
)]
impl Value {
    /// A number that is too large becomes the largest one.
    pub(crate) fn number(number: impl TryInto<i64>) -> Self {
        Self::Number(Some(number.try_into().unwrap_or(i64::MAX)))
    }

    pub(crate) fn key<'t>(key: impl Into<Option<&'t str>>) -> Self {
        Self::Key(key.into().map(|key| storable(key).into_owned()))
    }

    pub(crate) fn text<'t>(text: impl Into<Option<&'t str>>) -> Self {
        Self::Text(text.into().map(|text| storable(text).into_owned()))
    }
}

/// Replaces each NUL, which PostgreSQL cannot store, with the Unicode replacement character.
pub(super) fn storable(text: &str) -> Cow<'_, str> {
    if text.contains(MARK) {
        text.replace(MARK, "\u{fffd}").into()
    } else {
        text.into()
    }
}

/// Collects the values of a statement while its text is written. Each method returns the reference for that text.
#[derive(Clone, Default)]
pub(crate) struct Values(Vec<Value>);

#[cfg_attr(
    not(all(feature = "effects", feature = "outbox")),
    allow(dead_code, reason = "those need some kinds")
)]
impl Values {
    pub(crate) fn bind(&mut self, value: Value) -> String {
        self.0.push(value);
        reference(self.0.len() - 1)
    }

    pub(crate) fn key<'t>(&mut self, key: impl Into<Option<&'t str>>) -> String {
        self.bind(Value::key(key))
    }

    pub(crate) fn text<'t>(&mut self, text: impl Into<Option<&'t str>>) -> String {
        self.bind(Value::text(text))
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> String {
        self.bind(Value::Bytes(bytes.to_vec()))
    }

    /// Completes a statement whose text has constants too.
    pub(crate) fn statement(self, text: String) -> Statement {
        Statement {
            text,
            values: self.0,
            is_fixed: false,
            is_insert: false,
            binds_keys: false,
        }
    }

    /// Completes a statement whose text is always the same, or one of a few, so that it may stay prepared.
    pub(crate) fn fixed_statement(self, text: String) -> Statement {
        Statement {
            is_fixed: true,
            ..self.statement(text)
        }
    }

    /// Completes an [insert](Statement::is_insert).
    pub(crate) fn insert(self, text: String, is_fixed: bool) -> Statement {
        Statement {
            is_fixed,
            is_insert: true,
            ..self.statement(text)
        }
    }
}

fn reference(index: usize) -> String {
    format!("{MARK}{index}{MARK}")
}

/// One or more SQL statements, and the values that they refer to.
#[derive(Debug, Clone, Default)]
pub struct Statement {
    pub(crate) text: String,
    pub(crate) values: Vec<Value>,
    /// Whether the text is one of a few, so that it may stay prepared. To commit by itself, a write needs a [guard](Value::Guard).
    pub(crate) is_fixed: bool,
    /// Whether this is a single INSERT of new rows, which may be many or large.
    pub(crate) is_insert: bool,
    /// Whether its [keys](Value::Key) are users' data too. It is then a single statement, which needs an open transaction on a server.
    pub(crate) binds_keys: bool,
}

impl Statement {
    /// Puts the statements behind each other.
    pub(crate) fn join(statements: impl IntoIterator<Item: Into<Self>>) -> Self {
        let mut statements = statements.into_iter().map(Into::into);
        let mut all: Self = statements.next().unwrap_or_default();
        for statement in statements {
            all.text.push_str("; ");
            let offset = all.values.len();
            all.text += &replace_references(&statement.text, |index| reference(offset + index));
            all.values.extend(statement.values);
            all.is_fixed &= statement.is_fixed;
            all.is_insert = false;
            all.binds_keys |= statement.binds_keys;
        }
        all
    }

    /// Whether any value is users' data.
    #[cfg(any(feature = "mysql", feature = "postgres"))]
    pub(crate) fn has_data(&self) -> bool {
        self.values.iter().any(|value| match value {
            Value::Text(Some(_)) | Value::Bytes(_) => true,
            Value::Key(Some(_)) => self.binds_keys,
            _ => false,
        })
    }

    /// Replaces the text with one that contains it.
    pub(crate) fn wrap(self, wrap: impl FnOnce(&str) -> String) -> Self {
        Self {
            text: wrap(&self.text),
            ..self
        }
    }

    /// Returns the text with a `?` for each reference, and a value for each `?`.
    #[cfg(any(feature = "mysql", feature = "sqlite"))]
    pub(crate) fn into_positional(mut self) -> (String, Vec<Value>) {
        let mut indexes = Vec::new();
        let mut uses = vec![0_usize; self.values.len()];
        let text = replace_references(&self.text, |index| match self.values.get(index) {
            Some(Value::Guard) => "1 = 1",
            // The server refuses the statement.
            None => "",
            Some(_) => {
                indexes.push(index);
                uses[index] += 1;
                "?"
            }
        });

        // Move each value at its last use, because a payload may be large.
        let value = |index: usize| {
            uses[index] -= 1;
            match uses[index] {
                0 => std::mem::replace(&mut self.values[index], Value::Guard),
                _ => self.values[index].clone(),
            }
        };
        (text, indexes.into_iter().map(value).collect())
    }
}

impl From<String> for Statement {
    fn from(text: String) -> Self {
        Values::default().statement(text)
    }
}

impl From<&str> for Statement {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<&String> for Statement {
    fn from(text: &String) -> Self {
        text.clone().into()
    }
}

impl From<&Self> for Statement {
    fn from(statement: &Self) -> Self {
        statement.clone()
    }
}

/// The error for a value that cannot be sent in the way that its statement is.
pub(crate) fn unsupported() -> sqlx::Error {
    sqlx::Error::Encode("this statement cannot have such a value; this is a bug in idem".into())
}

/// Replaces each reference with what `replace` returns for its index.
pub(crate) fn replace_references<T: std::fmt::Display>(text: &str, mut replace: impl FnMut(usize) -> T) -> String {
    let mut replaced = String::with_capacity(text.len());
    let mut parts = text.split(MARK);
    while let Some(part) = parts.next() {
        replaced.push_str(part);
        if let Some(index) = parts.next() {
            let _ = write!(replaced, "{}", replace(index.parse().unwrap_or(usize::MAX)));
        }
    }
    replaced
}

/// Builds the SQL for a row's columns from the row's number, and from the references to its values.
#[cfg(feature = "outbox")]
pub(crate) type Columns<'a> = &'a dyn Fn(usize, &[String]) -> String;
