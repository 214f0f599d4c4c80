//! Tests of oversized requests and responses, incremental apply and revision bumps.

use crate::support::*;
use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, ReplyNeeds, StateMachine, Wire};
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

/// A transaction with `count` times 64 copies of `op`.
fn repeated(op: Op, count: usize) -> Txn {
    txn_of(vec![Op::Txn(txn_of(vec![op; 64])); count])
}

fn value_scan() -> Op {
    let compare = Compare { range_end: bytes("f0"), ..compare("f/", Relation::Greater, Target::Value(Bytes::new())) };
    Op::Txn(Txn { compare: vec![compare], ..Txn::default() })
}

#[test]
fn transaction_that_repeats_scans_is_not_admitted() {
    let kv = filled_store(10_000, 1, 0);
    let count = Op::Range(RangeQuery { count_only: true, ..range("f/", "f0") });
    let sort = Op::Range(RangeQuery { limit: 1, sort_order: SortOrder::Descend, sort_target: SortTarget::Mod, ..range("f/", "f0") });
    for op in [count, sort, value_scan(), Op::DeleteRange(delete("f/", "f0"))] {
        assert_eq!(kv.check_limits(&Command::Txn(txn_of(vec![op.clone(); 8])).to_bytes()), Ok(()));
        let txn = repeated(op, 60);
        for command in [Command::Txn(txn.clone()), Command::Read(Query::Txn(txn.clone())).by_node()] {
            assert_eq!(kv.check_limits(&command.to_bytes()), Err(KvError::TooManyOps));
        }
        assert_eq!(kv.query(&Query::Txn(txn).to_bytes()), Reply::Read(Answer::Refused(KvError::TooManyOps)).to_bytes());
    }
}

#[test]
fn logged_long_transaction_yields_and_has_the_same_result() {
    let [mut sliced, mut direct] = [(); 2].map(|()| filled_store(1, 1 << 20, 0));
    let mut generator = CommandGenerator::new(1);
    let mut sliced_count = 0;
    for round in 0..400 {
        let txn = txn_of([vec![value_scan(); 20], vec![Op::Txn(generator.txn(direct.revision(), 2))]].concat());
        let command = if txn.is_read_only() && round % 2 == 0 { Command::Read(Query::Txn(txn)) } else { Command::Txn(txn) };
        if direct.get(b"f/00000").is_none() {
            [sliced, direct] = [(); 2].map(|()| filled_store(1, 1 << 20, 0));
        }
        let (reply, _, step_count) = apply(&mut sliced, &command, ReplyNeeds::new(true, None));
        assert!(reply == direct.execute(&command, CONTEXT.time_ms).to_bytes(), "round {round}");
        assert_eq!(sliced.digest(), direct.digest(), "round {round}");
        sliced_count += usize::from(step_count > 3);
    }
    assert!(sliced_count > 100);
}

#[test]
fn users_roles_and_alarms_have_limits() {
    fn name(index: u64) -> String {
        format!("{index:050000}")
    }
    let commands: [fn(u64) -> Command; 3] = [
        |index| Command::Auth(AuthCommand::UserAdd { name: name(index), password: Bytes::new(), no_password: true }),
        |index| Command::Auth(AuthCommand::RoleAdd { name: name(index) }),
        |member| Command::AlarmArm { alarm: Alarm { member, kind: AlarmKind::NoSpace } },
    ];
    for (command, expected_count) in commands.into_iter().zip([20, 20, 1024]) {
        let mut kv = Kv::new(Config { quota_bytes: 1 << 20, ..Config::default() });
        for command in (0..expected_count).map(command) {
            assert_eq!(kv.check_limits(&command.to_bytes()), Ok(()));
            kv.execute(&command, 0);
        }
        assert_eq!(kv.check_limits(&command(expected_count).to_bytes()), Err(KvError::NoSpace));
        assert_eq!(kv.check_limits(&Command::Auth(AuthCommand::UserDelete { name: name(0) }).to_bytes()), Ok(()));
    }
}

#[test]
fn per_key_store_drops_overwritten_copies_of_a_value() {
    let mut store = TestStore::per_key();
    store.set("small", "1");
    store.set("large", &"v".repeat(1 << 20));
    (0..40).for_each(|_| drop(store.put(Put { ignore_value: true, ..put("large", "") })));
    let changes = store.0.changes();
    assert!(changes.len() < 20);
    let stored: std::collections::BTreeMap<_, _> = changes.into_iter().filter_map(|change| Some((change.key, change.value?))).collect();
    assert!(stored.into_iter().eq(store.0.state_entries()));
}
