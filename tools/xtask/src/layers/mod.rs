//! The layers of ARCHITECTURE.md hold: the edges between crates are those of its table, and a protocol's name stands in its own
//! folder and in the registry's list only. Inside a crate, modules point one way.

mod modules;

use crate::shell::{root, rust_files};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// What each crate uses, as the table says.
fn table() -> BTreeMap<String, BTreeSet<String>> {
    let text = std::fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let rows = text.lines().filter(|line| line.starts_with("| `concur"));
    let full = |short: &str| if short == "concur" { short.to_owned() } else { format!("concur-{short}") };
    rows.map(|row| {
        let mut cells = row.trim_matches('|').split('|').map(str::trim);
        let name = cells.next().unwrap().trim_matches('`').to_owned();
        (name, cells.next().unwrap().split_whitespace().filter(|word| *word != "–").map(full).collect())
    })
    .collect()
}

/// The directories of the packages that the table lists.
fn packages() -> Vec<PathBuf> {
    let entries = ["crates", "examples"].into_iter().flat_map(|dir| std::fs::read_dir(root().join(dir)).unwrap());
    entries.map(|entry| entry.unwrap().path()).filter(|dir| dir.join("Cargo.toml").exists()).collect()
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
fn crates_use_what_the_table_says() {
    let mut edges = dependencies();
    edges.values_mut().for_each(|names| names.retain(|name| name.starts_with("concur")));
    assert_eq!(edges, table(), "left: the manifests; right: the table in ARCHITECTURE.md");
}

/// So many modules may use one another in a circle: a parent and its closest children.
const CIRCLE_MAX: usize = 3;

#[test]
fn modules_of_a_crate_point_one_way() {
    let mut found = Vec::new();
    for dir in packages().into_iter().chain([root().join("tools/fuzz")]) {
        let uses = modules::uses(&dir.join("src"));
        assert!(!uses.is_empty(), "{} has no modules", dir.display());
        let large = modules::circles(&uses).into_iter().filter(|circle| circle.len() > CIRCLE_MAX);
        found.extend(large.map(|circle| format!("{}: {circle:?}", dir.display())));
    }
    assert!(found.is_empty(), "modules import one another in a circle:\n{}", found.join("\n"));
}

#[test]
fn a_circle_is_seen() {
    let uses = |name: &str, of: &[&str]| (name.to_owned(), of.iter().map(|&of| of.to_owned()).collect());
    let uses = BTreeMap::from([uses("a", &["b"]), uses("b", &["c"]), uses("c", &["a", "d"]), uses("d", &[])]);
    let circle = ["a", "b", "c"].map(str::to_owned);
    assert_eq!(modules::circles(&uses), [BTreeSet::from(circle)]);
}

#[test]
fn only_the_server_and_the_client_know_sockets() {
    let (heavy, dependencies) = (["tokio", "hyper", "tonic"], dependencies());
    for name in ["core", "network", "decision", "execution", "kv", "store", "replica", "sim", "example-viewstamped"] {
        let is_heavy = |dependency: &String| heavy.iter().any(|prefix| dependency.starts_with(prefix));
        assert!(!dependencies[&format!("concur-{name}")].iter().any(is_heavy), "concur-{name} must not know sockets");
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

/// The code of a file: without comments, and without its unit tests.
fn code(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap();
    let text = text.split("#[cfg(test)]").next().unwrap_or_default();
    text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

#[test]
fn a_protocol_is_named_in_its_folder_and_in_the_registry_only() {
    let decision = root().join("crates/concur-decision/src");
    // What several protocols share stands in a folder too, and is none.
    let is_protocol = |p: &PathBuf| std::fs::read_to_string(p.join("mod.rs")).is_ok_and(|text| text.contains("const TRAITS: Traits"));
    let folders = std::fs::read_dir(&decision).unwrap().map(|e| e.unwrap().path()).filter(is_protocol);
    let names: Vec<String> = folders.map(|p| p.file_name().unwrap().to_str().unwrap().to_owned()).collect();
    assert!(names.len() >= 2, "{names:?}");
    let files = packages().into_iter().flat_map(|dir| rust_files(&dir.join("src")).unwrap());
    let word = |c: char| c.is_alphanumeric() || c == '_';
    for file in files {
        let own_folder = file.strip_prefix(&decision).ok().and_then(|p| p.components().next()).map(|c| c.as_os_str().to_owned());
        let generated = file.components().any(|c| c.as_os_str() == "generated");
        if generated || file == decision.join("lib.rs") {
            continue;
        }
        // A word in capitals is part of a text that etcd's API prescribes; one that begins with one, in a text, is part of a title.
        let named = |w: &&str, text: bool| {
            let mut letters = w.chars();
            let capital = letters.next().is_some_and(char::is_uppercase);
            names.contains(&w.to_lowercase()) && letters.any(|c| c.is_lowercase()) && !(text && capital)
        };
        let code = code(&file);
        let parts = code.split('"').enumerate();
        for found in parts.flat_map(|(at, part)| part.split(|c| !word(c)).filter(move |w| named(w, at % 2 == 1))) {
            let at_home = own_folder.as_ref().is_some_and(|folder| *folder == *found.to_lowercase());
            assert!(at_home, "{} names {found}: iterate the registry instead", file.display());
        }
    }
}
