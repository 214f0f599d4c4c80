//! Tests that public crates name each item that they re-export from an internal crate.
//!
//! A re-export of a whole crate or module, or a glob, would turn every item that is later added there into a promise to users.

use crate::packages::package_dirs;
use crate::shell::{read_file, repository_root, rust_files};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use syn::visit::{self, Visit};

/// Every item reachable from these crates is public API.
const PUBLIC_CRATES: [&str; 7] = ["concur", "concur-client", "concur-core", "concur-lab", "concur-proto", "concur-sim", "concur-viz"];

/// The names of each internal crate's public modules, at any depth, by the crate's name in code.
type InternalModules = BTreeMap<String, BTreeSet<String>>;

#[test]
fn public_crates_name_each_item_that_they_re_export() {
    let packages = package_dirs(&repository_root()).unwrap();
    let mut internal = InternalModules::new();
    for (name, dir) in &packages {
        let is_internal = dir.starts_with(repository_root().join("crates")) && !PUBLIC_CRATES.contains(&name.as_str());
        if is_internal {
            internal.insert(name.replace('-', "_"), Exports::of_package(dir).modules);
        }
    }
    assert!(internal["concur_kv"].contains("cross_txn"), "the internal crates' modules were not found");

    let mut violations = Vec::new();
    for name in PUBLIC_CRATES {
        for path in Exports::of_package(&packages[name]).unlisted(&internal) {
            violations.push(format!("{name} re-exports {path}"));
        }
    }
    assert!(violations.is_empty(), "replace each of these with a module that names its items:\n{}", violations.join("\n"));
}

#[test]
fn whole_crates_whole_modules_and_globs_are_detected() {
    let cases = [
        ("pub use concur_kv as kv;", "concur_kv"),
        ("pub use ::concur_kv;", "concur_kv"),
        ("pub use concur_kv::{self as kv, Put};", "concur_kv"),
        ("pub extern crate concur_kv as kv;", "concur_kv"),
        ("pub mod kv { pub use concur_kv::*; }", "concur_kv::*"),
        ("pub use concur_kv::{Put, lock::*};", "concur_kv::lock::*"),
        ("pub use concur_kv::{Put, lock};", "concur_kv::lock"),
        ("pub use concur_kv::lock::{self, Leader};", "concur_kv::lock"),
    ];
    for (code, path) in cases {
        assert_eq!(unlisted_in(code), [path], "{code}");
    }
}

#[test]
fn named_items_private_imports_and_other_crates_are_accepted() {
    let cases = [
        "pub use concur_kv::{Put, lock::Leader as Holder};",
        "pub use concur_kv::lock::lock;",
        "use concur_kv::*;",
        "pub(crate) use concur_kv as kv;",
        "pub use concur_core as core;",
        "pub use own_module::*;",
    ];
    for code in cases {
        assert!(unlisted_in(code).is_empty(), "{code}");
    }
}

/// Checks `code` as if `concur_kv` were the only internal crate, and `lock` its only public module.
fn unlisted_in(code: &str) -> Vec<String> {
    let internal = InternalModules::from([("concur_kv".to_owned(), BTreeSet::from(["lock".to_owned()]))]);
    let mut exports = Exports::default();
    exports.visit_file(&syn::parse_file(code).unwrap());
    exports.unlisted(&internal)
}

/// The modules and re-exports that some code declares with `pub`.
#[derive(Default)]
struct Exports {
    modules: BTreeSet<String>,
    /// The segments of each re-exported path. A glob's last segment is `*`.
    paths: Vec<Vec<String>>,
}

impl Exports {
    fn of_package(dir: &Path) -> Self {
        let mut exports = Self::default();
        for file in rust_files(&dir.join("src")).unwrap() {
            let parsed = syn::parse_file(&read_file(&file).unwrap()).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
            exports.visit_file(&parsed);
        }
        exports
    }

    /// The paths that re-export an internal crate's items without naming them.
    fn unlisted(&self, internal: &InternalModules) -> Vec<String> {
        let is_unlisted = |path: &&Vec<String>| {
            let Some(modules) = internal.get(&path[0]) else { return false };
            match &path[1..] {
                [] => true,
                // Clippy rejects a module with its parent's name, so this is a function.
                [.., parent, last] if parent == last => false,
                [.., last] => last == "*" || modules.contains(last),
            }
        };
        self.paths.iter().filter(is_unlisted).map(|path| path.join("::")).collect()
    }

    fn add_paths(&mut self, prefix: &[String], tree: &syn::UseTree) {
        let extended = |segment: String| [prefix, &[segment]].concat();
        match tree {
            syn::UseTree::Path(path) => self.add_paths(&extended(path.ident.to_string()), &path.tree),
            syn::UseTree::Group(group) => {
                for member in &group.items {
                    self.add_paths(prefix, member);
                }
            }
            syn::UseTree::Glob(_) => self.paths.push(extended("*".to_owned())),
            syn::UseTree::Name(syn::UseName { ident, .. }) | syn::UseTree::Rename(syn::UseRename { ident, .. }) => {
                let names_prefix = ident == "self" && !prefix.is_empty();
                self.paths.push(if names_prefix { prefix.to_vec() } else { extended(ident.to_string()) });
            }
        }
    }
}

impl Visit<'_> for Exports {
    fn visit_item_mod(&mut self, item: &syn::ItemMod) {
        if is_public(&item.vis) {
            self.modules.insert(item.ident.to_string());
        }
        visit::visit_item_mod(self, item);
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        if is_public(&item.vis) {
            self.add_paths(&[], &item.tree);
        }
    }

    fn visit_item_extern_crate(&mut self, item: &syn::ItemExternCrate) {
        if is_public(&item.vis) {
            self.paths.push(vec![item.ident.to_string()]);
        }
    }
}

fn is_public(visibility: &syn::Visibility) -> bool {
    matches!(visibility, syn::Visibility::Public(_))
}
