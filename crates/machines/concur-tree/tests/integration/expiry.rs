//! Sessions, containers and TTL nodes.

use crate::harness::*;
use concur_base::DEADLINE_TOLERANCE_MS;
use concur_tree::TreeError::*;

#[test]
fn session_accepts_only_the_next_command_of_its_latest_connection() {
    let mut tree = Tree::new();
    let session = open_session(&mut tree, 1000);
    let steps = [
        (in_session(session, 0, 1, create_ephemeral("/gap")), Some(OutOfOrder)),
        (in_session(session, 0, 0, create_ephemeral("/e")), None),
        (in_session(session, 0, 0, create_ephemeral("/repeated")), Some(OutOfOrder)),
        (resume(session, "wrong"), Some(SessionExpired)),
        (in_session(session, 0, 1, create_ephemeral("/e/child")), Some(NoChildrenForEphemerals)),
        (resume(session, "hash"), None),
        (in_session(session, 0, 2, Operation::CloseSession), Some(SessionMoved)),
        (in_session(session, 1, 0, Operation::CloseSession), None),
        (in_session(session, 1, 1, create_ephemeral("/late")), Some(SessionExpired)),
    ];
    for (command, error) in steps {
        assert_eq!(error_of(apply(&mut tree, command.clone())), error, "{command:?}");
    }
    assert_eq!((tree.zxid(), tree.statistics()), (Zxid(4), Tree::new().statistics()));
}

#[test]
fn session_expires_exactly_at_its_renewed_deadline() {
    let mut tree = Tree::new();
    let session = open_session(&mut tree, 1000);
    apply(&mut tree, in_session(session, 0, 0, create_ephemeral("/e")));
    tree.elapse(900);
    tree.set_deadline_tolerance_ms(700);
    apply(&mut tree, Command::RenewSessions(vec![(session, Generation(0))]));
    tree.elapse(1699);
    let stale = Command::RenewSessions(vec![(session, Generation(5)), (SessionId(99), Generation(0))]);
    assert_eq!(apply(&mut tree, stale), Outcome::Renewed { rejected: vec![session, SessionId(99)] });
    assert_eq!((tree.stat("/e").unwrap().ephemeral_owner, tree.zxid()), (session.0, Zxid(2)));
    let position = tree.journal_end();
    tree.elapse(1);
    let events: Vec<_> = tree.journal_since(position).unwrap().map(|(_, entry)| (entry.zxid, &entry.event)).collect();
    assert!(matches!(events[..], [(Zxid(3), JournalEvent::SessionEnded { .. }), (Zxid(3), JournalEvent::Deleted { .. })]), "{events:?}");
    assert!(!tree.awaits_time());
}

#[test]
fn mass_expiry_is_spread_over_ticks() {
    let mut tree = Tree::new();
    (0..10_000).for_each(|_| _ = open_session(&mut tree, 0));
    let remaining = [DEADLINE_TOLERANCE_MS, 0, 0, 0, 0].map(|elapsed_ms| {
        tree.elapse(elapsed_ms);
        tree.statistics().session_count
    });
    assert!(remaining[0] > 5000 && remaining[4] == 0, "{remaining:?}");
}

#[test]
fn sweep_deletes_emptied_containers_one_level_at_a_time() {
    let mut tree = tree_with(Settings { container_interval_ms: 100, ..Settings::default() });
    write_all(&mut tree, ["/unused", "/a", "/a/b"].map(|path| create_kind(path, NodeKind::Container)));
    assert!(!tree.awaits_time());
    write_all(&mut tree, [create("/a/b/c"), delete("/a/b/c")]);
    for (elapsed_ms, expected) in [(99, [true, true, true]), (1, [true, true, false]), (100, [true, false, false])] {
        assert!(tree.awaits_time());
        tree.elapse(elapsed_ms);
        assert_eq!(["/unused", "/a", "/a/b"].map(|path| tree.stat(path).is_some()), expected);
    }
}

#[test]
fn ttl_node_lives_while_it_is_modified_or_has_children() {
    let mut tree = tree_with(Settings { allows_ttl_nodes: true, container_interval_ms: 1, ..Settings::default() });
    assert_eq!(error_of(write(&mut tree, create_kind("/t", NodeKind::Ttl { ttl_ms: TTL_MS_MAX + 1 }))), Some(BadArguments));
    write_all(&mut tree, ["/idle", "/modified", "/parent"].map(|path| create_kind(path, NodeKind::Ttl { ttl_ms: 100 })));
    tree.elapse(99 + DEADLINE_TOLERANCE_MS);
    write_all(&mut tree, [create("/parent/child"), set("/modified", ""), Write::Check { path: "/idle".into(), version: 0 }]);
    tree.elapse(1);
    assert_eq!(["/idle", "/modified", "/parent"].map(|path| tree.stat(path).is_some()), [false, true, true]);
    write_all(&mut tree, [delete("/parent/child")]);
    tree.elapse(1);
    assert_eq!(tree.stat("/parent"), None);
}

#[test]
fn new_history_raises_the_zxid_and_revokes_sessions() {
    let mut tree = Tree::new();
    apply(&mut tree, Command::RecordHistory(1));
    let session = open_session(&mut tree, 1000);
    apply(&mut tree, in_session(session, 0, 0, create_ephemeral("/lock")));
    apply(&mut tree, Command::RecordHistory(1));
    assert_eq!(tree.zxid(), Zxid(2));
    tree.elapse(1000);
    apply(&mut tree, Command::RecordHistory(2));
    assert_eq!(tree.zxid(), Zxid(189_388_800 << 32));
    assert_eq!(tree.execute(Command::RecordHistory(3), 0).zxid, Zxid(189_388_801 << 32));
    assert!(i64::try_from(tree.execute(Command::RecordHistory(4), u64::MAX).zxid.0).is_ok());
    for command in [resume(session, "hash"), in_session(session, 0, 1, Operation::Sync)] {
        assert_eq!(apply(&mut tree, command), Outcome::Failed(SessionExpired));
    }
    tree.elapse(999 + DEADLINE_TOLERANCE_MS);
    assert!(tree.stat("/lock").is_some());
    tree.elapse(1);
    assert_eq!(tree.stat("/lock"), None);
}
