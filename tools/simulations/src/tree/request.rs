//! The requests and responses of simulated clients, without their encoding.

use bytes::Bytes;
use concur_tree::{Acl, Identity, Outcome, Permissions, Write, Zxid};
use concur_zookeeper::codec::EventKind;
use std::collections::BTreeSet;

/// The credentials of the only user.
pub(super) const CREDENTIALS: &str = "alice:secret";

/// A request on an established connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Request {
    Write(Write),
    Multi(Vec<Write>),
    Read {
        kind: ReadKind,
        path: &'static str,
        sets_watch: bool,
    },
    Sync,
    AddWatch(Watch),
    RemoveWatch(Watch),
    /// Sets the watches of an earlier connection, which had seen this zxid.
    SetWatches(Zxid, BTreeSet<Watch>),
    Authenticate,
    Ping,
    Close,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadKind {
    Exists,
    Data,
    Children,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Watch {
    pub(super) kind: WatchKind,
    pub(super) path: &'static str,
}

/// The five lists of a `setWatches2` request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WatchKind {
    Data,
    /// A data watch on a node that did not exist.
    Creation,
    Children,
    Persistent,
    Recursive,
}

/// The credentials of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Session {
    pub(super) id: u64,
    pub(super) password: Bytes,
}

/// A frame from a server.
#[derive(Debug, Clone)]
pub(super) enum Response {
    /// The answer to the connect request; `None` says that the session has expired.
    Connected(Option<Session>),
    Reply(Reply),
    /// The answer to a ping or to authentication, which shows no state.
    Acknowledgement,
    /// The events that `setWatches` fires have no zxid.
    Event(Option<Zxid>, WatchEvent),
}

/// The answer to a request. The outcome has no dates, and its children are sorted.
#[derive(Debug, Clone)]
pub(super) struct Reply {
    pub(super) xid: i32,
    pub(super) zxid: Zxid,
    pub(super) outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatchEvent {
    pub(super) kind: EventKind,
    pub(super) path: String,
}

impl Request {
    /// Whether it is a transaction, which takes a zxid.
    pub(super) fn is_transaction(&self) -> bool {
        matches!(self, Self::Write(_) | Self::Multi(_) | Self::Close)
    }

    /// Whether its xid is reserved, so that its reply may overtake others.
    pub(super) fn is_unordered(&self) -> bool {
        matches!(self, Self::Ping | Self::Authenticate)
    }
}

/// The ACL that admits only the user.
pub(super) fn private_acl() -> Vec<Acl> {
    vec![Acl { permissions: Permissions::ALL, identity: Identity::digest(CREDENTIALS) }]
}
