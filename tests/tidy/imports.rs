//! Finds which file of a crate imports from which, by the paths written in it, followed through re-exports.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, ItemMod, ItemUse, UseTree, Visibility};

use crate::source::{Code, Token, sources};

/// A path of modules below the root, or of an item in the last of them.
type Names = Vec<String>;

/// The files of a crate, by the paths of their modules.
pub(crate) struct Crate(BTreeMap<Names, File>);

#[derive(Default)]
struct File {
    location: Location,
    /// The absolute paths that the file names, and for each whether it does so in a `pub use`.
    paths: BTreeSet<(Names, bool)>,
    /// The names that the file re-exports, and where they come from.
    re_exports: BTreeMap<String, Names>,
}

#[derive(Clone, Default)]
pub(crate) struct Location {
    /// The path below `src`.
    pub(crate) file: String,
    /// The top-level module, which is empty for the crate's root.
    pub(crate) top: String,
}

/// A path that one file names, and that leads to an item of another.
pub(crate) struct Import {
    pub(crate) from: Location,
    pub(crate) to: Location,
    pub(crate) is_pub_use: bool,
    path: String,
}

impl fmt::Display for Import {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} imports `crate::{}` from {}",
            self.from.file, self.path, self.to.file
        )
    }
}

impl Crate {
    pub(crate) fn read(src: &Path) -> Self {
        let mut files = BTreeMap::new();
        for source in sources(src) {
            // Tests may import from everywhere.
            if source.module.iter().any(|part| part == "tests") {
                continue;
            }
            let mut reader = Reader {
                module: source.module.clone(),
                file: File::default(),
            };
            reader.visit_file(&syn::parse_file(&source.text).unwrap());
            reader.file.location = Location {
                file: source.file,
                top: source.module.first().cloned().unwrap_or_default(),
            };
            files.insert(source.module, reader.file);
        }
        Self(files)
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &Location> {
        self.0.values().map(|file| &file.location)
    }

    pub(crate) fn imports(&self) -> Vec<Import> {
        let mut imports = Vec::new();
        for file in self.0.values() {
            for (path, is_pub_use) in &file.paths {
                let home = self.home(path, 0).filter(|home| home.file != file.location.file);
                imports.extend(home.map(|home| Import {
                    from: file.location.clone(),
                    to: home.clone(),
                    is_pub_use: *is_pub_use,
                    path: path.join("::"),
                }));
            }
        }
        imports
    }

    /// The file that defines the item with this path.
    fn home(&self, path: &[String], depth: usize) -> Option<&Location> {
        let (module, file) = (0..=path.len())
            .rev()
            .find_map(|length| self.0.get_key_value(&path[..length]))?;
        match path.get(module.len()).and_then(|name| file.re_exports.get(name)) {
            Some(origin) if depth < 5 => self.home(origin, depth + 1),
            // The root has no items of its own, so the name belongs to another crate or is a macro.
            _ if module.is_empty() => None,
            _ => Some(&file.location),
        }
    }
}

struct Reader {
    /// The current module, including modules within the file.
    module: Names,
    file: File,
}

impl Reader {
    /// The same path from the root. A path into another crate ends up below the current module, where no file has it.
    fn absolute(&self, path: &[String]) -> Option<Names> {
        let first = path.first()?;
        let mut base = self.module.clone();
        let mut rest = path;
        match first.as_str() {
            "crate" => {
                base.clear();
                rest = &rest[1..];
            }
            "self" => rest = &rest[1..],
            "super" => {
                while rest.first().is_some_and(|part| part == "super") {
                    base.pop();
                    rest = &rest[1..];
                }
            }
            _ => {}
        }
        base.extend_from_slice(rest);
        Some(base)
    }

    fn leaves(tree: &UseTree, path: &mut Names, leaves: &mut Vec<(Names, String)>) {
        match tree {
            UseTree::Path(part) => {
                path.push(part.ident.to_string());
                Self::leaves(&part.tree, path, leaves);
                path.pop();
            }
            UseTree::Group(group) => {
                for tree in &group.items {
                    Self::leaves(tree, path, leaves);
                }
            }
            UseTree::Name(name) => {
                let name = name.ident.to_string();
                let mut leaf = path.clone();
                let last = if name == "self" {
                    leaf.last().cloned().unwrap_or_default()
                } else {
                    leaf.push(name.clone());
                    name
                };
                leaves.push((leaf, last));
            }
            UseTree::Rename(rename) => {
                let mut leaf = path.clone();
                leaf.push(rename.ident.to_string());
                leaves.push((leaf, rename.rename.to_string()));
            }
            UseTree::Glob(_) => leaves.push((path.clone(), "*".to_owned())),
        }
    }
}

fn is_test(attributes: &[Attribute]) -> bool {
    let mut lists = attributes
        .iter()
        .filter_map(|attribute| attribute.meta.require_list().ok());
    lists.any(|list| list.path.is_ident("cfg") && Code::of(&format!("cfg({})", list.tokens)).is_cfg_test())
}

/// The paths among these tokens that begin with `crate` or `$crate`.
fn paths_from_the_root(tokens: &[Token]) -> Vec<Names> {
    let mut paths = Vec::new();
    for at in (0..tokens.len()).filter(|&at| tokens[at].is("crate")) {
        let parts = tokens[at + 1..].chunks(3).map_while(|part| match part {
            [Token::Punct(':'), Token::Punct(':'), Token::Word(name)] => Some(name.clone()),
            _ => None,
        });
        paths.push(parts.collect());
    }
    paths
}

impl<'ast> Visit<'ast> for Reader {
    fn visit_item_mod(&mut self, module: &'ast ItemMod) {
        if is_test(&module.attrs) {
            return;
        }
        self.module.push(module.ident.to_string());
        visit::visit_item_mod(self, module);
        self.module.pop();
    }

    fn visit_item_use(&mut self, item: &'ast ItemUse) {
        let mut leaves = Vec::new();
        Self::leaves(&item.tree, &mut Vec::new(), &mut leaves);
        for (path, name) in leaves {
            let Some(path) = self.absolute(&path) else {
                continue;
            };
            // A module may re-export its own children, but what it takes from elsewhere is an import.
            let is_own = path.starts_with(&self.module);
            if !matches!(item.vis, Visibility::Inherited) {
                self.file.re_exports.insert(name, path.clone());
                if is_own {
                    continue;
                }
            }
            self.file
                .paths
                .insert((path, matches!(item.vis, Visibility::Public(_))));
        }
    }

    /// An exported macro expands in the user's crate, so its paths are no imports of this file.
    fn visit_item_macro(&mut self, item: &'ast syn::ItemMacro) {
        if !item
            .attrs
            .iter()
            .any(|attribute| attribute.path().is_ident("macro_export"))
        {
            visit::visit_item_macro(self, item);
        }
    }

    /// Most macros take expressions. In the others, only paths from the root can be recognised.
    fn visit_macro(&mut self, call: &'ast syn::Macro) {
        let arguments = call.parse_body_with(Punctuated::<Expr, syn::Token![,]>::parse_terminated);
        for argument in arguments.iter().flatten() {
            self.visit_expr(argument);
        }
        let paths = paths_from_the_root(&Code::of(&call.tokens.to_string()).tokens);
        self.file.paths.extend(paths.into_iter().map(|path| (path, false)));
        visit::visit_macro(self, call);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let parts: Names = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        if parts.len() > 1 && path.leading_colon.is_none() {
            self.file.paths.extend(self.absolute(&parts).map(|path| (path, false)));
        }
        visit::visit_path(self, path);
    }
}
