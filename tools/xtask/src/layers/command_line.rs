//! Tests that the command line leaves every remote call to `concur-client`. Only the demo, which plays an etcd client, makes its own.

use super::code_without_comments;
use crate::shell::{repository_root, rust_files};
use std::collections::BTreeSet;

/// The names of the generated gRPC clients, such as `KvClient`.
fn generated_clients() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for file in rust_files(&repository_root().join("crates/concur-proto/src/generated")).unwrap() {
        for line in std::fs::read_to_string(file).unwrap().lines() {
            let generic_struct = line.trim().strip_prefix("pub struct ").and_then(|rest| rest.strip_suffix("<T> {"));
            if let Some(name) = generic_struct.filter(|name| name.ends_with("Client")) {
                names.insert(name.to_owned());
            }
        }
    }
    names
}

#[test]
fn only_the_demo_of_the_command_line_uses_generated_grpc_clients() {
    let clients = generated_clients();
    assert!(clients.contains("KvClient") && clients.contains("AdminClient"), "the generated code has changed its form: {clients:?}");

    let src = repository_root().join("crates/concur-cli/src");
    for file in rust_files(&src).unwrap() {
        if file.starts_with(src.join("demo")) {
            continue;
        }
        let code = code_without_comments(&file);
        for word in code.split(|c: char| !c.is_alphanumeric() && c != '_') {
            assert!(!clients.contains(word), "{} uses {word}: add the operation to `concur_client::admin`", file.display());
        }
    }
}
