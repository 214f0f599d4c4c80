//! Short forms of commands, which are applied through their encoding.

pub(crate) use bytes::Bytes;
pub(crate) use concur_base::{ApplyContext, StateMachine, Wire};
pub(crate) use concur_tree::*;

/// The start of 2026.
pub(crate) const TIME_MS: u64 = 1_767_225_600_000;

pub(crate) fn apply(tree: &mut Tree, command: Command) -> Outcome {
    Reply::from_bytes(&tree.apply(&command.to_bytes(), &ApplyContext { time_ms: TIME_MS })).unwrap().outcome
}

pub(crate) fn native(operation: Operation) -> Command {
    Command::Native { identities: Vec::new(), operation }
}

pub(crate) fn write(tree: &mut Tree, write: Write) -> Outcome {
    write_as(tree, &[], write)
}

pub(crate) fn write_as(tree: &mut Tree, identities: &[Identity], write: Write) -> Outcome {
    apply(tree, Command::Native { identities: identities.to_vec(), operation: Operation::Write(write) })
}

pub(crate) fn multi(tree: &mut Tree, writes: impl IntoIterator<Item = Write>) -> Outcome {
    apply(tree, native(Operation::Multi(writes.into_iter().collect())))
}

#[track_caller]
pub(crate) fn write_all(tree: &mut Tree, writes: impl IntoIterator<Item = Write>) {
    for next in writes {
        assert_eq!(error_of(write(tree, next.clone())), None, "{next:?}");
    }
}

pub(crate) fn error_of(outcome: Outcome) -> Option<TreeError> {
    if let Outcome::Failed(error) | Outcome::MultiFailed { error, .. } = outcome { Some(error) } else { None }
}

pub(crate) fn create_with(path: &str, kind: NodeKind, acl: Vec<Acl>) -> Write {
    // In these tests, a name that ends with a hyphen is sequential, and one that ends with a tilde is hidden.
    Write::Create { path: path.into(), data: None, acl, kind, is_sequential: path.ends_with('-'), is_hidden: path.ends_with('~') }
}

pub(crate) fn create_kind(path: &str, kind: NodeKind) -> Write {
    create_with(path, kind, Acl::open())
}

pub(crate) fn create(path: &str) -> Write {
    create_kind(path, NodeKind::Persistent)
}

pub(crate) fn delete(path: &str) -> Write {
    Write::Delete { path: path.into(), version: -1 }
}

pub(crate) fn set(path: &str, data: &str) -> Write {
    Write::SetData { path: path.into(), data: Some(Bytes::copy_from_slice(data.as_bytes())), version: -1 }
}

pub(crate) fn entry(scheme: &str, id: &str, permissions: Permissions) -> Acl {
    Acl { permissions, identity: Identity::new(scheme, id) }
}

pub(crate) fn data_of(tree: &Tree, path: &str) -> Option<Bytes> {
    match tree.read(&Read::GetData { path: path.into() }, &[Identity::superuser()], None) {
        Outcome::Data { data, .. } => data,
        other => panic!("{path}: {other:?}"),
    }
}

pub(crate) fn tree_with(settings: Settings) -> Tree {
    let mut tree = Tree::new();
    apply(&mut tree, Command::Configure(settings));
    tree
}

pub(crate) fn open_session(tree: &mut Tree, timeout_ms: u32) -> SessionId {
    match apply(tree, Command::OpenSession { password_hash: "hash".into(), timeout_ms }) {
        Outcome::Session { session, .. } => session,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn resume(session: SessionId, hash: &'static str) -> Command {
    Command::ResumeSession { session, password_hash: hash.into(), timeout_ms: 1000 }
}

pub(crate) fn in_session(session: SessionId, generation: u64, number: u64, operation: Operation) -> Command {
    Command::InSession { session, generation: Generation(generation), number, identities: Vec::new(), operation }
}

pub(crate) fn create_ephemeral(path: &str) -> Operation {
    Operation::Write(create_kind(path, NodeKind::Ephemeral))
}

pub(crate) fn load(entries: impl IntoIterator<Item = (Bytes, Bytes)>) -> Result<Tree, String> {
    let mut tree = Tree::new();
    tree.load(&mut entries.into_iter()).map(|()| tree).map_err(|error| error.what)
}
