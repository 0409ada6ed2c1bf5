//! `idem`, the operator's command line: creates the claims table, shows its contents, and removes expired claims.
//!
//! Imports go one way: `commands -> database -> explain -> failure`. `args` defines the command line. Every
//! command returns a [`report::Report`], which only this file prints. The statements are in [`idem::operator`].

mod args;
mod commands;
mod database;
mod explain;
mod failure;
mod report;
mod terminal;
mod text;
mod url;

use std::process::ExitCode;

use clap::Parser as _;

use args::Cli;
use failure::{Code, Failure};

fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            terminal::print_usage(&error);
            // clap also returns `--help` and `--version` as errors. Those go to stdout, and count as success.
            let code = if error.use_stderr() { Code::Usage } else { Code::Done };
            return code.into();
        }
    };

    #[cfg(feature = "tls")]
    idem::install_tls_provider();

    let is_json = cli.global.json;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let code = match runtime {
        Ok(runtime) => {
            let answer = runtime.block_on(commands::run(cli));
            // Do not wait for blocking threads: one may still be reading stdin for an unanswered prompt, which would
            // delay the exit.
            runtime.shutdown_background();
            answer.and_then(|report| report.print(is_json))
        }
        Err(error) => Err(Failure::new(
            Code::Failed,
            format!("cannot start the async runtime: {error}"),
        )),
    };

    match code {
        Ok(code) => code.into(),
        Err(failure) => {
            terminal::complain(&failure);

            // Print where in the source the failure was built. Tests use this to check that they provoke each one.
            if std::env::var_os("IDEM_DEBUG").is_some() {
                terminal::note(format_args!("[{}]", failure.place));
            }
            failure.code.into()
        }
    }
}
