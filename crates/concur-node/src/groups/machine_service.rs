//! `MachineService` is a frontend's interface to an application's state machine, whose requests it cannot decode.

use bytes::Bytes;
use std::pin::Pin;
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
}
