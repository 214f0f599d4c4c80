//! Turns a client's request to a tree into a command or a query with the identities that this node has verified.
//!
//! A request has no place for identities or sessions ([`concur_tree::native`]), and a tree accepts nothing else. The client's identities
//! are those that it would have on the ZooKeeper port: its IP address, its certificate's subject, and its credential. An `admin` of a
//! protected cluster is the superuser of every tree.

use crate::NativeFrontend;
use bytes::Bytes;
use concur_base::Wire;
use concur_kv_grpc::denial_status;
use concur_kv_service::auth::Credentials;
use concur_node::GroupEntry;
use concur_tree::native::decode_request;
use concur_tree::{Command, Identity, Operation, Query};
use concur_tree_service::TreeHandle;
use tonic::Status;

pub(crate) fn tree_of(group: &GroupEntry) -> Option<&TreeHandle> {
    group.service()
}

impl NativeFrontend {
    pub(crate) async fn tree_command(
        &self,
        group: &GroupEntry,
        tree: &TreeHandle,
        credentials: &Credentials,
        request: &Bytes,
    ) -> Result<Bytes, Status> {
        let Some(operation @ (Operation::Write(_) | Operation::Multi(_))) = decode_request(request) else {
            return Err(wrong_request_error(group));
        };
        check_size(tree, request)?;
        Ok(Command::Native { identities: self.identify_in_tree(group, tree, credentials).await?, operation }.to_bytes())
    }

    pub(crate) async fn tree_query(
        &self,
        group: &GroupEntry,
        tree: &TreeHandle,
        credentials: &Credentials,
        request: &Bytes,
    ) -> Result<Bytes, Status> {
        let Some(Operation::Read(read)) = decode_request(request) else { return Err(wrong_request_error(group)) };
        Ok(Query { identities: self.identify_in_tree(group, tree, credentials).await?, read }.to_bytes())
    }

    /// Returns the client's identities, once this member serves the tree.
    pub(crate) async fn identify_in_tree(
        &self,
        group: &GroupEntry,
        tree: &TreeHandle,
        credentials: &Credentials,
    ) -> Result<Vec<Identity>, Status> {
        let identities = self.shared.access.identify_in_tree(group, tree, credentials).await.map_err(denial_status)?;
        let wait_result = tokio::time::timeout(self.shared.request_timeout, tree.wait_until_serving()).await;
        wait_result.map_err(|_| Status::unavailable("this member does not serve the tree yet: it is joining, or has no quorum"))?;
        Ok(identities)
    }
}

/// A larger node would make ZooKeeper's clients drop their connection when they read it.
fn check_size(tree: &TreeHandle, request: &Bytes) -> Result<(), Status> {
    let (size, limit) = (request.len(), tree.options().server.frame_bytes_max);
    if size > limit {
        return Err(Status::invalid_argument(format!("the request has {size} bytes, but the tree's limit is {limit} (jute.maxbuffer)")));
    }
    Ok(())
}

fn wrong_request_error(group: &GroupEntry) -> Status {
    Status::invalid_argument(format!(
        "the namespace `{}` is a tree, and this is not a request of a tree's client; use `concur tree`",
        group.name
    ))
}
