//! An erasure in one call. The namespace erases the keys from its state, and the directory, which must not learn them, orders the scrubs.

use super::cluster::DirectoryCall;
use super::operation::OperationHandle;
use super::tree_erasure::{Deletion, TreeErasure};
use super::{CallResult, Reason, id_or_random, or_default, pb};
use crate::NativeFrontend;
use crate::access::{credentials_of, store_of};
use crate::tree_access::tree_of;
use bytes::Bytes;
use concur_core::{GroupId, Wire};
use concur_directory::{AdminRequest, AuditEvent, ClusterView};
use concur_kv::{Answer, Command, KvError, Query, RangeQuery, Reply};
use concur_kv_grpc::{AdminScope, kv_error_status, namespace_response, rejection};
use concur_node::GroupEntry;
use concur_proto::concur::v1::concur_server::Concur;
use concur_proto::concur::v1::{ExecuteRequest, ReadRequest};
use tonic::{Request, Response, Status};

impl NativeFrontend {
    pub(super) async fn handle_erase(&self, mut request: Request<pb::EraseRequest>) -> CallResult<pb::EraseResponse> {
        let message = request.get_ref().clone();
        let group = self.find_hosted_group(&request, &message.namespace, message.namespace_id).await?;
        let (name, id) = (&group.name, id_or_random(message.erasure_id));
        let call = self.directory_call(&request).for_tenant(name).with_options(message.dry_run, message.include_cluster);
        // Nothing is deleted unless the directory would accept the order.
        let order = AdminRequest::Erase { id, name: name.clone(), epoch: 0, key_count: 0, revision: 0 };
        let preview = call.request(order, true).await?.into_view();
        let range_end = checked_range_end(&group, &message)?;
        if let Some(response) = call.find_repetition(name, group.id, message.erasure_id).await? {
            return Ok(response);
        }
        let tree_erasure = tree_of(&group).map(|tree| TreeErasure::new(tree, &message, self.shared.request_timeout)).transpose()?;
        if let Some(erasure) = &tree_erasure {
            // The dry run above needs less, and unlike a store, a tree does not check its command's author.
            let credentials = credentials_of(&request);
            if !self.shared.access.is_tenant_root(&group, &credentials).await {
                self.authorize_directory(&credentials, AdminScope::Cluster).await?;
            }
            let count = erasure.count().await?;
            if message.dry_run {
                return Ok(call.describe_erasure(name, id, count, 0, preview));
            }
        } else if message.dry_run {
            let query = Query::Range(RangeQuery { key: message.key, range_end, count_only: true, ..RangeQuery::default() }).to_bytes();
            let read = with_message(&request, ReadRequest { namespace: name.clone(), query, ..Default::default() });
            return match Reply::from_bytes(&self.read(read).await?.into_inner().answer) {
                Ok(Reply::Read(Answer::Range(range))) => Ok(call.describe_erasure(name, id, range.count, 0, preview)),
                Ok(Reply::Read(Answer::Refused(error)) | Reply::Refused(error)) => Err(kv_error_status(error)),
                _ => Err(unexpected_reply()),
            };
        }
        if !preview.has_directory {
            call.send(AdminRequest::Bootstrap).await?;
        }
        request.metadata_mut().insert(concur_proto::metadata::NAMESPACE_ID, group.id.0.into());
        *request.get_mut() = pb::EraseRequest { namespace: name.clone(), erasure_id: id, range_end, ..message };
        // A client that disconnects must not leave deleted keys without an order to scrub.
        tokio::spawn(self.clone().erase_and_order_scrubs(request, tree_erasure))
            .await
            .map_err(|_| Status::unknown("the node is stopping; repeat the call"))?
    }

    async fn erase_and_order_scrubs(
        self,
        request: Request<pb::EraseRequest>,
        tree_erasure: Option<TreeErasure>,
    ) -> CallResult<pb::EraseResponse> {
        let Deletion { epoch, count, revision } = match tree_erasure {
            Some(erasure) => erasure.delete().await?,
            None => self.delete_keys(&request).await?,
        };
        let message = request.get_ref();
        let call = self.directory_call(&request).with_options(false, message.include_cluster);
        call.order_scrubs(&message.namespace, message.erasure_id, epoch, count, revision).await.map_err(|status| {
            Status::unknown(format!("the keys are deleted, but may still be in the files; repeat the call: {}", status.message()))
        })
    }

    async fn delete_keys(&self, request: &Request<pb::EraseRequest>) -> Result<Deletion, Status> {
        let pb::EraseRequest { namespace, key, range_end, .. } = request.get_ref().clone();
        let command = Command::Erase { key, range_end }.to_bytes();
        let execution = with_message(request, ExecuteRequest { namespace, command, ..Default::default() });
        let reply = self.execute(execution).await?.into_inner();
        let (erased, stamp) = match (Reply::from_bytes(&reply.reply), reply.stamp) {
            (Ok(Reply::DeleteRange(erased)), Some(stamp)) => (erased, stamp),
            (Ok(Reply::Refused(KvError::Malformed)), _) => {
                return Err(rejection(Reason::NotReady, "erasing keys needs feature level 4; upgrade every member of the namespace first"));
            }
            (Ok(Reply::Refused(error)), _) => return Err(kv_error_status(error)),
            _ => return Err(unexpected_reply()),
        };
        Ok(Deletion { epoch: stamp.epoch, count: erased.deleted, revision: erased.revision.0.unsigned_abs() })
    }
}

impl DirectoryCall<'_> {
    pub(super) async fn scrub(self, message: &pb::ScrubRequest) -> CallResult<pb::EraseResponse> {
        let pb::ScrubRequest { erasure_id, epoch, key_count, revision, .. } = *message;
        let (name, id) = (or_default(&message.namespace), id_or_random(erasure_id));
        let call = self.for_tenant(name).with_options(message.dry_run, message.include_cluster);
        let preview = call.request(AdminRequest::Erase { id, name: name.into(), epoch, key_count, revision }, true).await?.into_view();
        match call.find_repetition(name, call.find_namespace(&preview, name)?.id, erasure_id).await? {
            Some(response) => Ok(response),
            None => call.order_scrubs(name, id, epoch, key_count, revision).await,
        }
    }

    /// The response to an erasure whose id the audit log already has.
    async fn find_repetition(&self, name: &str, group: GroupId, id: u64) -> Result<Option<Response<pb::EraseResponse>>, Status> {
        if id == 0 {
            return Ok(None);
        }
        let Some(entry) = self.frontend.find_erasure(id).await? else { return Ok(None) };
        match entry.event {
            AuditEvent::KeysErased { key_count, revision, .. } if entry.namespace_id == group.0 => {
                Ok(Some(self.describe_erasure(name, id, key_count, revision, self.list().await?)))
            }
            _ => Err(rejection(Reason::AlreadyExists, "another namespace has used this `erasure_id`; choose a random one")),
        }
    }

    async fn order_scrubs(&self, name: &str, id: u64, epoch: u64, key_count: u64, revision: u64) -> CallResult<pb::EraseResponse> {
        let view = self.send(AdminRequest::Erase { id, name: name.into(), epoch, key_count, revision }).await?;
        Ok(self.describe_erasure(name, id, key_count, revision, view))
    }

    fn describe_erasure(&self, name: &str, id: u64, key_count: u64, revision: u64, view: ClusterView) -> Response<pb::EraseResponse> {
        let operation = self.operation(&OperationHandle::Erasure { namespace: name.into(), id }, &view);
        let namespace_id = view.namespace(name).map(|namespace| namespace.id);
        let message = pb::EraseResponse { erasure_id: id, key_count, revision, operation, cluster: self.cluster(view) };
        match namespace_id {
            Some(namespace_id) => namespace_response(namespace_id, message),
            None => Response::new(message),
        }
    }
}

/// The end of the range to erase. An empty prefix is rejected, so that a forgotten `key` cannot erase the whole store.
fn checked_range_end(group: &GroupEntry, message: &pb::EraseRequest) -> Result<Bytes, Status> {
    if store_of(group).is_none() && tree_of(group).is_none() {
        return Err(rejection(
            Reason::Invalid,
            format!("the namespace `{}` is not a key-value store or a tree, so it has no keys to erase", group.name),
        ));
    }
    match (message.key.is_empty(), message.prefix, message.range_end.is_empty()) {
        (true, ..) => Err(rejection(Reason::Invalid, KvError::EmptyKey.text())),
        (_, true, false) => Err(rejection(Reason::Invalid, "set either `prefix` or `range_end`")),
        (_, true, true) => Ok(concur_core::internal::prefix_end(&message.key).into()),
        (_, false, _) => Ok(message.range_end.clone()),
    }
}

/// Another request with the same credentials.
fn with_message<T>(request: &Request<pb::EraseRequest>, message: T) -> Request<T> {
    Request::from_parts(request.metadata().clone(), request.extensions().clone(), message)
}

fn unexpected_reply() -> Status {
    Status::internal("the store returned an unexpected type of reply")
}
