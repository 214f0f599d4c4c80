//! Tests the layering in ARCHITECTURE.md: crate dependencies match its table, a protocol's name appears only in its own folder and in the
//! registry, and a crate's modules have no large dependency cycles.

mod command_line;
mod error_texts;
mod folders;
mod module_graph;
mod public_exports;
mod server;
mod simulator;

use crate::packages::{package_dir, package_dirs};
use crate::shell::{repository_root, rust_files};
use module_graph::ReExports;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Each crate's dependencies, according to the table.
fn documented_dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let text = std::fs::read_to_string(repository_root().join("ARCHITECTURE.md")).unwrap();
    let rows = text.lines().filter(|line| line.starts_with("| `concur"));
    let crate_name = |short: &str| if short == "concur" { short.to_owned() } else { format!("concur-{short}") };
    rows.map(|row| {
        let mut cells = row.trim_matches('|').split('|').map(str::trim);
        let name = cells.next().unwrap().trim_matches('`').to_owned();
        (name, cells.next().unwrap().split_whitespace().filter(|word| *word != "–").map(crate_name).collect())
    })
    .collect()
}

/// The directories of the packages that the table lists.
fn packages() -> Vec<PathBuf> {
    let root = repository_root();
    let is_listed = |dir: &PathBuf| dir.starts_with(root.join("crates")) || dir.starts_with(root.join("examples"));
    package_dirs(&root).unwrap().into_values().filter(is_listed).collect()
}

/// The normal dependencies of each package.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let read = |dir: PathBuf| {
        let manifest: toml::Table = std::fs::read_to_string(dir.join("Cargo.toml")).unwrap().parse().unwrap();
        let targets = manifest.get("target").and_then(toml::Value::as_table).into_iter().flat_map(|targets| targets.values());
        let tables = targets.map(|target| target.get("dependencies")).chain([manifest.get("dependencies")]);
        let names = tables.filter_map(|table| table?.as_table()).flat_map(|table| table.keys().cloned());
        (manifest["package"]["name"].as_str().unwrap().to_owned(), names.collect())
    };
    packages().into_iter().map(read).collect()
}

#[test]
fn crate_dependencies_match_the_architecture_table() {
    let mut edges = dependencies();
    edges.values_mut().for_each(|names| names.retain(|name| name.starts_with("concur")));
    assert_eq!(edges, documented_dependencies(), "left: the manifests; right: the table in ARCHITECTURE.md");
}

/// The largest allowed dependency cycle: a parent module and its closest children.
const CYCLE_MODULES_MAX: usize = 3;

#[test]
fn modules_have_no_large_dependency_cycles() {
    let mut cycle_reports = Vec::new();
    for dir in packages().into_iter().chain(["tools/bench-suites", "tools/fuzz"].map(|dir| repository_root().join(dir))) {
        // A library's re-exports form its API. A program has no API, so there they only hide dependencies.
        let re_exports = if dir.ends_with("concur-cli") { ReExports::Counted } else { ReExports::Skipped };
        let graph = module_graph::dependency_graph(&dir.join("src"), re_exports);
        assert!(!graph.is_empty(), "{} has no modules", dir.display());
        let large_cycles = module_graph::find_cycles(&graph).into_iter().filter(|cycle| cycle.len() > CYCLE_MODULES_MAX);
        cycle_reports.extend(large_cycles.map(|cycle| format!("{}: {cycle:?}", dir.display())));
    }
    assert!(cycle_reports.is_empty(), "modules have a dependency cycle:\n{}", cycle_reports.join("\n"));
}

#[test]
fn cycle_is_detected() {
    let uses =
        |name: &str, dependencies: &[&str]| (name.to_owned(), dependencies.iter().map(|&dependencies| dependencies.to_owned()).collect());
    let uses = BTreeMap::from([uses("a", &["b"]), uses("b", &["c"]), uses("c", &["a", "d"]), uses("d", &[])]);
    let cycle = ["a", "b", "c"].map(str::to_owned);
    assert_eq!(module_graph::find_cycles(&uses), [BTreeSet::from(cycle)]);
}

#[test]
fn cycle_through_a_re_export_of_the_crate_root_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let src = dir.path().join("src");
    let code = "pub use a::A; pub use b::B; mod a { pub struct A; } mod b { use crate::A; pub struct B(A); }";
    std::fs::create_dir_all(&src).and_then(|()| std::fs::write(src.join("lib.rs"), code)).unwrap();
    let cycles = |re_exports| module_graph::find_cycles(&module_graph::dependency_graph(&src, re_exports));
    assert!(cycles(ReExports::Skipped).is_empty());
    assert_eq!(cycles(ReExports::Counted), [BTreeSet::from(["", "b"].map(str::to_owned))]);
}

#[test]
fn deterministic_crates_have_no_network_dependencies() {
    let (network_crates, dependencies) = (["tokio", "hyper", "tonic"], dependencies());
    let libraries = ["base", "network", "decision", "execution", "kv", "tree", "zookeeper", "store", "replica", "simulator"];
    for name in libraries.into_iter().chain(["example-textbook", "example-viewstamped"]) {
        let is_network_crate = |dependency: &String| network_crates.iter().any(|prefix| dependency.starts_with(prefix));
        assert!(
            !dependencies[&format!("concur-{name}")].iter().any(is_network_crate),
            "concur-{name} must not depend on networking crates"
        );
    }
}

#[test]
fn each_crate_has_at_most_one_integration_binary() {
    for dir in packages() {
        let entries = std::fs::read_dir(dir.join("tests")).into_iter().flatten().map(|entry| entry.unwrap().path());
        let binaries: Vec<_> = entries.filter(|path| path.extension() == Some("rs".as_ref()) || path.join("main.rs").exists()).collect();
        assert!(binaries.len() <= 1, "each of these is linked and run separately; make them modules of one: {binaries:?}");
    }
}

/// A file's code, without comments and unit tests.
fn code_without_comments(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap();
    let text = text.split("#[cfg(test)]").next().unwrap_or_default();
    text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

#[test]
fn protocol_is_referenced_only_in_its_folder_and_the_registry() {
    let decision_src = package_dir("concur-decision").unwrap().join("src");
    // Shared code also has a folder, but is not a protocol.
    let is_protocol = |p: &PathBuf| std::fs::read_to_string(p.join("mod.rs")).is_ok_and(|text| text.contains("const TRAITS: Traits"));
    let folders = std::fs::read_dir(&decision_src).unwrap().map(|e| e.unwrap().path()).filter(is_protocol);
    let names: Vec<String> = folders.map(|p| p.file_name().unwrap().to_str().unwrap().to_owned()).collect();
    assert!(names.len() >= 2, "{names:?}");
    let rigs = ["tools/bench-suites", "tools/simulations"].map(|dir| repository_root().join(dir));
    let files = packages().into_iter().chain(rigs).flat_map(|dir| rust_files(&dir.join("src")).unwrap());
    let is_word_char = |c: char| c.is_alphanumeric() || c == '_';
    for file in files {
        let own_folder = file.strip_prefix(&decision_src).ok().and_then(|p| p.components().next()).map(|c| c.as_os_str().to_owned());
        let is_generated = file.components().any(|c| c.as_os_str() == "generated");
        // Like an inline test module, a file of unit tests may name protocols.
        let is_test = file.ends_with("tests.rs") || file.parent().is_some_and(|folder| folder.ends_with("tests"));
        // The list of the first release's strategies never changes, so a new protocol does not affect it.
        if is_generated || is_test || file == decision_src.join("lib.rs") || file.ends_with("concur-peers/src/first_strategies.rs") {
            continue;
        }
        // Skip all-caps words, which belong to etcd's fixed texts, and capitalised words in string literals, which are titles.
        let names_protocol = |w: &&str, text: bool| {
            let mut chars = w.chars();
            let is_capitalised = chars.next().is_some_and(char::is_uppercase);
            names.contains(&w.to_lowercase()) && chars.any(|c| c.is_lowercase()) && !(text && is_capitalised)
        };
        let code = code_without_comments(&file);
        let parts = code.split('"').enumerate();
        for word in parts.flat_map(|(index, part)| part.split(|c| !is_word_char(c)).filter(move |w| names_protocol(w, index % 2 == 1))) {
            let in_own_folder = own_folder.as_ref().is_some_and(|folder| *folder == *word.to_lowercase());
            assert!(in_own_folder, "{} names {word}: iterate the registry instead", file.display());
        }
    }
}
