//! `DirectoryCall` serves the calls on regions, nodes, namespaces and the audit log, and polls operations.

use super::operation::{NamespaceGoal, NodeGoal, OperationHandle};
use super::{CallResult, Reason, id_or_random, pb, unknown_namespace};
use crate::NativeFrontend;
use crate::directory::{Sender, approval_of, filter_reply};
use concur_base::GroupId;
use concur_directory::proto::{check_blind_survive, has_blind_survive};
use concur_directory::{
    AdminReply, AdminRequest, AuditEntry, AuditEvent, ClusterView, DirectoryError, NamespaceChange, NamespaceUpdate, NamespaceView,
    Placement, RegionView, replaced_error,
};
use concur_kv_grpc::{directory_error_status, namespace_response, rejection, replaced_status, requested_namespace_id};
use http::HeaderMap;
use std::time::{Duration, Instant};
use tonic::{Request, Response, Status};

/// The longest wait for an operation in one call, and the first and the longest interval between its checks.
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// One client's call, which may take several requests to the directory. Each of them is authorised.
pub(super) struct DirectoryCall<'a> {
    pub(super) frontend: &'a NativeFrontend,
    headers: &'a HeaderMap,
    sender: Sender,
    is_dry_run: bool,
    includes_cluster: bool,
    /// The condition of its change.
    intent_id: Option<u64>,
}

impl NativeFrontend {
    pub(super) fn directory_call<'a, R>(&'a self, request: &'a Request<R>) -> DirectoryCall<'a> {
        let (headers, sender) = (request.metadata().as_ref(), Sender::of(request));
        DirectoryCall { frontend: self, headers, sender, is_dry_run: false, includes_cluster: false, intent_id: None }
    }

    /// A call whose change may need the consents in `allow`.
    pub(super) fn risky_call<'a, R>(&'a self, request: &'a Request<R>, allow: &[String]) -> Result<DirectoryCall<'a>, Status> {
        let mut call = self.directory_call(request);
        call.sender.approval = approval_of(allow)?;
        Ok(call)
    }

    /// The audit log's entry of an erasure.
    pub(super) async fn find_erasure(&self, id: u64) -> Result<Option<AuditEntry>, Status> {
        self.find_audit_entry(usize::MAX, move |entry| matches!(entry.event, AuditEvent::KeysErased { erasure, .. } if erasure == id)).await
    }

    async fn was_removed(&self, name: &str, id: GroupId) -> Result<bool, Status> {
        let removal =
            self.find_audit_entry(usize::MAX, move |entry| entry.namespace_id == id.0 && entry.event == AuditEvent::NamespaceRemoved);
        Ok(removal.await?.is_some_and(|entry| entry.namespace == name))
    }

    /// Searches the newest `entries_max` entries. One search runs at a time, because it may decode the whole log.
    pub(super) async fn find_audit_entry(
        &self,
        entries_max: usize,
        is_match: impl Fn(&AuditEntry) -> bool + Send + 'static,
    ) -> Result<Option<AuditEntry>, Status> {
        static WORKER: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(1);
        let Some(directory) = self.shared.directory.newest_copy().await else { return Ok(None) };
        let permit = WORKER.acquire().await;
        let search = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            directory.audit.entries_from(directory.audit.len().saturating_sub(entries_max)).find(is_match)
        });
        search.await.map_err(|_| Status::unavailable("the node is stopping"))
    }
}

impl DirectoryCall<'_> {
    pub(super) fn with_options(self, is_dry_run: bool, includes_cluster: bool) -> Self {
        Self { is_dry_run, includes_cluster, ..self }
    }

    /// Makes the change fail unless the directory has this intent id.
    pub(super) fn with_condition(self, intent_id: Option<u64>) -> Self {
        Self { intent_id, ..self }
    }

    /// Lets the `root` of a namespace make the call, at one of its members.
    pub(super) fn for_tenant(mut self, namespace: &str) -> Self {
        namespace.clone_into(&mut self.sender.namespace);
        self
    }

    pub(super) async fn list(&self) -> Result<ClusterView, Status> {
        Ok(self.request(AdminRequest::List, false).await?.into_view())
    }

    pub(super) async fn send(&self, request: AdminRequest) -> Result<ClusterView, Status> {
        Ok(self.request(request.with_condition(self.intent_id), self.is_dry_run).await?.into_view())
    }

    pub(super) async fn request(&self, request: AdminRequest, is_dry_run: bool) -> Result<AdminReply, Status> {
        self.frontend.send_to_directory(&self.sender, request, is_dry_run).await?.map_err(directory_error_status)
    }

    pub(super) async fn add_region(
        &self,
        name: String,
        mut jurisdictions: Vec<String>,
        skips_catalog: bool,
    ) -> CallResult<pb::RegionResponse> {
        if jurisdictions.is_empty() && !skips_catalog {
            let preview = self.request(AdminRequest::AddRegion { name: name.clone(), jurisdictions: Vec::new() }, true).await?.into_view();
            // The catalog must not override jurisdictions that an operator has set.
            if find_region(&preview, &name).is_none_or(|region| region.jurisdictions.is_empty()) {
                let ambiguous = |ambiguity| rejection(Reason::Invalid, format!("the region {ambiguity}; set its `jurisdictions`"));
                jurisdictions = (self.frontend.shared.region_catalog.jurisdictions)(&name).map_err(ambiguous)?;
            }
        }
        let view = self.send(AdminRequest::AddRegion { name: name.clone(), jurisdictions }).await?;
        Ok(Response::new(pb::RegionResponse { region: find_region(&view, &name).cloned().map(Into::into), cluster: self.cluster(view) }))
    }

    pub(super) async fn set_zone(&self, name: String, region: String, jurisdictions: &[String]) -> CallResult<pb::RegionResponse> {
        if !jurisdictions.is_empty() {
            return Err(rejection(Reason::Invalid, "`zone_of` excludes `jurisdictions`; send two requests".to_owned()));
        }
        let region = Some(region).filter(|region| !region.is_empty());
        let view = self.send(AdminRequest::SetZone { name: name.clone(), region }).await?;
        Ok(Response::new(pb::RegionResponse { region: find_region(&view, &name).cloned().map(Into::into), cluster: self.cluster(view) }))
    }

    pub(super) async fn change_node(
        &self,
        name: String,
        request: impl FnOnce(String) -> AdminRequest,
        goal: Option<NodeGoal>,
    ) -> CallResult<pb::NodeResponse> {
        let view = self.send(request(name.clone())).await?;
        let node = view.node(&name).cloned().map(Into::into);
        let operation = goal.and_then(|goal| self.operation(&OperationHandle::Node { name, goal }, &view));
        Ok(Response::new(pb::NodeResponse { node, operation, cluster: self.cluster(view) }))
    }

    pub(super) async fn get_namespace(self, name: &str) -> CallResult<pb::GetNamespaceResponse> {
        let call = self.for_tenant(name);
        let view = call.list().await?;
        let namespace = call.find_namespace(&view, name).await?;
        let response = pb::GetNamespaceResponse { namespace: Some(namespace.clone().into()), is_stale: view.is_stale };
        Ok(namespace_response(namespace.id, response))
    }

    /// The namespace with this name, unless the call's metadata names another id.
    pub(super) async fn find_namespace<'v>(&self, view: &'v ClusterView, name: &str) -> Result<&'v NamespaceView, Status> {
        let Some(namespace) = view.namespace(name) else {
            // After a bootstrap or a restore, the directory takes a moment to list the running namespaces.
            let is_new = view.has_directory && view.namespaces.iter().all(|namespace| !namespace.is_primary);
            if is_new && self.frontend.shared.access.namespaces.groups.get(name).is_some() {
                return Err(rejection(Reason::NotReady, format!("the directory is starting, and does not list `{name}` yet; retry")));
            }
            let namespaces = &self.frontend.shared.access.namespaces;
            return Err(match namespaces.resolve(namespaces.directory.local_copy(), name).await {
                Err(absence) => concur_kv_grpc::absence_status(absence, || unknown_namespace(name)),
                // The caller may not see it, or it was created after the listing.
                Ok(_) => unknown_namespace(name),
            });
        };
        match requested_namespace_id(self.headers, None)? {
            Some(id) if id != namespace.id => Err(replaced_status(name, id)),
            _ => Ok(namespace),
        }
    }

    pub(super) async fn create_namespace(&self, mut message: pb::CreateNamespaceRequest) -> CallResult<pb::NamespaceResponse> {
        message.id = id_or_random(message.id);
        message.strategy = self.frontend.strategy_name(&message.strategy);
        let (name, id) = (message.name.clone(), GroupId(message.id));
        let view = self.send(message.try_into().map_err(directory_error_status)?).await?;
        Ok(self.describe_namespace(name, id, NamespaceGoal::Creation, view))
    }

    pub(super) async fn update_namespace(&self, mut message: pb::UpdateNamespaceRequest) -> CallResult<pb::NamespaceResponse> {
        if let Some(voters) = message.preferred_voters.take() {
            return self.set_voters(message, voters.names).await;
        }
        if let Some(order) = message.quorum_order.take() {
            return self.order_quorums(message, order).await;
        }
        let (name, id) = (message.name.clone(), message.id);
        if has_blind_survive(&message)
            && let Some(present) = self.list().await?.namespace(&name)
        {
            check_blind_survive(present).map_err(directory_error_status)?;
        }

        let (replicas, has_survive) = (message.replicas, message.survive.is_some());
        let mut update: NamespaceUpdate = message.try_into().map_err(directory_error_status)?;
        if replicas.is_some() != has_survive
            && let Some(Placement::Planned { survive, .. }) = update.placement
            && let Some(present) = self.list().await?.namespace(&name)
        {
            update.placement = Some(present.spec.placement.updated(replicas, has_survive.then_some(survive), present.voters.len()));
        }
        self.change_namespace(name, id, NamespaceChange::Update(update)).await
    }

    async fn set_voters(&self, message: pb::UpdateNamespaceRequest, voters: Vec<String>) -> CallResult<pb::NamespaceResponse> {
        let name = self.check_sole_change(message, "preferred_voters").await?;
        let view = self.send(AdminRequest::SetVoters { name: name.clone(), voters }).await?;
        let namespace = view.namespace(&name).ok_or_else(|| unknown_namespace(&name))?;
        let id = namespace.id;
        let goal = NamespaceGoal::Placement(namespace.placement_id);
        Ok(self.describe_namespace(name, id, goal, view))
    }

    async fn order_quorums(&self, message: pb::UpdateNamespaceRequest, order: pb::QuorumOrder) -> CallResult<pb::NamespaceResponse> {
        let name = self.check_sole_change(message, "quorum_order").await?;
        let order = order.try_into().map_err(directory_error_status)?;
        let view = self.send(AdminRequest::OrderQuorums { name: name.clone(), order }).await?;

        let namespace = view.namespace(&name).ok_or_else(|| unknown_namespace(&name))?.clone();
        let id = namespace.id;
        Ok(namespace_response(
            id,
            pb::NamespaceResponse { namespace: Some(namespace.into()), operation: None, cluster: self.cluster(view) },
        ))
    }

    /// Checks the rest of a message from which `field` has been taken: it changes nothing, and has the right id. Returns its namespace.
    async fn check_sole_change(&self, message: pb::UpdateNamespaceRequest, field: &str) -> Result<String, Status> {
        let name = message.name.clone();
        let requested_id = requested_namespace_id(self.headers, message.id)?;
        let has_order = message.quorum_order.is_some();
        if has_order || NamespaceUpdate::try_from(message).map_err(directory_error_status)? != NamespaceUpdate::default() {
            return Err(rejection(Reason::Invalid, format!("`{field}` excludes every other change; send a request for each")));
        }
        if let Some(id) = requested_id
            && self.list().await?.namespace(&name).is_some_and(|namespace| namespace.id != id)
        {
            return Err(replaced_status(&name, id));
        }
        Ok(name)
    }

    pub(super) async fn change_namespace(
        &self,
        name: String,
        id: Option<u64>,
        change: NamespaceChange,
    ) -> CallResult<pb::NamespaceResponse> {
        let (mut id, is_removal) = (requested_namespace_id(self.headers, id)?, matches!(change, NamespaceChange::Remove { .. }));
        // The reply to a removal may no longer list the namespace.
        if is_removal && id.is_none() {
            id = self.list().await?.namespace(&name).map(|namespace| namespace.id);
        }
        let request = change.into_request(name.clone(), id).with_condition(self.intent_id);
        let result = self.frontend.send_to_directory(&self.sender, request, self.is_dry_run).await?;
        if let (Err(error), Some(id)) = (&result, id)
            && *error == replaced_error(&name, id)
        {
            return Err(replaced_status(&name, id));
        }
        let view = match result {
            // The caller of a repeated removal still needs the operation.
            Err(error @ DirectoryError::NotFound(_)) if is_removal => match id {
                Some(id) if self.frontend.was_removed(&name, id).await? => self.list().await?,
                _ => return Err(directory_error_status(error)),
            },
            result => result.map_err(directory_error_status)?.into_view(),
        };
        let listed = view.namespace(&name);
        let Some(id) = id.or(listed.map(|namespace| namespace.id)) else {
            return Ok(Response::new(pb::NamespaceResponse { cluster: self.cluster(view), ..Default::default() }));
        };
        let placement = NamespaceGoal::Placement(listed.map_or(0, |namespace| namespace.placement_id));
        Ok(self.describe_namespace(name, id, if is_removal { NamespaceGoal::Removal } else { placement }, view))
    }

    pub(super) async fn recover_namespace(&self, message: pb::RecoverNamespaceRequest) -> CallResult<pb::RecoverNamespaceResponse> {
        let pb::RecoverNamespaceRequest {
            name,
            request_id,
            source_node: source,
            ignore_quorum: ignores_quorum,
            accept_open: accepts_open,
            dry_run: _,
            include_cluster: _,
        } = message;
        if requested_namespace_id(self.headers, None)?.is_some() {
            self.find_namespace(&self.list().await?, &name).await?;
        }
        let id = GroupId(id_or_random(request_id));
        let view =
            self.send(AdminRequest::RecoverNamespace { id, name: name.clone(), source, ignores_quorum, accepts_open, wall_ms: 0 }).await?;
        let succession = view.succession(&name).cloned();
        let id = succession.as_ref().map(|succession| succession.id).or(view.namespace(&name).map(|namespace| namespace.id));
        let operation = id.and_then(|id| self.operation(&OperationHandle::Namespace { name, id, goal: NamespaceGoal::Replacement }, &view));
        Ok(Response::new(pb::RecoverNamespaceResponse { succession: succession.map(Into::into), operation, cluster: self.cluster(view) }))
    }

    pub(super) async fn release_former_copies(&self, name: String) -> CallResult<pb::NamespaceResponse> {
        let id = self.find_namespace(&self.list().await?, &name).await.map(|namespace| namespace.id);
        // The request checks the caller's right, whose refusal takes precedence. With another id, it must erase nothing.
        let view = self.request(AdminRequest::ReleaseFormerCopies(name.clone()), self.is_dry_run || id.is_err()).await?.into_view();
        Ok(self.describe_namespace(name, id?, NamespaceGoal::Release, view))
    }

    pub(super) async fn set_txn_scope(&self, name: String, scope: String) -> CallResult<pb::NamespaceResponse> {
        if requested_namespace_id(self.headers, None)?.is_some() {
            self.find_namespace(&self.list().await?, &name).await?;
        }
        let view =
            self.send(AdminRequest::SetTxnScope { name: name.clone(), scope: Some(scope).filter(|scope| !scope.is_empty()) }).await?;
        let id = self.find_namespace(&view, &name).await?.id;
        Ok(self.describe_namespace(name, id, NamespaceGoal::TxnScope, view))
    }

    pub(super) async fn list_audit_entries(&self, offset: u64, limit: u32, feature_level: u32) -> CallResult<pb::ListAuditEntriesResponse> {
        let mut reply = self.request(AdminRequest::ReadAudit(offset), false).await?;
        // A client that would fail on an unknown event declares its level.
        if (1..AuditEvent::FEATURE_LEVEL_MAX).contains(&feature_level) {
            reply = filter_reply(reply, move |reply| reply.audit = reply.directory.audit.page_for_level(feature_level, offset)).await?;
        }

        let (page, limit) = (std::mem::take(&mut reply.audit), if limit == 0 { usize::MAX } else { limit as usize });
        Ok(Response::new(pb::ListAuditEntriesResponse {
            entries: page.entries.into_iter().take(limit).map(Into::into).collect(),
            total_count: page.total_count,
            is_stale: reply.is_stale,
            cluster: self.cluster(reply.into_view()),
        }))
    }

    pub(super) async fn await_operation(mut self, handle: &OperationHandle, wait_ms: u32) -> Result<pb::Operation, Status> {
        self = match handle {
            OperationHandle::Erasure { namespace, .. } => self.for_tenant(namespace),
            OperationHandle::Namespace { name, goal: NamespaceGoal::Purge(_), .. } => self.for_tenant(name),
            // These are done once their subject is absent, which a tenant's part of the directory cannot show.
            OperationHandle::Node { goal: NodeGoal::Evacuation, .. } | OperationHandle::Namespace { goal: NamespaceGoal::Removal, .. } => {
                self.for_tenant("")
            }
            OperationHandle::Keyspace { .. } => self.for_tenant(""),
            _ => self,
        };
        let (deadline, mut interval) = (Instant::now() + Duration::from_millis(wait_ms.into()).min(WAIT_MAX), POLL_INTERVAL_MIN);
        let mut operation = handle.evaluate(&self.list().await?);
        while operation.state() == pb::operation::State::Running && Instant::now() < deadline {
            tokio::time::sleep_until(deadline.min(Instant::now() + interval).into()).await;
            interval = (interval * 3 / 2).min(POLL_INTERVAL_MAX);
            operation = handle.evaluate(&self.list().await?);
        }
        if operation.state() == pb::operation::State::Done && !self.may_have_been_ordered(handle).await? {
            return Err(rejection(Reason::NotFound, format!("this node has no record of the operation `{handle}`")));
        }
        Ok(operation)
    }

    /// A listing does not distinguish a completed erasure or removal from one that was never ordered.
    async fn may_have_been_ordered(&self, handle: &OperationHandle) -> Result<bool, Status> {
        Ok(match handle {
            OperationHandle::Erasure { namespace, id } => {
                self.frontend.find_erasure(*id).await?.is_some_and(|entry| entry.namespace == *namespace)
            }
            OperationHandle::Namespace { name, id, goal: NamespaceGoal::Removal } => self.frontend.was_removed(name, *id).await?,
            OperationHandle::Namespace { goal: NamespaceGoal::Promotion { .. }, .. } => true,
            _ => self.frontend.shared.directory.local_copy().is_some(),
        })
    }

    pub(super) fn operation(&self, handle: &OperationHandle, view: &ClusterView) -> Option<pb::Operation> {
        (!self.is_dry_run).then(|| handle.evaluate(view))
    }

    pub(super) fn cluster(&self, view: ClusterView) -> Option<pb::Cluster> {
        self.includes_cluster.then(|| view.into())
    }

    fn describe_namespace(&self, name: String, id: GroupId, goal: NamespaceGoal, view: ClusterView) -> Response<pb::NamespaceResponse> {
        let namespace = view.namespaces.iter().find(|namespace| namespace.id == id).cloned().map(Into::into);
        let operation = self.operation(&OperationHandle::Namespace { name, id, goal }, &view);
        namespace_response(id, pb::NamespaceResponse { namespace, operation, cluster: self.cluster(view) })
    }
}

fn find_region<'a>(view: &'a ClusterView, name: &str) -> Option<&'a RegionView> {
    view.regions.iter().find(|region| region.name == name)
}
