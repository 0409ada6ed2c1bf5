//! Finds the places in the repository's code where a finding or an error is made.

use std::path::Path;

/// A line of code.
#[derive(Debug)]
pub struct Site {
    /// Its file, relative to the repository.
    pub file: String,
    /// Its number.
    pub line: u32,
    /// That line and the next two.
    pub code: String,
}

impl std::fmt::Display for Site {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}:\n{}", self.file, self.line, self.code)
    }
}

/// The matching lines in the Rust files below a directory of the repository, except for comments and unit tests.
#[must_use]
pub fn sites(directory: &str, matches: fn(&str) -> bool) -> Vec<Site> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root.join(directory)).unwrap() {
        let path = entry.unwrap().path();
        let file = path.strip_prefix(root).unwrap().to_str().unwrap();
        if path.is_dir() {
            found.extend(sites(file, matches));
        } else if path.extension().is_some_and(|extension| extension == "rs") && !file.contains("/tests") {
            let text = std::fs::read_to_string(&path).unwrap();
            let lines: Vec<&str> = text.lines().take_while(|line| *line != "mod tests {").collect();
            for (index, line) in lines.iter().enumerate() {
                if matches(line) && !line.trim_start().starts_with("//") {
                    found.push(Site {
                        file: file.to_owned(),
                        line: u32::try_from(index + 1).unwrap(),
                        code: lines[index..lines.len().min(index + 3)].join("\n"),
                    });
                }
            }
        }
    }
    found
}

/// Fails, and shows the sites, unless there are none.
#[track_caller]
pub fn assert_none_left(unwalked: &[Site]) {
    let shown: Vec<String> = unwalked.iter().map(ToString::to_string).collect();
    assert!(shown.is_empty(), "these have no walk:\n{}", shown.join("\n\n"));
}
