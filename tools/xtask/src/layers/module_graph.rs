//! Builds a crate's module dependency graph from the paths in its code.
//!
//! Method calls and tests are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use syn::visit::{self, Visit};

/// How a re-exported name counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReExports {
    /// Its user depends on the module that defines it, so a parent that only re-exports its children has no dependencies.
    Skipped,
    /// Its user depends on the module that re-exports it, including the crate root, and that module on its source.
    Counted,
}

/// Maps each module's path to the modules that it uses. The crate root has the empty path.
pub(crate) fn dependency_graph(src: &Path, re_exports: ReExports) -> BTreeMap<String, BTreeSet<String>> {
    let mut modules = BTreeMap::new();
    for file in ["lib.rs", "main.rs"].map(|name| src.join(name)) {
        if file.is_file() {
            parse_file(&file, src, Vec::new(), &mut modules);
            break;
        }
    }
    if re_exports == ReExports::Counted {
        modules.values_mut().for_each(Module::own_imports);
    }
    let graph = modules.iter().map(|(path, module)| {
        let targets = module.used_paths.iter().filter_map(|used_path| resolve_module(&modules, path, used_path, 0));
        (path.join("::"), targets.filter(|target| target != path).map(|target| target.join("::")).collect())
    });
    graph.collect()
}

/// The strongly connected components of the graph that contain a cycle.
pub(crate) fn find_cycles(graph: &BTreeMap<String, BTreeSet<String>>) -> Vec<BTreeSet<String>> {
    let reachable = |from: &String| {
        let (mut reachable, mut pending) = (BTreeSet::new(), vec![from]);
        while let Some(module) = pending.pop() {
            pending.extend(graph.get(module).into_iter().flatten().filter(|next| reachable.insert((*next).clone())));
        }
        reachable
    };
    let reachable: BTreeMap<&String, BTreeSet<String>> = graph.keys().map(|module| (module, reachable(module))).collect();
    let mut cycles: Vec<BTreeSet<String>> = Vec::new();
    for (module, reachable_modules) in &reachable {
        if reachable_modules.contains(*module) && !cycles.iter().any(|cycle| cycle.contains(*module)) {
            cycles.push(reachable_modules.iter().filter(|other| reachable[other].contains(*module)).cloned().collect());
        }
    }
    cycles
}

type PathSegments = Vec<String>;

#[derive(Default)]
struct Module {
    children: BTreeSet<String>,
    /// Imported and re-exported names, with their source paths.
    imports: BTreeMap<String, PathSegments>,
    /// The source paths of glob imports.
    globs: Vec<PathSegments>,
    defined_names: BTreeSet<String>,
    /// The paths that the module's code uses.
    used_paths: BTreeSet<PathSegments>,
}

fn parse_file(file: &Path, dir: &Path, path: PathSegments, modules: &mut BTreeMap<PathSegments, Module>) {
    let text = std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let parsed = syn::parse_file(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    collect_module(&parsed.items, dir, path, modules);
}

fn collect_module(items: &[syn::Item], dir: &Path, path: PathSegments, modules: &mut BTreeMap<PathSegments, Module>) {
    let mut module = Module::default();
    for item in items {
        if is_test(item) {
            continue;
        }
        module.visit_item(item);
        if let syn::Item::Mod(child) = item {
            let name = child.ident.to_string();
            let child_path: PathSegments = path.iter().cloned().chain([name.clone()]).collect();
            let child_dir = dir.join(&name);
            match &child.content {
                Some((_, items)) => collect_module(items, &child_dir, child_path, modules),
                None => {
                    let files = [dir.join(format!("{name}.rs")), child_dir.join("mod.rs")];
                    let file = files.into_iter().find(|file| file.is_file());
                    // A module with a `#[path]` attribute is generated or belongs to another target.
                    if let Some(file) = file {
                        parse_file(&file, &child_dir, child_path, modules);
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
    /// Makes this module a user of everything that it imports, and the definer of those names for other modules.
    fn own_imports(&mut self) {
        let in_full = |path: &PathSegments| Some([self.imports.get(path.first()?)?, &path[1..]].concat());
        let imported_paths: Vec<_> = self.used_paths.iter().filter_map(in_full).chain(self.imports.values().cloned()).collect();
        self.used_paths.extend(imported_paths);
        self.defined_names.extend(self.imports.keys().cloned());
    }

    fn add_use_tree(&mut self, tree: &syn::UseTree, mut prefix: PathSegments) {
        match tree {
            syn::UseTree::Path(path) => {
                prefix.push(path.ident.to_string());
                self.add_use_tree(&path.tree, prefix);
            }
            syn::UseTree::Group(group) => group.items.iter().for_each(|tree| self.add_use_tree(tree, prefix.clone())),
            syn::UseTree::Glob(_) => self.globs.push(prefix),
            syn::UseTree::Name(name) if name.ident == "self" => {
                let last = prefix.last().cloned().unwrap_or_default();
                self.imports.insert(last, prefix);
            }
            syn::UseTree::Name(name) => {
                prefix.push(name.ident.to_string());
                self.imports.insert(name.ident.to_string(), prefix);
            }
            syn::UseTree::Rename(rename) => {
                prefix.push(rename.ident.to_string());
                self.imports.insert(rename.rename.to_string(), prefix);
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
        self.defined_names.extend(name.map(ToString::to_string));
        match item {
            syn::Item::Mod(_) => {}
            syn::Item::Use(item) => self.add_use_tree(&item.tree, Vec::new()),
            _ => visit::visit_item(self, item),
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        if path.leading_colon.is_none() {
            self.used_paths.insert(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        }
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, item: &'ast syn::Macro) {
        self.used_paths.insert(item.path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        self.scan_macro_tokens(item.tokens.clone());
    }
}

impl Module {
    /// Records every possible path in a macro's arguments, which are not parsed.
    fn scan_macro_tokens(&mut self, tokens: impl IntoIterator<Item = proc_macro2::TokenTree>) {
        let (mut path, mut colon_count) = (PathSegments::new(), 0);
        for token in tokens {
            match token {
                proc_macro2::TokenTree::Punct(punct) if punct.as_char() == ':' => colon_count += 1,
                proc_macro2::TokenTree::Ident(name) => {
                    if colon_count != 2 && !path.is_empty() {
                        self.used_paths.insert(std::mem::take(&mut path));
                    }
                    (colon_count, _) = (0, path.push(name.to_string()));
                }
                other => {
                    self.used_paths.extend((!path.is_empty()).then(|| std::mem::take(&mut path)));
                    colon_count = 0;
                    if let proc_macro2::TokenTree::Group(group) = other {
                        self.scan_macro_tokens(group.stream());
                    }
                }
            }
        }
        self.used_paths.extend((!path.is_empty()).then_some(path));
    }
}

/// Resolves a path, as written in module `scope`, to the module of this crate that defines the item.
fn resolve_module(
    modules: &BTreeMap<PathSegments, Module>,
    scope: &PathSegments,
    used_path: &[String],
    depth: usize,
) -> Option<PathSegments> {
    let module = modules.get(scope)?;
    let (first, rest) = used_path.split_first()?;
    // Cyclic re-exports resolve to nothing.
    if depth > 16 {
        return None;
    }
    let child_path = |name: &String| scope.iter().cloned().chain([name.clone()]).collect::<PathSegments>();
    let import = match first.as_str() {
        "crate" => return resolve_module(modules, &PathSegments::new(), rest, depth + 1),
        "self" => return resolve_module(modules, scope, rest, depth + 1),
        "super" => return resolve_module(modules, &scope[..scope.len().checked_sub(1)?].to_vec(), rest, depth + 1),
        _ if module.children.contains(first) && rest.is_empty() => return None,
        _ if module.children.contains(first) => return resolve_module(modules, &child_path(first), rest, depth + 1),
        _ if module.defined_names.contains(first) => return Some(scope.clone()),
        _ => module.imports.get(first),
    };
    match import {
        Some(source_path) if source_path.first() == Some(first) && source_path.len() == 1 => None,
        Some(source_path) => resolve_module(modules, scope, &[source_path, rest].concat(), depth + 1),
        // A glob from another crate would otherwise be searched in every glob again, to the full depth.
        None if module.globs.iter().any(|source_path| source_path.first() == Some(first)) => None,
        None => module.globs.iter().find_map(|source_path| resolve_module(modules, scope, &[source_path, used_path].concat(), depth + 1)),
    }
}
