//! The stored state and the journal.

use crate::harness::*;

fn sample() -> Tree {
    let mut tree = Tree::new();
    let session = open_session(&mut tree, 1000);
    write_all(&mut tree, [create("/a"), create("/a b"), create("/a/b"), set("/a/b", "x")]);
    apply(&mut tree, in_session(session, 0, 0, create_ephemeral("/e")));
    tree
}

#[test]
fn loader_rejects_any_missing_or_truncated_entry() {
    let entries: Vec<_> = sample().image().collect();
    assert!(load(entries.clone()).is_ok() && load([]).is_err());
    for index in 0..entries.len() {
        let mut damaged = entries.clone();
        let (key, value) = damaged.remove(index);
        assert!(load(damaged.clone()).is_err(), "without {key:?}");
        damaged.insert(index, (key.clone(), value.slice(..value.len() - 1)));
        assert!(load(damaged).is_err(), "truncated {key:?}");
    }
}

#[test]
fn loader_names_the_fault_and_leaves_the_tree_unchanged() {
    let entries: Vec<_> = sample().image().collect();
    let cases = [
        (&b"\x02\0y\0z"[..], "its parent does not exist"),
        (b"\x02\0..", "the path is invalid"),
        (b"\x02\0a/c", "the path is invalid"),
        (b"\x02\0e\0child", "its parent is ephemeral"),
        (b"\x03", "the key is unknown"),
    ];
    for (key, reason) in cases {
        let (mut tree, mut damaged) = (sample(), entries.clone());
        damaged.push((key.into(), entries[entries.len() - 1].1.clone()));
        damaged.sort();
        let error = tree.load(&mut damaged.into_iter()).unwrap_err().what;
        assert!(error.contains(reason), "{error}");
        assert_eq!(tree.digest(), sample().digest());
    }
    assert!(load([(entries[0].0.clone(), Bytes::from_static(&[2]))]).unwrap_err().contains("format version is 2"));
}

#[test]
fn set_reports_only_the_node_and_the_header() {
    let mut tree = sample();
    tree.changes();
    write_all(&mut tree, [set("/a/b", "y"), set("/a/b", "z")]);
    assert_eq!(tree.changes().into_iter().map(|change| change.key).collect::<Vec<_>>(), ["\0", "\x02\0a\0b"]);
    assert_eq!(tree.changes(), []);
}

#[test]
fn journal_positions_end_with_an_overrun_or_a_snapshot() {
    let mut tree = sample();
    let first = tree.journal_end();
    write_all(&mut tree, [set("/a", "")]);
    assert_eq!(tree.journal_since(first).unwrap().map(|(position, _)| position).collect::<Vec<_>>(), [tree.journal_end()]);
    multi(&mut tree, vec![set("/a", ""); 70_000]);
    let last = tree.journal_end();
    assert!(tree.journal_since(first).is_none() && tree.journal_since(last).is_some());
    tree.load(&mut sample().image()).unwrap();
    assert!(tree.journal_since(last).is_none());
}

#[test]
fn deep_tree_needs_no_deep_stack() {
    let work = || {
        let mut tree = Tree::new();
        write_all(&mut tree, (1..=1500).map(|depth| create(&"/d".repeat(depth))));
        assert_eq!(load(tree.image()).unwrap().digest(), tree.digest());
    };
    std::thread::Builder::new().stack_size(64 << 10).spawn(work).unwrap().join().unwrap();
}

/// Prints the memory that the nodes take.
#[test]
#[ignore = "a measurement"]
#[cfg(target_os = "linux")]
fn million_nodes() {
    let resident_kib = || -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        status.split("VmRSS:").nth(1).and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap()
    };
    let (mut tree, start_kib, data) = (Tree::new(), resident_kib(), "x".repeat(100));
    for parent in 0..1000 {
        write_all(&mut tree, [create(&format!("/parent-{parent}"))]);
        let paths = (0..1000).map(|child| format!("/parent-{parent}/child-{child:04}"));
        write_all(&mut tree, paths.flat_map(|path| [create(&path), set(&path, &data)]));
        tree.changes();
    }
    assert_eq!(tree.statistics().node_count, 1_001_004);
    println!("{} MiB for a million nodes of 100 bytes", (resident_kib() - start_kib) >> 10);
}

#[test]
fn digest_is_stable_and_independent_of_flushes() {
    let mut tree = sample();
    let digest = tree.digest();
    tree.changes();
    assert_eq!((tree.digest(), load(tree.image()).unwrap().digest()), (digest, digest));
    assert_ne!(digest, Tree::new().digest());
    assert_eq!((tree.digest_version(), digest), (Some(1), 0xfcfa_ab55_4821_1383), "another value needs another digest version");
}
