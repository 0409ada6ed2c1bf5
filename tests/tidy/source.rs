//! Finds the repository's Rust files, and reads their code without comments and unit tests.

use std::fs;
use std::path::{Path, PathBuf};

use syn::buffer::{Cursor, TokenBuffer};

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

pub(crate) struct Source {
    /// The path below the folder that was searched, such as `outbox/relay.rs`.
    pub(crate) file: String,
    /// The path of its module, which is empty for the crate's root.
    pub(crate) module: Vec<String>,
    pub(crate) text: String,
}

/// All Rust files below a folder, by name.
pub(crate) fn sources(folder: &Path) -> Vec<Source> {
    let read = |path: PathBuf| {
        let file = path.strip_prefix(folder).unwrap().to_str().unwrap().to_owned();
        let mut module: Vec<String> = file.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
        if module == ["lib"] || module == ["main"] || module.last().is_some_and(|last| last == "mod") {
            module.pop();
        }
        let text = fs::read_to_string(&path).unwrap();
        Source { file, module, text }
    };
    files(folder, "rs").into_iter().map(read).collect()
}

/// All files with this extension below a folder, by name. Hidden folders and Cargo's output are left out.
pub(crate) fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();
        if path.is_dir() && name != "target" && (name == ".github" || !name.starts_with('.')) {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|own| own == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Token {
    /// An identifier or a keyword.
    Word(String),
    /// The value of a string literal.
    Text(String),
    Punct(char),
}

impl Token {
    pub(crate) fn is(&self, word: &str) -> bool {
        matches!(self, Self::Word(own) if own == word)
    }
}

/// The tokens of a file or of a macro's body, without brackets.
#[derive(Default)]
pub(crate) struct Code {
    pub(crate) tokens: Vec<Token>,
    /// The modules that are declared for tests only.
    test_modules: Vec<String>,
}

impl Code {
    pub(crate) fn of(text: &str) -> Self {
        Self::at(TokenBuffer::new2(text.parse().unwrap()).begin())
    }

    fn at(mut cursor: Cursor<'_>) -> Self {
        let mut code = Self::default();
        while let Some((_, next)) = cursor.token_tree() {
            if let Some((attribute, after)) = attribute(cursor) {
                cursor = after;
                if attribute.is_cfg_test() {
                    cursor = code.skip_item(after);
                } else if !attribute.tokens.first().is_some_and(|name| name.is("doc")) {
                    code.tokens.extend(attribute.tokens);
                }
                continue;
            }
            if let Some((inside, ..)) = cursor.any_group() {
                code.tokens.extend(Self::at(inside).tokens);
            } else if let Some((word, _)) = cursor.ident() {
                code.tokens.push(Token::Word(word.to_string()));
            } else if let Some((punct, _)) = cursor.punct() {
                code.tokens.push(Token::Punct(punct.as_char()));
            } else if let Some((literal, _)) = cursor.literal()
                && let syn::Lit::Str(text) = syn::Lit::new(literal)
            {
                code.tokens.push(Token::Text(text.value()));
            }
            cursor = next;
        }
        code
    }

    /// Whether these tokens are `cfg(test)` or `cfg(all(test, …))`.
    pub(crate) fn is_cfg_test(&self) -> bool {
        match self.tokens.as_slice() {
            [cfg, test] => cfg.is("cfg") && test.is("test"),
            [cfg, all, test, ..] => cfg.is("cfg") && all.is("all") && test.is("test"),
            _ => false,
        }
    }

    /// Returns the position after the next `;` or block.
    fn skip_item<'a>(&mut self, mut cursor: Cursor<'a>) -> Cursor<'a> {
        while let Some((tree, next)) = cursor.token_tree() {
            let text = tree.to_string();
            if text == ";" || text.starts_with('{') {
                return next;
            }
            if text == "mod" {
                self.test_modules.extend(next.ident().map(|(name, _)| name.to_string()));
            }
            cursor = next;
        }
        cursor
    }
}

/// The contents of the `#[…]` or `#![…]` at this position, and the position after it.
fn attribute(cursor: Cursor<'_>) -> Option<(Code, Cursor<'_>)> {
    fn after(cursor: Cursor<'_>, wanted: char) -> Option<Cursor<'_>> {
        let (punct, next) = cursor.punct()?;
        if punct.as_char() == wanted { Some(next) } else { None }
    }
    let cursor = after(cursor, '#')?;
    let (inside, _, _, next) = after(cursor, '!').unwrap_or(cursor).any_group()?;
    Some((Code::at(inside), next))
}

/// The tokens of each file below a folder, except the files of unit tests.
pub(crate) fn product_code(folder: &Path) -> Vec<(Source, Vec<Token>)> {
    let mut files = Vec::new();
    let mut test_modules = Vec::new();
    for source in sources(folder) {
        let code = Code::of(&source.text);
        let declared = code.test_modules.into_iter();
        test_modules.extend(declared.map(|name| [source.module.clone(), vec![name]].concat()));
        files.push((source, code.tokens));
    }
    files.retain(|(source, _)| !test_modules.iter().any(|tests| source.module.starts_with(tests)));
    files
}

/// A folder with these files, for the tests of the checks themselves.
pub(crate) fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (file, text) in files {
        let path = folder.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    folder
}

/// Fails with the rule and all of its violations, unless there are none.
#[track_caller]
pub(crate) fn assert_none(rule: &str, violations: &[String]) {
    assert!(violations.is_empty(), "{rule}:\n  {}", violations.join("\n  "));
}
