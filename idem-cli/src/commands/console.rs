//! `idem console` serves the web console until it is stopped.

use std::time::SystemTime;

use idem::Backend;
use idem_console::{Access, Console, Error};
use serde_json::json;

use crate::args::ConsoleArgs;
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::{terminal, text};

/// Builds the console's authentication. Fails if other machines can reach the address and no token is set.
pub(super) fn access(args: &ConsoleArgs) -> Result<Access, Failure> {
    let access = args.token.as_ref().map_or_else(Access::random_token, Access::token);
    let access = args.host.iter().fold(access.map_err(explain)?, Access::host);
    access.link(args.listen, "").map_err(explain)?;
    Ok(access)
}

/// Runs `idem console`: serves the web console, and prints its link. It runs until the process is stopped, and returns
/// only with an error.
pub(super) async fn run<DB: Backend>(
    database: &Database<DB>,
    args: &ConsoleArgs,
    is_json: bool,
) -> Result<Report, Failure> {
    // Build a pool that tests each connection before use. Unlike other commands, the console runs long enough for
    // connections to break.
    let options = database.pool.options().clone().test_before_acquire(true);
    let pool = options.connect_lazy_with((*database.pool.connect_options()).clone());
    let mut console = Console::new(&pool)
        .name(database.target.to_string().replace('`', ""))
        .on_change(|change| terminal::note(format_args!("{} {change}", text::rfc3339(SystemTime::now()))));
    if let Some(path) = &args.base_path {
        console = console.base_path(path).map_err(explain)?;
    }
    if args.read_only {
        console = console.read_only();
    }
    if args.hide_data {
        console = console.hide_data();
    }

    let server = console.bind(args.listen, access(args)?).await.map_err(explain)?;
    Report::verbatim(server.link(), &json!({ "link": server.link() }))?.print(is_json)?;
    terminal::note("Open this link. Changes are logged here, and Ctrl-C stops the console.");
    server.run().await;
    Err(Failure::new(
        Code::Failed,
        "the console has stopped accepting connections",
    ))
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn explain(error: Error) -> Failure {
    let (code, remedy) = match error {
        Error::Listen(..) => (Code::Failed, "set --listen, for example to 127.0.0.1:0"),
        Error::BasePath => (Code::Usage, "correct --base-path"),
        _ => (Code::Usage, "pass the token in IDEM_CONSOLE_TOKEN"),
    };
    Failure::new(code, error.to_string()).remedy(remedy)
}
