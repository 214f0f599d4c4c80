//! Tests of erasures with a deadline, and of the purges that they share.

use crate::erasure::has_secret;
use crate::support::engine::{TestEngine, assert_same_state};
use crate::support::*;
use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, ReplyNeeds, StateMachine, StoredState, Wire};
use concur_kv::purge::{ErasureCommand, ErasureMatch, ErasureReply, ErasureRequest, QueuedErasure, Selection};
use concur_kv::*;
use std::sync::Arc;

const HOUR_MS: u64 = 3_600_000;

fn request(id: u64, key: &str, range_end: &str) -> ErasureRequest {
    ErasureRequest { id, key: bytes(key), range_end: bytes(range_end), within_ms: 24 * HOUR_MS, ..ErasureRequest::default() }
}

fn apply(kv: &mut Kv, command: &ErasureCommand, time_ms: u64) -> ErasureReply {
    let mut step = kv.begin_apply(&command.encode(), &ApplyContext { time_ms }, ReplyNeeds::new(true, None));
    loop {
        match step {
            ApplyStep::Done { client_reply, .. } => return ErasureReply::from_bytes(&client_reply).unwrap(),
            _ => step = kv.continue_apply(),
        }
    }
}

fn queue(kv: &mut Kv, request: ErasureRequest, time_ms: u64) -> (QueuedErasure, Vec<Bytes>) {
    match apply(kv, &ErasureCommand::Queue(Account::Nobody, request), time_ms) {
        ErasureReply::Queued(erasure, spared_keys) => (erasure, spared_keys),
        other => panic!("{other:?}"),
    }
}

/// Stores the changes, and starts again from the engine with an empty cache.
fn restart(kv: &mut Kv, engine: &Arc<TestEngine>) {
    engine.write(kv.changes());
    let mut restarted = Kv::new(kv.config());
    restarted.resume(engine.clone() as Arc<dyn StoredState>).unwrap();
    assert_same_state(&restarted, kv);
    assert_eq!(restarted.erasure_queue().status(), kv.erasure_queue().status());
    *kv = restarted;
}

#[test]
fn idle_store_loses_names_and_values_despite_a_restart_between_the_steps() {
    for mut store in [TestStore::new(), TestStore::per_key()] {
        let engine = Arc::new(TestEngine::default());
        store.set("other", "kept");
        for number in 0..5000 {
            store.set(&format!("secret/{}", number % 4500), "secret value");
        }
        store.run(Command::AlarmArm { alarm: Alarm { member: 1, kind: AlarmKind::NoSpace } });

        let (erasure, _) = queue(&mut store.0, request(1, "secret/", "secret0"), 0);
        assert_eq!(erasure.key_count, 4500);
        assert_eq!(store.format_range(range("a", "z")), "other=kept");
        restart(&mut store.0, &engine);
        assert!(has_secret(&engine));

        apply(&mut store.0, &ErasureCommand::Purge(1), 0);
        restart(&mut store.0, &engine);
        assert!(!has_secret(&engine));
        assert!(store.0.erasure_queue().status().has_purged);

        apply(&mut store.0, &ErasureCommand::Release(1), 0);
        restart(&mut store.0, &engine);
        assert_eq!(store.0.erasure_queue().after(0).count(), 0);
        assert_eq!(queue(&mut store.0, request(2, "a", ""), 0).0.number, 2);
    }
}

#[test]
fn recent_pages_and_cursors_survive_a_purge() {
    let (mut store, engine) = (TestStore::new(), Arc::new(TestEngine::default()));
    let old_revision = store.set("secret/1", "v");
    store.set("secret/2", "v");
    store.set("profile", "old");
    queue(&mut store.0, request(1, "secret/1", ""), 0);
    let page_revision = store.0.revision();
    queue(&mut store.0, request(2, "secret/2", ""), 7 * HOUR_MS);
    store.set("profile", "new");
    restart(&mut store.0, &engine);

    assert_eq!(store.0.erasure_queue().due_purge(12 * HOUR_MS - 1), None);
    assert_eq!(store.0.erasure_queue().due_purge(12 * HOUR_MS), Some(1), "the second has not used a quarter of its time");
    apply(&mut store.0, &ErasureCommand::Purge(1), 12 * HOUR_MS);
    restart(&mut store.0, &engine);

    let page = RangeQuery { revision: page_revision, ..range("a", "z") };
    assert_eq!(store.format_range(page), "profile=old secret/2=v");
    let changes = store.0.changes_between(page_revision.next(), store.0.revision()).unwrap();
    assert_eq!(changes.map(|(_, records)| records.len()).collect::<Vec<_>>(), [1, 0, 1]);
    assert_eq!(store.0.range(&RangeQuery { revision: Revision(old_revision), ..range("a", "z") }), Err(KvError::Compacted));
    assert_eq!(store.0.erasure_queue().status().purge_at_ms, Some(19 * HOUR_MS));
}

#[test]
fn repeated_erasure_spares_keys_written_after_the_restore() {
    let mut store = TestStore::new();
    store.set("ada/old", "v");
    let restored_revision = Revision(store.set("ada/rewritten", "v"));
    store.set("ada/new", "v");
    store.set("ada/rewritten", "w");

    let repetition = ErasureRequest { selection: Selection::WrittenUpTo(restored_revision), repeats: 9, ..request(1, "ada/", "ada0") };
    let preview = store.0.preview_erasure(repetition.clone());
    let (erasure, spared_keys) = queue(&mut store.0, repetition, 0);
    assert_eq!(store.format_range(range("a", "z")), "ada/new=v ada/rewritten=w");
    assert_eq!(spared_keys, ["ada/new", "ada/rewritten"]);
    assert_eq!((erasure.key_count, erasure.spared_count), (1, 2));
    assert_eq!((preview.0.key_count, preview.1), (1, spared_keys));
}

#[test]
fn history_only_erasure_deletes_no_live_key() {
    for mut store in [TestStore::new(), TestStore::per_key()] {
        let engine = Arc::new(TestEngine::default());
        store.set("s/live", "secret");
        store.set("s/live", "v");
        store.set("s/secret", "v");
        store.delete(delete("s/secret", ""));

        queue(&mut store.0, ErasureRequest { selection: Selection::HistoryOnly, ..request(1, "s/", "s0") }, 0);
        apply(&mut store.0, &ErasureCommand::Purge(1), 0);
        restart(&mut store.0, &engine);
        assert_eq!(store.format_range(range("a", "z")), "s/live=v");
        assert!(!has_secret(&engine));
    }
}

#[test]
fn retry_deletes_nothing_and_an_id_covers_one_range() {
    let mut store = TestStore::new();
    store.set("a", "v");
    let first = queue(&mut store.0, request(1, "a", ""), 0);
    store.set("a", "again");
    assert_eq!(queue(&mut store.0, request(1, "a", ""), 5), first);
    assert_eq!(apply(&mut store.0, &ErasureCommand::Queue(Account::Nobody, request(1, "a", "b")), 5), ErasureReply::IdReused);
    assert_eq!(store.format_range(range("a", "z")), "a=again");
}

#[test]
fn purge_redacts_the_replies_that_have_a_key_of_any_of_its_ranges() {
    let mut store = TestStore::new();
    let keys = ["a", "b1", "b9", "c", "d", "d1", "y", "z1"];
    let replies = keys.map(|key| {
        store.set(key, "v");
        store.run(Command::Read(Query::Range(range(key, "")))).to_bytes()
    });
    for (id, (key, range_end)) in [("b", "c"), ("z", "\0"), ("b1", "b2"), ("d", ""), ("y", "")].into_iter().enumerate() {
        queue(&mut store.0, request(id as u64, key, range_end), 0);
    }
    assert!(store.0.take_reply_redactor().is_none());

    apply(&mut store.0, &ErasureCommand::Purge(4), 0);
    let redact = store.0.take_reply_redactor().unwrap();
    let redacted = keys.iter().zip(&replies).filter(|(_, reply)| redact(reply).is_some()).map(|(key, _)| *key);
    assert_eq!(redacted.collect::<Vec<_>>(), ["b1", "b9", "d", "z1"]);
}

#[test]
fn plain_erasure_also_removes_the_names_in_the_queue() {
    let (mut store, engine) = (TestStore::new(), Arc::new(TestEngine::default()));
    store.set("secret", "v");
    queue(&mut store.0, request(1, "secret", ""), 0);
    store.run(Command::Erase { key: bytes("secret"), range_end: Bytes::new() });
    restart(&mut store.0, &engine);
    assert!(!has_secret(&engine));
}

#[test]
fn erasure_is_malformed_below_the_level_of_transactions() {
    let mut kv = Kv::new(Config::default());
    let mut needs = ReplyNeeds::new(true, None);
    needs.can_block = false;

    let step = kv.begin_apply(&ErasureCommand::Queue(Account::Node, request(1, "a", "")).encode(), &ApplyContext { time_ms: 0 }, needs);

    let ApplyStep::Done { client_reply, .. } = step else { panic!("the command is not refused at once") };
    assert_eq!(Reply::from_bytes(&client_reply).unwrap(), Reply::Refused(KvError::Malformed));
}

#[test]
fn cut_postpones_a_purge_until_its_scrubs_are_due_at_most() {
    let (mut store, engine) = (TestStore::new(), Arc::new(TestEngine::default()));
    queue(&mut store.0, request(1, "a", ""), 0);
    restart(&mut store.0, &engine);
    assert_eq!(store.0.erasure_queue().due_purge(12 * HOUR_MS), Some(1));

    apply(&mut store.0, &ErasureCommand::Postpone(2 * HOUR_MS), 11 * HOUR_MS);
    restart(&mut store.0, &engine);
    assert_eq!(store.0.erasure_queue().due_purge(13 * HOUR_MS - 1), None);
    assert_eq!(store.0.erasure_queue().due_purge(13 * HOUR_MS), Some(1));

    apply(&mut store.0, &ErasureCommand::Postpone(u64::MAX), 12 * HOUR_MS);
    assert_eq!(store.0.erasure_queue().status().purge_at_ms, Some(18 * HOUR_MS));

    queue(&mut store.0, ErasureRequest { within_ms: 0, ..request(2, "b", "") }, 12 * HOUR_MS);
    assert_eq!(store.0.erasure_queue().due_purge(12 * HOUR_MS), Some(2));
}

#[test]
fn redating_undoes_a_clock_that_was_ahead() {
    let (mut store, engine) = (TestStore::new(), Arc::new(TestEngine::default()));
    let (now_ms, wrong_ms) = (100 * HOUR_MS, 820 * HOUR_MS);
    queue(&mut store.0, request(1, "a", ""), now_ms - HOUR_MS);
    queue(&mut store.0, request(2, "b", ""), wrong_ms);
    apply(&mut store.0, &ErasureCommand::Postpone(60_000), wrong_ms);
    restart(&mut store.0, &engine);
    assert_eq!(store.0.erasure_queue().status().latest_ms, wrong_ms);

    apply(&mut store.0, &ErasureCommand::Redate(now_ms), wrong_ms);
    restart(&mut store.0, &engine);
    let queue = store.0.erasure_queue();
    assert_eq!(Vec::from_iter(queue.unpurged().map(QueuedErasure::deadline_ms)), [123 * HOUR_MS, 124 * HOUR_MS]);
    assert_eq!(queue.status().purge_at_ms, Some(111 * HOUR_MS));
    assert_eq!(queue.status().latest_ms, now_ms);
}

#[test]
fn erasure_is_told_what_it_would_find() {
    for mut store in [TestStore::new(), TestStore::per_key()] {
        for key in ["eu/ada/name", "dir/", "dir/file", "deleted"] {
            store.set(key, "value");
        }
        queue(&mut store.0, request(1, "deleted", ""), 0);

        for (key, range_end, expected) in [
            ("eu/ada/", "", ErasureMatch::PrefixAsKey),
            ("eu/ada/", "eu/ada0", ErasureMatch::Versions),
            ("eu/ada", "", ErasureMatch::Nothing),
            ("eu/bob/", "", ErasureMatch::Nothing),
            ("eu/bob/", "eu/bob0", ErasureMatch::Nothing),
            ("dir/", "", ErasureMatch::Versions),
            ("deleted", "", ErasureMatch::Versions),
        ] {
            assert_eq!(store.0.match_request(&request(2, key, range_end)), expected, "{key}..{range_end}");
            let command = Command::Erase { key: bytes(key), range_end: bytes(range_end) };
            let refusal = store.0.check_limits(&command.to_bytes()).err();
            assert_eq!(refusal, (expected == ErasureMatch::PrefixAsKey).then_some(KvError::PrefixAsKey), "{key}..{range_end}");
        }

        let mistaken = request(2, "eu/ada/", "");
        for exempt in [
            ErasureRequest { id: 1, ..mistaken.clone() },
            ErasureRequest { repeats: 7, ..mistaken.clone() },
            ErasureRequest { selection: Selection::HistoryOnly, ..mistaken },
        ] {
            assert_eq!(store.0.match_request(&exempt), ErasureMatch::Versions, "{exempt:?}");
        }
    }
}
