//! The codec of ZooKeeper's client protocol, for servers and for clients.
//!
//! A *frame* is a big-endian length and that many bytes. Every `encode` returns a frame **with** its length prefix, ready to be written.
//! Every `decode` takes a frame **without** it, as [`Framer`] yields them. Like ZooKeeper, the decoders ignore trailing bytes.
//!
//! ```
//! use concur_zookeeper::codec::{Framer, Input, Request};
//!
//! let request = Request::GetData { path: "/a".into(), watch: true };
//! let mut received = bytes::BytesMut::from(&request.encode(7)[..]);
//! let Ok(Some(Input::Frame(frame))) = Framer::new(1024).next(&mut received) else { panic!("a whole frame has arrived") };
//! assert_eq!(Request::decode(&frame), Ok((7, request)));
//! ```

mod framer;
mod handshake;
pub(crate) mod jute;
mod request;
mod response;

pub use framer::{FRAME_BYTES_MAX, FrameError, Framer, Input};
pub use handshake::{ConnectRequest, ConnectResponse};
pub use jute::DecodeError;
pub use request::{Create, ReconfigRequest, Request, SetWatches};
pub use response::{EventKind, MultiResult, ReplyHeader, Response, WatchEvent};

/// The operation codes.
#[allow(missing_docs, reason = "they have ZooKeeper's names")]
pub mod opcode {
    pub const CREATE: i32 = 1;
    pub const DELETE: i32 = 2;
    pub const EXISTS: i32 = 3;
    pub const GET_DATA: i32 = 4;
    pub const SET_DATA: i32 = 5;
    pub const GET_ACL: i32 = 6;
    pub const SET_ACL: i32 = 7;
    pub const GET_CHILDREN: i32 = 8;
    pub const SYNC: i32 = 9;
    pub const PING: i32 = 11;
    pub const GET_CHILDREN2: i32 = 12;
    pub const CHECK: i32 = 13;
    pub const MULTI: i32 = 14;
    pub const CREATE2: i32 = 15;
    pub const RECONFIG: i32 = 16;
    pub const CHECK_WATCHES: i32 = 17;
    pub const REMOVE_WATCHES: i32 = 18;
    pub const CREATE_CONTAINER: i32 = 19;
    pub const CREATE_TTL: i32 = 21;
    pub const MULTI_READ: i32 = 22;
    pub const AUTH: i32 = 100;
    pub const SET_WATCHES: i32 = 101;
    pub const SASL: i32 = 102;
    pub const GET_EPHEMERALS: i32 = 103;
    pub const GET_ALL_CHILDREN_NUMBER: i32 = 104;
    pub const SET_WATCHES2: i32 = 105;
    pub const ADD_WATCH: i32 = 106;
    pub const WHO_AM_I: i32 = 107;
    pub const CLOSE_SESSION: i32 = -11;
    /// The type of a failed operation in the response to a multi.
    pub const ERROR: i32 = -1;
}

/// The reserved request ids.
#[allow(missing_docs, reason = "they have ZooKeeper's names")]
pub mod xid {
    pub const EVENT: i32 = -1;
    pub const PING: i32 = -2;
    pub const AUTH: i32 = -4;
    pub const SET_WATCHES: i32 = -8;
}

/// The error codes of the connection. `TreeError::code` gives those of the tree.
#[allow(missing_docs, reason = "they have ZooKeeper's names")]
pub mod code {
    pub const OK: i32 = 0;
    pub const SYSTEM_ERROR: i32 = -1;
    pub const RUNTIME_INCONSISTENCY: i32 = -2;
    pub const MARSHALLING_ERROR: i32 = -5;
    pub const UNIMPLEMENTED: i32 = -6;
    pub const BAD_ARGUMENTS: i32 = -8;
    pub const NEW_CONFIG_NO_QUORUM: i32 = -13;
    pub const RECONFIG_IN_PROGRESS: i32 = -14;
    pub const NO_AUTH: i32 = -102;
    pub const BAD_VERSION: i32 = -103;
    pub const AUTH_FAILED: i32 = -115;
    pub const NO_WATCHER: i32 = -121;
    pub const RECONFIG_DISABLED: i32 = -123;
    pub const AUTHENTICATION_REQUIRED: i32 = -124;
}

/// The values of [`Create::flags`].
#[allow(missing_docs, reason = "they have ZooKeeper's names")]
pub mod create_mode {
    pub const PERSISTENT: i32 = 0;
    pub const EPHEMERAL: i32 = 1;
    pub const PERSISTENT_SEQUENTIAL: i32 = 2;
    pub const EPHEMERAL_SEQUENTIAL: i32 = 3;
    pub const CONTAINER: i32 = 4;
    pub const PERSISTENT_WITH_TTL: i32 = 5;
    pub const PERSISTENT_SEQUENTIAL_WITH_TTL: i32 = 6;
}

/// The kinds of watches that [`Request::CheckWatches`] and [`Request::RemoveWatches`] name.
#[allow(missing_docs, reason = "they have ZooKeeper's names")]
pub mod watcher_type {
    pub const CHILDREN: i32 = 1;
    pub const DATA: i32 = 2;
    pub const ANY: i32 = 3;
    pub const PERSISTENT: i32 = 4;
    pub const PERSISTENT_RECURSIVE: i32 = 5;
}

/// The modes of [`Request::AddWatch`].
#[allow(missing_docs, reason = "they have ZooKeeper's names")]
pub mod watch_mode {
    pub const PERSISTENT: i32 = 0;
    pub const PERSISTENT_RECURSIVE: i32 = 1;
}
