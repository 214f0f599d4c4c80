//! The `Directory` service: operators' requests, and the lookup of a namespace's members.
//!
//! A tenant's `root` may erase its keys and read its own part of the directory, at a member. Every other request needs an operator.

use crate::NativeFrontend;
use crate::access::{credentials_of, store_of};
use bytes::Bytes;
use concur_access::{AdminScope, Caller};
use concur_base::{ErrorCause, Wire};
use concur_directory::apply::Approval;
use concur_directory::{AdminReply, AdminRequest, BackupRecord, DirectoryError, Lifecycle, Namespace, NodeState, PRIMARY_ALIAS};
use concur_kv_grpc::{absence_status, denial_status, directory_error_status};
use concur_kv_service::auth::Credentials;
use concur_kv_service::reference_commands;
use concur_node::handle::{MemberState, Refused};
use concur_node::{AdminError, ConsentCheck, GroupEntry};
use concur_proto::cause::CauseMetadata;
use concur_proto::concur::v1 as pb;
use concur_proto::concur::v1::directory_server::Directory;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tonic::{Request, Response, Status};

/// The number of its waiting erasures from which a tenant cannot order another. All namespaces share the directory's limit.
const TENANT_ERASURES_MAX: usize = 32;
/// The number of erasures that a tenant can order in an hour once the audit log is long. Every node keeps that log for ever.
const HOURLY_ERASURES_MAX: usize = 16;

/// The sender of a request to the directory.
pub(crate) struct Sender {
    pub(crate) credentials: Credentials,
    /// The namespace whose `root` it claims to be, or empty.
    pub(crate) namespace: String,
    /// The risks that it allows.
    pub(crate) approval: Approval,
}

impl Sender {
    pub(crate) fn of<R>(request: &Request<R>) -> Self {
        let namespace = request.metadata().get("concur-namespace").and_then(|name| name.to_str().ok());
        Self { credentials: credentials_of(request), namespace: namespace.unwrap_or_default().to_owned(), approval: Approval::Reviewed }
    }
}

/// The risks that a call allows with its field `allow`.
pub(crate) fn approval_of(allow: &[String]) -> Result<Approval, Status> {
    Approval::from_field(allow).map_err(directory_error_status)
}

concur_kv_grpc::grpc_service!(
    impl Directory for NativeFrontend {
        async fn administer(&self, request: Request<pb::AdministerRequest>) -> Result<Response<pb::AdministerReply>, Status> {
            let sender = Sender::of(&request);
            let pb::AdministerRequest { request, dry_run } = request.into_inner();
            let request =
                AdminRequest::from_bytes(&request).map_err(|_| Status::invalid_argument("cannot decode the request; upgrade this node"))?;
            if matches!(request, AdminRequest::RestoreNamespace(_)) {
                return Err(Status::permission_denied("permission denied: a restore needs its snapshot; use the administration service"));
            }
            let audit_index = audit_index_of(&request);
            let mut reply = match self.send_to_directory(&sender, request, dry_run).await? {
                Ok(reply) => reply,
                Err(error) => return Ok(Response::new(pb::AdministerReply { reply: Bytes::new(), rejection: error.to_bytes() })),
            };
            if let Some(index) = audit_index {
                reply = filter_reply(reply, move |reply| reply.audit = reply.directory.audit.level_4_page(index)).await?;
            }
            reply.remove_level_8_values();
            Ok(Response::new(pb::AdministerReply { reply: reply.to_bytes(), rejection: Bytes::new() }))
        }

        async fn locate(&self, request: Request<pb::LocateRequest>) -> Result<Response<pb::LocateReply>, Status> {
            let name = Some(request.get_ref().namespace.as_str()).filter(|name| !name.is_empty()).unwrap_or("default");
            if let Some(response) = self.respond_with_identity(request.metadata()).await {
                return Ok(response);
            }
            let is_probe = crate::probe::is_probe(request.metadata());
            let mut result = if is_probe { self.respond_to_probe(name).await } else { self.locate_in_directory(name).await };
            self.mark_if_diverged(name, result.as_mut().map_or_else(Status::metadata_mut, Response::metadata_mut));
            result
        }
    }
);

impl NativeFrontend {
    async fn locate_in_directory(&self, name: &str) -> Result<Response<pb::LocateReply>, Status> {
        let no_directory = || Status::failed_precondition("this node has no directory; try the other endpoints");
        let not_found = || ErrorCause::UnknownNamespace.attach(Status::not_found(format!("there is no namespace `{name}`")));

        let copy = self.shared.directory.local_copy().ok_or_else(no_directory)?;
        let resolved = self.shared.access.namespaces.resolve(Some(copy), name).await;
        let directory = resolved.map_err(|absence| absence_status(absence, not_found))?.ok_or_else(no_directory)?;
        let namespace = find_ready(&directory, name).ok_or_else(not_found)?;
        Ok(Response::new(pb::LocateReply { members: locations(&directory, &namespace.configuration) }))
    }

    /// Authorises a request and carries it out. The reply has only what the sender may see.
    pub(crate) async fn send_to_directory(
        &self,
        sender: &Sender,
        request: AdminRequest,
        dry_run: bool,
    ) -> Result<Result<AdminReply, DirectoryError>, Status> {
        if let Some(reason) = self.find_recovery_obstacle(&request).await {
            return Ok(Err(DirectoryError::NotReady(reason.into())));
        }
        let scope = match () {
            () if request.is_read_only() => AdminScope::View,
            () if self.shared.directory.local_copy().is_some_and(|copy| copy.replaces_primary(&request)) => AdminScope::PrimaryRecovery,
            () if is_about_deleted_backups(&request) => AdminScope::Backup,
            () if dry_run => AdminScope::DryRun,
            () => AdminScope::Cluster,
        };
        let (tenant, audit_index) = (self.identify_tenant(sender, &request).await, audit_index_of(&request));
        let caller = if tenant.is_some() { Caller::NamespaceRoot } else { self.authorize_directory(&sender.credentials, scope).await? };
        let send = async {
            if let Some(tenant) = &tenant {
                self.check_tenant_erasure(tenant, &request).await?;
            }
            let is_protected_change = scope == AdminScope::Cluster && matches!(caller, Caller::Operator(_));
            let initial_commands = if is_protected_change { self.prepare_protection(&request).await? } else { Vec::new() };
            let needs_sizes = request.changes_quota() && sender.approval != Approval::Reviewed;
            let used_bytes = if needs_sizes { self.used_bytes().await.ok_or(Refused::Stopping)? } else { BTreeMap::new() };
            let consent = ConsentCheck { approval: sender.approval.clone(), used_bytes };
            self.shared.directory.request_with_consent(request, &consent, dry_run, initial_commands, caller.audit_name()).await
        };
        let mut reply = match split_rejection(send.await)? {
            Ok(reply) => reply,
            Err(error) => return Ok(Err(error)),
        };
        reply.remove_credentials();
        match tenant {
            Some(tenant) => filter_reply(reply, move |reply| reply.restrict_to(tenant.id, audit_index)).await.map(Ok),
            None => Ok(Ok(reply)),
        }
    }

    /// The size of each namespace's largest replica, on the nodes that respond; `None` if this node is stopping.
    async fn used_bytes(&self) -> Option<BTreeMap<String, u64>> {
        let mut sizes = BTreeMap::new();
        for replica in self.shared.surveyor.status().await?.nodes.into_iter().flat_map(|node| node.replicas) {
            let size = sizes.entry(replica.namespace).or_default();
            *size = replica.used_bytes.max(*size);
        }
        Some(sizes)
    }

    /// Authorises a call to the directory. Until that supports operators, only members of the primary namespace serve one: only they can
    /// found it, and earlier releases call a cluster open without a quorum.
    pub(crate) async fn authorize_directory(&self, credentials: &Credentials, scope: AdminScope) -> Result<Caller, Status> {
        let (access, directory) = (&self.shared.access, &self.shared.directory);
        // A client whose only endpoint leaves the cluster must learn of the other nodes in time.
        let state = directory.local_copy().and_then(|copy| Some(copy.nodes.get(&self.shared.name)?.state));
        if state.is_none_or(|state| state == NodeState::Leaving) || !directory.supports_operators().await {
            let primary = directory.primary_entry().filter(|primary| access.namespaces.is_listed_holder(primary.id));
            let state =
                primary.ok_or_else(|| denial_status(access.namespaces.referral()))?.any_handle().status().await.map(|status| status.state);
            if !matches!(state, Ok(MemberState::Voter | MemberState::Observer | MemberState::ChangingEpoch)) {
                return Err(denial_status(access.namespaces.referral()));
            }
        }
        access.authorize_cluster(credentials, scope).await.map_err(denial_status)
    }

    /// Names a lost quorum that a recovery needs. The check of the caller would only time out.
    async fn find_recovery_obstacle(&self, request: &AdminRequest) -> Option<&'static str> {
        let directory = matches!(request, AdminRequest::RecoverNamespace { .. }).then_some(&self.shared.directory)?;
        // A protected cluster verifies the caller without a quorum, and must do that first.
        let is_protected = directory.local_copy().is_some_and(|copy| copy.operators.primary.is_enabled);
        if !is_protected && directory.lacks_quorum().await {
            return Some("the directory has no quorum; start its voters, or first run `concur namespace recover @directory`");
        }
        let reason = if !directory.exists().await {
            "the cluster has no directory, and its primary namespace has no quorum to found one; stop a survivor and run `concur recover`"
        } else if directory.local_copy().is_some_and(|copy| !copy.operators.primary.is_enabled && !copy.replaces_primary(request)) {
            "the primary namespace has no quorum to confirm that the cluster is open; start its voters, or recover it first"
        } else {
            return None;
        };
        directory.lacks_primary_quorum().await.then_some(reason)
    }

    /// The namespace whose `root` has sent a request that a tenant may send.
    async fn identify_tenant(&self, sender: &Sender, request: &AdminRequest) -> Option<Arc<GroupEntry>> {
        let name = match request {
            AdminRequest::Erase { name, .. } => name,
            AdminRequest::List | AdminRequest::ReadAudit(_) => &sender.namespace,
            _ => return None,
        };
        let group = self.shared.access.namespaces.groups.get(name)?;
        // The name may have passed to another namespace.
        let is_current = self.shared.directory.local_copy()?.namespace(name)?.0 == group.id;
        (is_current && self.shared.access.authenticator.is_tenant_root(&group, &sender.credentials).await).then_some(group)
    }

    /// Keeps a tenant from filling the directory with erasures, or from ordering one that cannot complete.
    async fn check_tenant_erasure(&self, tenant: &GroupEntry, request: &AdminRequest) -> Result<(), AdminError> {
        let AdminRequest::Erase { id, epoch, .. } = request else { return Ok(()) };
        tenant.any_handle().probe_quorum(self.shared.request_timeout).await.map_err(|_| Refused::Expired)?;
        if *epoch > tenant.any_handle().status().await?.epoch {
            return Err(DirectoryError::Invalid(format!("the namespace `{}` has not reached epoch {epoch}", tenant.name).into()).into());
        }
        let directory = self.shared.directory.local_copy().unwrap_or_default();
        if directory.plain_erasures().filter(|(other, erasure)| erasure.group == tenant.id && other != id).count() >= TENANT_ERASURES_MAX {
            let reason =
                format!("{TENANT_ERASURES_MAX} erasures of `{}` are waiting for nodes, which is the limit; retry later", tenant.name);
            return Err(DirectoryError::NotReady(reason.into()).into());
        }
        let hour_ago = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_secs(3600));
        if directory.audit.is_long()
            && directory.audit.recent_erasure_count(tenant.id.0, hour_ago.as_millis() as u64) >= HOURLY_ERASURES_MAX
        {
            let reason = format!("the audit log is long, so a tenant can order {HOURLY_ERASURES_MAX} erasures an hour; retry later");
            return Err(DirectoryError::NotReady(reason.into()).into());
        }
        Ok(())
    }

    /// Gives a new directory its operators, and returns the commands that protect a new namespace.
    async fn prepare_protection(&self, request: &AdminRequest) -> Result<Vec<Bytes>, AdminError> {
        let (directory, is_creation) = (&self.shared.directory, request.is_creation());
        if (is_creation || directory.local_copy().is_none()) && directory.prepare_operators(request).await? {
            self.shared.access.mirror_operators().await;
            return Ok(reference_commands());
        }
        if !is_creation {
            return Ok(Vec::new());
        }
        let primary = directory.primary_entry();
        let store = primary.as_deref().and_then(store_of).ok_or(Refused::Expired)?;
        Ok(store.protection_commands(Instant::now() + self.shared.request_timeout).await.map_err(|_| Refused::Expired)?)
    }
}

/// Separates the directory's rejection of a request from a failure to reach it.
pub(crate) fn split_rejection<T>(result: Result<T, AdminError>) -> Result<Result<T, DirectoryError>, Status> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(AdminError::Rejected(error)) => Ok(Err(error)),
        Err(error @ AdminError::Unavailable(Refused::Unknown)) => {
            Err(ErrorCause::OutcomeUnknown.attach(Status::deadline_exceeded(error.to_string())))
        }
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

/// A backup job records the backups that it prunes.
fn is_about_deleted_backups(request: &AdminRequest) -> bool {
    matches!(request, AdminRequest::RecordAboutBackups(BackupRecord::Removal { .. }))
}

fn audit_index_of(request: &AdminRequest) -> Option<u64> {
    if let AdminRequest::ReadAudit(index) = request { Some(*index) } else { None }
}

/// Runs a filter on another thread, because it may decode the whole audit log. One runs at a time.
pub(crate) async fn filter_reply(
    mut reply: AdminReply,
    filter: impl FnOnce(&mut AdminReply) + Send + 'static,
) -> Result<AdminReply, Status> {
    static WORKER: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(1);
    let permit = WORKER.acquire().await;
    let task = tokio::task::spawn_blocking(move || {
        filter(&mut reply);
        drop(permit);
        reply
    });
    task.await.map_err(|error| Status::internal(error.to_string()))
}

/// The client addresses of a configuration's members.
pub(crate) fn locations(directory: &concur_directory::Directory, configuration: &concur_peers::Configuration) -> Vec<pb::MemberLocation> {
    let location = |member: &concur_peers::Member| {
        let node = directory.nodes.get(&member.name)?;
        let client_url = if node.client.is_empty() { String::new() } else { concur_tls::url(&node.client) };
        Some(pb::MemberLocation { name: member.name.clone(), region: node.region.clone(), client_url, is_voter: member.role.votes() })
    };
    configuration.members.iter().filter_map(location).collect()
}

fn find_ready<'a>(directory: &'a concur_directory::Directory, name: &str) -> Option<&'a Namespace> {
    let (_, namespace) = if name == PRIMARY_ALIAS { directory.primary_namespace() } else { directory.namespace(name) }?;
    (namespace.lifecycle == Lifecycle::Ready).then_some(namespace)
}
