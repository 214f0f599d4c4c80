//! Checks that each crate of the server has none of the dependencies that ARCHITECTURE.md forbids.

use super::{code_without_comments, dependencies};
use crate::packages::package_dir;
use crate::shell::rust_files;
use std::collections::BTreeSet;

/// A crate; the crates that it must not depend on, even indirectly; and the paths that its code must not reference.
type Boundary = (&'static str, &'static [&'static str], &'static [&'static str]);

/// The messages of the client protocols, which share `concur-proto` with those of the peer links.
const ETCD_MESSAGES: &str = "etcdserverpb mvccpb authpb leasepb v3lockpb v3electionpb";
const NATIVE_MESSAGES: &str = "concur::v1";
/// The types that bind addresses.
const LISTENERS: &str = "Listeners TcpListener UnixListener ServerTls";
/// The libraries that read and write backups and etcd's files.
const BACKUP_FORMATS: &str = "concur_bolt flate2 sha2 tar";
/// The types by which access rules tell callers and calls apart.
const ACCESS_RULES: &str = "OperatorRole AdminScope Protection Caller";

const BOUNDARIES: [Boundary; 10] = [
    ("concur", &[], &[LISTENERS, BACKUP_FORMATS]),
    ("concur-server", &["concur"], &["concur_backup concur_store concur_replica", BACKUP_FORMATS]),
    (
        "concur-backup",
        &["concur", "concur-kv-grpc", "concur-etcd-api", "concur-native-api", "concur-tree-service"],
        &["concur_http tonic hyper"],
    ),
    ("concur-node", &["concur-kv", "concur-bolt"], &[ETCD_MESSAGES, NATIVE_MESSAGES]),
    // It depends on concur-base only through concur-tls, for the forms of addresses.
    ("concur-http", &["concur-proto", "concur-bolt"], &["concur_base"]),
    ("concur-kv-service", &["concur-bolt"], &["concur_proto concur_http tonic prost hyper"]),
    ("concur-access", &["concur-kv-grpc", "concur-bolt"], &["concur_proto tonic prost hyper"]),
    ("concur-kv-grpc", &["concur-etcd-api", "concur-native-api"], &[ETCD_MESSAGES, NATIVE_MESSAGES, ACCESS_RULES]),
    ("concur-etcd-api", &["concur-native-api"], &[NATIVE_MESSAGES]),
    ("concur-native-api", &["concur-etcd-api", "concur-bolt"], &[ETCD_MESSAGES]),
];

#[test]
fn server_crates_have_no_forbidden_dependencies() {
    let dependencies = dependencies();
    for (name, forbidden, _) in BOUNDARIES {
        let (mut reachable, mut pending) = (BTreeSet::new(), Vec::from_iter(&dependencies[name]));
        while let Some(dependency) = pending.pop() {
            if reachable.insert(dependency.as_str()) {
                pending.extend(dependencies.get(dependency).into_iter().flatten());
            }
        }
        for forbidden in forbidden {
            assert!(dependencies.contains_key(*forbidden), "there is no crate {forbidden}");
            assert!(!reachable.contains(forbidden), "{name} must not depend on {forbidden}");
        }
    }
}

#[test]
fn server_crates_do_not_reference_other_apis() {
    for (name, _, paths) in BOUNDARIES {
        for file in rust_files(&package_dir(name).unwrap().join("src")).unwrap() {
            let code = code_without_comments(&file);
            for path in paths.iter().flat_map(|paths| paths.split(' ')) {
                assert!(
                    !code.contains(&format!("{path}::")) && !code.contains(&format!("{path} as ")),
                    "{} must not reference {path}",
                    file.display()
                );
            }
        }
    }
}
