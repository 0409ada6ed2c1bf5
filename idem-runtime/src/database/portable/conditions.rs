//! The WHERE clause of a filter, which is built before its database is known.

use crate::database::which::Kind;

#[derive(Debug, Clone, Default)]
pub(crate) struct Conditions {
    plain: Vec<String>,
    /// Columns and their values, which each database quotes differently.
    texts: Vec<(&'static str, String)>,
}

impl Conditions {
    pub(crate) fn and(&mut self, condition: String) {
        self.plain.push(condition);
    }

    pub(crate) fn and_text(&mut self, column: &'static str, text: String) {
        self.texts.push((column, text));
    }

    /// All of them, and this last one.
    pub(crate) fn with(&self, sql: Kind, last: String) -> String {
        let texts = self.texts.iter();
        let texts = texts.map(|(column, text)| format!("{column} = {}", sql.text(text)));
        let all: Vec<String> = self.plain.iter().cloned().chain(texts).chain([last]).collect();
        all.join(" AND ")
    }
}
