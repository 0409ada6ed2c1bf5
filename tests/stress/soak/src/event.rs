//! What a worker tells its supervisor: one complete line per event, flushed at once.

use std::fmt::Arguments;
use std::io::Write as _;

/// Follows a worker's last line.
pub(crate) const GONE: &str = "gone";

/// Tells it. If nobody listens anymore, this process is about to end.
pub(crate) fn tell(event: Arguments<'_>) {
    let line = format!("{event}\n");
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(line.as_bytes());
    let _ = out.flush();
}
