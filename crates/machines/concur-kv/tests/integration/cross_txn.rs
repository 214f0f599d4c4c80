//! How transactions across stores meet the store's other features. The simulator checks the commit protocol itself.

mod large_parts;
mod private_leases;
mod readers;

use crate::support::{TestStore, compare, delete, put, range, txn_of};
use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, Epoch, Footprint, GroupId, ReplyNeeds, StateMachine, Time, Wire};
use concur_kv::cross_txn::CrossCommand::*;
use concur_kv::cross_txn::*;
use concur_kv::{
    Account, Alarm, AlarmKind, AuthCommand, Command, Kv, KvError, LeaseId, Op, Put, Query, RangeQuery, Relation, Revision, Target, Txn,
};
use std::time::Duration;

const HOME: StoreId = StoreId { group: GroupId(1), history: Epoch(0) };
const PARTICIPANT: StoreId = StoreId { group: GroupId(2), history: Epoch(0) };
const ID: TxnId = TxnId { ticket: 0, home: HOME, nonce: 7 };
const AGE: Age = Age { started_ms: 5, nonce: 7 };
const VOTE: Vote = Vote { store: PARTICIPANT, number: 0 };

struct ScopedStore(TestStore, StoreId);

impl ScopedStore {
    fn new(id: StoreId) -> Self {
        let mut store = Self(TestStore::new(), id);
        store.send(SetScope { scope: Some("bank".into()) });
        store
    }

    /// A participant that has prepared a put of `secret` under [`ID`].
    fn prepared() -> Self {
        let mut store = Self::new(PARTICIPANT);
        assert_eq!(store.prepare(ID.nonce, write("secret")), CrossReply::Prepared { vote: VOTE, reads: Some(Vec::new()) });
        store
    }

    fn kv(&self) -> &Kv {
        &self.0.0
    }

    fn apply(&mut self, command: &Bytes) -> ApplyStep {
        self.0.0.begin_apply(command, &ApplyContext { time_ms: 1 }, ReplyNeeds::new(true, Some(1 << 20)))
    }

    fn send_as(&mut self, account: &Account, command: CrossCommand) -> CrossReply {
        let ApplyStep::Done { client_reply, session_reply } = self.apply(&command.encode(account, self.1)) else {
            panic!("{command:?} waits")
        };
        assert!(!has_secret(&session_reply));
        CrossReply::decode(&client_reply)
    }

    fn send(&mut self, command: CrossCommand) -> CrossReply {
        self.send_as(&Account::Node, command)
    }

    fn prepare(&mut self, nonce: u128, part: Txn) -> CrossReply {
        self.send(Prepare { id: TxnId { nonce, ..ID }, age: AGE, part })
    }

    /// Runs the resolver until its timeout.
    fn resolve_with(&mut self, mut answer: impl FnMut(CrossCommand) -> InquiryAnswer) {
        let mut resolver = Resolver::new(ResolverOptions::new(Duration::from_secs(1)));
        assert_eq!(resolver.poll(self.kv(), self.1, Time(0)), []);
        let [ResolverAction::Ask(inquiry)] = resolver.poll(self.kv(), self.1, Time::from_millis(2000))[..] else { panic!("no inquiry") };
        self.send(inquiry.follow_up(answer(inquiry.command())).unwrap());
    }
}

fn write(key: &str) -> Txn {
    txn_of(vec![Op::Put(put(key, "v"))])
}

fn has_secret(bytes: &[u8]) -> bool {
    bytes.windows(6).any(|window| window == b"secret")
}

fn refused(error: impl Into<CrossError>) -> CrossReply {
    CrossReply::Refused(error.into())
}

#[test]
fn store_outside_a_scope_or_below_the_level_stores_nothing() {
    let mut store = ScopedStore(TestStore::new(), HOME);
    let join = SetScope { scope: Some("bank".into()) };
    assert_eq!(store.prepare(1, write("a")), refused(CrossError::NotInScope));
    assert_eq!(store.send_as(&Account::Nobody, Abort { id: ID }), refused(CrossError::NotInScope));
    assert_eq!(store.send_as(&Account::Nobody, join.clone()), refused(KvError::PermissionDenied));
    store.send(SetScope { scope: None });
    let mut needs = ReplyNeeds::new(true, Some(100));
    needs.can_block = false;
    let mut apply = |command: Bytes| store.0.0.begin_apply(&command, &ApplyContext { time_ms: 1 }, needs);
    assert_eq!(apply(join.encode(&Account::Node, HOME)), apply("malformed".into()));
    assert!(store.kv().state_entries().eq(TestStore::new().0.state_entries()) && store.kv().locks().is_none());
}

#[test]
fn revalidation_waits_for_a_prepared_part_and_then_reports_it() {
    let mut store = ScopedStore::prepared();
    let first_revision = store.kv().revision();
    let revalidation =
        |key: &'static str| Query::Revalidate { key: key.into(), range_end: "z".into(), revision: first_revision }.to_bytes();
    let must_wait = |kv: &Kv, key| kv.locks().is_some_and(|locks| locks.is_locked(&kv.query_footprint(&revalidation(key))));
    assert!(must_wait(store.kv(), "a"), "the home may have applied its part");
    assert!(!must_wait(store.kv(), "t"), "the part has no key of this range");

    store.send(Resolve { id: ID, votes: vec![VOTE] });
    assert!(!must_wait(store.kv(), "a"));
    let reply = concur_kv::Reply::from_bytes(&StateMachine::query(store.kv(), &revalidation("a"))).unwrap();
    let concur_kv::Reply::Read(concur_kv::Answer::Range(answer)) = reply else { panic!("{reply:?}") };
    assert_eq!(answer.revision, first_revision.next());
}

#[test]
fn prepared_part_is_stored_and_counted_but_enters_the_history_only_when_resolved() {
    let mut store = ScopedStore::new(PARTICIPANT);
    store.prepare(ID.nonce, txn_of(vec![Op::Range(range("r", "s")), Op::Put(put("a", "1")), Op::Put(put("b", "1"))]));
    let loaded = Kv::from_state_entries(store.kv().config(), &mut store.kv().state_entries()).unwrap();
    assert_eq!((loaded.digest(), loaded.used_bytes(), loaded.revision()), (store.kv().digest(), store.kv().used_bytes(), Revision(1)));
    assert!(loaded.used_bytes() > 0 && loaded.state_entries().any(|(key, _)| is_omitted_from_export(&key).is_err()));
    let keys =
        [Footprint::read("a".into()), Footprint::write("r1".into()), all_keys(), Footprint::read("r1".into()), Footprint::Everything];
    assert_eq!(keys.map(|keys| loaded.locks().unwrap().is_locked(&keys)), [true, true, true, false, false]);
    assert_eq!(store.send(Resolve { id: ID, votes: vec![VOTE] }), CrossReply::Done { revision: Revision(2) });
    assert_eq!((store.kv().applied().len(), ID.to_string().parse()), (2, Ok(ID)));
}

#[test]
fn parts_are_limited_in_shape_size_number_and_leases() {
    let mut store = ScopedStore::new(PARTICIPANT);
    assert_eq!(store.prepare(0, txn_of(vec![Op::Put(put("a", "1")), Op::Range(range("a", ""))])), refused(CrossError::UnsupportedPart));
    for number in 0..=DELETED_KEYS_MAX {
        store.0.set(&format!("d{number}"), "");
    }
    assert_eq!(store.prepare(0, txn_of(vec![Op::DeleteRange(delete("d", "e"))])), refused(CrossError::TooManyDeletes));
    store.0.grant_lease(1, 60, 0);
    let leased = txn_of(vec![Op::Put(Put { lease: LeaseId(1), ..put("l", "1") })]);
    assert_eq!(store.prepare(0, leased.clone()), refused(CrossError::LeasedKey));
    store.send(Commit { id: TxnId { home: PARTICIPANT, ..ID }, part: leased, votes: Vec::new() });
    assert_eq!(store.prepare(0, txn_of(vec![Op::Range(range("k", "m"))])), refused(CrossError::LeasedKey));
    assert_eq!((0..2000).find(|nonce| store.prepare(*nonce, write(&nonce.to_string())) == CrossReply::Conflict), Some(1024));
}

#[test]
fn owner_resolves_and_aborts_despite_alarms_and_lost_permissions() {
    let mut store = ScopedStore::new(PARTICIPANT);
    let add = |name: &str| AuthCommand::UserAdd { name: name.into(), password: Bytes::new(), no_password: true };
    let grant = |name: &str| AuthCommand::UserGrantRole { name: name.into(), role: "root".into() };
    for command in [add("root"), add("ada"), add("bob"), grant("root"), grant("ada"), AuthCommand::Enable] {
        store.0.run(Command::Auth(command));
    }
    let [ada, bob] = ["ada", "bob"].map(|name| Account::User { name: name.into(), revision: store.kv().auth().revision() });
    let (prepare, resolve) = (Prepare { id: ID, age: AGE, part: write("a") }, Resolve { id: ID, votes: vec![VOTE] });
    store.send_as(&ada, prepare.clone());
    for command in [
        prepare,
        resolve.clone(),
        Reserve { age: AGE, part: write("a") },
        ReserveKeys { nonce: 1, keys: all_keys() },
        ForceResolve { id: ID, commit: true },
    ] {
        assert_eq!(store.send_as(&bob, command), refused(KvError::PermissionDenied));
    }
    store.0.run(Command::Auth(AuthCommand::UserDelete { name: "ada".into() }).by_node());
    for (kind, error) in [(AlarmKind::NoSpace, KvError::NoSpace), (AlarmKind::Corrupt, KvError::Corrupt)] {
        store.0.run(Command::AlarmArm { alarm: Alarm { member: 0, kind } }.by_node());
        assert_eq!(store.prepare(1, write("b")), refused(error));
        let reply = store.prepare(2 + kind as u128, txn_of(vec![Op::Range(range("c", ""))]));
        assert_eq!(matches!(reply, CrossReply::Prepared { .. }), kind == AlarmKind::NoSpace);
    }
    assert_eq!(store.send_as(&ada, resolve), CrossReply::Done { revision: Revision(2) });
    assert!(matches!(store.send_as(&ada, Abort { id: TxnId { home: PARTICIPANT, ..ID } }), CrossReply::Decided { .. }));
}

#[test]
fn erasure_waits_without_naming_its_key_and_drops_reservations() {
    let (mut store, erase) = (ScopedStore::prepared(), Command::Erase { key: "secret".into(), range_end: Bytes::new() });
    let ApplyStep::Blocked(keys) = store.apply(&erase.to_bytes()) else { panic!("the erasure passed a lock") };
    let reserve = store.kv().locks().unwrap().reserve_command(0, &mut [&keys].into_iter()).unwrap();
    assert!(!has_secret(&reserve));
    store.apply(&reserve);
    assert_eq!(store.prepare(1, write("other")), CrossReply::Conflict);
    store.send(Reserve { age: AGE, part: write("secret") });
    store.send(Resolve { id: ID, votes: vec![VOTE] });
    store.send(Commit { id: TxnId { home: PARTICIPANT, ..ID }, part: txn_of(vec![Op::Range(range("secret", ""))]), votes: Vec::new() });
    store.0.run(erase);
    assert!(!store.kv().state_entries().any(|entry| has_secret(&entry.to_bytes())));
}

#[test]
fn nested_and_overlapping_range_locks_cover_exactly_their_keys() {
    let (mut store, ranges) =
        (ScopedStore::new(PARTICIPANT), [("b", "h"), ("c", "d"), ("g", "j"), ("p", "l"), ("m", "n"), ("u", "\0"), ("w", "x")]);
    let parts = ranges.map(|(start, end)| txn_of(vec![Op::Range(range(start, end))]));
    (0..).zip(&parts).for_each(|(nonce, part)| drop(store.prepare(nonce, part.clone())));
    for first in 0..parts.len() {
        for (start, end) in ('a'..='z').flat_map(|start| ["", "f", "m", "q", "\0"].map(|end| (start, end))) {
            let keys = txn_of(vec![Op::DeleteRange(delete(&start.to_string(), end))]).footprint();
            let expected = parts[first..].iter().any(|part| part.footprint().interferes(&keys));
            assert_eq!(store.kv().locks().unwrap().is_locked(&keys), expected, "{first} {keys:?}");
        }
        store.send(Resolve { id: TxnId { nonce: first as u128, ..ID }, votes: Vec::new() });
    }
}

#[test]
fn overdue_part_blocks_only_its_own_keys() {
    let (mut store, reserve) = (ScopedStore::prepared(), ReserveKeys { nonce: 1, keys: all_keys() });
    store.send(reserve.clone());
    store.send(MarkPart { id: ID, state: PartState::Overdue });
    assert_eq!(store.send(reserve), CrossReply::Conflict);
    assert!(matches!(store.prepare(1, write("other")), CrossReply::Prepared { .. }));
}

#[test]
fn home_is_drained_and_forgets_only_after_its_participants_have_resolved() {
    let (mut home, mut participant) = (ScopedStore::new(HOME), ScopedStore::prepared());
    assert_eq!(home.send(Commit { id: ID, part: write("a"), votes: vec![VOTE; 2] }), refused(CrossError::InvalidParts));
    home.send(Commit { id: ID, part: write("a"), votes: vec![VOTE] });
    home.send(SetScope { scope: None });
    home.resolve_with(|command| InquiryAnswer::Reply(participant.send(command)));
    home.send(Forget { floor: 1 });
    assert!(!home.kv().cross_status().is_drained());
    // A recorded decision survives a recovery of both stores.
    (home.1.history, participant.1.history) = (Epoch(9), Epoch(9));
    participant.resolve_with(|command| InquiryAnswer::Reply(home.send(command)));
    home.resolve_with(|command| InquiryAnswer::Reply(participant.send(command)));
    home.send(Forget { floor: 1 });
    assert!(home.kv().cross_status().is_drained() && participant.kv().get(b"secret").is_some());
    assert_eq!(home.send(Abort { id: ID }), CrossReply::HistoryChanged);
}

#[test]
fn part_is_in_doubt_only_if_its_decision_may_be_lost() {
    use InquiryAnswer::{Removed, RemovedByForce, Reply};
    for (history, answer, is_in_doubt) in [
        (0, Reply(CrossReply::Forgotten), false),
        (0, Removed, false),
        (0, RemovedByForce, true),
        (0, Reply(CrossReply::HistoryChanged), true),
        (9, Reply(CrossReply::Forgotten), true),
        (9, Removed, true),
    ] {
        let (mut store, force) = (ScopedStore::prepared(), ForceResolve { id: ID, commit: true });
        assert_eq!(store.send(force.clone()), refused(CrossError::NotInDoubt));
        store.1.history = Epoch(history);
        store.resolve_with(|_| answer.clone());
        store.send(force);
        assert_eq!((store.kv().get(b"secret").is_some(), store.kv().cross_status().part_count), (is_in_doubt, 0), "{history} {answer:?}");
    }
}

#[test]
fn moved_store_reads_only_given_revisions() {
    let mut store = ScopedStore::new(PARTICIPANT);
    store.send(AdvanceFence { expected: 0, token: 1, state: Some(FenceState::Moved("old new --route 'a'".into())), part: write("a") });
    let read = txn_of(vec![Op::Range(range("a", ""))]);

    let error_of = |query: Query| CrossError::from_reply(&store.kv().query(&query.to_bytes()));
    for query in [Query::Range(range("a", "")), Query::Txn(read.clone())] {
        assert!(matches!(error_of(query), Some(CrossError::Moved(target)) if target.as_str() == "new"));
    }
    for query in [Query::Range(RangeQuery { revision: Revision(2), ..range("a", "") }), Query::Txn(Txn::default()), Query::Status] {
        assert_eq!(error_of(query), None);
    }

    for command in [Command::Put(put("a", "1")), Command::Txn(read.clone()), Command::Read(Query::Txn(read.clone()))] {
        assert_eq!(store.apply(&command.to_bytes()), ApplyStep::done(refused(CrossError::ReadOnly).to_bytes()));
    }
    assert_eq!(store.prepare(1, read), refused(CrossError::ReadOnly));
}

#[test]
fn fence_is_stored_and_admits_only_prepared_parts_and_the_holder_of_its_token() {
    let (mut store, state) = (ScopedStore::prepared(), FenceState::Frozen("copy".into()));
    let advance = |expected, token, key| AdvanceFence { expected, token, state: Some(state.clone()), part: write(key) };
    assert_eq!(store.send(advance(0, 1, "secret")), CrossReply::Conflict);
    for command in [advance(0, 1, "a"), advance(0, 1, "a"), advance(0, 2, "b"), ReadFence] {
        assert_eq!(store.send(command), CrossReply::Fence(Fence { token: 1, state: state.clone() }));
    }
    let loaded = Kv::from_state_entries(store.kv().config(), &mut store.kv().state_entries()).unwrap();
    store.0.0 = loaded;
    for command in [Command::Put(put("b", "1")), Command::DeleteRange(delete("a", "")), Command::Txn(write("b"))] {
        assert_eq!(store.apply(&command.to_bytes()), ApplyStep::done(refused(CrossError::ReadOnly).to_bytes()));
    }
    assert_eq!(store.prepare(1, write("b")), refused(CrossError::ReadOnly));
    let commit = Commit { id: TxnId { home: PARTICIPANT, ..ID }, part: write("b"), votes: Vec::new() };
    assert_eq!(store.send(commit), refused(CrossError::ReadOnly));
    assert_eq!(store.send(Resolve { id: ID, votes: vec![VOTE] }), CrossReply::Done { revision: Revision(3) });
}

#[test]
fn end_of_a_lease_breaks_a_snapshot_lock_and_a_late_copy_does_not_restore_it() {
    let mut store = ScopedStore::new(PARTICIPANT);
    store.0.grant_lease(1, 60, 0);
    store.0.run(Command::Put(Put { lease: LeaseId(1), ..put("k", "1") }));
    let lock = Lock { id: ID, age: AGE, part: txn_of(vec![Op::Range(range("a", "z"))]), guard: Guard::default(), is_only_part: false };
    let CrossReply::Locked { vote, .. } = store.send(lock.clone()) else { panic!("the keys are free") };

    store.0.run(Command::LeaseRevoke { id: LeaseId(1) });
    assert!(matches!(store.send(lock), CrossReply::Locked { .. }));
    assert_eq!(store.send(Unlock { id: ID, vote: Some(vote) }), CrossReply::Conflict);
}

#[test]
fn condition_on_a_locked_key_fails_at_once_only_if_its_revision_has_passed() {
    let mut store = ScopedStore::new(PARTICIPANT);
    let [passed, current] = ["1", "2"].map(|value| {
        store.0.set("k", value);
        Target::Mod(store.kv().revision())
    });
    store.prepare(0, write("k"));

    let replies = [passed, current, Target::Value("v".into())].map(|target| {
        let compare = vec![compare("k", Relation::Equal, target)];
        store.send(PrepareGuarded { id: ID, age: AGE, part: Txn { compare, ..write("k") }, guard: Guard::default() })
    });
    assert_eq!(replies, [CrossReply::ConditionFailed, CrossReply::Conflict, CrossReply::Conflict]);
}
