mod change;
mod claim;
mod clock;
mod completions;
mod days;
mod dead;
mod doctor;
mod effects;
mod forget;
mod man;
mod migrate;
mod outbox;
mod payload;
mod prune;
mod schema;
mod show;
mod status;

use crate::args::{Cli, Command};
use crate::database::{Database, with_pool};
use crate::failure::Failure;
use crate::report::Report;

pub(crate) async fn run(cli: Cli) -> Result<Report, Failure> {
    // Commands and checks that need no database come first.
    match &cli.command {
        Command::Schema {
            database,
            by_day,
            upgrade,
            archive,
            letters,
            outbox,
        } => {
            let part = if *letters {
                schema::Part::Letters
            } else if *outbox {
                schema::Part::Outbox
            } else {
                schema::Part::of(*by_day, *upgrade, *archive)
            };
            return schema::run(*database, part, cli.global.url.as_deref());
        }
        Command::Completions { shell } => return completions::run(*shell),
        Command::Man { directory } => return man::run(directory.as_deref()),
        Command::Dead(action) => dead::check(action, cli.global.json)?,
        Command::Outbox(action) => outbox::check(action, cli.global.json)?,
        Command::Prune(args) => prune::check(args)?,
        Command::Doctor { windows } => drop(windows.windows()?),
        Command::Show(args) | Command::Forget { claim: args, .. } => claim::check(args)?,
        _ => {}
    }
    let database = Database::connect(&cli.global).await?;
    // These two report such faults themselves, along with everything else.
    if !matches!(cli.command, Command::Migrate { .. } | Command::Doctor { .. })
        && let Err(error) = with_pool!(database, pool => check_tables(pool).await)
    {
        let failure = database.explain("the right to read the catalogue")(error.into());
        database.close().await;
        return Err(failure);
    }
    let answer = with_pool!(database, pool => match cli.command {
        Command::Migrate { by_day, letters, outbox } => migrate::run(pool, &database, by_day, letters, outbox).await,
        Command::Status { exact, estimate } => {
            status::run(pool, &database, status::Effort::of(exact, estimate)).await
        }
        Command::Show(args) => show::run(pool, &database, &args).await,
        Command::Forget { claim, yes } => forget::run(pool, &database, &claim, yes).await,
        Command::Dead(action) => dead::run(pool, &database, action).await,
        Command::Effects(action) => effects::run(pool, &database, action).await,
        Command::Outbox(action) => outbox::run(pool, &database, action).await,
        Command::Prune(args) => prune::run(pool, &database, &args).await,
        Command::Days { action, retain, ahead } => {
            days::run(&database, action, retain, ahead).await
        }
        Command::Doctor { windows } => doctor::run(pool, &database, &windows).await,
        // Handled above.
        Command::Schema { .. } | Command::Completions { .. } | Command::Man { .. } => {
            Report::new("", &())
        }
    });
    database.close().await;
    answer
}

/// Fails if a command could misread the tables, or work on the wrong ones.
async fn check_tables<DB: idem::Backend>(pool: &sqlx::Pool<DB>) -> Result<(), idem::Error> {
    idem::doctor::check_format(pool).await?;
    idem::doctor::check_search_path(pool).await
}
