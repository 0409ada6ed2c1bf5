//! Appends removed rows to a file of JSON lines, so that a crash at any point loses none of them.

mod end;
mod members;

use std::fmt;
use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::path::PathBuf;

use crate::backend::prune::Line;
use crate::features::archive::json_lines::end::{End, end_of_lines};

/// A file of claims, to which each chunk is appended and synced. It is opened anew each time, because it may have been
/// moved away.
#[derive(Clone)]
pub(crate) struct JsonLines {
    path: PathBuf,
    is_compressed: bool,
}

impl JsonLines {
    pub(crate) fn new(path: PathBuf, is_compressed: bool) -> Self {
        Self { path, is_compressed }
    }

    /// Writes the rows and syncs them to disk. Dropping the returned value removes the rows again, unless it is
    /// marked as kept.
    pub(crate) fn append(&self, rows: &[Line]) -> io::Result<AppendedChunk> {
        let mut lines = Vec::new();
        for row in rows {
            write_line(row, &mut lines)?;
            lines.push(b'\n');
        }
        let bytes = if self.is_compressed {
            members::compress(&lines)?
        } else {
            lines
        };
        let file = self.open()?;
        let mut appended = AppendedChunk {
            before: file.metadata()?.len(),
            file,
            is_kept: false,
        };
        appended.file.write_all(&bytes)?;
        appended.file.sync_data()?;
        Ok(appended)
    }

    /// Opens and locks the file, and cuts off any half-written chunk that a dead process left. That loses nothing,
    /// because the chunk's claims are still in the table. Content that no pruner wrote is never changed.
    fn open(&self) -> io::Result<File> {
        let is_new = !self.path.exists();
        let mut options = File::options();
        // Let only the owner read a new file, because it holds keys and stored results.
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let mut file = options.read(true).append(true).create(true).open(&self.path)?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::new(
                io::ErrorKind::WouldBlock,
                "another pruner is writing to the file; give each pruner its own file",
            ),
            TryLockError::Error(error) => error,
        })?;

        // Repair the end of the file, so that the next chunk follows a complete one.
        let length = file.metadata()?.len();
        let end = if self.is_compressed {
            members::end(&mut file, length)?
        } else {
            end_of_lines(&mut file, length)?
        };
        match end {
            End::Whole => {}
            // Only the first `whole` bytes are intact.
            End::At(whole) => file.set_len(whole)?,
            End::Replaced(whole, bytes) => {
                file.set_len(whole)?;
                file.write_all(&bytes)?;
                file.sync_data()?;
            }
            End::LacksLineBreak => file.write_all(b"\n")?,
        }

        if is_new && let Some(folder) = self.path.parent() {
            // Sync the folder, which makes the new file's name durable. Ignore a failure, because not every system can
            // do that.
            let folder = if folder.as_os_str().is_empty() {
                ".".as_ref()
            } else {
                folder
            };
            File::open(folder).and_then(|folder| folder.sync_all()).ok();
        }
        Ok(file)
    }
}

/// A chunk that was just appended to the file. It holds the file's lock. Dropping it removes the chunk again, unless
/// `is_kept` is set.
pub(crate) struct AppendedChunk {
    file: File,
    /// The file's length before the chunk.
    before: u64,
    pub(crate) is_kept: bool,
}

impl Drop for AppendedChunk {
    fn drop(&mut self) {
        if !self.is_kept {
            // Cut the chunk off the file again. A failure is ignored: the chunk's rows are then archived a second time
            // by a later run, and none is lost.
            self.file.set_len(self.before).ok();
        }
        // Release the lock explicitly, because closing the file may not. A child process that another thread is just
        // starting shares the open file until it executes its program, and the next chunk would find the file locked.
        self.file.unlock().ok();
    }
}

impl fmt::Debug for JsonLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.path.display())
    }
}

fn write_line(row: &Line, lines: &mut Vec<u8>) -> io::Result<()> {
    let mut before = '{';
    for (name, value) in row {
        write!(lines, "{before}\"{name}\":")?;
        serde_json::to_writer(&mut *lines, value)?;
        before = ',';
    }
    lines.push(b'}');
    Ok(())
}

#[cfg(test)]
mod tests;
