//! Small requests that name much work.

use crate::harness::*;
use concur_base::{ApplyStep, ReplyNeeds};

fn long_identities() -> Vec<Identity> {
    (0..30).map(|user| Identity::digest(&format!("{user:04000}:secret"))).collect()
}

/// Creates and deletes a node whose ACL expands to almost 1 MiB.
fn churn(count: usize) -> Vec<Write> {
    let acl: Vec<_> = (24..32).map(|permissions| entry("auth", "", Permissions(permissions))).collect();
    (0..count).flat_map(|_| [create_with("/a", NodeKind::Persistent, acl.clone()), delete("/a")]).collect()
}

fn addresses(count: usize) -> Vec<Acl> {
    (0..count).map(|index| entry("ip", &format!("10.0.{}.{}", index / 256, index % 256), Permissions::ALL)).collect()
}

#[test]
fn oversized_operations_are_not_admitted() {
    let (mut tree, identities) = (Tree::new(), long_identities());
    let session = open_session(&mut tree, 1000);
    let check = |writes| tree.check_limits(&Operation::Multi(writes), &identities, Some(session));
    let set_acl = |count| vec![Write::SetAcl { path: "/".into(), acl: addresses(count), version: -1 }];
    assert_eq!([check(churn(16)), check(set_acl(4096))], [Ok(()); 2]);
    assert_eq!([check(churn(18)), check(set_acl(4097))], [Err(TreeError::InvalidAcl); 2]);
    assert_eq!(check(vec![create_with("", NodeKind::Ephemeral, Vec::new()); 250_001]), Err(TreeError::QuotaExceeded));
}

#[test]
fn logged_oversized_multi_is_applied_in_slices() {
    let command = Command::Native { identities: long_identities(), operation: Operation::Multi(churn(50)) };
    let (mut sliced, mut direct, mut step_count) = (Tree::new(), Tree::new(), 1);
    let mut step = sliced.begin_apply(&command.to_bytes(), &ApplyContext { time_ms: TIME_MS }, ReplyNeeds::new(true, None));
    while step == ApplyStep::Pending {
        assert!(sliced.is_applying());
        (step, step_count) = (sliced.continue_apply(), step_count + 1);
    }
    assert!(step_count > 5);
    assert_eq!(step, ApplyStep::done(direct.execute(command, TIME_MS).to_bytes()));
    assert_eq!((sliced.digest(), sliced.zxid()), (direct.digest(), Zxid(1)));
}

#[test]
fn unexpanded_acl_governs_the_later_writes_of_its_multi() {
    let create = create_with("/a", NodeKind::Persistent, vec![entry("auth", "", Permissions::WRITE)]);
    let operation = Operation::Multi(vec![create, set("/a", "1"), Write::Check { path: "/a".into(), version: 1 }]);
    let outcome = apply(&mut Tree::new(), Command::Native { identities: vec![Identity::digest("a:b")], operation });
    assert_eq!(outcome, Outcome::MultiFailed { index: 2, error: TreeError::NoAuth });
}

#[test]
fn multi_read_counts_its_acl_checks() {
    let mut tree = Tree::new();
    write_all(&mut tree, [create_with("/a", NodeKind::Persistent, addresses(4096))]);
    let read = |count| error_of(tree.read(&Read::Multi(vec![Read::Exists { path: "/a".into() }; count]), &[], None));
    assert_eq!([read(10), read(10_000)], [None, Some(TreeError::ReplyTooLarge)]);
}

#[test]
fn quota_limits_the_number_of_nodes() {
    let mut tree = tree_with(Settings { quota_bytes: 64 * 70_000, ..Settings::default() });
    let creates = Operation::Multi(vec![create("/a"); 70_000 - tree.statistics().node_count as usize]);
    assert_eq!(tree.check_limits(&creates, &[], None), Ok(()));
    write_all(&mut tree, [create("/b")]);
    assert_eq!(tree.check_limits(&creates, &[], None), Err(TreeError::QuotaExceeded));
}

#[test]
fn size_scan_resumes_after_any_path_even_a_deleted_one() {
    let mut tree = tree_with(Settings::default());
    write_all(&mut tree, ["/a", "/a/b", "/a/b/c", "/a/d", "/a-e"].map(create));
    for root in ["/", "/a"] {
        let sizes = Vec::from_iter(tree.node_sizes(root, None));
        for (index, (path, _)) in sizes.iter().enumerate() {
            assert_eq!(Vec::from_iter(tree.node_sizes(root, Some(path))), sizes[index + 1..]);
        }
    }

    write_all(&mut tree, ["/a/b/c", "/a/b"].map(delete));
    assert_eq!(Vec::from_iter(tree.node_sizes("/a", Some("/a/b/c")).map(|(path, _)| path)), ["/a/d"]);
}
