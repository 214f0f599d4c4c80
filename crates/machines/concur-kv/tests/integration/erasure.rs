//! Tests that an erasure leaves nothing of its keys in the stored state or in session replies.

use crate::support::engine::TestEngine;
use crate::support::*;
use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, ReplyNeeds, StateMachine, Wire};
use concur_kv::*;

fn erase_secrets() -> Command {
    Command::Erase { key: bytes("secret/"), range_end: bytes("secret0") }
}

/// Applies a command as a replica does. Returns the reply and the number of steps.
fn apply(kv: &mut Kv, command: &Command, reply_needs: ReplyNeeds) -> (Reply, usize) {
    let (mut step, mut step_count) = (kv.begin_apply(&command.to_bytes(), &ApplyContext { time_ms: 0 }, reply_needs), 1);
    loop {
        match step {
            ApplyStep::Done { client_reply, .. } => return (Reply::from_bytes(&client_reply).unwrap(), step_count),
            _ => (step, step_count) = (kv.continue_apply(), step_count + 1),
        }
    }
}

pub(crate) fn has_secret(engine: &TestEngine) -> bool {
    engine
        .entries
        .lock()
        .unwrap()
        .iter()
        .any(|(key, value)| [key, value].iter().any(|bytes| bytes.windows(6).any(|word| word == b"secret")))
}

#[test]
fn large_erasure_runs_in_slices_and_leaves_no_version_or_tombstone() {
    for mut store in [TestStore::new(), TestStore::per_key()] {
        let engine = TestEngine::default();
        store.grant_lease(7, 60, 0);
        store.set("other", "kept");
        for number in 0..9000 {
            store.put(Put { lease: LeaseId(7), ..put(&format!("secret/{}", number % 5000), "secret value") });
        }
        store.delete(delete("secret/0", ""));
        store.run(Command::SetQuota { quota_bytes: 1 });
        store.run(Command::AlarmArm { alarm: Alarm { member: 1, kind: AlarmKind::NoSpace } });
        engine.write(store.0.changes());
        assert!(has_secret(&engine) && !erase_secrets().may_grow_store());

        let (reply, step_count) = apply(&mut store.0, &erase_secrets(), ReplyNeeds::new(true, None));
        assert_eq!(reply, Reply::DeleteRange(DeleteReply { revision: store.0.revision(), deleted: 4999, prev_kvs: vec![] }));
        assert!(step_count > 3 && !store.0.is_compacting(), "{step_count}");
        engine.write(store.0.changes());
        assert!(!has_secret(&engine));
        let restarted = Kv::from_state_entries(store.0.config(), &mut engine.entries.lock().unwrap().clone().into_iter()).unwrap();
        assert_eq!((restarted.digest(), store.format_range(range("a", "z"))), (store.0.digest(), "other=kept".into()));
        let lease = store.0.answer(&Query::LeaseTimeToLive { id: LeaseId(7), keys: true, now_ms: 0 });
        assert!(matches!(lease, Answer::Lease(lease) if lease.keys.is_empty()));
    }
}

#[test]
fn erasure_removes_the_tombstone_of_a_key_that_was_just_deleted() {
    for mut store in [TestStore::new(), TestStore::per_key()] {
        let (engine, first_revision) = (TestEngine::default(), store.set("secret/1", "v"));
        store.delete(delete("secret/1", ""));
        store.compact(3);
        engine.write(store.0.changes());
        assert!(has_secret(&engine));
        assert!(matches!(store.run(erase_secrets()), Reply::DeleteRange(DeleteReply { deleted: 0, .. })));
        engine.write(store.0.changes());
        assert!(!has_secret(&engine));
        assert!(store.set("secret/1", "v") > first_revision + 1, "no revision of a key repeats");
    }
}

#[test]
fn only_replies_with_an_erased_key_are_redacted() {
    let mut store = TestStore::new();
    store.grant_lease(7, 60, 0);
    let mut replies_for = |key: &str| {
        store.put(Put { lease: LeaseId(7), ..put(key, "v") });
        let commands = [
            Command::Read(Query::Range(range(key, ""))),
            Command::Read(Query::LeaseTimeToLive { id: LeaseId(7), keys: true, now_ms: 0 }),
            Command::Txn(txn_of(vec![Op::Txn(txn_of(vec![Op::Range(range(key, ""))]))])),
            Command::Put(Put { prev_kv: true, ..put(key, "w") }),
            Command::DeleteRange(DeleteRange { prev_kv: true, ..delete(key, "") }),
        ];
        commands.map(|command| store.run(command).to_bytes())
    };
    let (secret_replies, other_replies) = (replies_for("secret/1"), replies_for("secret0"));
    assert!(store.0.take_reply_redactor().is_none());
    store.run(erase_secrets());
    let redact = store.0.take_reply_redactor().unwrap();
    let short_replies = secret_replies.map(|reply| Oversized::from_reply(&redact(&reply).unwrap()).unwrap());
    assert_eq!(short_replies.map(|reply| reply.is_applied), [false, false, true, true, true]);
    assert_eq!(other_replies.map(|reply| redact(&reply)), [const { None::<Bytes> }; 5]);
}

#[test]
fn erasure_is_malformed_where_an_older_release_would_reject_it() {
    let (mut store, mut reply_needs) = (TestStore::new(), ReplyNeeds::new(true, None));
    store.set("secret/1", "v");
    reply_needs.can_redact = false;
    let digest = store.0.digest();
    for command in [erase_secrets(), erase_secrets().by_node()] {
        assert_eq!((apply(&mut store.0, &command, reply_needs).0, store.0.digest()), (Reply::Refused(KvError::Malformed), digest));
    }
}
