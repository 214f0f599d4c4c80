//! Tests that the tree shows the architecture: a crate's folder is its layer, and a capability's files are together.

use super::dependencies;
use super::module_graph::{ReExports, dependency_graph};
use crate::packages::{package_dir, package_dirs};
use crate::shell::{read_file, repository_root, rust_files};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The layer folders, from the lowest.
const LAYERS: [&str; 6] = ["consensus", "machines", "runtime", "services", "frontends", "tooling"];
/// The crates at the top of `crates/`, where users' paths find them.
const TOP_CRATES: [&str; 9] =
    ["concur", "concur-cli", "concur-client", "concur-core", "concur-etcd", "concur-lab", "concur-proto", "concur-sim", "concur-viz"];
/// The one that every layer may use.
const SHARED_CRATE: &str = "concur-proto";

/// The source folders that are grouped by capability, each with its package.
const GROUPED_FOLDERS: [(&str, &str); 5] =
    [("concur-directory", "src"), ("concur-client", "src/admin"), ("concur-client", "src"), ("concur-cli", "src"), ("concur", "src")];
const TOP_MODULES_MAX: usize = 25;
/// The lab's folders, from the lowest.
const LAB_LAYERS: [&str; 4] = ["model", "search", "output", "advice"];

/// The index in [`LAYERS`] of each internal crate.
fn layers() -> BTreeMap<String, usize> {
    let mut layers = BTreeMap::new();
    for (name, dir) in package_dirs(&repository_root()).unwrap() {
        let is_in_layer = |layer: &&str| dir.parent().unwrap() == repository_root().join("crates").join(layer);
        layers.extend(LAYERS.iter().position(is_in_layer).map(|index| (name, index)));
    }
    layers
}

fn find_upward_edges(layers: &BTreeMap<String, usize>, dependencies: &BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    let mut edges = Vec::new();
    for (name, &layer) in layers {
        for dependency in dependencies[name].iter().filter(|dependency| dependency.starts_with("concur")) {
            let is_allowed = match layers.get(dependency) {
                Some(&dependency_layer) => dependency_layer <= layer,
                None => dependency == SHARED_CRATE || LAYERS[layer] == "tooling",
            };
            if !is_allowed {
                edges.push(format!("{name} -> {dependency}"));
            }
        }
    }
    edges
}

fn grouped_folders() -> [PathBuf; 5] {
    GROUPED_FOLDERS.map(|(package, folder)| package_dir(package).unwrap().join(folder))
}

#[test]
fn top_of_crates_has_only_the_public_crates_and_the_layers() {
    let entries = std::fs::read_dir(repository_root().join("crates")).unwrap();
    let names = BTreeSet::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    assert_eq!(names, TOP_CRATES.into_iter().chain(LAYERS).map(String::from).collect());
}

#[test]
fn no_crate_depends_on_a_higher_layer() {
    assert_eq!(find_upward_edges(&layers(), &dependencies()), [""; 0]);
}

#[test]
fn upward_edge_is_detected() {
    let mut dependencies = dependencies();
    dependencies.get_mut("concur-directory").unwrap().insert("concur-tls".into());
    dependencies.get_mut("concur-server").unwrap().insert("concur-client".into());
    assert_eq!(find_upward_edges(&layers(), &dependencies), ["concur-directory -> concur-tls", "concur-server -> concur-client"]);
}

#[test]
fn no_module_of_the_lab_uses_a_higher_layer() {
    let layer_of = |module: &str| {
        let folder = module.split("::").next();
        LAB_LAYERS.iter().position(|layer| Some(*layer) == folder).unwrap_or_else(|| panic!("`{module}` is in no layer of the lab"))
    };

    let graph = dependency_graph(&package_dir("concur-lab").unwrap().join("src"), ReExports::Skipped);
    for (module, used_modules) in graph.iter().filter(|(module, _)| !module.is_empty()) {
        for used in used_modules.iter().filter(|used| !used.is_empty()) {
            assert!(layer_of(used) <= layer_of(module), "{module} -> {used}");
        }
    }
}

#[test]
fn architecture_lists_each_crate_in_its_layer() {
    let page = read_file(&repository_root().join("ARCHITECTURE.md")).unwrap();
    let mut listed = BTreeMap::new();
    for (index, layer) in LAYERS.iter().enumerate() {
        let row = page.lines().find_map(|line| line.strip_prefix(&format!("| `crates/{layer}/` | "))).unwrap();
        let (names, _) = row.split_once(" | ").unwrap();
        listed.extend(names.split(", ").map(|name| (format!("concur-{name}"), index)));
    }
    assert_eq!(listed, layers());
}

#[test]
fn grouped_folders_have_few_top_level_modules() {
    for folder in grouped_folders() {
        let entries = std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path());
        let mut modules = BTreeSet::from_iter(entries.map(|path| path.file_stem().unwrap().to_owned()));
        modules.retain(|name| name != "lib" && name != "main");
        assert!(modules.len() <= TOP_MODULES_MAX, "{} has more than {TOP_MODULES_MAX} modules; group some: {modules:?}", folder.display());
    }
}

#[test]
fn files_of_erasure_are_in_its_folders() {
    for folder in grouped_folders() {
        for file in rust_files(&folder).unwrap() {
            let name = file.file_name().unwrap().to_str().unwrap();
            if !["eras", "purge", "scrub"].iter().any(|word| name.contains(word)) {
                continue;
            }

            // The health model has a rule about erasures.
            let path = file.strip_prefix(&folder).unwrap().with_extension("");
            let is_in_place = path.iter().any(|part| part == "erasure") || path.starts_with("health/model");
            assert!(is_in_place, "{} belongs in an `erasure` folder", file.display());
        }
    }
}
