//! Answers above the size limit, commands that are applied in slices, and raised revisions.

use crate::support::*;
use bytes::Bytes;
use concur_core::{ApplyStep, At, ReplyNeeds, StateMachine, Wire};
use concur_kv::*;

const AT: At = At { time_ms: 1 };

/// Applies a command as a replica does. Returns the answer, the session's reply and the number of steps.
fn apply(kv: &mut Kv, command: &Command, needs: ReplyNeeds) -> (Bytes, Bytes, usize) {
    let (mut step, mut steps) = (kv.begin_apply(&command.to_bytes(), &AT, needs), 1);
    loop {
        match step {
            ApplyStep::Done { answer, session_reply } => return (answer, session_reply, steps),
            _ => (step, steps) = (kv.continue_apply(), steps + 1),
        }
    }
}

fn filled(keys: usize, value_bytes: usize, lease: i64) -> Kv {
    let mut shell = Shell::new();
    shell.grant(7, 60, 0);
    let value = Bytes::from(vec![b'v'; value_bytes]);
    for n in 0..keys {
        shell.put(Put { key: format!("f/{n:05}").into(), value: value.clone(), lease: LeaseId(lease), ..Put::default() });
    }
    shell.0
}

fn image(kv: &Kv) -> Vec<(Bytes, Bytes)> {
    kv.image().collect()
}

#[test]
fn oversized_answer_does_not_change_what_is_applied() {
    let ranges = (0..100).map(|_| Op::Range(range("f/", "f0")));
    let command = Command::Txn(then(ranges.chain([Op::Put(put("a", "b"))]).collect()));
    let [mut asked, mut other] = [(); 2].map(|()| filled(4, 1 << 20, 0));
    let (answer, kept_here, _) = apply(&mut asked, &command, ReplyNeeds::new(true, Some(2 << 20)));
    let (_, kept_there, _) = apply(&mut other, &command, ReplyNeeds::new(false, Some(2 << 20)));
    let oversized = Oversized::in_reply(&answer).unwrap();
    assert_eq!((oversized.applied, oversized.succeeded, oversized.revision), (true, Some(true), Revision(6)));
    assert_eq!((&kept_here, &kept_there), (&answer, &answer));
    assert_eq!(asked.range(&range("a", "")).unwrap().count, 1);
    assert!(image(&asked) == image(&other));
}

#[test]
fn sessions_keep_the_same_short_reply_whoever_was_asked() {
    let command = Command::DeleteRange(DeleteRange { prev_kv: true, ..delete("f/", "f0") });
    let [mut asked, mut other] = [(); 2].map(|()| filled(4, 1 << 20, 0));
    let (answer, kept_here, _) = apply(&mut asked, &command, ReplyNeeds::new(true, Some(2 << 20)));
    let (_, kept_there, _) = apply(&mut other, &command, ReplyNeeds::new(false, Some(2 << 20)));
    assert!(matches!(Reply::from_bytes(&answer), Ok(Reply::DeleteRange(reply)) if reply.prev_kvs.len() == 4));
    assert_eq!(kept_here, kept_there);
    assert!(Oversized::in_reply(&kept_here).unwrap().applied);
}

#[test]
fn oversized_read_says_that_nothing_was_written() {
    let txn = then((0..100).map(|_| Op::Range(range("f/", "f0"))).collect());
    let mut kv = filled(4, 1 << 20, 0);
    let answers = [kv.query(&Query::Txn(txn.clone()).to_bytes()), kv.apply(&Command::Txn(txn).to_bytes(), &AT)];
    for answer in answers {
        assert!(!Oversized::in_reply(&answer).unwrap().applied);
    }
}

#[test]
fn command_in_slices_equals_the_same_command_at_once() {
    let nested = Op::Txn(then(vec![Op::DeleteRange(delete("f/05000", "f0"))]));
    let commands = [
        Command::DeleteRange(DeleteRange { prev_kv: true, ..delete("f/", "f0") }),
        Command::DeleteRange(delete("f/", "f/08192")),
        Command::Txn(then(vec![Op::Put(put("a", "1")), Op::DeleteRange(delete("f/", "f/05000")), Op::Range(range("f/", "f0")), nested])),
        Command::LeaseRevoke { id: LeaseId(7) },
    ];
    for command in commands {
        let [mut sliced, mut whole] = [(); 2].map(|()| filled(10_000, 1, 7));
        let mut stored: std::collections::BTreeMap<_, _> = sliced.changes().into_iter().map(|change| (change.key, change.value)).collect();
        let (answer, _, steps) = apply(&mut sliced, &command, ReplyNeeds::new(true, None));
        assert!(steps > 2, "{command:?}");
        assert!(Reply::from_bytes(&answer).unwrap() == whole.execute(&command, AT.time_ms), "{command:?}");
        assert!(image(&sliced) == image(&whole) && sliced.digest() == whole.digest(), "{command:?}");
        stored.extend(sliced.changes().into_iter().map(|change| (change.key, change.value)));
        let mut expected = image(&whole);
        expected.sort();
        assert!(stored.into_iter().filter_map(|(key, value)| Some((key, value?))).eq(expected), "{command:?}");
    }
}

#[test]
fn only_commands_that_add_data_need_space() {
    let growing =
        [Command::Put(put("a", "1")), Command::LeaseGrant { id: LeaseId(1), ttl_s: 5 }, Command::Txn(then(vec![Op::Put(put("a", "1"))]))];
    let others = [
        Command::LeaseRenew { ids: vec![LeaseId(1)] },
        Command::LeaseRevoke { id: LeaseId(1) },
        Command::Compact { revision: Revision(1) },
        Command::Txn(then(vec![Op::DeleteRange(delete("a", ""))])),
        Command::SetQuota { quota_bytes: 1 },
        Command::Auth(AuthCommand::Disable),
    ];
    assert!(growing.into_iter().all(|command| command.by_node().may_grow_store()));
    assert!(others.into_iter().all(|command| !command.by_node().may_grow_store()));
}

#[test]
fn raised_revision_keeps_the_latest_versions_and_compacts_the_rest() {
    let mut shell = Shell::new();
    for (key, value) in [("a", "1"), ("a", "2"), ("gone", "3")] {
        shell.set(key, value);
    }
    shell.delete(delete("gone", ""));
    let (entries, mut bump) = (image(&shell.0), RevisionBump::to(Revision(1000)));
    entries.iter().for_each(|(key, value)| bump.observe(key, value).unwrap());
    let mut raised = Shell::new();
    raised.0.load(&mut entries.into_iter().filter_map(|(key, value)| Some((key.clone(), bump.rewrite(&key, value).unwrap()?)))).unwrap();
    assert_eq!(raised.range(range("a", "z")).kvs, shell.range(range("a", "z")).kvs);
    assert_eq!(raised.0.range(&RangeQuery { revision: Revision(999), ..range("a", "") }), Err(KvError::Compacted));
    assert_eq!(raised.set("b", "4"), 1001);
}
