//! What can be known about the macros that a body calls.

use syn::visit::Visit;
use syn::{Block, Ident, Macro};

use crate::check::mentions::is_mentioned;

/// The macros of the standard library and of popular crates, by the first word of their names.
const WELL_KNOWN: &str = "anyhow assert bail counter dbg debug ensure eprintln error format gauge histogram info join json \
    matches panic println query todo trace unreachable vec warn write writeln";

/// Whether the macro itself is known to declare no variable of the body, and never to return `Ok` from it.
pub(super) fn is_well_known(call: &Macro) -> bool {
    let Some(last) = call.path.segments.last() else {
        return false;
    };
    let name = last.ident.to_string();
    let first_word = name.split('_').next();
    WELL_KNOWN.split(' ').any(|known| Some(known) == first_word)
}

/// Whether the body calls a macro that may return `Ok` from it.
pub(super) fn may_hide_return(body: &Block) -> bool {
    let mut finder = ReturnFinder { may_return: false };
    finder.visit_block(body);
    finder.may_return
}

struct ReturnFinder {
    may_return: bool,
}

impl Visit<'_> for ReturnFinder {
    fn visit_macro(&mut self, call: &Macro) {
        let keyword = Ident::new("return", call.bang_token.span);
        self.may_return |= !is_well_known(call) || is_mentioned(&call.tokens, &keyword);
    }
}
