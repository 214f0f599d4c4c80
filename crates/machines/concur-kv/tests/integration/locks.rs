//! The rules of locks, on a store without replication.

use bytes::Bytes;
use concur_base::{Corrupt, Epoch, EpochContext, GroupId, StateMachine};
use concur_kv::lock::{AcquireCall, Acquisition, Claim, ClaimSearch, LockMode, Progress, Sequencer, Wakeup};
use concur_kv::{Command, Config, Kv, KvError, LeaseId, OFFLINE_REVISION_GAP, Op, Put, RangeQuery, Reply, Revision, Txn, TxnReply};
use std::collections::BTreeMap;
use std::num::NonZeroU32;

struct Contender {
    claim: Claim,
    acquisition: Acquisition,
    progress: Progress,
}

fn run(kv: &mut Kv, txn: Txn) -> TxnReply {
    match kv.execute(&Command::Txn(txn), 0) {
        Reply::Txn(reply) => reply,
        reply => panic!("{reply:?}"),
    }
}

fn counted(limit: u32) -> LockMode {
    LockMode::Counted(NonZeroU32::new(limit).unwrap())
}

impl Contender {
    fn join(kv: &mut Kv, name: &'static str, mode: LockMode, lease: i64) -> Self {
        kv.execute(&Command::LeaseGrant { id: LeaseId(lease), ttl_s: 60 }, 0);
        let claim = Claim::new(name.into(), mode, LeaseId(lease));
        let mut contender = Self { acquisition: Acquisition::new(claim.clone(), "".into()), claim, progress: Progress::Continue };
        contender.resume(kv);
        contender
    }

    /// Sends each request twice, as after a lost reply.
    fn resume(&mut self, kv: &mut Kv) {
        self.progress = Progress::Continue;
        while self.progress == Progress::Continue {
            run(kv, self.acquisition.request());
            self.progress = self.acquisition.advance(&run(kv, self.acquisition.request()), 1);
        }
    }

    fn sequencer(&self) -> Option<&Sequencer> {
        if let Progress::Held(sequencer) = &self.progress { Some(sequencer) } else { None }
    }

    /// Whether its watch has fired.
    fn is_woken(&self, kv: &Kv) -> bool {
        let Progress::Wait(Wakeup { key, range_end, revision, .. }) = self.progress.clone() else { return false };
        let read =
            |revision| kv.range(&concur_kv::RangeQuery { key: key.clone(), range_end: range_end.clone(), revision, ..Default::default() });
        read(concur_kv::Revision(revision.0 - 1)).unwrap().kvs != read(kv.revision()).unwrap().kvs
    }

    fn release(&self, kv: &mut Kv) {
        [self.claim.release()].into_iter().chain(self.claim.cleanup()).for_each(|txn| drop(run(kv, txn)));
    }
}

#[test]
fn release_wakes_one_of_a_thousand_waiters_and_waiting_writes_nothing() {
    for (mode, holders) in [(LockMode::Exclusive, 1), (counted(3), 3)] {
        let kv = &mut Kv::new(Config::default());
        let mut queue: Vec<_> = (1..=1000 + holders as i64).map(|lease| Contender::join(kv, "n", mode, lease)).collect();
        assert_eq!(queue.iter().filter(|contender| contender.sequencer().is_some()).count(), holders);
        let revision = kv.revision();
        for waiter in &mut queue[holders..] {
            assert!(waiter.acquisition.request().is_read_only());
            waiter.resume(kv);
        }
        assert_eq!(kv.revision(), revision, "reading the queue again leads to no write");
        for round in 0..3 {
            queue[round].release(kv);
            let woken: Vec<_> = (0..queue.len()).filter(|&index| queue[index].is_woken(kv)).collect();
            assert_eq!(woken, [holders + round], "{mode}");
            queue[holders + round].resume(kv);
            assert!(queue[holders + round].sequencer().is_some());
            if queue[holders + round + 1].is_woken(kv) {
                queue[holders + round + 1].resume(kv);
            }
        }
    }
}

#[test]
fn readers_share_and_do_not_overtake_a_writer() {
    let kv = &mut Kv::new(Config::default());
    let modes = [LockMode::Shared, LockMode::Shared, LockMode::Exclusive, LockMode::Shared];
    let mut queue: Vec<_> = (1..).zip(modes).map(|(lease, mode)| Contender::join(kv, "n", mode, lease)).collect();
    for (index, expected) in
        [[true, true, false, false], [false, true, false, false], [false, false, true, false], [false, false, false, true]]
            .into_iter()
            .enumerate()
    {
        queue[index..].iter_mut().for_each(|contender| contender.resume(kv));
        let holds = queue.iter().map(|contender| contender.sequencer().is_some_and(|sequencer| run(kv, sequencer.check()).succeeded));
        assert_eq!(holds.collect::<Vec<_>>(), expected);
        assert!(kv.get(b"n").is_some(), "clients that use only the key are excluded");
        queue[index].release(kv);
    }
    assert!(kv.get(b"n").is_none());
}

#[test]
fn other_limit_is_refused_and_nested_names_are_independent() {
    let kv = &mut Kv::new(Config::default());
    for lease in 1..30 {
        assert!(Contender::join(kv, "a/1", LockMode::Shared, lease).sequencer().is_some());
    }
    assert!(Contender::join(kv, "a/2", LockMode::Exclusive, 30).sequencer().is_some());
    assert!(Contender::join(kv, "a", counted(2), 31).sequencer().is_some());
    assert_eq!(Contender::join(kv, "a", counted(3), 32).progress, Progress::LimitConflict(NonZeroU32::new(2).unwrap()));
}

/// Runs a call until it waits, holds the lock or finds its entry removed.
fn run_call(kv: &mut Kv, call: &mut AcquireCall) -> Option<Progress> {
    loop {
        let txn = call.request();
        match call.advance(&run(kv, txn), 1) {
            Some(Progress::Continue) => {}
            progress => return progress,
        }
    }
}

#[test]
fn abandoned_call_neither_removes_nor_revives_the_entry_of_its_repetition() {
    for mode in [LockMode::Exclusive, LockMode::Shared, counted(1)] {
        let kv = &mut Kv::new(Config::default());
        let holder = Contender::join(kv, "n", LockMode::Exclusive, 1);
        kv.execute(&Command::LeaseGrant { id: LeaseId(2), ttl_s: 60 }, 0);
        let claim = Claim::new("n".into(), mode, LeaseId(2));
        let [mut first, mut second, mut third] = [(); 3].map(|()| AcquireCall::new(Acquisition::new(claim.clone(), "".into())));
        assert!(matches!(run_call(kv, &mut first), Some(Progress::Wait(_))));
        let mut follower = Contender::join(kv, "n", LockMode::Exclusive, 3);
        assert!(matches!(run_call(kv, &mut second), Some(Progress::Wait(_))));
        run(kv, first.cancel());
        run(kv, first.time_out());
        holder.release(kv);
        follower.resume(kv);
        assert!(follower.sequencer().is_none(), "{mode}");
        assert!(matches!(run_call(kv, &mut second), Some(Progress::Held(_))), "{mode}");

        run(kv, claim.release());
        assert_eq!(run_call(kv, &mut first), None, "{mode}");
        assert!(matches!(run_call(kv, &mut third), Some(Progress::Wait(_))));
        let revision = kv.revision();
        run(kv, first.cancel());
        assert_eq!(kv.revision(), revision, "the new entry belongs to another call");
        run(kv, third.cancel());
        follower.resume(kv);
        follower.release(kv);
        assert!(Contender::join(kv, "n", LockMode::Exclusive, 4).sequencer().is_some(), "{mode}");
    }
}

fn new_call(kv: &mut Kv, mode: LockMode, lease: i64) -> AcquireCall {
    kv.execute(&Command::LeaseGrant { id: LeaseId(lease), ttl_s: 60 }, 0);
    AcquireCall::new(Acquisition::new(Claim::new("n".into(), mode, LeaseId(lease)), "".into()))
}

/// Runs the transactions of one commit.
fn commit(kv: &mut Kv, call: &mut AcquireCall, epoch: Option<u64>) -> Progress {
    let reply = run(kv, call.request_as_only_claim(true));
    let taken = call.follow_up().map(|txn| run(kv, txn)).filter(|taken| AcquireCall::accepts_follow_up(&reply, taken));
    call.advance_in_epoch(&taken.unwrap_or(reply), epoch).unwrap()
}

#[test]
fn free_lock_takes_one_commit_and_its_successor_one_after_the_release() {
    for mode in [LockMode::Exclusive, LockMode::Shared, counted(1)] {
        let kv = &mut Kv::new(Config::default());
        let mut calls = [(mode, 1), (LockMode::Exclusive, 2), (mode, 3)].map(|(mode, lease)| new_call(kv, mode, lease));
        let Progress::Held(mut holder) = commit(kv, &mut calls[0], Some(1)) else { panic!("{mode}") };
        for waiter in &mut calls[1..] {
            assert!(matches!(commit(kv, waiter, Some(1)), Progress::Wait(_)), "{mode}");
            waiter.preview(&run(kv, waiter.request()));
            assert!(waiter.request().is_read_only(), "{mode}");
        }

        for waiter in &mut calls[1..] {
            assert!(holder.held_until(&run(kv, holder.inspect())).is_some(), "{mode}");
            run(kv, holder.claim().release());
            let mut newcomer = new_call(kv, mode, holder.claim().lease().0 + 10);
            assert!(!matches!(commit(kv, &mut newcomer, Some(1)), Progress::Held(_)), "{mode} overtakes a waiter");

            waiter.preview(&run(kv, waiter.request()));
            let Progress::Held(successor) = commit(kv, waiter, Some(1)) else { panic!("{mode}") };
            assert!(successor.token() > holder.token());
            holder = successor;
        }
    }
}

#[test]
fn join_that_arrives_after_its_release_is_undone_unless_a_repetition_has_returned_the_lock() {
    for (mode, is_repeated) in [LockMode::Exclusive, LockMode::Shared].into_iter().flat_map(|mode| [(mode, false), (mode, true)]) {
        let kv = &mut Kv::new(Config::default());
        let cancelled = new_call(kv, mode, 1);
        run(kv, cancelled.claim().release());
        let abandonment = cancelled.abandon(&run(kv, cancelled.request_as_only_claim(true))).unwrap();
        assert!(cancelled.follow_up().is_none_or(|txn| run(kv, txn).succeeded));
        if is_repeated {
            assert!(matches!(commit(kv, &mut cancelled.clone(), Some(1)), Progress::Held(_)));
        }

        for txn in [abandonment].into_iter().chain(cancelled.claim().cleanup()) {
            run(kv, txn);
        }
        assert_eq!(kv.get(b"n").is_some(), is_repeated, "{mode}");
        assert_eq!(Contender::join(kv, "n", LockMode::Exclusive, 2).sequencer().is_none(), is_repeated, "{mode}");
    }
}

#[test]
fn follow_up_does_not_return_the_entry_of_a_later_call() {
    let kv = &mut Kv::new(Config::default());
    let call = new_call(kv, LockMode::Shared, 1);
    let reply = run(kv, call.request_as_only_claim(true));
    run(kv, call.claim().release());
    let later_reply = run(kv, call.request_as_only_claim(true));

    let taken = run(kv, call.follow_up().unwrap());
    assert!(!AcquireCall::accepts_follow_up(&reply, &taken));
    assert!(AcquireCall::accepts_follow_up(&later_reply, &taken));
}

#[test]
fn write_of_an_unknown_epoch_gives_no_token() {
    let kv = &mut Kv::new(Config::default());
    let mut call = new_call(kv, LockMode::Exclusive, 1);
    assert_eq!(commit(kv, &mut call, None), Progress::Continue);
    assert!(matches!(commit(kv, &mut call, Some(7)), Progress::Held(sequencer) if sequencer.token().0 == 7));
}

#[test]
fn session_joins_in_one_mode_only() {
    let modes = [LockMode::Exclusive, LockMode::Shared, counted(1), counted(10)];
    for (first, second) in modes.into_iter().flat_map(|first| modes.map(|second| (first, second))) {
        let kv = &mut Kv::new(Config::default());
        let holder = Contender::join(kv, "n", first, 1);
        let request = new_call(kv, second, 1).request_as_only_claim(true);
        let reply = run(kv, request);

        assert_eq!(reply.succeeded, first == second, "{first}, {second}");
        assert!(reply.succeeded || ClaimSearch::new("n".into(), LeaseId(1)).claims(&reply) == [holder.claim]);
    }
}

#[test]
fn sequencer_survives_its_text_and_cannot_match_a_free_lock() {
    let contender = Contender::join(&mut Kv::new(Config::default()), "a b:%é", counted(2), -7);
    let sequencer = contender.sequencer().unwrap();
    assert_eq!(sequencer.to_string().parse().as_ref(), Ok(sequencer));
    for text in ["", "exclusive:1.0:0:n", "exclusive:1.2:3:", "limit-0:1.2:3:n", "shared:1.2:3:%é", "shared:1.2:3:%4"] {
        assert!(text.parse::<Sequencer>().is_err(), "{text}");
    }
}

type Visitor<'a> = dyn FnMut(Bytes, Bytes) -> Result<bool, Corrupt> + 'a;

fn load(entries: impl IntoIterator<Item = (Bytes, Bytes)>) -> Kv {
    let mut kv = Kv::new(Config::default());
    kv.load(&mut entries.into_iter()).unwrap();
    kv
}

fn restore_offline(saved: &Kv) -> Kv {
    let scan = |visit: &mut Visitor<'_>| {
        for (key, value) in saved.state_entries() {
            if !visit(key, value)? {
                break;
            }
        }
        Ok(())
    };
    let mut entries = BTreeMap::new();
    concur_kv::write_offline_successor_state(scan, 0, &mut |key, value| Ok(entries.insert(key, value).is_none())).unwrap();
    load(entries)
}

#[test]
fn restored_lock_keeps_its_queue_but_fails_earlier_guards() {
    for mode in [LockMode::Exclusive, LockMode::Shared, counted(1)] {
        let saved = &mut Kv::new(Config::default());
        let holder = Contender::join(saved, "a/n", mode, 3);
        Contender::join(saved, "a/n", LockMode::Exclusive, 2);
        let leased = Put { key: "a/30".into(), lease: LeaseId(3), ..Put::default() };
        run(saved, Txn { success: vec![Op::Put(leased)], ..Txn::default() });

        let kv = &mut restore_offline(saved);
        assert!(!run(kv, holder.sequencer().unwrap().check()).succeeded, "{mode}");
        let other_key = RangeQuery { key: "a/30".into(), ..RangeQuery::default() };
        assert_eq!(kv.range(&other_key).unwrap().kvs, saved.range(&other_key).unwrap().kvs, "other leased keys keep their revisions");

        let mut queue = [1, 2].map(|lease| Contender::join(kv, "a/n", LockMode::Exclusive, lease));
        assert!(queue.iter().all(|waiter| waiter.sequencer().is_none()), "the restored {mode} holder still excludes others");
        holder.release(kv);
        queue.iter_mut().for_each(|waiter| waiter.resume(kv));
        let [newcomer, restored_waiter] = queue;
        assert!(restored_waiter.sequencer().is_some() && newcomer.sequencer().is_none(), "{mode}");
    }
}

#[test]
fn restored_store_skips_to_its_history_only_before_its_first_write() {
    let enter_history = |kv: &mut Kv, history: i64| kv.set_epoch_context(EpochContext::new(GroupId(0), Epoch(history as u64), 9));
    let history = 5 * OFFLINE_REVISION_GAP as i64;
    let saved = &mut Kv::new(Config::default());
    Contender::join(saved, "n", LockMode::Exclusive, 1);
    enter_history(saved, history);
    assert_eq!(saved.revision(), Revision(2), "no other store skips");

    let kv = &mut restore_offline(saved);
    enter_history(kv, 1000);
    assert_eq!(kv.revision(), Revision(2 + OFFLINE_REVISION_GAP as i64));
    enter_history(kv, history);
    assert_eq!(kv.changes_between(Revision(history - 1), Revision(history)).err(), Some(KvError::Compacted));

    // A member that has restarted must agree with one that has not.
    let restarted = &mut load(kv.state_entries());
    for member in [&mut *kv, &mut *restarted] {
        Contender::join(member, "other", LockMode::Exclusive, 2);
        enter_history(member, 2 * history);
        assert_eq!(member.revision(), Revision(history + 1));
        assert_eq!(member.changes_between(Revision(history), member.revision()).unwrap().count(), 2);
        member.execute(&Command::Compact { revision: member.revision() }, 0);
    }
    assert!(kv.state_entries().eq(restarted.state_entries()));
    assert_eq!(kv.digest(), restarted.digest());
}
