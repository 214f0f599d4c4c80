//! Tests that the fault simulator is independent of the key-value store, so that it can run other kinds of state machine.

use crate::shell::{repository_root, rust_files};
use std::collections::BTreeSet;

/// The simulator's folders that may reference `concur_kv`: the store's kind, and the load simulator, which runs only the store.
const STORE_FOLDERS: [&str; 2] = ["load", "store"];

#[test]
fn only_the_store_folders_of_the_simulator_reference_concur_kv() {
    let src = repository_root().join("crates/tooling/concur-simulator/src");
    let mut folders = BTreeSet::new();
    for file in rust_files(&src).unwrap() {
        if std::fs::read_to_string(&file).unwrap().contains("concur_kv") {
            let folder = file.strip_prefix(&src).unwrap().iter().next().unwrap();
            folders.insert(folder.to_string_lossy().into_owned());
        }
    }
    assert_eq!(folders, BTreeSet::from(STORE_FOLDERS.map(str::to_owned)), "reach the store through `Kind`, or move the code to `store/`");
}
