//! The fields of a query or a form, and their limits.

use std::str::FromStr;

use axum::http::StatusCode;
use idem::operator::Applied;

use crate::problem::Problem;

/// The most rows of a page, and so the most that can be selected by hand.
pub(crate) const MOST_ROWS: u32 = 200;

#[derive(Debug, Clone, Default)]
pub(crate) struct Params(Vec<(String, String)>);

impl Params {
    pub(crate) fn parse(encoded: &[u8]) -> Self {
        // `unwrap_or_default` hides no error: parsing cannot fail, because invalid UTF-8 is replaced.
        Self(serde_urlencoded::from_bytes(encoded).unwrap_or_default())
    }

    /// A field's first value. An empty field counts as missing.
    pub(crate) fn get<'p>(&'p self, name: &str) -> Option<&'p str> {
        let field = self.0.iter().find(|(field, value)| field == name && !value.is_empty());
        field.map(|(_, value)| value.as_str())
    }

    pub(crate) fn parsed<T: FromStr>(&self, name: &str) -> Result<Option<T>, Problem> {
        self.get(name).map(|value| parse(name, value)).transpose()
    }

    pub(crate) fn required<T: FromStr>(&self, name: &str) -> Result<T, Problem> {
        let missing = || Problem::bad_request(format!("The field `{name}` is missing."));
        self.parsed(name)?.ok_or_else(missing)
    }

    /// Parses a field as one of these choices. Returns `None` if it is missing, and fails for any other value.
    pub(crate) fn choice<T: Copy + ToString>(&self, name: &str, choices: &[T]) -> Result<Option<T>, Problem> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let found = choices.iter().find(|choice| choice.to_string() == value);
        found.map(|choice| Some(*choice)).ok_or_else(|| {
            let names: Vec<String> = choices.iter().map(ToString::to_string).collect();
            Problem::bad_request(format!("`{name}` must be one of `{}`.", names.join("`, `")))
        })
    }

    /// Returns the ids of the checked rows, or `None` if the form has no checkboxes and so selects every matching row.
    pub(crate) fn ticked(&self, name: &str) -> Result<Option<Vec<i64>>, Problem> {
        let fields = self.0.iter().filter(|(field, _)| field == name);
        let rows: Vec<i64> = fields.map(|(_, value)| parse(name, value)).collect::<Result<_, _>>()?;
        match rows.len() {
            0 if self.get("ticked").is_some() => Err(Problem::bad_request("Go back and select at least one row.")),
            0 => Ok(None),
            ticked if ticked <= MOST_ROWS as usize => Ok(Some(rows)),
            _ => Err(Problem::bad_request(format!(
                "Select at most {MOST_ROWS} rows, or use a filter."
            ))),
        }
    }

    /// Fails unless one of these fields selects rows, or the field `all` asks for all of them. A browser that goes back to a form's
    /// address requests it without the form's fields.
    pub(crate) fn require_selection(&self, names: &[&str]) -> Result<(), Problem> {
        if self.get("all").is_some() || names.iter().any(|name| self.get(name).is_some()) {
            return Ok(());
        }
        Err(Problem::new(
            StatusCode::BAD_REQUEST,
            "Nothing is selected",
            "Nothing was changed. Go to the list, and select the rows there.",
        ))
    }

    /// Returns a filter's fields for a link that means every row that matches, even if the filter is empty.
    pub(crate) fn all_matching(&self) -> Self {
        self.with("all", 1)
    }

    /// How many rows a page shows.
    pub(crate) fn limit(&self) -> Result<u32, Problem> {
        match self.parsed("limit")?.unwrap_or(50) {
            limit @ 1..=MOST_ROWS => Ok(limit),
            _ => Err(Problem::bad_request(format!("`limit` must be from 1 to {MOST_ROWS}."))),
        }
    }

    /// The fields with these names, to pass on in a link or a form.
    pub(crate) fn only(&self, names: &[&str]) -> Self {
        self.retained(|name| names.contains(&name))
    }

    pub(crate) fn without(&self, unwanted: &str) -> Self {
        self.retained(|name| name != unwanted)
    }

    /// Returns a copy in which the field `name` has this value.
    #[allow(clippy::needless_pass_by_value, reason = "most values are numbers")]
    pub(crate) fn with(&self, name: &str, value: impl ToString) -> Self {
        let mut fields = self.without(name);
        fields.0.push((name.to_owned(), value.to_string()));
        fields
    }

    pub(crate) fn single(name: &str, value: impl ToString) -> Self {
        Self::default().with(name, value)
    }

    /// Builds the query for the redirect after an action, which makes the next page show this notice.
    pub(crate) fn after(notice: &str, applied: &Applied) -> Self {
        let fields = Self::single("notice", notice);
        if applied.is_recorded {
            fields
        } else {
            fields.with("unrecorded", 1)
        }
    }

    pub(crate) fn fields(&self) -> &[(String, String)] {
        &self.0
    }

    /// The fields as a query, with its `?` unless it is empty.
    pub(crate) fn query(&self) -> String {
        let query = serde_urlencoded::to_string(&self.0).unwrap_or_default();
        if query.is_empty() { query } else { format!("?{query}") }
    }

    fn retained(&self, is_wanted: impl Fn(&str) -> bool) -> Self {
        let fields = self
            .0
            .iter()
            .filter(|(name, value)| is_wanted(name) && !value.is_empty());
        Self(fields.cloned().collect())
    }
}

fn parse<T: FromStr>(name: &str, value: &str) -> Result<T, Problem> {
    let invalid = |_| Problem::bad_request(format!("The field `{name}` has an invalid value."));
    value.parse().map_err(invalid)
}
