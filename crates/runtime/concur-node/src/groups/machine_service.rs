//! `MachineService` is a frontend's interface to an application's state machine, whose requests it cannot decode.

use bytes::Bytes;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// A kind attaches it to a group as a `Box<dyn MachineService>`. An error is a message for the client.
pub trait MachineService: Send + Sync {
    /// The store whose users may call the machine; `None` for the primary namespace.
    fn user_store(&self) -> Result<Option<&str>, String>;
    /// Whether only members may send a command.
    fn is_reserved(&self, command: &[u8]) -> bool;
    /// The permissions that a command needs.
    fn command_permissions(&self, command: &[u8]) -> Result<Vec<String>, String>;
    /// The permission that a query needs.
    fn query_permission(&self, query: &[u8]) -> Result<String, String>;
    /// Wraps a command with its verified caller.
    fn with_caller(&self, caller: &str, command: &[u8]) -> Result<Bytes, String>;
    /// If a query asks for news, waits until there may be some. Yields true if instead the member has stayed healthy and idle, so that it
    /// can answer without a quorum.
    fn await_news(&self, query: &[u8], timeout: Duration) -> Option<Pin<Box<dyn Future<Output = bool> + Send>>>;
    /// The machine's translation from and to JSON, if it has opted in to that.
    fn json_codec(&self) -> Option<Arc<dyn JsonCodec>>;
}

/// Translates between JSON and a machine's own encoding. An error is a message for the client.
pub trait JsonCodec: Send + Sync {
    /// Encodes the body of a call, as the machine's own client would.
    fn encode_request(&self, call: JsonCall, json: &[u8]) -> Result<Bytes, String>;
    /// Translates the machine's reply to an encoded `request`.
    fn decode_reply(&self, call: JsonCall, request: &[u8], reply: &[u8]) -> Result<JsonReply, String>;
}

/// A kind of request to a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonCall {
    /// A command.
    Command,
    /// A query.
    Query,
    /// A read of events.
    Events,
}

/// A machine's reply, as a JSON object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JsonReply {
    /// The machine has served the request.
    Served(String),
    /// The machine has rejected the request, which had no effect.
    Rejected(String),
}
