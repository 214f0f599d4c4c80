//! The `Directory` service: operators' requests, and the lookup of a namespace's members.
//!
//! The directory has no users of its own. Its requests need `root` of the primary namespace, so only a member of that namespace can verify
//! them. In a protected cluster, a new namespace begins with auth enabled and with the same `root` password.

use crate::NativeFrontend;
use crate::access::{self, Requirement, is_auth_enabled, store_of};
use bytes::Bytes;
use concur_core::Wire;
use concur_directory::{AdminRequest, Lifecycle, Namespace, PRIMARY_ALIAS, RegionRule};
use concur_kv::Account;
use concur_node::handle::{MemberState, Refused};
use concur_node::{AdminError, GroupEntry};
use concur_proto::concur::v1 as pb;
use concur_proto::concur::v1::directory_server::Directory;
use std::sync::Arc;
use std::time::Instant;
use tonic::{Request, Response, Status};

/// The longest name of an operator in the audit log.
const OPERATOR_CHARS_MAX: usize = 64;

#[tonic::async_trait]
impl Directory for NativeFrontend {
    async fn administer(&self, request: Request<pb::AdministerRequest>) -> Result<Response<pb::AdministerReply>, Status> {
        let credentials = access::credentials_of(&request);
        let pb::AdministerRequest { request, dry_run } = request.into_inner();
        let request =
            AdminRequest::from_bytes(&request).map_err(|_| Status::invalid_argument("cannot decode the request; upgrade this node"))?;
        let primary = self.primary_member().await?;
        self.authorize(&primary, &credentials, Requirement::Root).await?;
        let mut initial_commands = Vec::new();
        let is_creation = matches!(request, AdminRequest::CreateNamespace { .. });
        let is_unverified_change = !request.is_read_only() && !is_auth_enabled(&primary);
        // A member that lags may not know yet that auth is enabled.
        if let Some(store) = store_of(&primary).filter(|_| is_creation || is_unverified_change) {
            let commands = store.protection_commands(Instant::now() + self.shared.request_timeout).await;
            initial_commands = commands.map_err(|error| Status::unavailable(format!("cannot verify the caller: {error}")))?;
            if is_unverified_change && !initial_commands.is_empty() {
                return Err(Status::unavailable("auth was enabled meanwhile; retry"));
            }
        }
        if is_unverified_change && !dry_run {
            self.shared.access.authorize_in_open_cluster(&credentials).await?;
        }
        let operator = match self.shared.access.identify(&primary, &credentials).await? {
            // The audit log is on every node, and the users of a restricted namespace must not be.
            Account::User { .. } if self.is_primary_restricted() => "root".into(),
            Account::User { name, .. } => name.chars().take(OPERATOR_CHARS_MAX).collect(),
            _ => String::new(),
        };
        Ok(Response::new(match self.shared.directory.request(request, dry_run, initial_commands, &operator).await {
            Ok(reply) => pb::AdministerReply { reply: reply.to_bytes(), rejection: Bytes::new() },
            Err(AdminError::Rejected(error)) => pb::AdministerReply { reply: Bytes::new(), rejection: error.to_bytes() },
            Err(error @ AdminError::Unavailable(Refused::Unknown)) => return Err(Status::deadline_exceeded(error.to_string())),
            Err(error) => return Err(Status::unavailable(error.to_string())),
        }))
    }

    async fn locate(&self, request: Request<pb::LocateRequest>) -> Result<Response<pb::LocateReply>, Status> {
        let name = Some(request.get_ref().namespace.as_str()).filter(|name| !name.is_empty()).unwrap_or("default");
        if crate::probe::is_probe(request.metadata()) {
            return self.respond_to_probe(name).await;
        }
        let directory = match self.shared.directory.local_copy() {
            // The namespace may have been created a moment ago.
            Some(copy) if find_ready(&copy, name).is_none() => self.shared.directory.newest_copy().await,
            copy => copy,
        };
        let directory = directory.ok_or_else(|| Status::failed_precondition("this node has no directory; try the other endpoints"))?;
        let namespace = find_ready(&directory, name).ok_or_else(|| Status::not_found(format!("there is no namespace `{name}`")))?;
        Ok(Response::new(pb::LocateReply { members: locations(&directory, &namespace.configuration) }))
    }
}

impl NativeFrontend {
    /// Whether the primary namespace has a rule for regions, or this node cannot tell.
    fn is_primary_restricted(&self) -> bool {
        let copy = self.shared.directory.local_copy();
        copy.as_ref()
            .and_then(|directory| directory.primary_namespace())
            .is_none_or(|(_, primary)| primary.spec.regions != RegionRule::Anywhere)
    }

    /// The primary group, if this node is a member that has its state, and therefore knows whether auth is enabled.
    pub(crate) async fn primary_member(&self) -> Result<Arc<GroupEntry>, Status> {
        // A former member that restarts with an empty disk and its original flags bootstraps an empty copy, which has no users.
        let is_former_member = self.shared.directory.local_copy().is_some_and(|directory| {
            directory.primary_namespace().is_some_and(|(_, namespace)| !namespace.holders.contains_key(&self.shared.name))
        });
        if let Some(primary) = self.shared.directory.primary_entry().filter(|_| !is_former_member) {
            let state = primary.any_handle().status().await.map(|status| status.state);
            if matches!(state, Ok(MemberState::Voter | MemberState::Observer | MemberState::ChangingEpoch)) {
                return Ok(primary);
            }
        }
        let members = self.shared.access.namespaces.primary_members();
        Err(Status::failed_precondition(format!(
            "this node cannot verify the caller, because it is not a member of the primary namespace; use one of {members}"
        )))
    }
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
