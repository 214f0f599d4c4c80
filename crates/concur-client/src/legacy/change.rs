//! A change of a namespace's configuration through `Change`, at a release without the `Admin` service.

use crate::admin::etcd::Connection;
use concur::membership::Change;
use concur_core::Wire;
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{ChangeReply, ChangeRequest};
use tonic::Status;

/// The server's deadline, in tenths of the client's timeout, so that the server responds before the client gives up.
const SERVER_TIMEOUT_TENTHS: u32 = 9;

pub(crate) async fn send(connection: &Connection, namespace: &str, change: &Change, epoch: Option<u64>) -> Result<ChangeReply, Status> {
    let deadline_ms = u32::try_from((connection.timeout * SERVER_TIMEOUT_TENTHS / 10).as_millis()).unwrap_or(u32::MAX);
    let request = ChangeRequest { namespace: namespace.into(), change: change.to_bytes(), deadline_ms, epoch };
    Ok(connection.attempt(ConcurClient::new(connection.channel()).change(request)).await?.into_inner())
}
