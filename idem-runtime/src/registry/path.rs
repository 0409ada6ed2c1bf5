//! Finds out the full path of a handler, and which handler a function's type belongs to.
//!
//! A typed link is not possible, because a function's type can have no trait of its own. Nor can the attribute name the
//! function or its `impl`, which it does not see. So the attribute declares a marker type inside the function, and the name
//! of that type begins with the function's path.

use crate::registry::{Handler, handlers};

#[doc(hidden)]
impl Handler {
    /// Returns the function's path, such as `shop::Orders::place`.
    #[must_use]
    pub fn path(&self) -> String {
        self.path_in_item().unwrap_or_else(|| self.path_in_module())
    }

    /// Returns the module and the name, such as `shop::place`. Methods of different types may share that.
    pub(crate) fn path_in_module(&self) -> String {
        format!("{}::{}", self.module, self.name)
    }

    /// Returns the path of a handler that is inside an `impl` or another function, and otherwise `None`.
    pub(crate) fn path_in_item(&self) -> Option<String> {
        // A type's name has no raw identifiers, but a module's path has, as in `shop::r#type`.
        let in_module = self.path_in_module().replace("r#", "");
        let path = self.path_with_arguments()?;
        (path != in_module).then(|| path.to_owned())
    }

    /// Returns the path with the arguments of its `impl`, such as `shop::Payouts<shop::Stripe>::pay`.
    fn path_with_arguments(&self) -> Option<&'static str> {
        let marker = (self.marker?)();
        let start = marker.rfind(&format!("::{}::", self.name))?;
        marker.get(..start + "::".len() + self.name.len())
    }

    /// Returns the handlers that the function with this [type name](std::any::type_name) may be. There is usually one.
    #[must_use]
    pub fn of_function(type_name: &str) -> Vec<&'static Self> {
        let wanted = without_arguments(type_name);
        let mut found = Vec::new();
        let mut exact = Vec::new();
        for handler in handlers() {
            let Some(path) = handler.path_with_arguments() else {
                continue;
            };
            if without_arguments(path) == wanted {
                found.push(handler);
                if type_name.starts_with(path) {
                    exact.push(handler);
                }
            }
        }
        // A generic `impl` has `_` for its arguments, so only those of different concrete ones can be compared.
        if exact.is_empty() { found } else { exact }
    }
}

/// Removes the generic arguments from a path, but keeps a qualifier such as `<Orders as Handler>` or `<impl Orders>`.
fn without_arguments(path: &str) -> String {
    let mut kept = String::new();
    let mut depth = 0_usize;
    let mut previous = ':';
    for character in path.chars() {
        match character {
            '<' if depth > 0 || previous.is_alphanumeric() || previous == '_' => depth += 1,
            // The arrow of a function's type closes nothing.
            '>' if depth > 0 && previous != '-' => depth -= 1,
            _ if depth == 0 => kept.push(character),
            _ => {}
        }
        previous = character;
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::without_arguments;

    #[test]
    fn generic_arguments_are_removed_and_qualifiers_are_kept() {
        for (path, expected) in [
            ("shop::place<'_, idem::On<a::B>>", "shop::place"),
            ("shop::Orders<fn(u8) -> u8>::place<_>", "shop::Orders::place"),
            ("<a::Orders<_> as a::Handle<u8>>::on<_>", "<a::Orders as a::Handle>::on"),
            ("a::b::<impl a::Orders<u8>>::place<_>", "a::b::<impl a::Orders>::place"),
        ] {
            assert_eq!(without_arguments(path), expected);
        }
    }
}
