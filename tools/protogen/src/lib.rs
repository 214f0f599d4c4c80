//! Internal: checks that `concur-proto`'s checked-in code and descriptors match its `.proto` files.
//!
//! `cargo xtask ci` runs these tests, and `cargo xtask bless` regenerates the files.
#![cfg(test)]

mod cold_methods;

use prost::Message;
use protox::prost_reflect::prost_types::FileDescriptorProto;
use protox::prost_reflect::prost_types::source_code_info::Location;
use std::path::{Path, PathBuf};
use std::{env, fs};

const PROTO_CRATE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/concur-proto");
const PROTOS: [&str; 14] = [
    "etcd/kv.proto",
    "etcd/auth.proto",
    "etcd/lease.proto",
    "etcd/rpc.proto",
    "etcd/lock.proto",
    "etcd/election.proto",
    "concur/concur.proto",
    "concur/txn.proto",
    "concur/batch.proto",
    "concur/history.proto",
    "concur/lock.proto",
    "concur/admin.proto",
    "concur/peer.proto",
    "grpc/health.proto",
];
/// The highest number that the Rust enum `audit_entry::Event` was released with.
const RELEASED_EVENT_NUMBER_MAX: i32 = 80;

// Field numbers in protobuf's own `descriptor.proto`.
const FILE_MESSAGES_FIELD: i32 = 4;
const MESSAGE_ENUMS_FIELD: i32 = 4;
const ENUM_VALUES_FIELD: i32 = 2;

fn generate(into: &Path) {
    let root = PathBuf::from(PROTO_CRATE).join("proto");
    let files = PROTOS.iter().map(|name| root.join(name));
    let mut set = protox::compile(files, [&root]).expect("the .proto files compile");
    let whole_set = set.clone();
    // Released programs may rely on these traits, which prost does not derive for a message with a list of messages.
    let keep_traits = |builder: tonic_prost_build::Builder, name: &str| builder.message_attribute(name, "#[derive(Eq, Hash)]");
    let builder = [".concur.peer.v1.Hello", ".concur.peer.v1.Frames"].into_iter().fold(tonic_prost_build::configure(), keep_traits);
    // A released trait may gain only methods that have defaults, and the administration service will grow.
    let is_admin = |name: &str| name == "concur/admin.proto";
    let mut admin_set = set.clone();
    admin_set.file.retain(|file| is_admin(file.name()));
    set.file.retain(|file| !is_admin(file.name()));
    let admin_messages = [".concur.admin.v1.ReplicaStatus", ".concur.admin.v1.Namespace", ".concur.admin.v1.GetNamespaceResponse"];
    let admin_builder = admin_messages.into_iter().fold(tonic_prost_build::configure().generate_default_stubs(true), keep_traits);
    admin_set.file.iter_mut().for_each(split_audit_events);
    let admin_builder = admin_builder.enum_attribute(".concur.admin.v1.AuditEntry.AnyEvent", "#[non_exhaustive]");
    admin_builder.bytes(".").out_dir(into).compile_fds(admin_set).expect("the compiled file generates");
    builder.bytes(".").out_dir(into).compile_fds(set.clone()).expect("the compiled files generate");

    // The transaction service grows too. It needs etcd's messages, whose second copy is discarded.
    let (scratch, name) = (tempfile::tempdir().expect("a temporary directory"), "concur.txn.v1.rs");
    let txn_builder = tonic_prost_build::configure().generate_default_stubs(true);
    txn_builder.bytes(".").out_dir(scratch.path()).compile_fds(set).expect("the compiled files generate");
    fs::copy(scratch.path().join(name), into.join(name)).expect("the generated file is copied");

    cold_methods::rewrite(&whole_set, into);
}

/// Released programs may match `audit_entry::Event` exhaustively, so it keeps its variants. The whole enum is named `AnyEvent` in Rust.
fn split_audit_events(file: &mut FileDescriptorProto) {
    let message_index = file.message_type.iter().position(|message| message.name() == "AuditEntry").expect("the message exists");
    let enums = &mut file.message_type[message_index].enum_type;
    let all_events = enums.iter_mut().find(|it| it.name() == "Event").expect("the enum exists");
    let mut released_events = all_events.clone();
    released_events.value.retain(|value| value.number() <= RELEASED_EVENT_NUMBER_MAX);
    all_events.name = Some("AnyEvent".into());

    // prost looks up a comment for every item, by the field numbers and indices that lead to its descriptor.
    let enum_path = vec![FILE_MESSAGES_FIELD, message_index as i32, MESSAGE_ENUMS_FIELD, enums.len() as i32];
    let locations = &mut file.source_code_info.as_mut().expect("the comments are kept").location;
    for value_index in 0..released_events.value.len() {
        let path = [&enum_path[..], &[ENUM_VALUES_FIELD, value_index as i32]].concat();
        locations.push(Location { path, ..Location::default() });
    }
    let comment = " The events up to feature level 6. Later ones read as `Unspecified`, so prefer `AnyEvent::try_from(entry.event)`.\n";
    locations.push(Location { path: enum_path, leading_comments: Some(comment.into()), ..Location::default() });
    enums.push(released_events);
}

/// The descriptors of what clients speak: without the peers' streams, and without the comments.
fn descriptors() -> Vec<u8> {
    let root = PathBuf::from(PROTO_CRATE).join("proto");
    let files = PROTOS.iter().filter(|name| **name != "concur/peer.proto").map(|name| root.join(name));
    let mut set = protox::compile(files, [&root]).expect("the .proto files compile");
    set.file.iter_mut().for_each(|file| file.source_code_info = None);
    set.encode_to_vec()
}

#[test]
fn checked_in_descriptors_are_what_the_protos_say() {
    let kept = PathBuf::from(PROTO_CRATE).join("src/descriptors.bin");
    let fresh = descriptors();
    if env::var_os("CONCUR_TEST_WRITE").is_some() {
        fs::write(&kept, &fresh).expect("the checked-in file is writable");
    }
    let old = fs::read(&kept).unwrap_or_default();
    assert!(old == fresh, "{} is stale: run `cargo xtask bless`", kept.display());
}

#[test]
fn checked_in_text_is_what_the_protos_say() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let fresh = directory.path();
    generate(fresh);
    let kept = PathBuf::from(PROTO_CRATE).join("src/generated");
    let write = env::var_os("CONCUR_TEST_WRITE").is_some();
    let mut names = Vec::new();
    for entry in fs::read_dir(fresh).expect("the generated files") {
        let name = entry.expect("a generated file").file_name();
        let text = fs::read_to_string(fresh.join(&name)).expect("generated text");
        if write {
            fs::write(kept.join(&name), &text).expect("the checked-in file is writable");
        }
        let old = fs::read_to_string(kept.join(&name)).unwrap_or_default();
        assert!(old == text, "{} is stale: run `cargo xtask bless`", name.display());
        names.push(name);
    }
    let strays = fs::read_dir(&kept).expect("checked-in files").count();
    assert_eq!(strays, names.len(), "src/generated holds a file that no .proto makes");
}
