//! Tests of the timeline, of the `History` query, and of erasures that leave the history of other keys.

use crate::erasure::has_secret;
use crate::support::engine::{TestEngine, assert_same_state};
use crate::support::*;
use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, Corrupt, Epoch, EpochContext, GroupId, ReplyNeeds, StateMachine, Wire};
use concur_kv::cross_txn::{Age, CrossCommand, CrossReply, Decision, FenceState, Guard, StoreId, TxnId};
use concur_kv::purge::{ErasureCommand, ErasureRequest, Selection, queued_revision};
use concur_kv::*;
use std::sync::Arc;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const START_MS: u64 = 1000 * HOUR_MS;
const STORE: StoreId = StoreId { group: GroupId(2), history: Epoch(0) };
const AGE: Age = Age { started_ms: 5, nonce: 7 };

/// Applies a command as a replica does, and returns its reply.
pub(crate) fn apply(kv: &mut Kv, command: &Bytes, time_ms: u64) -> Bytes {
    let mut step = kv.begin_apply(command, &ApplyContext { time_ms }, ReplyNeeds::new(true, None));
    loop {
        match step {
            ApplyStep::Done { client_reply, .. } => return client_reply,
            ApplyStep::Pending => step = kv.continue_apply(),
            step => panic!("{step:?}"),
        }
    }
}

fn read_page(kv: &Kv, query: &HistoryQuery) -> Result<HistoryPage, HistoryError> {
    let query = Query::As { asker: Account::Node, query: Box::new(Query::History(Box::new(query.clone()))) };
    match Reply::from_bytes(&kv.query(&query.to_bytes())).unwrap() {
        Reply::Read(Answer::History(page)) => Ok(*page),
        Reply::Read(Answer::HistoryRefused(error)) => Err(error),
        reply => panic!("{reply:?}"),
    }
}

/// Joins all pages of a query.
pub(crate) fn read_pages(kv: &Kv, query: &HistoryQuery) -> Result<HistoryPage, HistoryError> {
    let mut joined = read_page(kv, query)?;
    while !joined.cursor.is_empty() {
        let page = read_page(kv, &HistoryQuery { cursor: joined.cursor.clone(), ..query.clone() })?;
        for history in page.keys {
            match joined.keys.last_mut().filter(|last| last.key == history.key) {
                Some(last) => last.changes.extend(history.changes),
                None => joined.keys.push(history),
            }
        }
        joined.revisions.extend(page.revisions);
        joined.cursor = page.cursor;
    }
    Ok(joined)
}

fn query(key: &str, range_end: &str) -> HistoryQuery {
    HistoryQuery { key: bytes(key), range_end: bytes(range_end), ..HistoryQuery::default() }
}

fn store_with_timeline(period_ms: Option<u64>) -> TestStore {
    let mut store = TestStore::new();
    apply(&mut store.0, &SetHistory { period_ms }.encode(), START_MS);
    store
}

fn set_at(store: &mut TestStore, time_ms: u64, key: &str, value: &str) -> Reply {
    store.run_at(time_ms, Command::Put(put(key, value)))
}

/// The value of a key at a time.
fn value_at(store: &TestStore, key: &str, time_ms: u64) -> Result<Option<Bytes>, HistoryError> {
    let bound = HistoryBound::TimeMs(time_ms);
    let page = read_pages(&store.0, &HistoryQuery { from: bound, to: bound, ..query(key, "") })?;
    Ok(page.keys.into_iter().find_map(|history| history.base).map(|base| base.value))
}

/// Formats the changes of all keys: `key=value` for a put, and `-key` for a deletion.
fn format_changes(store: &TestStore) -> String {
    let page = read_pages(&store.0, &query("a", "z")).unwrap();
    let format_change = |change: &KeyValue| match change.version {
        0 => format!("-{}", change.key.escape_ascii()),
        _ => format!("{}={}", change.key.escape_ascii(), change.value.escape_ascii()),
    };
    page.keys.iter().flat_map(|history| &history.changes).map(format_change).collect::<Vec<_>>().join(" ")
}

fn user(name: &str) -> Account {
    Account::User { name: name.into(), revision: AuthRevision(u64::MAX) }
}

fn erase(key: &str, range_end: &str) -> Command {
    Command::Erase { key: bytes(key), range_end: bytes(range_end) }
}

fn queue_erasure(store: &mut TestStore, key: &str, selection: Selection) {
    let request = ErasureRequest { id: store.0.revision().0 as u64, key: bytes(key), selection, ..ErasureRequest::default() };
    apply(&mut store.0, &ErasureCommand::Queue(Account::Node, request).encode(), START_MS);
}

fn send(store: &mut TestStore, account: &Account, command: CrossCommand) -> CrossReply {
    CrossReply::decode(&apply(&mut store.0, &command.encode(account, STORE), START_MS))
}

/// Stores the changes, and starts again from the engine with an empty cache.
fn restart(store: &mut TestStore, engine: &Arc<TestEngine>) {
    engine.write(store.0.changes());
    let mut restarted = Kv::new(Config::default());
    restarted.resume(engine.clone()).unwrap();
    assert_same_state(&restarted, &store.0);
    store.0 = restarted;
}

#[test]
fn only_an_empty_store_at_the_history_level_starts_its_timeline_by_itself() {
    let first_time = |levels: &[u32]| {
        let mut store = TestStore::new();
        for &level in levels {
            // A loaded state keeps the context.
            store.0.set_epoch_context(EpochContext::new(STORE.group, STORE.history, level));
            let entries: Vec<_> = store.0.state_entries().collect();
            store.0.load(&mut entries.into_iter()).unwrap();
            set_at(&mut store, START_MS, "a", "v");
        }
        assert_eq!(store.0.state_entries().any(|(key, _)| key.starts_with(b"h")), store.0.timeline_status().is_some());
        store.0.revision_info(store.0.revision()).map(|info| info.time_ms)
    };

    assert_eq!(first_time(&[HISTORY_LEVEL]), Some(START_MS));
    assert_eq!(first_time(&[HISTORY_LEVEL - 1]), None);
    assert_eq!(first_time(&[HISTORY_LEVEL - 1, HISTORY_LEVEL]), None);
}

#[test]
fn revisions_before_the_timeline_can_be_read_and_have_no_time() {
    let mut store = TestStore::new();
    store.set("a", "old");
    assert_eq!(value_at(&store, "a", START_MS), Err(HistoryError::NoTimeline));

    apply(&mut store.0, &SetHistory { period_ms: None }.encode(), START_MS);
    set_at(&mut store, START_MS + 5, "a", "new");

    assert_eq!(value_at(&store, "a", START_MS - 1), Err(HistoryError::TooOld { oldest_ms: START_MS }));
    assert_eq!(value_at(&store, "a", START_MS + 4), Ok(Some(bytes("old"))));
    assert_eq!(format_changes(&store), "a=old a=new");
    assert_eq!(store.0.revision_info(Revision(2)), None);
}

#[test]
fn store_ordered_per_key_has_no_timeline() {
    let mut store = TestStore::per_key();
    let reply = apply(&mut store.0, &SetHistory { period_ms: None }.encode(), START_MS);

    assert_eq!(Reply::from_bytes(&reply), Ok(Reply::Refused(KvError::OrderedPerKey)));
    assert_eq!(store.0.answer(&Query::History(Box::new(query("a", "")))), Answer::Refused(KvError::OrderedPerKey));
}

#[test]
fn clock_that_was_ahead_dates_only_its_own_revision() {
    let mut store = store_with_timeline(None);
    set_at(&mut store, START_MS + 10_000, "a", "1");
    set_at(&mut store, START_MS + 1000, "a", "2");
    set_at(&mut store, START_MS + 900 * HOUR_MS, "b", "1");
    set_at(&mut store, START_MS + MINUTE_MS, "c", "1");
    set_at(&mut store, START_MS + HOUR_MS, "a", "3");

    let times = [2, 3, 4, 5, 6].map(|revision| store.0.revision_info(Revision(revision)).unwrap().time_ms - START_MS);
    assert_eq!(times, [10_000, 10_000, 900 * HOUR_MS, MINUTE_MS, HOUR_MS]);

    let time_ms = START_MS + 2 * MINUTE_MS;
    assert_eq!(value_at(&store, "a", time_ms), Ok(Some(bytes("2"))));
    assert_eq!(value_at(&store, "c", time_ms), Err(HistoryError::AmbiguousTime { first: Revision(3), last: Revision(5) }));
    assert_eq!(store.0.last_revision_before(time_ms, START_MS + HOUR_MS), Some(Revision(5)));
}

#[test]
fn resolved_part_has_the_author_who_prepared_it() {
    let operator = Account::Operator { name: "ada".into(), revision: AuthRevision::FIRST };
    for (account, author) in [(user("bob"), Author::User("bob".into())), (operator, Author::Operator("ada".into()))] {
        let mut store = store_with_timeline(None);
        let id = TxnId { ticket: 3, home: StoreId { group: GroupId(1), history: Epoch(4) }, nonce: u128::MAX };
        let lookup = HistoryQuery { transactions: vec![id], ..HistoryQuery::default() };
        send(&mut store, &Account::Node, CrossCommand::SetScope { scope: Some("bank".into()) });

        let part = txn_of(vec![Op::Put(put("a", "v")), Op::Put(put("b", "v"))]);
        let CrossReply::Prepared { vote, .. } = send(&mut store, &account, CrossCommand::Prepare { id, age: AGE, part }) else { panic!() };
        restart(&mut store, &Arc::default());
        assert_eq!(read_pages(&store.0, &lookup).unwrap().prepared, [id]);

        send(&mut store, &Account::Node, CrossCommand::Resolve { id, votes: vec![vote] });
        store.set("c", "v");
        let page = read_pages(&store.0, &lookup).unwrap();
        let transaction = Some(id);
        let info = RevisionInfo {
            revision: Revision(2),
            time_ms: START_MS,
            author,
            transaction,
            prepared_for_ms: 0,
            change_count: 2,
            has_erased_changes: false,
        };
        assert_eq!(page.revisions, [info]);
        assert_eq!(page.prepared, []);
    }
}

#[test]
fn reader_sees_times_but_no_names_and_cannot_leave_its_range() {
    let mut store = store_with_timeline(None);
    for key in ["a", "b", "b"] {
        apply(&mut store.0, &Command::Put(put(key, "v")).to_bytes_as(&user("writer")), START_MS);
    }
    let permission = Permission { access: Access::Read, key: bytes("b"), range_end: bytes("c") };
    for (name, role) in [(ROOT, ROOT), ("reader", "readers")] {
        store.run(Command::Auth(AuthCommand::UserAdd { name: name.into(), password: Bytes::new(), no_password: true }));
        store.run(Command::Auth(AuthCommand::RoleAdd { name: role.into() }));
        store.run(Command::Auth(AuthCommand::UserGrantRole { name: name.into(), role: role.into() }));
    }
    store.run(Command::Auth(AuthCommand::RoleGrantPermission { name: "readers".into(), permission: Some(permission) }));
    store.run(Command::Auth(AuthCommand::Enable));
    let answer = |name: &str, query: HistoryQuery| store.0.answer_as(&user(name), &Query::History(Box::new(query)));

    for (name, author) in [(ROOT, Author::User("writer".into())), ("reader", Author::Unknown)] {
        let Answer::History(page) = answer(name, query("b", "c")) else { panic!("{name} is refused") };
        assert_eq!(page.shows_names, name == ROOT);
        assert_eq!(page.revisions[0].author, author);
        assert_eq!(page.revisions[0].time_ms, START_MS);
    }

    assert_eq!(answer("reader", query("a", "c")), Answer::Refused(KvError::PermissionDenied));
    let cursor = read_page(&store.0, &HistoryQuery { limit: 1, ..query("a", "c") }).unwrap().cursor;
    assert_eq!(answer("reader", HistoryQuery { cursor, ..query("b1", "c") }), Answer::Refused(KvError::Malformed));
}

#[test]
fn page_is_bounded_and_reads_only_its_own_values() {
    let mut store = store_with_timeline(None);
    let engine = Arc::new(TestEngine::default());
    for _ in 0..5000 {
        store.set("hot", "v");
    }
    for _ in 0..5 {
        store.set("large", &"v".repeat(1 << 20));
    }
    store.set("small", "v");
    restart(&mut store, &engine);

    let first_page_changes = |key: &str| read_page(&store.0, &query(key, "")).unwrap().keys[0].changes.len();
    // These values are read from the disk.
    assert_eq!(first_page_changes("hot"), 512);
    assert_eq!(read_page(&store.0, &HistoryQuery { keys_only: true, ..query("hot", "") }).unwrap().keys[0].changes.len(), 4096);
    assert_eq!(first_page_changes("large"), 2);
    assert_eq!(read_pages(&store.0, &query("hot", "")).unwrap().keys[0].changes.len(), 5000);

    *engine.scanned_bytes.lock().unwrap() = 0;
    assert_eq!(first_page_changes("small"), 1);
    assert_eq!(read_pages(&store.0, &HistoryQuery { keys_only: true, ..query("large", "") }).unwrap().keys[0].changes.len(), 5);
    assert!(*engine.scanned_bytes.lock().unwrap() < 100);
}

#[test]
fn times_of_a_copy_begin_when_it_finishes() {
    let mut store = store_with_timeline(None);
    let engine = Arc::new(TestEngine::default());
    send(&mut store, &Account::Node, CrossCommand::SetScope { scope: Some("new".into()) });
    let mut advance = |token: u64, state: Option<FenceState>, part: Txn| {
        let command = CrossCommand::AdvanceFence { expected: token - 1, token, state, part };
        apply(&mut store.0, &command.encode(&Account::Node, STORE), START_MS + token * HOUR_MS);
        restart(&mut store, &engine);
    };

    advance(1, Some(FenceState::Importing("old new".into())), Txn::default());
    advance(2, None, txn_of(vec![Op::Put(put("a", "copied"))]));
    advance(3, Some(FenceState::Imported("old new".into())), Txn::default());
    let finish_ms = START_MS + 3 * HOUR_MS;
    set_at(&mut store, finish_ms + MINUTE_MS, "a", "later");

    for time_ms in [START_MS, finish_ms - 1] {
        assert_eq!(value_at(&store, "a", time_ms), Err(HistoryError::TooOld { oldest_ms: finish_ms }));
    }
    assert_eq!(value_at(&store, "a", finish_ms), Ok(Some(bytes("copied"))));
    assert_eq!(format_changes(&store), "a=later");
}

#[test]
fn large_erasure_leaves_no_trace_of_its_keys_and_the_history_of_all_others() {
    let mut store = store_with_timeline(None);
    let engine = Arc::new(TestEngine::default());
    store.set("config", "precious");
    for number in 0..5000 {
        let write = Command::Put(put(&format!("secret/{}", number % 4500), "secret value"));
        apply(&mut store.0, &write.to_bytes_as(&user("secret user")), START_MS);
    }
    store.txn(txn_of(vec![Op::Put(put("secret/0", "secret value")), Op::DeleteRange(delete("config", ""))]));
    let deletion = store.0.revision();

    store.run(erase("secret/", "secret0"));
    restart(&mut store, &engine);

    assert!(!has_secret(&engine));
    assert_eq!(format_changes(&store), "config=precious -config");
    let info = store.0.revision_info(deletion).unwrap();
    assert!(info.has_erased_changes && info.change_count == 1, "{info:?}");
    assert_eq!(store.0.compacted(), store.0.revision());
    assert_eq!(store.0.changes_between(deletion, deletion).err(), Some(KvError::Compacted));

    // A compaction below the erased revision walks through the emptied ones.
    assert_eq!(store.compact(deletion.0 + 1), Reply::Done { revision: store.0.revision() });
    while store.0.is_compacting() {
        store.run(no_op());
    }
    restart(&mut store, &engine);
    assert_eq!(store.0.used_bytes(), 0);
    assert!(store.0.state_entries().count() < 6);
}

#[test]
fn erasure_during_a_compaction_leaves_no_trace_of_its_keys() {
    let mut store = store_with_timeline(None);
    let engine = Arc::new(TestEngine::default());
    for number in 0..4000 {
        store.set(if number % 2 == 0 { "secret" } else { "other" }, "v");
    }
    restart(&mut store, &engine);
    store.compact(3999);
    assert!(store.0.is_compacting());

    store.run(erase("secret", ""));
    restart(&mut store, &engine);

    assert!(!has_secret(&engine));
    assert_eq!(format_changes(&store), "other=v");
}

#[test]
fn erasure_removes_the_versions_of_the_queued_ones_that_it_purges() {
    let mut store = store_with_timeline(None);
    let engine = Arc::new(TestEngine::default());
    for key in ["secret", "other", "kept", "kept"] {
        store.set(key, "v");
    }
    queue_erasure(&mut store, "secret", Selection::All);
    assert_eq!(format_changes(&store), "kept=v kept=v other=v", "the queued erasure is hidden");

    store.run(erase("other", ""));
    restart(&mut store, &engine);

    assert_eq!(store.0.erasure_queue().status().purged_number, 1);
    assert!(!has_secret(&engine));
    assert_eq!(format_changes(&store), "kept=v kept=v");
}

#[test]
fn recreated_key_that_survives_an_erasure_reports_its_erased_versions() {
    let mut store = store_with_timeline(None);
    let first_revision = Revision(store.set("a", "first"));
    store.delete(delete("a", ""));
    let second_revision = Revision(store.set("a", "second"));
    let has_erased_versions = |store: &TestStore, revision| {
        let bound = HistoryBound::Revision(revision);
        read_pages(&store.0, &HistoryQuery { from: bound, to: bound, ..query("a", "") }).unwrap().keys[0].has_erased_versions
    };

    queue_erasure(&mut store, "a", Selection::HistoryOnly);
    assert!(has_erased_versions(&store, first_revision));
    apply(&mut store.0, &ErasureCommand::Purge(1).encode(), START_MS);
    restart(&mut store, &Arc::default());

    assert!(has_erased_versions(&store, first_revision));
    assert!(!has_erased_versions(&store, second_revision));
    assert_eq!(format_changes(&store), "a=second");
}

#[test]
fn guard_fails_after_a_change_of_a_written_key_an_erasure_or_a_compaction() {
    let commits_after = |interfere: &dyn Fn(&mut TestStore)| {
        let mut store = store_with_timeline(None);
        store.set("a", "v");
        let mut guard = Guard::default();
        guard.unchanged_since = Some(store.0.revision());
        interfere(&mut store);

        let part = txn_of(vec![Op::Put(put("a", "old")), Op::DeleteRange(delete("b", "c"))]);
        let id = TxnId { ticket: 0, home: STORE, nonce: 7 };
        let commit = CrossCommand::CommitGuarded { id, age: AGE, part, guard, votes: Vec::new() };
        assert!(commit.needs_history_level());
        let CrossReply::Decided { decision, .. } = send(&mut store, &Account::Nobody, commit) else { panic!("no decision") };
        decision != Decision::ConditionFailed
    };
    let run_all = |commands: &[Command]| {
        commits_after(&|store| {
            for command in commands {
                store.run(command.clone());
            }
        })
    };
    let put_other = Command::Put(put("other", "v"));
    let delete_a = Command::DeleteRange(delete("a", ""));

    assert!(run_all(&[put_other.clone(), Command::Compact { revision: Revision(2) }]));
    assert!(!run_all(&[Command::Put(put("a", "v"))]));
    assert!(!run_all(&[Command::Put(put("b1", "v")), Command::DeleteRange(delete("b1", ""))]));
    assert!(!run_all(&[delete_a, put_other, Command::Compact { revision: Revision(4) }]));
    assert!(!run_all(&[erase("a", "")]));
    assert!(!commits_after(&|store| queue_erasure(store, "unrelated", Selection::All)));
}

#[test]
fn history_with_a_period_yields_to_writes_down_to_one_hour() {
    // The quota holds 90 versions.
    let accepted_writes = |period_ms, interval_ms: u64| {
        let mut store = store_with_timeline(period_ms);
        store.run(Command::SetQuota { quota_bytes: 100_000 });
        let value = "v".repeat(1024);
        for number in 0..300 {
            let now_ms = START_MS + number * interval_ms;
            if set_at(&mut store, now_ms, "a", &value) == Reply::Refused(KvError::NoSpace) {
                return number;
            }
            let kept_ms = period_ms.map_or(HOUR_MS, |period_ms: u64| period_ms.min(HOUR_MS));
            assert!(value_at(&store, "a", now_ms - kept_ms).is_ok());
        }
        300
    };

    assert_eq!(accepted_writes(Some(26 * HOUR_MS), MINUTE_MS), 300);
    assert_eq!(accepted_writes(Some(15 * MINUTE_MS), MINUTE_MS / 2), 300);
    assert!(accepted_writes(Some(26 * HOUR_MS), MINUTE_MS / 2) < 100);
    assert!(accepted_writes(None, MINUTE_MS) < 100);
}

#[test]
fn bump_drops_the_timeline_and_a_copy_keeps_it() {
    let mut store = store_with_timeline(Some(HOUR_MS));
    set_at(&mut store, START_MS + 1, "a", "old");
    set_at(&mut store, START_MS + 2, "b", "v");
    store.run_at(START_MS + 3, erase("b", ""));
    let erased_revision = store.0.revision();
    set_at(&mut store, START_MS + 4, "a", "new");
    let scan = |visit: &mut dyn FnMut(Bytes, Bytes) -> Result<bool, Corrupt>| {
        store.0.state_entries().try_for_each(|(key, value)| visit(key, value).map(drop))
    };
    let load = |is_bumped: bool| {
        let mut entries = Vec::new();
        let mut emit = |key, value| {
            entries.push((key, value));
            Ok(true)
        };
        let result = match is_bumped {
            true => write_offline_successor_state(|visit| scan(visit), 0, &mut emit),
            false => write_state_with_history(|visit| scan(visit), &mut emit),
        };
        result.unwrap();
        TestStore(Kv::from_state_entries(Config::default(), &mut entries.into_iter()).unwrap())
    };

    assert_eq!(load(true).0.timeline_status(), None);
    assert_eq!(value_at(&load(false), "a", START_MS + 3), Ok(Some(bytes("old"))));

    let spans: Vec<_> = store.0.state_entries().filter_map(|(key, value)| timeline_span(&key, &value).unwrap()).collect();
    assert_eq!(spans.len(), 1);
    assert_eq!(spans[0], START_MS..=START_MS + 4);
    let export_floor = store.0.state_entries().filter_map(|(key, value)| queued_revision(&key, &value).unwrap()).max();
    assert_eq!(export_floor, Some(erased_revision));
}

#[test]
fn state_without_an_entry_of_its_timeline_is_corrupt() {
    let mut store = store_with_timeline(None);
    for number in 0..150 {
        store.set(if number == 70 { "secret" } else { "a" }, "v");
    }
    store.run(erase("secret", ""));
    let entries: Vec<_> = store.0.state_entries().collect();

    for (index, (key, value)) in entries.iter().enumerate().filter(|(_, (key, _))| key.starts_with(b"h")) {
        let mut damaged = entries.clone();
        damaged[index].1 = value.slice(..value.len() - 1);
        assert!(Kv::check_state_entries(Ordering::Total, &mut damaged.clone().into_iter()).is_err(), "{key:?} is truncated");
        damaged.remove(index);
        assert!(Kv::check_state_entries(Ordering::Total, &mut damaged.into_iter()).is_err(), "{key:?} is missing");
    }
}
