//! Compares contenders in rounds, and reports the medians.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::measure::{Contender, Turn};
use crate::settings::setting;

/// The comparisons of one suite on one database, each for another value of a variable.
pub(crate) struct Report {
    name: String,
    variable: &'static str,
    csv: String,
}

impl Report {
    pub(crate) fn new(name: String, variable: &'static str) -> Self {
        let csv = format!("{variable},contender,round,messages_per_s,server_us,client_us,median_us,p99_us\n");
        Self { name, variable, csv }
    }

    /// Each round gives every contender a turn, in random order. Ratios are to the first contender in the same round.
    pub(crate) async fn compare(&mut self, value: u32, contenders: &[Contender]) -> Result<()> {
        let length = Duration::from_millis(setting("IDEM_BENCH_TURN_MS", 300)?.into());
        let mut turns: Vec<Vec<Turn>> = contenders.iter().map(|_| Vec::new()).collect();
        for round in 0..setting("IDEM_BENCH_ROUNDS", 7)?.max(1) {
            let mut order: Vec<_> = contenders.iter().zip(&mut turns).collect();
            fastrand::shuffle(&mut order);
            for (contender, turns) in order {
                let turn = contender.turn(length).await?;
                let Turn {
                    rate,
                    server,
                    client,
                    median,
                    p99,
                } = &turn;
                let name = &contender.name;
                writeln!(
                    self.csv,
                    "{value},{name},{round},{rate:.0},{server:.1},{client:.1},{median:.0},{p99:.0}"
                )?;
                turns.push(turn);
            }
        }
        println!("\n## {}, {}: {value}\n", self.name, self.variable);
        println!("| | ratio (range) | messages/s | server µs | client µs | p99 ms |\n|---|---|---|---|---|---|");
        for (Contender { name, .. }, own) in contenders.iter().zip(&turns) {
            let [low, ratio, high] = spread(own.iter().zip(&turns[0]).map(|(own, first)| own.rate / first.rate));
            let median = |figure: fn(&Turn) -> f64| spread(own.iter().map(figure))[1];
            let rate = median(|turn| turn.rate);
            println!(
                "| {name} | {ratio:.2} ({low:.2} to {high:.2}) | {rate:.0} | {:.1} | {:.1} | {:.1} |",
                median(|turn| turn.server),
                median(|turn| turn.client),
                median(|turn| turn.p99 / 1000.0),
            );
        }
        Ok(())
    }

    pub(crate) fn save(&self) -> Result<()> {
        if self.csv.lines().count() == 1 {
            return Ok(());
        }
        let directory = Path::new("target/benches");
        std::fs::create_dir_all(directory)?;
        Ok(std::fs::write(directory.join(format!("{}.csv", self.name)), &self.csv)?)
    }
}

/// The lowest, the median and the highest of one or more values.
pub(crate) fn spread(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    [0, values.len() / 2, values.len() - 1].map(|place| values[place])
}
