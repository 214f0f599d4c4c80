//! Imports of files that ZooKeeper 3.9.5 wrote under pipelined writes; see `../fixtures/README.md`.

use bytes::Bytes;
use concur_base::StateMachine;
use concur_tree::{CONFIG_PATH, Identity, ImportedNode, NodeKind, Outcome, Read, SessionId, Tree, TreeBuilder, Zxid};
use concur_zookeeper::import::{DigestCheck, Import, ImportError, ImportedTree};
use std::path::PathBuf;

fn fixture(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/plain").join(name)
}

fn files(prefix: &str) -> Vec<(Zxid, Bytes)> {
    let paths = std::fs::read_dir(fixture("version-2")).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| {
        let zxid = u64::from_str_radix(path.file_name()?.to_str()?.strip_prefix(prefix)?, 16).ok()?;
        Some((Zxid(zxid), std::fs::read(path).unwrap().into()))
    };
    let mut files: Vec<_> = paths.filter_map(read).collect();
    files.sort();
    files
}

fn import(snapshot: Option<&(Zxid, Bytes)>, logs: &[(Zxid, Bytes)]) -> Result<ImportedTree, ImportError> {
    let mut import = snapshot.map_or(Ok(Import::without_snapshot()), |(zxid, contents)| Import::from_snapshot(*zxid, contents))?;
    let first = import.first_needed_log(&logs.iter().map(|log| log.0).collect::<Vec<_>>());
    logs[first..].iter().try_for_each(|log| import.replay_log(&log.1))?;
    import.finish()
}

/// Prints a subtree as the workload's Java client does.
fn dump(tree: &Tree, path: &str) -> String {
    let read = |read| tree.read(&read, &[Identity::superuser()], None);
    let Outcome::Data { data, stat } = read(Read::GetData { path: path.into() }) else { panic!("{path}") };
    let Outcome::Children { names, .. } = read(Read::GetChildren { path: path.into() }) else { panic!("{path}") };
    let data = data.map_or("null".into(), |data| data.iter().fold("x".to_owned(), |text, byte| format!("{text}{byte:02x}")));
    let acl: Vec<_> =
        tree.acl(path).unwrap().iter().map(|it| format!("{}:{}:{}", it.identity.scheme, it.identity.id, it.permissions.0)).collect();
    let times = format!("{},{},{},{}", stat.czxid.0, stat.mzxid.0, stat.ctime_ms, stat.mtime_ms);
    let versions = format!("{},{},{}", stat.version, stat.cversion, stat.aversion);
    let rest = format!("{},{},{},{}", stat.ephemeral_owner, stat.data_length, stat.child_count, stat.pzxid.0);
    let children = names.iter().map(|name| format!("{}/{name}", path.trim_end_matches('/'))).filter(|child| child != CONFIG_PATH);
    children.fold(format!("{path} {data} {} {times},{versions},{rest}\n", acl.join(",")), |text, child| text + &dump(tree, &child))
}

#[test]
fn every_snapshot_leads_to_the_nodes_that_a_client_saw() {
    let (expected, snapshots, logs) = (std::fs::read_to_string(fixture("nodes.txt")).unwrap(), files("snapshot."), files("log."));
    let digest = import(None, &logs).unwrap().tree.digest();
    for snapshot in snapshots.iter().map(Some).chain([None]) {
        let imported = import(snapshot, &logs).unwrap();
        assert_eq!((dump(&imported.tree, "/"), imported.digest, imported.tree.digest()), (expected.clone(), DigestCheck::Matches, digest));
    }
}

/// A snapshot under an earlier name is as fuzzy as possible: it already has every transaction in between.
#[test]
fn replay_tolerates_changes_that_the_snapshot_already_has() {
    let (logs, (zxid, contents)) = (files("log."), files("snapshot.").pop().unwrap());
    let expected = import(None, &logs).unwrap().tree.digest();
    for start in (0..zxid.0).step_by(7) {
        assert_eq!(import(Some(&(Zxid(start), contents.clone())), &logs).unwrap().tree.digest(), expected, "from {start}");
    }
}

#[test]
fn kinds_are_kept_and_ephemeral_nodes_last_one_timeout() {
    let mut tree = import(files("snapshot.").last(), &files("log.")).unwrap().tree;
    let list = Read::List { path: "/app".into(), after: String::new(), limit: 9, includes_hidden: false };
    let Outcome::Page { entries, .. } = tree.read(&list, &[], None) else { panic!() };
    let expected =
        [NodeKind::Persistent, NodeKind::Container, NodeKind::Ephemeral, NodeKind::Persistent, NodeKind::Ttl { ttl_ms: 3_600_000 }];
    assert_eq!(entries.iter().map(|entry| entry.kind).collect::<Vec<_>>(), expected);
    tree.elapse(40_000);
    assert!(tree.stat("/app/owner").is_some());
    tree.elapse(500);
    assert_eq!(tree.stat("/app/owner"), None);
}

#[test]
fn missing_log_is_refused() {
    let (snapshots, logs) = (files("snapshot."), files("log."));
    assert!(matches!(import(snapshots.first(), &[logs[0].clone(), logs[2].clone()]), Err(ImportError::Gap { .. })));
    assert!(matches!(import(None, &logs[1..]), Err(ImportError::Gap { previous: 0, .. })));
    assert!(matches!(import(snapshots.last(), &[]), Err(ImportError::LogTooShort { .. })));
}

#[test]
fn snapshot_of_other_data_fails_the_digest() {
    let (logs, (_, empty_snapshot)) = (files("log."), files("snapshot.").remove(0));
    let last_zxid = import(None, &logs).unwrap().tree.zxid();
    assert_eq!(import(Some(&(Zxid(last_zxid.0 - 1), empty_snapshot)), &logs).unwrap().digest, DigestCheck::Differs);
}

#[test]
fn damaged_or_truncated_file_is_refused() {
    let (snapshot, log) = (files("snapshot.").pop().unwrap(), files("log.").pop().unwrap());
    let import_with = |last_log: Bytes| import(Some(&snapshot), &[files("log.").remove(1), (log.0, last_log)]);
    assert!(import_with(log.1.clone()).is_ok());
    let flip = |contents: &Bytes, position: usize| -> Bytes {
        let mut damaged = contents.to_vec();
        damaged[position] ^= 0x10;
        damaged.into()
    };
    for position in (0..snapshot.1.len()).step_by(41) {
        assert!(Import::from_snapshot(snapshot.0, &flip(&snapshot.1, position)).is_err(), "byte {position}");
        assert!(Import::from_snapshot(snapshot.0, &snapshot.1.slice(..position)).is_err(), "length {position}");
    }
    let end = log.1.iter().rposition(|&byte| byte != 0).unwrap();
    for position in (16..log.1.len()).step_by(211) {
        assert!(import_with(flip(&log.1, position)).is_err(), "byte {position}");
    }
    let first_length_offset = 24;
    assert!(matches!(import_with(flip(&log.1, first_length_offset)), Err(ImportError::Damaged { .. })));
    for torn in [log.1.slice(..end - 5), [&log.1[..end - 5], &[0; 100]].concat().into()] {
        assert!(matches!(import_with(torn), Err(ImportError::TornTail { .. })));
    }
}

#[test]
fn exported_snapshot_imports_as_the_same_tree() {
    let (tree, mut contents) = (import(None, &files("log.")).unwrap().tree, Vec::new());
    concur_zookeeper::export::write_snapshot(&tree, &mut contents).unwrap();
    assert!(import(Some(&(tree.zxid(), contents.into())), &[]).unwrap().tree.image().eq(tree.image()));
}

#[test]
fn export_names_the_property_for_a_large_session() {
    let empty = Tree::new();
    let (_, root) = empty.export_nodes().next().unwrap();
    for (count, expected) in [(9, &[][..]), (11, &["-Dzookeeper.closeSessionTxn.enabled=false"])] {
        let mut builder = TreeBuilder::new(Zxid(1));
        builder.add_session(SessionId(1), 1000);
        empty.export_nodes().try_for_each(|(path, node)| builder.add_node(&path, node)).unwrap();
        for index in 0..count {
            let node = ImportedNode { kind: NodeKind::Ephemeral, owner: SessionId(1), ..root };
            builder.add_node(&format!("/{index}{}", "x".repeat(100_000)), node).unwrap();
        }
        assert_eq!(concur_zookeeper::export::required_properties(&builder.finish()), expected);
    }
}
