//! Shows a warning whether or not the program has a `tracing` subscriber.

/// Logs the event after the semicolon as a warning. If no subscriber would show it, writes the text before the semicolon
/// to stderr instead.
macro_rules! warn_or_print {
    ($text:expr; $($event:tt)+) => {{
        #[cfg(feature = "tracing")]
        if tracing::event_enabled!(target: "idem", tracing::Level::WARN) {
            tracing::warn!(target: "idem", $($event)+);
        } else {
            $crate::util::warn::print(&$text);
        }
        #[cfg(not(feature = "tracing"))]
        $crate::util::warn::print(&$text);
    }};
}
pub(crate) use warn_or_print;

pub(crate) fn print(text: &dyn std::fmt::Display) {
    use std::io::Write as _;

    // Use `writeln!` and ignore its error, because `eprintln!` would panic if stderr is closed.
    writeln!(std::io::stderr(), "idem: {text}").ok();
}
