//! Loads a snapshot into the key-value store, and provides commands that produce a varied one.

use bytes::Bytes;
use concur_base::{Corrupt, StateMachine};
use concur_kv::{
    Access, AuthCommand, Command, Config, DeleteRange, Kv, LeaseId, Op, Ordering, Permission, Put, Query, RangeQuery, Revision, Txn,
};

/// An empty store.
pub fn empty(ordering: Ordering) -> Kv {
    Kv::new(Config { ordering, ..Config::default() })
}

/// Loads a snapshot. Both loaders must agree, and the loaded store must serve requests and produce a snapshot that loads again.
pub fn check_state(ordering: Ordering, state: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
    let (mut kv, mut received) = (empty(ordering), empty(ordering));
    let mut loader = received.loader();
    let in_parts = state.chunks(3).try_for_each(|part| loader.add(part.to_vec())).and_then(|()| loader.finish(&mut received));
    let at_once = kv.load(&mut state.into_iter());
    assert_eq!(at_once.is_ok(), in_parts.is_ok(), "the loaders disagree: {at_once:?}, {in_parts:?}");
    at_once?;
    assert_eq!(kv.digest(), received.digest());
    empty(ordering).load(&mut kv.image()).expect("the snapshot of a loaded store loads");
    kv.answer(&Query::Status);
    kv.answer(&Query::HashAt { revision: Revision::CURRENT });
    for command in commands().iter().chain([&Command::Compact { revision: kv.revision() }]) {
        kv.execute(command, 1000);
    }
    kv.changes();
    Ok(())
}

/// Commands that leave versions, deletions, a lease, a compaction, a user and a role.
pub fn commands() -> Vec<Command> {
    let put = |key: &'static str, lease| Put { key: key.into(), value: "value".into(), lease: LeaseId(lease), ..Put::default() };
    let delete = DeleteRange { key: "b".into(), range_end: Bytes::new(), prev_kv: true };
    let everything = RangeQuery { key: "\0".into(), range_end: "\0".into(), ..RangeQuery::default() };
    let permission = Permission { access: Access::ReadWrite, key: "a".into(), range_end: "c".into() };
    vec![
        Command::Read(Query::Range(everything)),
        Command::LeaseGrant { id: LeaseId(7), ttl_s: 60 },
        Command::Put(put("a", 0)),
        Command::Put(put("b", 0)),
        Command::Put(put("a", 7)),
        Command::Txn(Txn { success: vec![Op::Put(put("c", 0)), Op::DeleteRange(delete)], ..Txn::default() }),
        Command::Compact { revision: Revision(4) },
        Command::LeaseRenew { ids: vec![LeaseId(7)] },
        Command::Auth(AuthCommand::RoleAdd { name: "role".into() }),
        Command::Auth(AuthCommand::RoleGrantPermission { name: "role".into(), permission: Some(permission) }),
        Command::Auth(AuthCommand::UserAdd { name: "user".into(), password: "hash".into(), no_password: false }),
        Command::Auth(AuthCommand::UserGrantRole { name: "user".into(), role: "role".into() }),
        Command::LeaseRevoke { id: LeaseId(7) },
    ]
}
