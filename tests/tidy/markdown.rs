//! Finds the repository's Markdown files, and splits them into prose, links, headings and blocks of code.

use std::fs;
use std::path::{Path, PathBuf};

use crate::source::files;

pub(crate) struct Document {
    pub(crate) path: PathBuf,
    /// The path below the folder that was searched, such as `guide/src/keys.md`.
    pub(crate) file: String,
    /// The lines outside the blocks of code.
    pub(crate) prose: String,
    pub(crate) blocks: Vec<Block>,
}

pub(crate) struct Block {
    /// What follows the opening fence, such as `rust,ignore`.
    pub(crate) language: String,
    pub(crate) code: String,
}

pub(crate) fn documents(folder: &Path) -> Vec<Document> {
    let read = |path: PathBuf| {
        let mut prose = String::new();
        let mut blocks = Vec::new();
        let mut open = None::<Block>;
        for line in fs::read_to_string(&path).unwrap().split_inclusive('\n') {
            match (line.trim().strip_prefix("```"), &mut open) {
                (Some(_), Some(_)) => blocks.extend(open.take()),
                (Some(language), None) => {
                    let language = language.to_owned();
                    let code = String::new();
                    open = Some(Block { language, code });
                }
                (None, Some(block)) => block.code += line,
                (None, None) => prose += line,
            }
        }
        assert!(open.is_none(), "{}: a block of code does not end", path.display());
        let file = path.strip_prefix(folder).unwrap().to_str().unwrap().to_owned();
        Document {
            path,
            file,
            prose,
            blocks,
        }
    };
    files(folder, "md").into_iter().map(read).collect()
}

impl Document {
    /// The targets of inline links, of images, and of definitions such as `[label]: target`.
    pub(crate) fn links(&self) -> Vec<String> {
        let without_code: String = self.prose.split('`').step_by(2).collect();
        let inline = without_code.split("](").skip(1);
        let inline = inline.filter_map(|rest| rest.split([')', ' ']).next());
        let definitions = without_code.lines().filter(|line| line.starts_with('['));
        let definitions = definitions.filter_map(|line| Some(line.split_once("]: ")?.1));
        inline.chain(definitions).map(str::to_owned).collect()
    }

    /// The anchors that GitHub, mdBook and rustdoc all give to the headings.
    pub(crate) fn anchors(&self) -> Vec<String> {
        let headings = self.prose.lines().filter(|line| line.starts_with('#'));
        let anchor = |heading: &str| {
            let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
            title.replace(|letter: char| !letter.is_alphanumeric() && !"-_".contains(letter), "")
        };
        headings.map(anchor).collect()
    }
}
