//! Writes, reads and quotas. The expected values are ZooKeeper's.

use crate::harness::*;
use concur_base::{ApplyStep, ReplyNeeds};
use concur_tree::TreeError::*;

#[test]
fn stat_and_sequence_numbers_count_creates() {
    let mut tree = Tree::new();
    assert_eq!(tree.stat("/"), Some(Stat { cversion: -1, child_count: 1, ..Stat::default() }));
    write_all(&mut tree, [create("/a"), create("/a/x-"), create("/a/y"), delete("/a/y"), set("/a", "abc"), create("/a/x-")]);
    let (czxid, mzxid, pzxid, ctime_ms, mtime_ms) = (Zxid(1), Zxid(5), Zxid(6), TIME_MS, TIME_MS);
    let counters = Stat { version: 1, cversion: 4, data_length: 3, child_count: 2, ..Stat::default() };
    assert_eq!(tree.stat("/a"), Some(Stat { czxid, mzxid, pzxid, ctime_ms, mtime_ms, ..counters }));
    assert_eq!(data_of(&tree, "/a/x-0000000002"), None);
    assert_eq!(tree.read(&Read::CountDescendants { path: "/".into() }, &[], None), Outcome::Count(6));
}

#[test]
fn failed_writes_take_a_zxid_and_report_the_first_failed_check() {
    let mut tree = Tree::new();
    let read_only = vec![entry("world", "anyone", Permissions::READ)];
    write_all(&mut tree, [create("/a"), create("/a/b"), create_with("/locked", NodeKind::Persistent, read_only)]);
    let cases = [
        (create("a"), BadArguments),
        (create("/"), NodeExists),
        (create("/a/"), BadArguments),
        (create("//a"), BadArguments),
        (create("/a//b"), NoNode),
        (create("/a/.."), BadArguments),
        (create("/a/\u{1f600}"), BadArguments),
        (create("/missing/.."), NoNode),
        (create("/locked/.."), NoAuth),
        (create_with("/missing/b", NodeKind::Persistent, Vec::new()), InvalidAcl),
        (create_kind("/e", NodeKind::Ephemeral), BadArguments),
        (create_kind("t", NodeKind::Ttl { ttl_ms: 0 }), Unimplemented),
        (delete("/zookeeper/quota"), BadArguments),
        (delete("/a/"), NoNode),
        (delete("/locked/missing"), NoAuth),
        (Write::Delete { path: "/a".into(), version: 7 }, BadVersion),
        (delete("/a"), NotEmpty),
        (set("/a/", ""), BadArguments),
        (set(CONFIG_PATH, ""), NoAuth),
        (Write::Invalid(Marshalling), Marshalling),
    ];
    for (request, error) in cases {
        let zxid = tree.zxid();
        assert_eq!((write(&mut tree, request.clone()), tree.zxid().0), (Outcome::Failed(error), zxid.0 + 1), "{request:?}");
        assert_eq!(TreeError::from_code(error.code()), Some(error));
    }
}

#[test]
fn writes_of_a_multi_see_each_other_and_share_a_zxid() {
    let mut tree = Tree::new();
    let check = |version| Write::Check { path: "/a".into(), version };
    let writes = [create("/a"), create("/a/s-"), set("/a", "x"), check(1), delete("/a/s-0000000000"), create("/a/s-")];
    assert_eq!(multi(&mut tree, writes.iter().cloned().chain([delete("/a")])), Outcome::MultiFailed { index: 6, error: NotEmpty });
    assert_eq!((tree.stat("/a"), tree.journal_end()), (None, Tree::new().journal_end()));
    assert_eq!(error_of(multi(&mut tree, writes)), None);
    assert_eq!(tree.stat("/a/s-0000000001").map(|stat| stat.czxid), Some(Zxid(2)));
}

#[test]
fn listing_has_pages_and_omits_hidden_nodes() {
    let mut tree = Tree::new();
    let names: Vec<String> = (0..40).map(|number| format!("{number:02}{}", "n".repeat(number))).collect();
    write_all(&mut tree, [create("/a"), create("/a/1~"), create("/a/z~")]);
    write_all(&mut tree, names.iter().rev().map(|name| create(&format!("/a/{name}"))));
    let mut listed: Vec<String> = Vec::new();
    for page in 0..4 {
        let list = Read::List { path: "/a".into(), after: listed.last().cloned().unwrap_or_default(), limit: 10, includes_hidden: false };
        let Outcome::Page { entries, has_more } = tree.read(&list, &[], None) else { panic!() };
        assert_eq!(has_more, page < 3);
        listed.extend(entries.into_iter().map(|entry| entry.name));
    }
    assert_eq!(listed, names);
    assert!(matches!(tree.read(&Read::GetChildren { path: "/a".into() }, &[], None), Outcome::Children { names, .. } if names.len() == 42));
}

#[test]
fn deepest_quota_counts_usage_and_enforces_hard_limits() {
    let mut tree = tree_with(Settings { enforces_quotas: true, ..Settings::default() });
    write_all(&mut tree, [create("/a"), create("/a/b"), set("/a/b", "12")]);
    for (path, limits) in [("/a", "count=-1,bytes=3=;countHardLimit=3"), ("/a/b", "count=-1,bytes=-1=;byteHardLimit=4")] {
        let (quota, limits_path) = (format!("{QUOTA_PATH}{path}"), format!("{QUOTA_PATH}{path}/zookeeper_limits"));
        write_all(
            &mut tree,
            [create(&quota), create(&limits_path), set(&limits_path, limits), create(&format!("{quota}/zookeeper_stats"))],
        );
    }
    write_all(&mut tree, [create("/a/c"), set("/a/c", "beyond the soft limit"), create("/a/b/c"), set("/a/b/c", "34")]);
    assert_eq!(tree.soft_quota_violations(), 1);
    assert_eq!([create("/a/d"), set("/a/b", "123")].map(|request| error_of(write(&mut tree, request))), [Some(QuotaExceeded); 2]);
    write_all(&mut tree, [delete("/a/b/c")]);
    assert_eq!(data_of(&tree, "/zookeeper/quota/a/zookeeper_stats").unwrap(), "count=3,bytes=23");
    assert_eq!(data_of(&tree, "/zookeeper/quota/a/b/zookeeper_stats").unwrap(), "count=1,bytes=2");
}

#[test]
fn full_tree_accepts_only_writes_that_do_not_grow_it() {
    let mut tree = tree_with(Settings { quota_bytes: Tree::new().statistics().used_bytes + 6, ..Settings::default() });
    assert_eq!(multi(&mut tree, [create("/ab"), create("/cd"), create("/e")]), Outcome::MultiFailed { index: 2, error: QuotaExceeded });
    write_all(&mut tree, [create("/a"), set("/a", "1234")]);
    apply(&mut tree, Command::Configure(Settings { quota_bytes: 0, ..Settings::default() }));
    assert_eq!(error_of(write(&mut tree, set("/a", "12345"))), Some(QuotaExceeded));
    write_all(&mut tree, [set("/a", "4321"), delete("/a")]);
}

#[test]
fn replies_are_bounded() {
    let mut tree = Tree::new();
    write_all(&mut tree, [create("/a"), set("/a", &"x".repeat(1 << 20))]);
    let get = Read::GetData { path: "/a".into() };
    assert_eq!(apply(&mut tree, native(Operation::Read(Read::Multi(vec![get.clone(); 10_000])))), Outcome::Failed(ReplyTooLarge));
    let step = tree.begin_apply(&native(Operation::Read(get)).to_bytes(), &ApplyContext { time_ms: 0 }, ReplyNeeds::new(true, Some(100)));
    let ApplyStep::Done { client_reply, session_reply } = step else { panic!() };
    assert!(client_reply.len() > 1 << 20);
    assert_eq!(Reply::from_bytes(&session_reply).unwrap().outcome, Outcome::Failed(ReplyTooLarge));
}

#[test]
fn deeply_nested_read_is_malformed() {
    let query = [&[0][..], &[0, 1].repeat(200_000), &[1, 0]].concat();
    assert_eq!(Reply::from_bytes(&Tree::new().query(&query)).unwrap().outcome, Outcome::Failed(Marshalling));
}

#[test]
fn commands_are_classified_by_their_encoding() {
    let check = Write::Check { path: "/".into(), version: 0 };
    let cases = [
        (native(Operation::Write(create("/a"))), true, false),
        (in_session(SessionId(1), 0, 0, Operation::Write(set("/a", ""))), true, false),
        (native(Operation::Write(delete("/a"))), false, false),
        (native(Operation::Multi(vec![check.clone(), delete("/a")])), false, false),
        (native(Operation::Multi(vec![check, create("/a")])), true, false),
        (Command::OpenSession { password_hash: Bytes::new(), timeout_ms: 1 }, false, false),
        (resume(SessionId(1), ""), false, true),
        (Command::RenewSessions(Vec::new()), false, true),
    ];
    for (command, needs_space, is_critical) in cases {
        let bytes = command.to_bytes();
        assert_eq!((Command::needs_space(&bytes), Command::is_critical(&bytes)), (needs_space, is_critical), "{command:?}");
    }
}

#[test]
fn ensemble_text_never_returns_to_an_earlier_epoch() {
    let mut tree = Tree::new();
    for (epoch, text) in [(2, "two"), (1, "one"), (2, "again"), (3, "two")] {
        apply(&mut tree, Command::PublishEnsemble { epoch, text: text.into() });
    }
    assert_eq!((data_of(&tree, CONFIG_PATH).unwrap(), tree.zxid(), tree.ensemble_epoch()), ("two".into(), Zxid(1), Some(3)));
}

#[test]
fn erasure_deletes_a_subtree_in_bounded_steps_and_redacts_its_replies() {
    let mut tree = Tree::new();
    let erase = |path: &str, is_recursive| Command::Erase { path: path.into(), is_recursive };
    let replies = ["/a", "/a/b", "/ab"].map(|path| Reply { zxid: Zxid(1), outcome: multi(&mut tree, [create(path)]) }.to_bytes());
    write_all(&mut tree, vec![create("/a/b/n-"); 2100]);
    let session = open_session(&mut tree, 1000);
    apply(&mut tree, in_session(session, 0, 0, create_ephemeral("/a/e")));
    assert_eq!(error_of(apply(&mut tree, erase("/a", false))), Some(TreeError::NotEmpty));
    for path in ["", "/", "/zookeeper", "/a/"] {
        assert_eq!(error_of(apply(&mut tree, erase(path, true))), Some(TreeError::BadArguments), "{path}");
    }
    for count in [2048, 55, 0] {
        assert_eq!(apply(&mut tree, erase("/a", true)), Outcome::Count(count));
    }
    let redactor = tree.take_reply_redactor().unwrap();
    assert_eq!(replies.map(|reply| redactor(&reply).is_some()), [true, true, false]);
    assert_eq!((tree.statistics().node_count, tree.ephemerals(session).count()), (5, 0));
    assert_eq!(load(tree.image()).unwrap().digest(), tree.digest());
}
