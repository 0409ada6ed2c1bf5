//! What a page knows about its request, and about the console's mode.

use crate::params::Params;
use crate::problem::Problem;

/// What the console shows and allows.
#[derive(Debug, Clone, Default)]
pub(crate) struct Mode {
    /// Names the database on each page.
    pub(crate) name: String,
    pub(crate) is_read_only: bool,
    pub(crate) hides_data: bool,
    /// The path under which browsers see the console, if it was set.
    pub(crate) base_path: Option<String>,
}

/// The context of one request to the console: its path, its parameters and its visitor.
#[derive(Debug, Clone, Default)]
pub(crate) struct Visit {
    pub(crate) mode: Mode,
    /// The path under which the browser sees the console, without a slash at its end.
    pub(crate) base: String,
    /// Whether the console is nested in another router. Its root is then linked without a trailing slash, which that
    /// router may not match.
    pub(crate) is_mounted: bool,
    /// The path below the base.
    pub(crate) path: String,
    /// The query of a GET, or the form of a POST.
    pub(crate) params: Params,
    /// The visitor's name, once they are admitted.
    pub(crate) who: Option<String>,
}

impl Visit {
    /// The address of a page of the console.
    pub(crate) fn url(&self, path: impl AsRef<str>) -> String {
        match path.as_ref() {
            "/" if self.is_mounted => self.base.clone(),
            path => format!("{}{path}", self.base),
        }
    }

    pub(crate) fn url_with(&self, path: impl AsRef<str>, params: &Params) -> String {
        self.url(path) + &params.query()
    }

    pub(crate) fn may_change(&self) -> bool {
        !self.mode.is_read_only
    }

    pub(crate) fn shows_data(&self) -> bool {
        !self.mode.hides_data && !idem::observe::hides_data()
    }

    pub(crate) fn require_changes(&self) -> Result<(), Problem> {
        let remedy = "Nothing was changed. Use a console that was started without the read-only mode.";
        if !self.may_change() {
            return Err(Problem::forbidden("This console is read-only", remedy));
        }
        Ok(())
    }

    pub(crate) fn require_data(&self) -> Result<(), Problem> {
        let remedy = "Use a console that was started without hiding data.";
        if !self.shows_data() {
            return Err(Problem::forbidden("This console hides payloads and keys", remedy));
        }
        Ok(())
    }
}
