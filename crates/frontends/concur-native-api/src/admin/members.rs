//! The calls on one namespace's members, strategy and quorums, and the lookup of its members.

use super::operation::{NamespaceGoal, OperationHandle, catching_up};
use super::{CallResult, Reason, or_default, pb, unknown_namespace};
use crate::access::credentials_of;
use crate::{NativeFrontend, check_namespace_header, rejection_status};
use concur_access::AdminScope;
use concur_base::{Epoch, GroupId, Phase, Strategy, Wire};
use concur_directory::PRIMARY_ALIAS;
use concur_directory::apply::{Approval, reconfiguration_risk};
use concur_directory::proto::{change_reason, configuration_to_proto, url_of};
use concur_kv_grpc::{
    absence_status, check_namespace_id, denial_status, directory_error_status, locate_response, namespace_response, parse_timeout,
    rejection,
};
use concur_node::GroupEntry;
use concur_node::handle::{GroupStatus, MemberStatus};
use concur_peers::{Change, ChangeError, Configuration, Member, Newcomer, Outcome, Role, SAFE_DEFAULTS_LEVEL};
use pb::quorums::Rule;
use std::sync::Arc;
use std::time::Duration;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status};

/// How long a member waits for its replica, which may appear just after the directory has reported the namespace as ready.
const REPLICA_START_TIMEOUT: Duration = Duration::from_secs(2);

/// An authorised call that changes one namespace's configuration.
pub(super) struct MemberCall<'a> {
    frontend: &'a NativeFrontend,
    group: Arc<GroupEntry>,
    status: GroupStatus,
    epoch: Option<u64>,
    timeout: Duration,
    approval: Approval,
}

impl NativeFrontend {
    pub(super) async fn handle_locate(&self, name: &str) -> CallResult<pb::LocateResponse> {
        let (name, namespaces) = (or_default(name), &self.shared.access.namespaces);
        let hosted = if name == PRIMARY_ALIAS { namespaces.primary() } else { namespaces.groups.get(name) };
        let unlisted = match hosted {
            Some(group) if self.is_unlisted(&group).await => Some(group),
            _ => None,
        };
        let is_direct = unlisted.is_some();
        let (location, history) = match unlisted {
            Some(group) => {
                let status = status_of(&group).await?;
                let mut members: Vec<_> = status.members.iter().map(member_location).collect();
                members.sort_by_key(|member| !member.is_voter);
                let predecessor_ids = self.shared.directory.predecessors(None, group.id).iter().map(|id| id.0).collect();
                let location = pb::LocateResponse { namespace: group.name.clone(), namespace_id: group.id.0, members, predecessor_ids };
                (location, Some(history_header(&status.configuration)))
            }
            None => self.current_location(name).await?,
        };
        let mut response = namespace_response(GroupId(location.namespace_id), location);
        if let Some(history) = history {
            // By it, a client tells a restored namespace from an outdated location, and from a namespace that was created again.
            response.metadata_mut().insert("concur-history", history);
        }
        if is_direct {
            // The client may keep the address that it has dialled: behind a port mapping, the advertised one is unreachable.
            response.metadata_mut().insert("concur-direct", tonic::metadata::MetadataValue::from_static("true"));
        }
        Ok(response)
    }

    /// Whether only the group itself can tell its location, because the cluster has no directory, or a new one does not list it yet.
    async fn is_unlisted(&self, group: &GroupEntry) -> bool {
        match self.shared.directory.local_copy() {
            Some(copy) => copy.namespace(&group.name).is_none() && !copy.removed_ids.contains(&group.id),
            // Any other id may be a successor's. Without its predecessors, a client would take it for a new namespace.
            None => group.id == concur_node::group_id(&group.name) || !self.shared.directory.exists().await,
        }
    }

    /// A namespace's location in the newest copy of the directory, or else in the node's configuration. Only the former has its history.
    async fn current_location(&self, name: &str) -> Result<(pb::LocateResponse, Option<AsciiMetadataValue>), Status> {
        let namespaces = &self.shared.access.namespaces;
        let mut copy = self.shared.directory.local_copy();
        // For any other name, `resolve` asks the quorum.
        if namespaces.locate(copy.as_deref(), name).is_some() {
            copy = self.shared.directory.newest_copy().await;
        }

        let directory = namespaces.resolve(copy, name).await.map_err(|absence| absence_status(absence, || unknown_namespace(name)))?;
        let location = namespaces.locate(directory.as_deref(), name).ok_or_else(|| unknown_namespace(name))?;
        let predecessors = self.shared.directory.predecessors(directory.as_deref(), location.id);
        let listed = directory.as_deref().and_then(|directory| directory.namespace(&location.namespace));
        let history = listed.filter(|(id, _)| *id == location.id).map(|(_, namespace)| history_header(&namespace.configuration));
        Ok((locate_response(location, &predecessors), history))
    }

    pub(super) async fn handle_list_members(&self, request: &Request<pb::ListMembersRequest>) -> CallResult<pb::Configuration> {
        let pb::ListMembersRequest { namespace, namespace_id } = request.get_ref();
        let group = self.find_hosted_group(request, namespace, *namespace_id).await?;
        let (visible_groups, _) = self.shared.access.visible_groups(&credentials_of(request)).await.map_err(denial_status)?;
        if visible_groups.iter().all(|visible| visible.id != group.id) {
            return Err(concur_kv_grpc::kv_error_status(concur_kv::KvError::PermissionDenied));
        }
        let status = status_of(&group).await?;
        Ok(namespace_response(group.id, self.describe_configuration(&status, &status.configuration)?))
    }

    pub(super) async fn member_call<R>(
        &self,
        request: &Request<R>,
        namespace: &str,
        namespace_id: Option<u64>,
        epoch: Option<u64>,
        scope: AdminScope,
    ) -> Result<MemberCall<'_>, Status> {
        let group = self.find_hosted_group(request, namespace, namespace_id).await?;
        self.shared.access.authorize_admin(&group, &credentials_of(request), scope).await.map_err(denial_status)?;
        // The server responds before the client gives up, because only the server knows why a change waits.
        let client_timeout = request.metadata().get("grpc-timeout").and_then(|value| parse_timeout(value.as_bytes()));
        let timeout = client_timeout.map_or(Duration::MAX, |timeout| timeout / 10 * 9).min(self.shared.request_timeout);
        Ok(MemberCall { frontend: self, status: status_of(&group).await?, group, epoch, timeout, approval: Approval::Reviewed })
    }

    /// The group of a call that only members serve.
    pub(super) async fn find_hosted_group<R>(&self, request: &Request<R>, name: &str, id: Option<u64>) -> Result<Arc<GroupEntry>, Status> {
        let (name, namespaces) = (or_default(name), &self.shared.access.namespaces);
        let mut changes = namespaces.groups.subscribe();
        if namespaces.groups.get(name).is_none() {
            let (location, _) = self.current_location(name).await?;
            if location.members.iter().any(|member| member.name == self.shared.name) {
                let start = async { while namespaces.groups.get(name).is_none() && changes.changed().await.is_ok() {} };
                let _ = tokio::time::timeout(REPLICA_START_TIMEOUT, start).await;
            }
        }
        let group = self.find_group(name).await?;
        check_namespace_id(request.metadata().as_ref(), id, &group)?;
        check_namespace_header(request.metadata(), &group)?;
        Ok(group)
    }

    fn describe_configuration(&self, status: &GroupStatus, configuration: &Configuration) -> Result<pb::Configuration, Status> {
        let mut message = configuration_to_proto(configuration, &self.strategy_of(configuration)?);
        // A member that was added by its address is shown under the name with which it started.
        for name in message.members.iter_mut().flat_map(|member| [&mut member.name, &mut member.replaces]) {
            if let Some(member) = status.members.iter().find(|status| status.member.name == *name) {
                member.name().clone_into(name);
            }
        }
        Ok(pb::Configuration { namespace: status.namespace.clone(), namespace_id: status.group.0, ..message })
    }

    fn strategy_of(&self, configuration: &Configuration) -> Result<Strategy, Status> {
        (self.shared.find_strategy)(&configuration.strategy).ok_or_else(|| Status::internal("the namespace's strategy is unknown"))
    }
}

impl MemberCall<'_> {
    /// Makes the change fail if it has a risk beyond these.
    pub(super) fn with_approval(self, approval: Approval) -> Self {
        Self { approval, ..self }
    }

    pub(super) fn find_member(&self, name: &str) -> Result<&Member, Status> {
        let by_shown_name = || self.status.members.iter().find(|status| status.name() == name).map(|status| &status.member);
        let member = self.status.configuration.member_by_name(name).or_else(by_shown_name);
        member.ok_or_else(|| self.refusal(&ChangeError::NoMember { who: name.into() }))
    }

    pub(super) async fn add_member(
        &self,
        mut newcomer: Newcomer,
        is_observer: bool,
        replaces: &str,
    ) -> CallResult<pb::ConfigurationResponse> {
        let (configuration, canonical_name) = (&self.status.configuration, self.frontend.shared.region_catalog.canonical_name);
        if is_observer && !replaces.is_empty() {
            return Err(rejection(Reason::Invalid, "set either `observer` or `replaces`"));
        }
        // A cloud region has several names, and must count once in quorums by region.
        if configuration.quorums_by_region
            && let Some(member) =
                configuration.members.iter().find(|member| canonical_name(&member.region) == canonical_name(&newcomer.region))
        {
            newcomer.region.clone_from(&member.region);
        }
        let is_repetition = |member: &&Member| {
            let has_role = match self.find_member(replaces) {
                Ok(replaced) => member.role == Role::Promised { replaces: Some(replaced.id) },
                Err(_) if replaces.is_empty() => (member.role == Role::Observer) == is_observer,
                Err(_) => configuration.removed_members.iter().any(|(name, _)| name == replaces),
            };
            has_role && member.peer.eq_ignore_ascii_case(&newcomer.peer) && (newcomer.region.is_empty() || member.region == newcomer.region)
        };
        match configuration.member_by_name(&newcomer.name).filter(is_repetition) {
            Some(member) if !newcomer.client.is_empty() && !self.has_client_address(member, &newcomer.client) => {
                let reason = format!("{} is already a member without this `client_url`, and nothing was changed", member.name);
                Err(rejection(Reason::AlreadyExists, reason))
            }
            Some(member) => self.confirm_unchanged(format!("{} is already a member", member.name), Some(&member.name)).await,
            None if replaces.is_empty() => {
                // The change refuses a taken address only in its stored spelling.
                if let Some(owner) = configuration.members.iter().find(|member| member.peer.eq_ignore_ascii_case(&newcomer.peer)) {
                    newcomer.peer.clone_from(&owner.peer);
                }
                self.propose(Change::Add { newcomer, votes: !is_observer }).await
            }
            None => self.propose(Change::Replace { id: self.find_member(replaces)?.id, newcomer }).await,
        }
    }

    /// Whether a member was added with this address, or advertises it.
    fn has_client_address(&self, member: &Member, address: &str) -> bool {
        let advertised = self.status.members.iter().filter(|status| status.member.id == member.id).flat_map(|status| &status.client_urls);
        advertised.chain([&member.client]).any(|url| concur_tls::address(url).eq_ignore_ascii_case(address))
    }

    pub(super) async fn set_quorums(&self, quorums: pb::Quorums) -> CallResult<pb::ConfigurationResponse> {
        let pb::Quorums { rule: _, prepare, accept, fast } = quorums;
        let sizes = [(prepare, Phase::Prepare), (accept, Phase::Accept), (fast, Phase::Fast)];
        let counts = match (quorums.rule(), sizes.iter().any(|(size, _)| size.is_some())) {
            (Rule::Majority | Rule::ByRegion, false) => None,
            (Rule::Sizes, true) => {
                let defaults = (self.frontend.strategy_of(&self.status.configuration)?.quorums)(self.status.configuration.voters());
                Some(sizes.map(|(size, phase)| size.map_or(defaults.size(phase) as u64, u64::from)).into())
            }
            _ => return Err(rejection(Reason::Invalid, "`quorums.rule` must be MAJORITY, BY_REGION, or SIZES, and only SIZES has sizes")),
        };
        self.propose(Change::Quorums { counts, by_region: quorums.rule() == Rule::ByRegion }).await
    }

    pub(super) async fn propose(&self, change: Change) -> CallResult<pb::ConfigurationResponse> {
        self.check_consent(&change)?;
        let subject = match &change {
            Change::Add { newcomer, .. } | Change::Replace { newcomer, .. } => Some(newcomer.name.clone()),
            Change::Rebuild { id } => self.status.configuration.member(*id).map(|member| member.name.clone()),
            _ => None,
        };
        match Outcome::from_bytes(&crate::propose_change(&self.group, change, self.epoch, self.timeout).await?.0) {
            Ok(Outcome::Done(configuration)) => self.respond(&configuration, None, subject.as_deref()),
            Ok(Outcome::Refused(ChangeError::Same { what })) => self.confirm_unchanged(what, None).await,
            Ok(Outcome::Refused(error)) => Err(self.refusal(&error)),
            Err(_) => Err(Status::internal("cannot decode the outcome of the change")),
        }
    }

    fn check_consent(&self, change: &Change) -> Result<(), Status> {
        let configuration = &self.status.configuration;
        // A planned namespace rejects a change of its members, and so does any namespace in another epoch.
        let is_membership_change = matches!(change, Change::Add { .. } | Change::Remove { .. } | Change::Replace { .. });
        let is_rejected =
            (self.group.is_planned() && is_membership_change) || self.epoch.is_some_and(|epoch| epoch < configuration.epoch.0);
        if is_rejected || configuration.level < SAFE_DEFAULTS_LEVEL {
            return Ok(());
        }

        let shared = &self.frontend.shared;
        let domains = shared.directory.local_copy().map(|directory| directory.failure_domains()).unwrap_or_default();
        let is_absent = |name: &str| self.status.members.iter().any(|status| status.member.name == name && !status.heard);
        let risk = reconfiguration_risk(&self.group.name, configuration, change, &domains, is_absent, shared.find_strategy);
        self.approval.check(risk).map_err(directory_error_status)
    }

    /// Reports that a condition holds already. A member that is cut off may have an old configuration, so this takes a quorum.
    async fn confirm_unchanged(&self, condition: String, subject: Option<&str>) -> CallResult<pb::ConfigurationResponse> {
        self.group.any_handle().probe_quorum(self.timeout).await.map_err(rejection_status)?;
        let epoch = status_of(&self.group).await?.configuration.epoch;
        if epoch != self.status.configuration.epoch || self.epoch.is_some_and(|expected| Epoch(expected) != epoch) {
            return Err(self.refusal(&ChangeError::Superseded { epoch }));
        }
        self.respond(&self.status.configuration, Some(condition), subject)
    }

    /// The response has an operation if the member named `subject` is yet to become a voter.
    fn respond(
        &self,
        configuration: &Configuration,
        unchanged: Option<String>,
        subject: Option<&str>,
    ) -> CallResult<pb::ConfigurationResponse> {
        let member = subject.and_then(|name| configuration.member_by_name(name));
        let operation = member.filter(|member| matches!(member.role, Role::Promised { .. })).map(|member| {
            let goal = NamespaceGoal::Promotion { epoch: configuration.epoch.0, member: member.name.clone() };
            OperationHandle::Namespace { name: self.group.name.clone(), id: self.group.id, goal }.with_progress(catching_up(&member.name))
        });
        let configuration = Some(self.frontend.describe_configuration(&self.status, configuration)?);
        Ok(namespace_response(self.group.id, pb::ConfigurationResponse { configuration, unchanged, operation }))
    }

    fn refusal(&self, error: &ChangeError) -> Status {
        // The error's own remedy is to choose other quorums, which a namespace with a tie-break cannot have.
        let Configuration { arbiter, counts, quorums_by_region, .. } = &*self.status.configuration;
        let needs_majorities = arbiter.is_some() && counts.is_none() && !quorums_by_region;
        if needs_majorities && let ChangeError::Sizes { why, .. } = error {
            return rejection(change_reason(error), why);
        }

        match change_reason(error) {
            Reason::NotMember => concur_kv_grpc::redirection(&self.frontend.shared.access.namespaces, &self.group.name, error),
            reason => rejection(reason, error),
        }
    }
}

async fn status_of(group: &GroupEntry) -> Result<GroupStatus, Status> {
    group.any_handle().status().await.map_err(rejection_status)
}

fn member_location(status: &MemberStatus) -> pb::MemberLocation {
    let client_url = status.client_urls.first().cloned().unwrap_or_else(|| url_of(&status.member.client));
    pb::MemberLocation {
        name: status.name().into(),
        region: status.member.region.clone(),
        client_url,
        is_voter: status.member.role.votes(),
    }
}

/// After an offline restore or recovery, a namespace has no history until its members have a quorum.
fn history_header(configuration: &concur_peers::Configuration) -> AsciiMetadataValue {
    configuration.token_history().map_or(AsciiMetadataValue::from_static("provisional"), |history| history.0.into())
}
