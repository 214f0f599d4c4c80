//! Puts with TTLs, and their private leases.

use super::*;
use concur_kv::Reply;

impl ScopedStore {
    /// A participant in which `k` expires after a minute.
    fn with_expiring_key() -> (Self, LeaseId) {
        let mut store = Self::new(PARTICIPANT);
        store.0.0.elapse(0);
        let reply = store.prepare_with_ttl(write("k"), 0, 60);
        store.commit_prepared(1, reply);
        let lease = store.kv().get(b"k").unwrap().lease;
        (store, lease)
    }

    fn prepare_with_ttl(&mut self, part: Txn, index: u32, ttl_s: i64) -> CrossReply {
        let mut guard = Guard::default();
        guard.ttls.insert(index, ttl_s);
        self.send(PrepareGuarded { id: TxnId { nonce: 1, ..ID }, age: AGE, part, guard })
    }

    fn commit_prepared(&mut self, nonce: u128, reply: CrossReply) {
        let CrossReply::Prepared { vote, .. } = reply else { panic!("not prepared: {reply:?}") };
        self.send(Resolve { id: TxnId { nonce, ..ID }, votes: vec![vote] });
    }

    fn reload(&mut self) {
        let loaded = Kv::from_state_entries(self.kv().config(), &mut self.kv().state_entries()).unwrap();
        assert_eq!((loaded.digest(), loaded.used_bytes()), (self.kv().digest(), self.kv().used_bytes()));
        self.0.0 = loaded;
    }

    /// Expires the due leases, and returns whether `k` remains.
    fn expire(&mut self) -> bool {
        self.0.run(Command::LeaseExpire { leases: self.kv().expired(0, 10) });
        self.kv().get(b"k").is_some()
    }
}

fn read_k() -> Txn {
    txn_of(vec![Op::Range(range("k", ""))])
}

#[test]
fn ttl_counts_from_the_resolution_and_its_quota_from_the_preparation() {
    let [mut store, mut without_ttl] = [PARTICIPANT; 2].map(ScopedStore::new);
    store.0.0.elapse(0);
    let reply = store.prepare_with_ttl(write("k"), 0, 60);
    without_ttl.prepare(1, write("k"));
    assert!(store.kv().used_bytes() >= without_ttl.kv().used_bytes() + 128);

    store.reload();
    store.0.0.elapse(100_000);
    store.commit_prepared(1, reply);
    store.reload();
    store.0.0.elapse(60_000);
    assert!(store.expire());
    store.0.0.elapse(1000);
    assert!(!store.expire());
}

#[test]
fn client_cannot_renew_revoke_share_or_grant_a_private_lease() {
    let (mut store, id) = ScopedStore::with_expiring_key();
    store.reload();
    assert!(id.is_private() && store.kv().lease_ids().is_empty());
    assert!(matches!(store.0.run(Command::LeaseRenew { ids: vec![id] }), Reply::LeasesRenewed { ttls_s, .. } if ttls_s == [0]));
    assert_eq!(store.0.expect_rejected(Command::LeaseRevoke { id }), KvError::LeaseNotFound);
    assert_eq!(store.0.expect_rejected(Command::Put(Put { lease: id, ..put("other", "") })), KvError::LeaseNotFound);

    let grant = Command::LeaseGrant { id: LeaseId(id.0 ^ 1), ttl_s: 5 };
    assert_eq!(store.kv().check_limits(&grant.to_bytes()), Err(KvError::LeaseExists));
    // An earlier release may have logged that grant.
    store.0.run(grant);
    assert!(matches!(store.0.run(Command::LeaseRevoke { id: LeaseId(id.0 ^ 1) }), Reply::Done { .. }));
}

#[test]
fn private_lease_ends_when_its_key_leaves_it() {
    let (_, id) = ScopedStore::with_expiring_key();
    let keep = Put { lease: id, ..put("k", "new") };
    let table = [
        (Command::Put(put("k", "new")), false),
        (Command::DeleteRange(delete("a", "z")), false),
        (Command::Txn(txn_of(vec![Op::DeleteRange(delete("a", "\0")), Op::Put(keep.clone())])), false),
        (Command::Put(Put { ignore_lease: true, ..put("k", "new") }), true),
        (Command::Put(keep), true),
    ];
    for (command, remains) in table {
        let (mut store, _) = ScopedStore::with_expiring_key();
        assert!(!matches!(store.0.run(command.clone()), Reply::Refused(_)), "{command:?}");
        store.reload();
        assert_eq!(store.kv().lease_exists(id), remains, "{command:?}");
    }
}

#[test]
fn expiry_waits_for_a_prepared_part_but_not_for_later_parts_or_snapshots() {
    let (mut store, _) = ScopedStore::with_expiring_key();
    let reply = store.prepare(2, read_k());
    store.0.0.elapse(61_000);
    assert!(store.expire());
    assert_eq!(store.prepare(3, read_k()), CrossReply::Conflict);

    store.send(MarkPart { id: TxnId { nonce: 2, ..ID }, state: PartState::InDoubt });
    assert_eq!(store.kv().expired(0, 10), [], "a stalled expiry must not hold up the others");
    store.commit_prepared(2, reply);

    let lock = Lock { id: ID, age: AGE, part: read_k(), guard: Guard::default(), is_only_part: false };
    let CrossReply::Locked { vote, .. } = store.send(lock) else { panic!("the snapshot has no lock") };
    assert!(!store.expire());
    assert_eq!(store.send(Unlock { id: ID, vote: Some(vote) }), CrossReply::Conflict);
}

#[test]
fn invalid_ttl_is_refused() {
    let mut store = ScopedStore::new(PARTICIPANT);
    let with_lease = txn_of(vec![Op::Put(Put { lease: LeaseId(1), ..put("k", "") })]);
    for (part, index, ttl_s) in [(write("k"), 0, 0), (write("k"), 1, 5), (read_k(), 0, 5), (with_lease, 0, 5)] {
        assert_eq!(store.prepare_with_ttl(part, index, ttl_s), refused(CrossError::InvalidTtl));
    }
    assert_eq!(store.prepare_with_ttl(write("k"), 0, i64::MAX), refused(KvError::LeaseTtlTooLarge));
}

#[test]
fn copier_writes_a_key_with_a_ttl_behind_the_fence_once() {
    let mut store = ScopedStore::new(PARTICIPANT);
    store.0.0.elapse(0);
    let state = FenceState::Importing("old new".into());
    store.send(AdvanceFence { expected: 0, token: 1, state: Some(state.clone()), part: Txn::default() });

    let command = CrossCommand::AdvanceFenceWithTtls { expected: 1, token: 2, part: write("k"), ttls: [(0, 60)].into() };
    assert!(command.needs_large_part_level());
    for _ in 0..2 {
        assert_eq!(store.send(command.clone()), CrossReply::Fence(Fence { token: 2, state: state.clone() }));
        store.0.0.elapse(30_000);
        assert!(store.expire());
    }

    store.reload();
    store.0.0.elapse(1000);
    assert!(!store.expire());
}
