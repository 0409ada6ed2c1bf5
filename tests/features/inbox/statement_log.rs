//! Keeps those of sqlx's logged statements that show private data. The subscriber is global, because SQLite logs on its
//! own threads.

use std::fmt::{Debug, Write as _};
use std::sync::{Mutex, Once};

use tracing::field::Field;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::{Registry, filter};

/// Each private text begins like this.
const PRIVATE: &str = "private ";

static SHOWN: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Collector;

impl<S: tracing::Subscriber> Layer<S> for Collector {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| write!(line, "{field}={value:?} ").unwrap());
        if shows(&line, PRIVATE) {
            SHOWN.lock().unwrap().push(line);
        }
    }
}

fn shows(line: &str, text: &str) -> bool {
    let hex = text.bytes().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").unwrap();
        hex
    });
    line.contains(text) || line.contains(&hex) || line.contains(&hex.to_uppercase())
}

/// Enables sqlx's log of all statements.
pub(crate) fn enable() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let is_statement = filter::filter_fn(|metadata| metadata.target() == "sqlx::query");
        tracing::subscriber::set_global_default(Registry::default().with(is_statement).with(Collector)).unwrap();
    });
}

/// The log's lines that show this private text, as it is or in hexadecimal.
pub(crate) fn lines_with(text: &str) -> Vec<String> {
    let shown = SHOWN.lock().unwrap();
    shown.iter().filter(|line| shows(line, text)).cloned().collect()
}
