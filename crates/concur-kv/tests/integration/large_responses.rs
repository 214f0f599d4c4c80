//! Tests of oversized responses, incremental apply and revision bumps.

use crate::support::*;
use bytes::Bytes;
use concur_core::{ApplyContext, ApplyStep, ReplyNeeds, StateMachine, Wire};
use concur_kv::*;

const CONTEXT: ApplyContext = ApplyContext { time_ms: 1 };

/// Applies a command as a replica does. Returns the reply, the session reply and the number of steps.
fn apply(kv: &mut Kv, command: &Command, reply_needs: ReplyNeeds) -> (Bytes, Bytes, usize) {
    let (mut step, mut step_count) = (kv.begin_apply(&command.to_bytes(), &CONTEXT, reply_needs), 1);
    loop {
        match step {
            ApplyStep::Done { client_reply, session_reply } => return (client_reply, session_reply, step_count),
            _ => (step, step_count) = (kv.continue_apply(), step_count + 1),
        }
    }
}

fn filled_store(keys: usize, value_bytes: usize, lease: i64) -> Kv {
    let mut store = TestStore::new();
    store.grant_lease(7, 60, 0);
    let value = Bytes::from(vec![b'v'; value_bytes]);
    for n in 0..keys {
        store.put(Put { key: format!("f/{n:05}").into(), value: value.clone(), lease: LeaseId(lease), ..Put::default() });
    }
    store.0
}

fn state_entries(kv: &Kv) -> Vec<(Bytes, Bytes)> {
    kv.state_entries().collect()
}

#[test]
fn oversized_response_does_not_affect_the_write() {
    let ranges = (0..100).map(|_| Op::Range(range("f/", "f0")));
    let command = Command::Txn(txn_of(ranges.chain([Op::Put(put("a", "b"))]).collect()));
    let [mut proposer, mut non_proposer] = [(); 2].map(|()| filled_store(4, 1 << 20, 0));
    let (answer, proposer_session_reply, _) = apply(&mut proposer, &command, ReplyNeeds::new(true, Some(2 << 20)));
    let (_, other_session_reply, _) = apply(&mut non_proposer, &command, ReplyNeeds::new(false, Some(2 << 20)));
    let oversized = Oversized::from_reply(&answer).unwrap();
    assert_eq!((oversized.is_applied, oversized.succeeded, oversized.revision), (true, Some(true), Revision(6)));
    assert_eq!((&proposer_session_reply, &other_session_reply), (&answer, &answer));
    assert_eq!(proposer.range(&range("a", "")).unwrap().count, 1);
    assert!(state_entries(&proposer) == state_entries(&non_proposer));
}

#[test]
fn session_reply_is_identical_on_all_replicas() {
    let command = Command::DeleteRange(DeleteRange { prev_kv: true, ..delete("f/", "f0") });
    let [mut proposer, mut non_proposer] = [(); 2].map(|()| filled_store(4, 1 << 20, 0));
    let (answer, proposer_session_reply, _) = apply(&mut proposer, &command, ReplyNeeds::new(true, Some(2 << 20)));
    let (_, other_session_reply, _) = apply(&mut non_proposer, &command, ReplyNeeds::new(false, Some(2 << 20)));
    assert!(matches!(Reply::from_bytes(&answer), Ok(Reply::DeleteRange(reply)) if reply.prev_kvs.len() == 4));
    assert_eq!(proposer_session_reply, other_session_reply);
    assert!(Oversized::from_reply(&proposer_session_reply).unwrap().is_applied);
}

#[test]
fn oversized_read_is_not_reported_as_applied() {
    let txn = txn_of((0..100).map(|_| Op::Range(range("f/", "f0"))).collect());
    let mut kv = filled_store(4, 1 << 20, 0);
    let answers = [kv.query(&Query::Txn(txn.clone()).to_bytes()), kv.apply(&Command::Txn(txn).to_bytes(), &CONTEXT)];
    for answer in answers {
        assert!(!Oversized::from_reply(&answer).unwrap().is_applied);
    }
}

#[test]
fn incremental_apply_equals_direct_apply() {
    let nested_txn = Op::Txn(txn_of(vec![Op::DeleteRange(delete("f/05000", "f0"))]));
    let commands = [
        Command::DeleteRange(DeleteRange { prev_kv: true, ..delete("f/", "f0") }),
        Command::DeleteRange(delete("f/", "f/08192")),
        Command::Txn(txn_of(vec![
            Op::Put(put("a", "1")),
            Op::DeleteRange(delete("f/", "f/05000")),
            Op::Range(range("f/", "f0")),
            nested_txn,
        ])),
        Command::LeaseRevoke { id: LeaseId(7) },
    ];
    for command in commands {
        let [mut sliced_store, mut direct_store] = [(); 2].map(|()| filled_store(10_000, 1, 7));
        let mut stored_entries: std::collections::BTreeMap<_, _> =
            sliced_store.changes().into_iter().map(|change| (change.key, change.value)).collect();
        let (answer, _, step_count) = apply(&mut sliced_store, &command, ReplyNeeds::new(true, None));
        assert!(step_count > 2, "{command:?}");
        assert!(Reply::from_bytes(&answer).unwrap() == direct_store.execute(&command, CONTEXT.time_ms), "{command:?}");
        assert!(
            state_entries(&sliced_store) == state_entries(&direct_store) && sliced_store.digest() == direct_store.digest(),
            "{command:?}"
        );
        stored_entries.extend(sliced_store.changes().into_iter().map(|change| (change.key, change.value)));
        let mut expected = state_entries(&direct_store);
        expected.sort();
        assert!(stored_entries.into_iter().filter_map(|(key, value)| Some((key, value?))).eq(expected), "{command:?}");
    }
}

#[test]
fn only_commands_that_add_data_need_space() {
    let growing_commands =
        [Command::Put(put("a", "1")), Command::LeaseGrant { id: LeaseId(1), ttl_s: 5 }, Command::Txn(txn_of(vec![Op::Put(put("a", "1"))]))];
    let other_commands = [
        Command::LeaseRenew { ids: vec![LeaseId(1)] },
        Command::LeaseRevoke { id: LeaseId(1) },
        Command::Compact { revision: Revision(1) },
        Command::Txn(txn_of(vec![Op::DeleteRange(delete("a", ""))])),
        Command::SetQuota { quota_bytes: 1 },
        Command::Auth(AuthCommand::Disable),
    ];
    assert!(growing_commands.into_iter().all(|command| command.by_node().may_grow_store()));
    assert!(other_commands.into_iter().all(|command| !command.by_node().may_grow_store()));
}

#[test]
fn revision_bump_keeps_latest_versions_and_compacts_the_rest() {
    let mut store = TestStore::new();
    for (key, value) in [("a", "1"), ("a", "2"), ("gone", "3")] {
        store.set(key, value);
    }
    store.delete(delete("gone", ""));
    let (entries, mut bump) = (state_entries(&store.0), RevisionBump::new(Revision(1000)));
    entries.iter().for_each(|(key, value)| bump.observe(key, value).unwrap());
    let mut bumped_store = TestStore::new();
    bumped_store
        .0
        .load(&mut entries.into_iter().filter_map(|(key, value)| Some((key.clone(), bump.rewrite(&key, value).unwrap()?))))
        .unwrap();
    assert_eq!(bumped_store.range(range("a", "z")).kvs, store.range(range("a", "z")).kvs);
    assert_eq!(bumped_store.0.range(&RangeQuery { revision: Revision(999), ..range("a", "") }), Err(KvError::Compacted));
    assert_eq!(bumped_store.set("b", "4"), 1001);
}
