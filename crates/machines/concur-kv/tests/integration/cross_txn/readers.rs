//! The limits on users without write permission, and the binding of a decision to its sender.

use super::*;
use concur_kv::{Access, Permission};

impl ScopedStore {
    /// A store in which `ann` may read all keys, and `guest` none.
    fn protected(id: StoreId) -> Self {
        let mut store = Self::new(id);
        let users =
            ["root", "ann", "guest"].map(|name| AuthCommand::UserAdd { name: name.into(), password: Bytes::new(), no_password: true });
        let permission = Some(Permission { access: Access::Read, key: "a".into(), range_end: "z".into() });
        let role = [AuthCommand::RoleAdd { name: "ann".into() }, AuthCommand::RoleGrantPermission { name: "ann".into(), permission }];
        let grants = ["root", "ann"].map(|name| AuthCommand::UserGrantRole { name: name.into(), role: name.into() });
        for command in users.into_iter().chain(role).chain(grants).chain([AuthCommand::Enable]) {
            store.0.run(Command::Auth(command));
        }
        store
    }

    fn call(&mut self, user: &str, command: CrossCommand) -> CrossReply {
        let account = Account::User { name: user.into(), revision: self.kv().auth().revision() };
        let encoded = command.encode_at_level(&account, self.1, SNAPSHOT_LEVEL);
        assert!(encoded.starts_with(&[1, 17]), "earlier releases would accept the command from a client");

        let ApplyStep::Done { client_reply, .. } =
            self.0.0.begin_apply(&encoded, &ApplyContext { time_ms: 5000 }, ReplyNeeds::new(true, None))
        else {
            panic!()
        };
        CrossReply::decode(&client_reply)
    }

    fn decide(&mut self, user: &str, command: CrossCommand) -> Decision {
        match self.call(user, command) {
            CrossReply::Decided { decision, .. } => decision,
            reply => panic!("{reply:?}"),
        }
    }

    /// Applies the resolver's proposals, and returns its questions.
    fn tick(&mut self, resolver: &mut Resolver, time_ms: u64) -> Vec<CrossCommand> {
        let mut questions = Vec::new();
        for action in resolver.poll(self.kv(), self.1, Time::from_millis(time_ms)) {
            match action {
                ResolverAction::Propose(command) => drop(self.send(command)),
                ResolverAction::Ask(inquiry) => questions.push(inquiry.command()),
            }
        }
        questions
    }

    fn assert_survives_restart(&self) {
        let mut loaded = TestStore::new().0;
        loaded.load(&mut StateMachine::image(self.kv())).unwrap();
        assert_eq!(StateMachine::digest(&loaded), StateMachine::digest(self.kv()));
    }
}

fn read() -> Txn {
    txn_of(vec![Op::Range(range("a", "z"))])
}

fn lock(nonce: u128) -> CrossCommand {
    Lock { id: TxnId { nonce, ..ID }, age: AGE, part: read(), guard: Guard::default(), is_only_part: false }
}

#[test]
fn reader_that_blocks_a_writer_is_paused_but_only_the_home_ends_its_part() {
    let (mut store, resolver) = (ScopedStore::protected(PARTICIPANT), &mut Resolver::new(ResolverOptions::new(Duration::from_secs(1))));
    let hold_keys = |store: &mut ScopedStore| [Reserve { age: AGE, part: read() }, lock(1)].map(|command| store.call("ann", command));
    let age = Age { started_ms: 9, nonce: 0 };
    let prepare_write = Prepare { id: TxnId { nonce: 2, ..ID }, age, part: write("k") };
    hold_keys(&mut store);
    store.call("ann", Prepare { id: ID, age: AGE, part: read() });
    store.call("root", Reserve { age, part: write("k") });
    store.assert_survives_restart();

    assert_eq!([0, 1000, 1100].map(|time_ms| store.tick(resolver, time_ms)), [vec![], vec![], vec![Abort { id: ID }]]);
    assert_eq!(hold_keys(&mut store)[1], CrossReply::Conflict);
    assert_eq!(store.call("root", prepare_write.clone()), CrossReply::Conflict);
    store.assert_survives_restart();

    store.send(Resolve { id: ID, votes: Vec::new() });
    assert!(matches!(store.call("root", prepare_write), CrossReply::Prepared { .. }));
    store.send(Resolve { id: TxnId { nonce: 2, ..ID }, votes: Vec::new() });
    store.tick(resolver, 1200);
    store.tick(resolver, 3200);
    assert!(matches!(store.call("ann", lock(1)), CrossReply::Locked { .. }));
}

#[test]
fn reader_overtakes_only_a_writer_that_has_just_begun() {
    for (started_ms, may_overtake) in [(4500, true), (3500, false)] {
        let mut store = ScopedStore::protected(PARTICIPANT);
        store.call("root", Reserve { age: Age { started_ms, nonce: 0 }, part: write("k") });
        assert_eq!(store.call("ann", Reserve { age: AGE, part: read() }) != CrossReply::Conflict, may_overtake);
        assert_eq!(store.kv().reservations().count() == 2, may_overtake);
        assert_eq!(store.call("ann", lock(1)) != CrossReply::Conflict, may_overtake);
    }
}

#[test]
fn decisions_that_fill_the_quota_stop_no_snapshot() {
    let mut store = ScopedStore::protected(HOME);
    (100..200).for_each(|nonce| drop(store.call("root", Abort { id: TxnId { nonce, ..ID } })));
    store.0.run(Command::SetQuota { quota_bytes: 1000 }.by_node());

    assert_eq!(store.decide("ann", Commit { id: ID, part: read(), votes: Vec::new() }), Decision::Aborted);
    assert!(matches!(store.call("ann", lock(1)), CrossReply::Locked { .. }));
}

#[test]
fn foreign_false_condition_is_an_abort_to_the_owner() {
    let (mut store, commit) = (ScopedStore::protected(HOME), |part| Commit { id: ID, part, votes: Vec::new() });
    let doomed = Txn { compare: vec![compare("k", Relation::Equal, Target::Version(9))], ..Txn::default() };
    assert_eq!(store.decide("ann", commit(doomed)), Decision::ConditionFailed);
    assert_eq!([commit(write("k")), Abort { id: ID }].map(|command| store.decide("root", command)), [Decision::Aborted, Decision::Aborted]);
}

#[test]
fn readers_leave_room_for_writers() {
    let mut store = ScopedStore::protected(PARTICIPANT);
    assert_eq!((0..2000).position(|nonce| store.call("ann", lock(nonce)) == CrossReply::Conflict), Some(512));
    assert!(matches!(store.call("root", Prepare { id: ID, age: AGE, part: write("zz") }), CrossReply::Prepared { .. }));
}

#[test]
fn readers_abort_stores_no_outcome_and_binds_only_that_reader() {
    let mut store = ScopedStore::protected(HOME);
    let commit = |part| Commit { id: ID, part, votes: vec![VOTE] };
    assert_eq!(store.call("guest", commit(Txn::default())), refused(KvError::PermissionDenied));
    for (user, command) in [("guest", Abort { id: ID }), ("ann", Abort { id: ID }), ("ann", commit(read()))] {
        assert_eq!(store.decide(user, command), Decision::Aborted);
    }
    assert_eq!(store.kv().cross_status().outcome_count, 0);
    store.assert_survives_restart();

    assert_eq!(store.decide("root", commit(write("k"))), Decision::Committed(vec![VOTE]));
    assert_eq!(
        store.decide("ann", Commit { id: TxnId { ticket: 1, ..ID }, part: read(), votes: Vec::new() }),
        Decision::Committed(Vec::new())
    );
}

#[test]
fn foreign_commit_applies_no_part_and_is_never_reported_as_the_owners() {
    let (mut home, mut participant) = (ScopedStore::protected(HOME), ScopedStore::protected(PARTICIPANT));
    let CrossReply::Prepared { vote, .. } = participant.call("root", Prepare { id: ID, age: AGE, part: write("k") }) else { panic!() };
    let forged = home.decide("ann", Commit { id: ID, part: read(), votes: vec![VOTE] });
    home.assert_survives_restart();

    assert_eq!(home.decide("root", Commit { id: ID, part: write("k"), votes: vec![vote] }), Decision::Aborted);
    assert_eq!(home.call("root", Abort { id: ID }), CrossReply::Forgotten);
    participant.send(Resolve { id: ID, votes: forged.votes().to_vec() });
    assert_eq!([home.kv().get(b"k"), participant.kv().get(b"k")], [None, None]);
}

#[test]
fn restored_store_refuses_earlier_guards_and_snapshot_locks() {
    let (mut store, mut guard) = (ScopedStore::new(PARTICIPANT), Guard::default());
    let CrossReply::Locked { vote, .. } = store.send(lock(ID.nonce)) else { panic!() };
    (guard.store, store.1.history) = (Some(PARTICIPANT), Epoch(9));

    assert_eq!(store.send(Unlock { id: ID, vote: Some(vote) }), CrossReply::Conflict);
    assert_eq!(store.send(PrepareGuarded { id: ID, age: AGE, part: write("k"), guard }), refused(CrossError::HistoryChanged));
}
