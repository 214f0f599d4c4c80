//! Which module of a crate uses which, by the names that its code says.
//!
//! A name counts for the module that defines it, wherever it is handed on: a parent that only shows what its children hold uses nothing.
//! Calls of methods count for nothing, and neither do tests.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use syn::visit::{self, Visit};

/// The modules of a crate by their paths, each with those that it uses. The crate itself has the empty path.
pub(crate) fn uses(src: &Path) -> BTreeMap<String, BTreeSet<String>> {
    let mut modules = BTreeMap::new();
    for file in ["lib.rs", "main.rs"].map(|name| src.join(name)) {
        if file.is_file() {
            read(&file, src, Vec::new(), &mut modules);
            break;
        }
    }
    let uses = modules.iter().map(|(path, module)| {
        let found = module.said.iter().filter_map(|said| holder(&modules, path, said, 0));
        (path.join("::"), found.filter(|holder| holder != path).map(|holder| holder.join("::")).collect())
    });
    uses.collect()
}

/// Groups of modules that use one another in a circle.
pub(crate) fn circles(uses: &BTreeMap<String, BTreeSet<String>>) -> Vec<BTreeSet<String>> {
    let reached = |from: &String| {
        let (mut reached, mut open) = (BTreeSet::new(), vec![from]);
        while let Some(module) = open.pop() {
            open.extend(uses.get(module).into_iter().flatten().filter(|next| reached.insert((*next).clone())));
        }
        reached
    };
    let reached: BTreeMap<&String, BTreeSet<String>> = uses.keys().map(|module| (module, reached(module))).collect();
    let mut circles: Vec<BTreeSet<String>> = Vec::new();
    for (module, all) in &reached {
        if all.contains(*module) && !circles.iter().any(|circle| circle.contains(*module)) {
            circles.push(all.iter().filter(|other| reached[other].contains(*module)).cloned().collect());
        }
    }
    circles
}

type Names = Vec<String>;

#[derive(Default)]
struct Module {
    children: BTreeSet<String>,
    /// Names that it brings in or hands on, and where they come from.
    brought: BTreeMap<String, Names>,
    /// Where everything is handed on from.
    globs: Vec<Names>,
    defined: BTreeSet<String>,
    /// Paths that its code says.
    said: BTreeSet<Names>,
}

fn read(file: &Path, dir: &Path, path: Names, modules: &mut BTreeMap<Names, Module>) {
    let text = std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let parsed = syn::parse_file(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    take(&parsed.items, dir, path, modules);
}

fn take(items: &[syn::Item], dir: &Path, path: Names, modules: &mut BTreeMap<Names, Module>) {
    let mut module = Module::default();
    for item in items {
        if is_test(item) {
            continue;
        }
        module.visit_item(item);
        if let syn::Item::Mod(child) = item {
            let name = child.ident.to_string();
            let below: Names = path.iter().cloned().chain([name.clone()]).collect();
            let inner = dir.join(&name);
            match &child.content {
                Some((_, items)) => take(items, &inner, below, modules),
                None => {
                    let files = [dir.join(format!("{name}.rs")), inner.join("mod.rs")];
                    let file = files.into_iter().find(|file| file.is_file());
                    // One that is named by an attribute is another target's, or generated.
                    if let Some(file) = file {
                        read(&file, &inner, below, modules);
                    }
                }
            }
            module.children.insert(name);
        }
    }
    modules.insert(path, module);
}

fn is_test(item: &syn::Item) -> bool {
    let attributes = match item {
        syn::Item::Mod(item) => &item.attrs,
        syn::Item::Fn(item) => &item.attrs,
        syn::Item::Use(item) => &item.attrs,
        syn::Item::Impl(item) => &item.attrs,
        _ => return false,
    };
    attributes.iter().any(|attribute| {
        attribute.path().is_ident("cfg") && attribute.meta.require_list().is_ok_and(|list| list.tokens.to_string() == "test")
    })
}

impl Module {
    fn bring(&mut self, tree: &syn::UseTree, mut before: Names) {
        match tree {
            syn::UseTree::Path(path) => {
                before.push(path.ident.to_string());
                self.bring(&path.tree, before);
            }
            syn::UseTree::Group(group) => group.items.iter().for_each(|tree| self.bring(tree, before.clone())),
            syn::UseTree::Glob(_) => self.globs.push(before),
            syn::UseTree::Name(name) if name.ident == "self" => {
                let last = before.last().cloned().unwrap_or_default();
                self.brought.insert(last, before);
            }
            syn::UseTree::Name(name) => {
                before.push(name.ident.to_string());
                self.brought.insert(name.ident.to_string(), before);
            }
            syn::UseTree::Rename(rename) => {
                before.push(rename.ident.to_string());
                self.brought.insert(rename.rename.to_string(), before);
            }
        }
    }
}

impl<'ast> Visit<'ast> for Module {
    fn visit_item(&mut self, item: &'ast syn::Item) {
        let name = match item {
            syn::Item::Const(item) => Some(&item.ident),
            syn::Item::Enum(item) => Some(&item.ident),
            syn::Item::Fn(item) => Some(&item.sig.ident),
            syn::Item::Macro(item) => item.ident.as_ref(),
            syn::Item::Static(item) => Some(&item.ident),
            syn::Item::Struct(item) => Some(&item.ident),
            syn::Item::Trait(item) => Some(&item.ident),
            syn::Item::Type(item) => Some(&item.ident),
            _ => None,
        };
        self.defined.extend(name.map(ToString::to_string));
        match item {
            syn::Item::Mod(_) => {}
            syn::Item::Use(item) => self.bring(&item.tree, Vec::new()),
            _ => visit::visit_item(self, item),
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        if path.leading_colon.is_none() {
            self.said.insert(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        }
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, item: &'ast syn::Macro) {
        self.said.insert(item.path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        self.tokens(item.tokens.clone());
    }
}

impl Module {
    /// Names in a macro's arguments, which are not parsed: every path that could be one.
    fn tokens(&mut self, tokens: impl IntoIterator<Item = proc_macro2::TokenTree>) {
        let (mut path, mut colons) = (Names::new(), 0);
        for token in tokens {
            match token {
                proc_macro2::TokenTree::Punct(mark) if mark.as_char() == ':' => colons += 1,
                proc_macro2::TokenTree::Ident(name) => {
                    if colons != 2 && !path.is_empty() {
                        self.said.insert(std::mem::take(&mut path));
                    }
                    (colons, _) = (0, path.push(name.to_string()));
                }
                other => {
                    self.said.extend((!path.is_empty()).then(|| std::mem::take(&mut path)));
                    colons = 0;
                    if let proc_macro2::TokenTree::Group(group) = other {
                        self.tokens(group.stream());
                    }
                }
            }
        }
        self.said.extend((!path.is_empty()).then_some(path));
    }
}

/// The module of this crate that defines what a path names, as `at` says it.
fn holder(modules: &BTreeMap<Names, Module>, at: &Names, said: &[String], depth: usize) -> Option<Names> {
    let module = modules.get(at)?;
    let (first, rest) = said.split_first()?;
    // Names that are handed round in a circle name nothing.
    if depth > 16 {
        return None;
    }
    let below = |name: &String| at.iter().cloned().chain([name.clone()]).collect::<Names>();
    let found = match first.as_str() {
        "crate" => return holder(modules, &Names::new(), rest, depth + 1),
        "self" => return holder(modules, at, rest, depth + 1),
        "super" => return holder(modules, &at[..at.len().checked_sub(1)?].to_vec(), rest, depth + 1),
        _ if module.children.contains(first) && rest.is_empty() => return None,
        _ if module.children.contains(first) => return holder(modules, &below(first), rest, depth + 1),
        _ if module.defined.contains(first) => return Some(at.clone()),
        _ => module.brought.get(first),
    };
    match found {
        Some(from) if from.first() == Some(first) && from.len() == 1 => None,
        Some(from) => holder(modules, at, &[from, rest].concat(), depth + 1),
        None => module.globs.iter().find_map(|from| holder(modules, at, &[from, said].concat(), depth + 1)),
    }
}
