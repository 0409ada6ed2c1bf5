//! Lays out tables for a terminal.

use std::fmt;

use textwrap::core::display_width;

use crate::terminal;

/// How the cells of a column are aligned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Align {
    Left,
    Right,
}

/// A table with aligned columns and bold headers. Columns that do not fit the terminal continue below, beside the
/// first column again.
pub(crate) struct Table {
    columns: Vec<(&'static str, Align)>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(columns: &[(&'static str, Align)]) -> Self {
        Self {
            columns: columns.to_vec(),
            rows: Vec::new(),
        }
    }

    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().collect());
    }

    /// On a terminal, shortens the cells of the last column to fit.
    pub(crate) fn clip_last_column(&mut self) {
        let Some(room) = self.room_for_last_column() else {
            return;
        };
        for cell in self.rows.iter_mut().filter_map(|row| row.last_mut()) {
            *cell = terminal::clip(cell, room);
        }
    }

    /// On a terminal, wraps the cells of the last column. Each further line gets a row of its own, whose other cells
    /// are empty.
    pub(crate) fn wrap_last_column(&mut self) {
        let Some(room) = self.room_for_last_column() else {
            return;
        };
        for mut row in std::mem::take(&mut self.rows) {
            let cell = row.pop().unwrap_or_default();
            for line in textwrap::wrap(&cell, room) {
                self.row(row.iter_mut().map(std::mem::take).chain([line.into_owned()]));
            }
        }
    }

    /// Returns the width that is left for the last column, or `None` if stdout is not a terminal. If too little is left
    /// beside the other columns, the last column moves to a block below them.
    fn room_for_last_column(&self) -> Option<usize> {
        const READABLE: usize = 20;
        let room = terminal::columns(&std::io::stdout())?;
        let last = self.columns.len() - 1;
        let widths: Vec<usize> = (0..last).map(|column| self.width(column)).chain([READABLE]).collect();
        let beside = blocks(&widths, room).pop()?.into_iter().filter(|&at| at != last);
        Some(room.saturating_sub(beside.map(|at| widths[at] + GAP.len()).sum()))
    }

    fn width(&self, column: usize) -> usize {
        let cells = self.rows.iter().filter_map(|row| row.get(column));
        cells
            .map(|cell| display_width(cell))
            .fold(self.columns[column].0.len(), usize::max)
    }
}

const GAP: &str = "  ";

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let widths: Vec<usize> = (0..self.columns.len()).map(|column| self.width(column)).collect();
        let names: Vec<String> = self.columns.iter().map(|(name, _)| (*name).to_owned()).collect();
        let room = terminal::columns(&std::io::stdout()).unwrap_or(usize::MAX);

        // If the columns do not fit the terminal, print them in several blocks, one below the other. A block is a list
        // of column indexes, and always starts with the first column.
        for (number, block) in blocks(&widths, room).iter().enumerate() {
            let line = |row: &[String]| {
                let cells = block
                    .iter()
                    .filter_map(|&at| Some(pad(row.get(at)?, widths[at], self.columns[at].1)));
                cells.collect::<Vec<_>>().join(GAP).trim_end().to_owned()
            };
            if number > 0 {
                writeln!(f)?;
            }
            writeln!(f, "{}", terminal::paint(terminal::BOLD, &line(&names)))?;

            // Skip the rows that are empty in this block, such as the further lines of a cell that is wrapped in
            // another.
            for line in self.rows.iter().map(|row| line(row)).filter(|line| !line.is_empty()) {
                writeln!(f, "{line}")?;
            }
        }
        Ok(())
    }
}

/// Splits the columns into blocks that each fit into `room`. Every block starts with the first column.
fn blocks(widths: &[usize], room: usize) -> Vec<Vec<usize>> {
    let mut blocks = Vec::new();
    let mut block = vec![0];
    for (column, width) in widths.iter().enumerate().skip(1) {
        let used: usize = block.iter().map(|&at| widths[at] + GAP.len()).sum();
        if block.len() > 1 && used + width > room {
            blocks.push(std::mem::replace(&mut block, vec![0]));
        }
        block.push(column);
    }
    blocks.push(block);
    blocks
}

fn pad(cell: &str, width: usize, align: Align) -> String {
    let padding = " ".repeat(width - display_width(cell));
    match align {
        Align::Left => format!("{cell}{padding}"),
        Align::Right => format!("{padding}{cell}"),
    }
}
