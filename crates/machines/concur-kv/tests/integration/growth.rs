//! The store's side of a route's growth. The simulator checks it together with its driver and the directory.

mod driver;
mod model;
mod shard;

use crate::support::{delete, put, range, txn_of};
use bytes::Bytes;
use concur_base::{Epoch, GroupId, StateMachine, Wire};
use concur_kv::cross_txn::{Age, CrossCommand, CrossError, CrossReply, Decision, FenceState, Guard, StoreId, Turn, TxnId, all_keys};
use concur_kv::keyspace::growth::{GrowthCommand, GrowthError, GrowthPhase};
use concur_kv::keyspace::shard_index;
use concur_kv::purge::{ErasureCommand, ErasureReply, ErasureRequest};
use concur_kv::{
    Account, Answer, AuthCommand, Command, HistoryBound, HistoryError, HistoryQuery, KvError, LeaseId, Op, Put, Query, ROOT, RangeQuery,
    Reply, Revision, SetHistory, Txn,
};
use shard::Shard;

const ROUTE: u64 = 7;
const BEGIN: GrowthCommand = GrowthCommand::Begin { route: ROUTE, count: 2 };
const SEAL: GrowthCommand = GrowthCommand::Seal { route: ROUTE };
const CANCEL: GrowthCommand = GrowthCommand::Cancel { route: ROUTE };
const FOREIGN_HOME: StoreId = StoreId { group: GroupId(99), history: Epoch(0) };
const FOREIGN_ID: TxnId = TxnId { ticket: 0, home: FOREIGN_HOME, nonce: 1 };
const AGE: Age = Age { started_ms: 5, nonce: 7 };
const LEASE: LeaseId = LeaseId(1);
/// All keys of these tests have its tag, so one child gets them.
const KEY: &str = "{a}";

fn child_index() -> u32 {
    shard_index(KEY.as_bytes(), 2)
}

/// A route's only shard, with [`KEY`] at revision 2, and the child that gets it.
fn parent_and_child() -> (Shard, Shard) {
    let mut parent = Shard::new(1, 0, 1);
    parent.tick(0, 0);
    parent.run(write(KEY));
    (parent, Shard::new(2, child_index(), 2))
}

fn finish_growth(parent: &mut Shard, child: &mut Shard) -> usize {
    parent.grow(BEGIN);
    parent.grow(SEAL);
    let import_count = child.catch_up(parent, child_index());
    assert!(child.is_open());
    import_count
}

fn write(key: &str) -> Command {
    Command::Put(put(key, "v"))
}

fn write_part() -> Txn {
    txn_of(vec![Op::Put(put(KEY, "part"))])
}

fn read_at(revision: i64) -> RangeQuery {
    RangeQuery { revision: Revision(revision), ..range(KEY, "") }
}

fn refused(error: impl Into<CrossError>) -> CrossReply {
    CrossReply::Refused(error.into())
}

/// The error of a query, which must be the same on every path.
fn query_error(shard: &mut Shard, query: Query) -> Option<KvError> {
    let answer = shard.kv.answer_as(&Account::Nobody, &query);
    assert_eq!(Reply::from_bytes(&shard.kv.query(&query.to_bytes())), Ok(Reply::Read(answer.clone())));
    let error = if let Answer::Refused(error) = answer { Some(error) } else { None };

    if let Query::Range(range) = &query {
        assert_eq!(shard.kv.lazy_range_as(&Account::Nobody, range, None).err(), error);
    }
    if let (Some(error), false) = (error, matches!(query, Query::Revalidate { .. } | Query::History(_))) {
        assert_eq!(shard.run(Command::Read(query)), Reply::Refused(error));
    }
    error
}

fn assert_refuses_clients(shard: &mut Shard, error: KvError) {
    let digest = shard.kv.digest();
    for command in [
        write(KEY),
        Command::DeleteRange(delete(KEY, "")),
        Command::Txn(write_part()),
        Command::Erase { key: KEY.into(), range_end: Bytes::new() },
        Command::Compact { revision: shard.kv.revision() },
        Command::LeaseGrant { id: LeaseId(2), ttl_s: 5 },
        Command::LeaseRenew { ids: vec![LEASE] },
        Command::LeaseRevoke { id: LEASE },
        Command::LeaseExpire { leases: Vec::new() },
    ] {
        assert_eq!(shard.run(command.clone()), Reply::Refused(error), "{command:?}");
    }

    let read_part = txn_of(vec![Op::Range(read_at(0))]);
    for query in [
        Query::Range(read_at(0)),
        Query::Range(read_at(1000)),
        Query::Txn(read_part.clone()),
        Query::Revalidate { key: KEY.into(), range_end: Bytes::new(), revision: Revision(2) },
        Query::History(Box::new(HistoryQuery { key: KEY.into(), ..HistoryQuery::default() })),
        Query::LeaseTimeToLive { id: LEASE, keys: false, now_ms: 0 },
        Query::Leases,
    ] {
        assert_eq!(query_error(shard, query.clone()), Some(error), "{query:?}");
    }

    for command in [
        shard.commit_command(write_part(), None),
        CrossCommand::Prepare { id: FOREIGN_ID, age: AGE, part: write_part() },
        CrossCommand::Lock { id: FOREIGN_ID, age: AGE, part: read_part, guard: Guard::default(), is_only_part: true },
        CrossCommand::Reserve { age: AGE, part: write_part() },
        CrossCommand::ReserveKeys { nonce: 1, keys: all_keys() },
    ] {
        assert_eq!(shard.send(command.clone()), refused(error), "{command:?}");
    }
    let mut turn = Turn::new(&shard.kv, &Account::Nobody, AGE, write_part(), false).unwrap();
    assert_eq!(turn.poll(&shard.kv), Some(refused(error)));

    shard.tick(60_000, 250);
    assert!(shard.kv.expired(0, 10).is_empty() && !shard.kv.awaits_time());
    assert_eq!(shard.kv.digest(), digest, "the refusals and the tick change nothing");
}

#[test]
fn copying_parent_skips_no_time_that_its_seal_would_lose() {
    let (mut parent, _) = parent_and_child();
    parent.run(Command::LeaseGrant { id: LEASE, ttl_s: 3000 });
    parent.tick(0, 250);
    let skippable_ms = parent.kv.skippable_time_ms();
    assert!(skippable_ms >= 3_000_000);

    parent.grow(BEGIN);
    assert_eq!(parent.kv.skippable_time_ms(), 0);
    parent.grow(CANCEL);
    assert_eq!(parent.kv.skippable_time_ms(), skippable_ms);
}

#[test]
fn sealed_parent_and_closed_child_refuse_clients() {
    let (mut parent, mut child) = parent_and_child();
    parent.run(Command::LeaseGrant { id: LEASE, ttl_s: 5 });
    parent.run(Command::Put(Put { lease: LEASE, ..put("{a}lock", "") }));
    parent.tick(0, 10_000);
    parent.grow(BEGIN);
    child.catch_up(&parent, child_index());
    parent.grow(SEAL);
    assert_refuses_clients(&mut parent, KvError::ShardSplit);
    assert_refuses_clients(&mut child, KvError::ShardClosed);

    let add_role = Command::Auth(AuthCommand::RoleAdd { name: "reader".into() });
    assert!(matches!(parent.run(add_role.clone()), Reply::Done { .. }));
    assert_eq!(child.run(add_role), Reply::Refused(KvError::ShardClosed));
    for query in [Query::Range(read_at(2)), Query::Txn(Txn::default()), Query::Roles] {
        assert_eq!(query_error(&mut parent, query.clone()), None);
        assert_eq!(query_error(&mut child, query), Some(KvError::ShardClosed));
    }
}

#[test]
fn sealed_home_repeats_its_decisions_and_both_sides_record_aborts() {
    let (mut parent, mut child) = parent_and_child();
    let commit = parent.commit_command(write_part(), None);
    parent.send(commit.clone());
    parent.grow(BEGIN);
    child.catch_up(&parent, child_index());
    parent.grow(SEAL);

    assert!(matches!(parent.send(commit.clone()), CrossReply::Decided { decision: Decision::Committed(_), .. }));
    parent.send(CrossCommand::Forget { floor: u64::MAX });
    assert_eq!(parent.send(commit), CrossReply::Forgotten);

    for shard in [&mut parent, &mut child] {
        let id = TxnId { ticket: shard.kv.cross_status().ticket, home: shard.id, nonce: 77 };
        assert!(matches!(shard.send(CrossCommand::Abort { id }), CrossReply::Decided { decision: Decision::Aborted, .. }));
    }
}

#[test]
fn seal_ends_snapshot_locks_and_cuts() {
    let (mut parent, _) = parent_and_child();
    let part = txn_of(vec![Op::Range(read_at(0))]);
    let lock = CrossCommand::Lock { id: FOREIGN_ID, age: AGE, part, guard: Guard::default(), is_only_part: false };
    let CrossReply::Locked { vote, .. } = parent.send(lock) else { panic!("not locked") };
    parent.grow(BEGIN);
    parent.grow(SEAL);
    assert_eq!(parent.send(CrossCommand::Unlock { id: FOREIGN_ID, vote: Some(vote) }), CrossReply::Conflict);

    let (mut parent, _) = parent_and_child();
    parent.grow(BEGIN);
    let version = parent.kv.cross_status().version;
    parent.grow(SEAL);
    assert_ne!(parent.kv.cross_status().version, version);
}

#[test]
fn child_opens_only_after_the_last_part() {
    let (mut parent, mut child) = parent_and_child();
    let prepare = CrossCommand::Prepare { id: FOREIGN_ID, age: AGE, part: write_part() };
    let CrossReply::Prepared { vote, .. } = parent.send(prepare) else { panic!("not prepared") };
    parent.grow(BEGIN);
    assert_eq!(parent.grow(SEAL).phase, GrowthPhase::Resolving { route: ROUTE });
    child.catch_up(&parent, child_index());
    assert!(!child.is_open());

    parent.send(CrossCommand::Resolve { id: FOREIGN_ID, votes: vec![vote] });
    assert_eq!(child.catch_up(&parent, child_index()), 1);
    assert_eq!(child.kv.growth_status().opened_at, Some(Revision(4)));
    assert_eq!(child.kv.get(KEY.as_bytes()).unwrap().value, "part");
    assert_eq!(child.kv.changes_between(Revision(3), Revision(4)).err(), Some(KvError::Compacted));
}

#[test]
fn begin_and_seal_need_a_fitting_shard() {
    let send = |shard: &mut Shard, command| shard.send(CrossCommand::Growth(command));
    let mut shard = Shard::new(1, 1, 2);
    for count in [0, 2, 3] {
        assert_eq!(send(&mut shard, GrowthCommand::Begin { route: ROUTE, count }), refused(GrowthError::NotDivisible));
    }

    let (mut parent, _) = parent_and_child();
    let by_client = CrossCommand::Growth(BEGIN).encode(&Account::Nobody, parent.id);
    assert_eq!(CrossReply::decode(&parent.apply(&by_client)), refused(KvError::PermissionDenied));
    assert_eq!(send(&mut parent, SEAL), refused(GrowthError::OtherGrowth));

    let mut frozen = parent.copy();
    let freeze = CrossCommand::AdvanceFence { expected: 0, token: 1, state: Some(FenceState::Frozen("a b".into())), part: Txn::default() };
    frozen.send(freeze.clone());
    assert_eq!(send(&mut frozen, BEGIN), refused(GrowthError::UnfinishedCopy));

    parent.run(Command::LeaseGrant { id: LEASE, ttl_s: 5 });
    parent.run(Command::Put(Put { lease: LEASE, ..put("lock", "") }));
    assert_eq!(send(&mut parent, BEGIN), refused(GrowthError::UntaggedLease));
    parent.run(Command::LeaseRevoke { id: LEASE });

    parent.grow(BEGIN);
    assert_eq!(parent.send(freeze), refused(KvError::ShardGrowing));
    assert_eq!(send(&mut parent, GrowthCommand::Begin { route: 8, count: 2 }), refused(GrowthError::OtherGrowth));
    assert_eq!(parent.grow(GrowthCommand::Cancel { route: 8 }).phase, GrowthPhase::Copying { route: ROUTE });
    parent.grow(SEAL);
    assert_eq!(parent.grow(CANCEL).phase, GrowthPhase::Sealed { route: ROUTE });
}

#[test]
fn store_with_data_refuses_imports() {
    let (mut parent, mut child) = parent_and_child();
    child.run(write("{a}own"));
    parent.grow(BEGIN);

    let import = parent.read_page(None).unwrap().imports[&child_index()].clone();
    assert_eq!(child.send(CrossCommand::Growth(GrowthCommand::Import(Box::new(import)))), refused(GrowthError::NotEmpty));
}

#[test]
fn compactions_stop_at_the_beginning_until_a_cancellation() {
    let (mut parent, _) = parent_and_child();
    parent.apply(&SetHistory { period_ms: Some(1000) }.encode());
    parent.run(write(KEY));
    parent.grow(BEGIN);
    parent.run(Command::DeleteRange(delete(KEY, "")));
    parent.run(write("{a}next"));
    parent.grow(BEGIN);

    let mut full = parent.copy();
    full.time_ms = 10_000;
    full.run(Command::SetQuota { quota_bytes: 1 });
    assert_eq!(full.run(write(KEY)), Reply::Refused(KvError::NoSpace));
    assert_eq!(full.kv.compacted(), Revision(3));

    let compact = Command::Compact { revision: Revision(5) };
    assert_eq!(parent.run(compact.clone()), Reply::Refused(KvError::ShardGrowing));
    assert_eq!(parent.kv.compacted(), Revision(3));
    parent.grow(CANCEL);
    assert_eq!(parent.run(compact), Reply::Done { revision: Revision(5) });
}

#[test]
fn full_stores_grow() {
    let (mut parent, mut child) = parent_and_child();
    for shard in [&mut parent, &mut child] {
        shard.run(Command::SetQuota { quota_bytes: 1 });
        assert_eq!(shard.run(write(KEY)), Reply::Refused(KvError::NoSpace));
    }

    finish_growth(&mut parent, &mut child);
    assert_eq!(child.live_keys(), parent.live_keys());
    assert_eq!(child.kv.used_bytes(), parent.kv.used_bytes());
}

#[test]
fn erased_key_never_reaches_a_child_and_later_erasures_wait() {
    let (mut parent, mut child) = parent_and_child();
    let queue = |parent: &mut Shard, id| {
        let request = ErasureRequest { id, key: "{a}secret".into(), ..ErasureRequest::default() };
        ErasureReply::from_bytes(&parent.apply(&ErasureCommand::Queue(Account::Node, request).encode())).unwrap()
    };
    parent.run(write("{a}secret"));
    let first_reply = queue(&mut parent, 1);
    parent.grow(BEGIN);

    assert_eq!(queue(&mut parent, 1), first_reply);
    assert_eq!(queue(&mut parent, 2), ErasureReply::Refused(KvError::ShardGrowing));
    assert_eq!(parent.run(Command::Erase { key: KEY.into(), range_end: Bytes::new() }), Reply::Refused(KvError::ShardGrowing));
    let import = parent.read_page(None).unwrap().imports[&child_index()].to_bytes();
    assert!(!import.windows(6).any(|window| window == b"secret"));

    parent.grow(SEAL);
    parent.apply(&ErasureCommand::Purge(1).encode());
    assert_eq!(parent.kv.erasure_queue().status().purged_number, 1);
    finish_growth(&mut parent, &mut child);
    assert_eq!(child.live_keys(), parent.live_keys());
}

#[test]
fn keys_with_a_ttl_keep_their_deadlines_and_other_leases_start_again() {
    let (mut parent, mut child) = parent_and_child();
    parent.run(Command::LeaseGrant { id: LEASE, ttl_s: 500 });
    parent.run(Command::Put(Put { lease: LEASE, ..put("{a}lock", "") }));
    parent.tick(0, 250);
    parent.grow(BEGIN);

    // The skipped time precedes this put, and postpones its deadline after the fact.
    let commit = parent.commit_command(write_part(), Some(60));
    parent.send(commit);
    child.catch_up(&parent, child_index());
    parent.tick(100_000, 250);
    parent.tick(0, 20_000);
    finish_growth(&mut parent, &mut child);

    let private_lease = child.kv.get(KEY.as_bytes()).unwrap().lease;
    assert_eq!(child.kv.lease_time_to_live(LEASE, false, 0).ttl_s, 500);
    child.tick(0, 40_000);
    assert!(child.kv.expired(0, 10).is_empty());
    child.tick(0, 2000);
    assert_eq!(Vec::from_iter(child.kv.expired(0, 10).iter().map(|due| due.id)), [private_lease]);
}

#[test]
fn pages_are_bounded_and_divide_large_revisions() {
    let (mut parent, mut child) = parent_and_child();
    parent.run(Command::Put(put("{a}large", &"v".repeat(3 << 19))));
    for batch in 0..70 {
        parent.run(Command::Txn(txn_of((0..128).map(|index| Op::Put(put(&format!("{{a}}/{batch}/{index}"), ""))).collect())));
    }
    parent.flush(usize::MAX);
    parent.grow(BEGIN);
    assert_eq!(child.catch_up(&parent, child_index()), 4, "the large value has a page of its own");
    assert_eq!(child.kv.status().keys, 2 + 70 * 128);

    // A second beginning empties the child over several imports.
    parent.grow(CANCEL);
    parent.run(write(KEY));
    parent.grow(BEGIN);
    child.import(&parent.read_page(child.position()).unwrap().imports[&child_index()]);
    assert_eq!(child.kv.status().keys, 2 + 70 * 128 - 4096);
    child.restart();
    child.catch_up(&parent, child_index());

    parent.run(Command::DeleteRange(delete("{a}/", "{a}0")));
    assert_eq!(finish_growth(&mut parent, &mut child), 2);
    assert_eq!(child.live_keys(), parent.live_keys());
}

#[test]
fn users_arrive_in_pages_and_start_again_after_a_change() {
    let (mut parent, mut child) = parent_and_child();
    let add_user = |name: &str| AuthCommand::UserAdd { name: name.into(), password: vec![1; 400_000].into(), no_password: false };
    let grant_root = AuthCommand::UserGrantRole { name: ROOT.into(), role: ROOT.into() };
    for command in [add_user("a"), add_user("b"), add_user("c"), add_user(ROOT), grant_root, AuthCommand::Enable] {
        assert!(matches!(parent.run(Command::Auth(command)), Reply::Done { .. }));
    }
    parent.grow(BEGIN);
    parent.grow(SEAL);

    child.import(&parent.read_page(None).unwrap().imports[&child_index()]);
    assert!(child.kv.auth().user("a").is_some());
    assert_eq!(query_error(&mut child, Query::Range(read_at(0))), Some(KvError::ShardClosed));
    child.restart();

    let changes = child.kv.auth().changes();
    parent.run(Command::Auth(AuthCommand::UserDelete { name: "a".into() }));
    assert_eq!(finish_growth(&mut parent, &mut child), 2);
    assert!(child.kv.auth().state_entries().eq(parent.kv.auth().state_entries()));
    assert!(child.kv.auth().changes() > changes);
    assert_eq!(query_error(&mut child, Query::AuthStatus), query_error(&mut parent, Query::AuthStatus));
    child.restart();
}

#[test]
fn history_of_a_child_begins_when_it_opens() {
    let (mut parent, mut child) = parent_and_child();
    child.apply(&SetHistory { period_ms: Some(3_600_000) }.encode());
    parent.grow(BEGIN);
    child.catch_up(&parent, child_index());
    child.time_ms = 5000;
    finish_growth(&mut parent, &mut child);

    let answer = |from| child.kv.answer(&Query::History(Box::new(HistoryQuery { key: KEY.into(), from, ..HistoryQuery::default() })));
    for bound in [HistoryBound::TimeMs(4999), HistoryBound::Revision(Revision(2))] {
        assert_eq!(answer(bound), Answer::HistoryRefused(HistoryError::BeforeGrowth { oldest_ms: Some(5000) }));
    }
    let Answer::History(page) = answer(HistoryBound::Oldest) else { panic!("no page") };
    assert_eq!(page.from, Revision(3));
    assert!(!page.is_complete);
}

#[test]
fn child_grows_in_turn() {
    let (mut parent, mut child) = parent_and_child();
    for index in 0..50 {
        parent.run(write(&format!("{{a}}{}", index % 30)));
    }
    finish_growth(&mut parent, &mut child);
    child.flush(usize::MAX);
    child.run(write(KEY));

    let index = shard_index(KEY.as_bytes(), 6);
    let mut grandchild = Shard::new(3, index, 6);
    child.grow(GrowthCommand::Begin { route: 8, count: 6 });
    child.grow(GrowthCommand::Seal { route: 8 });
    assert_eq!(child.read_page(None).unwrap().imports.len(), 3);
    grandchild.catch_up(&child, index);
    assert_eq!(grandchild.live_keys(), child.live_keys());
}
