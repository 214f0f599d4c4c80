//! Selects the namespaces that a change of members covers, unless it names one.
//!
//! A namespace may exist on only some members, so all members are queried. Every change is checked before the first is proposed. An
//! operation that failed halfway can be repeated: it skips the namespaces that already have the change.

use super::group_view::GroupView;
use super::request::Reconfiguration;
use super::target::{NamespaceAction, NamespaceTarget};
use crate::admin::connection::connector::Connector;
use crate::admin::connection::{Connection, RequestKind, client};
use crate::admin::error::Result;
use concur::membership::{ChangeError, Member, Newcomer, Role};
use concur_proto::concur::v1::StatusRequest;
use concur_proto::concur::v1::concur_client::ConcurClient;
use std::collections::{BTreeMap, BTreeSet};

const RESTRICTED_REASON: &str = "it is restricted to members or a jurisdiction, or no running member has a file that describes it";

/// A namespace, as its members report it.
struct NamespaceSurvey {
    /// The report with the latest epoch.
    view: GroupView,
    /// The endpoints of the members that host the namespace.
    endpoints: Vec<String>,
    /// Whether the configuration file of any of those members allows the namespace on every member.
    is_unrestricted: bool,
}

impl Reconfiguration {
    /// Returns the namespaces to change. `default` comes last, because a joining node waits for it.
    pub(super) async fn plan_actions(&self, connector: &Connector) -> Result<Vec<(NamespaceTarget, NamespaceAction)>> {
        let default_target = NamespaceTarget { namespace: "default".into(), connector: connector.clone() };
        let (connection, default_view) = default_target.connect_to_voter().await?;
        let mut actions = Vec::new();
        for (namespace, NamespaceSurvey { view, endpoints, is_unrestricted }) in
            survey_namespaces(connector, &connection, &default_view, self.member_name()).await?
        {
            match self.action_for(&view, is_unrestricted, &default_view) {
                Ok(Some(action)) => {
                    self.precheck(&view, action)
                        .inspect_err(|_| connector.note(&format!("nothing was changed, because of {namespace}:")))?;
                    let connector = connector.with_endpoints(endpoints);
                    actions.push((NamespaceTarget { namespace, connector }, action));
                }
                Ok(None) => {}
                Err(reason) => note_unchanged(connector, &namespace, &reason),
            }
        }
        let action = self.action_for(&default_view, true, &default_view).ok().flatten();
        if actions.iter().all(|(_, action)| *action == NamespaceAction::AwaitCompletion) && action != Some(NamespaceAction::Propose) {
            // Nothing needs to change. Propose anyway, so that the member's error explains why.
            return Ok(vec![(default_target, NamespaceAction::Propose)]);
        }
        if let Some(action) = action {
            if !actions.is_empty() {
                self.precheck(&default_view, action)?;
            }
            actions.push((default_target, action));
        }
        Ok(actions)
    }

    /// Whether a namespace already has the change.
    pub(super) fn is_applied(&self, view: &GroupView) -> bool {
        match self {
            Self::Remove(name) => view.find_member(name).is_err() && view.group.removed.iter().any(|removed_name| removed_name == name),
            Self::Promote(name) => view.find_member(name).is_ok_and(|member| member.role.votes()),
            Self::AddVoter(newcomer) => find_added_member(view, newcomer).is_some_and(|member| member.role != Role::Observer),
            Self::AddLearner(newcomer) => find_added_member(view, newcomer).is_some_and(|member| member.role == Role::Observer),
            Self::Replace(name, newcomer) => find_added_member(view, newcomer).is_some_and(|member| {
                view.find_member(name).map_or(true, |old_member| member.role == Role::Promised { replaces: Some(old_member.id) })
            }),
            _ => false,
        }
    }

    /// Returns the action for a namespace, or the reason why the operator must decide.
    pub(super) fn action_for(
        &self,
        view: &GroupView,
        is_unrestricted: bool,
        default_view: &GroupView,
    ) -> Result<Option<NamespaceAction>, String> {
        let await_if_joining = |member: &Member| matches!(member.role, Role::Promised { .. }).then_some(NamespaceAction::AwaitCompletion);
        match self {
            Self::SetWeight(..) | Self::MoveLeader(_) | Self::SwitchStrategy(_) | Self::SetQuorums(_) => Ok(None),
            Self::SetAddresses { name, .. } | Self::Rebuild(name) | Self::Remove(name) => {
                Ok(view.find_member(name).ok().map(|_| NamespaceAction::Propose))
            }
            Self::Promote(name) => Ok(view.find_member(name).ok().filter(|member| !member.role.votes()).map(|_| NamespaceAction::Propose)),
            Self::AddVoter(new_member) | Self::AddLearner(new_member) => {
                let mut voters =
                    default_view.configuration.members.iter().filter(|member| member.role.votes() && member.name != new_member.name);
                match (find_added_member(view, new_member), voters.find(|voter| view.configuration.member_by_name(&voter.name).is_none())) {
                    (Some(member), _) if self.is_applied(view) => Ok(await_if_joining(member)),
                    // The member has the other role. The proposal fails, because the name is taken.
                    (Some(_), _) if view.group.namespace == default_view.group.namespace => Ok(Some(NamespaceAction::Propose)),
                    (Some(member), _) => Err(format!("{} is already a member, with the role {}", member.name, member.role.name())),
                    (None, Some(voter)) => Err(format!("{} does not host it", voter.name)),
                    (None, None) if !is_unrestricted => Err(RESTRICTED_REASON.into()),
                    (None, None) => Ok(Some(NamespaceAction::Propose)),
                }
            }
            Self::Replace(name, newcomer) => match (view.find_member(name), find_added_member(view, newcomer)) {
                (Err(_), _) => Ok(None),
                (Ok(_), Some(member)) if await_if_joining(member).is_some() => Ok(Some(NamespaceAction::AwaitCompletion)),
                (Ok(old_member), _) if !is_unrestricted && !old_member.region.is_empty() && old_member.region != newcomer.region => {
                    Err(format!("{RESTRICTED_REASON}, and {} is not in {} (--region)", newcomer.name, old_member.region))
                }
                (Ok(_), _) => Ok(Some(NamespaceAction::Propose)),
            },
        }
    }

    /// Fails if the namespace's configuration shows that it would reject the change.
    pub(super) fn precheck(&self, view: &GroupView, action: NamespaceAction) -> Result {
        if action == NamespaceAction::AwaitCompletion {
            return Ok(());
        }
        // The configuration that clients get has no feature level.
        let mut configuration = view.configuration.clone();
        if view.group.quorums_by_region {
            configuration.level = concur_peers::REGION_QUORUM_LEVEL;
        }
        match configuration.next(&self.to_change(view)?, concur::find) {
            // Only the members can verify a learner's disk, and they may support more strategies.
            Ok(_) | Err(ChangeError::NotSeen { .. } | ChangeError::NoStrategy { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

pub(super) fn note_unchanged(connector: &Connector, namespace: &str, reason: &str) {
    connector.note(&format!("namespace {namespace} is not changed: {reason}. To change it, use --namespace {namespace}"));
}

fn find_added_member<'n>(view: &'n GroupView, newcomer: &Newcomer) -> Option<&'n Member> {
    view.configuration
        .member_by_name(&newcomer.name)
        .filter(|member| member.peer.eq_ignore_ascii_case(&newcomer.peer) && is_same_machine(newcomer, &member.client, &member.region))
}

/// Whether a new member has this client address and this region, as far as both sides name them.
pub(super) fn is_same_machine(newcomer: &Newcomer, client: &str, region: &str) -> bool {
    let is_same_region = concur_regions::canonical_name(region) == concur_regions::canonical_name(&newcomer.region);
    // A node may report its host under another name than the operator's.
    let is_same_port = client.rsplit(':').next() == newcomer.client.rsplit(':').next();
    (client.is_empty() || newcomer.client.is_empty() || is_same_port) && (region.is_empty() || newcomer.region.is_empty() || is_same_region)
}

/// Collects the namespaces other than `default` from every member that responds, and warns about the other voters, except `changed_member`.
async fn survey_namespaces(
    connector: &Connector,
    connection: &Connection,
    default_view: &GroupView,
    changed_member: Option<&str>,
) -> Result<BTreeMap<String, NamespaceSurvey>> {
    let hidden_nodes = connector.hidden_nodes().await;
    let first_reply = connection.call(RequestKind::Read, client!(ConcurClient, connection).status(StatusRequest {})).await?;
    let listed_urls =
        connection.list_members().await.unwrap_or_default().into_iter().filter_map(|member| member.client_ur_ls.into_iter().next());
    let configured_urls = default_view.group.members.iter().map(|member| member.client.clone());
    let endpoints =
        listed_urls.chain(configured_urls).chain(connector.endpoints()).chain(hidden_nodes).map(|url| concur_tls::address(&url));
    let endpoints: BTreeSet<String> = endpoints.filter(|endpoint| !endpoint.is_empty() && *endpoint != connection.endpoint).collect();
    let prompt = &connector.clone().with_status_timeout();
    let fetch_status = |endpoint: String| async move { prompt.connect_to(&endpoint).await.ok()?.native_status().await.ok() };
    let statuses = futures_util::future::join_all(endpoints.clone().into_iter().map(fetch_status)).await;
    let mut replies = vec![(connection.endpoint.clone(), first_reply)];
    for (endpoint, status) in endpoints.into_iter().zip(statuses) {
        let cluster = replies[0].1.cluster;
        replies.extend(status.filter(|reply| reply.cluster == cluster).map(|reply| (endpoint, reply)));
    }
    let changed_member = changed_member.and_then(|name| default_view.find_member(name).ok());
    for voter in default_view.configuration.members.iter().filter(|member| member.role.votes() && Some(*member) != changed_member) {
        let id = default_view.group.members.iter().find(|status| status.name == voter.name).map(|status| status.node);
        if !replies.iter().any(|(_, reply)| reply.name == voter.name || Some(reply.node) == id) {
            connector.warn(&format!("{} did not respond; a namespace that no responding member hosts is not changed", voter.name));
        }
    }
    let mut surveys: BTreeMap<String, NamespaceSurvey> = BTreeMap::new();
    for (endpoint, reply) in replies {
        for group in reply.groups.into_iter().filter(|group| group.namespace != "default") {
            let (namespace, is_unrestricted, view) = (group.namespace.clone(), group.unrestricted, GroupView::new(group)?);
            let Some(survey) = surveys.get_mut(&namespace) else {
                surveys.insert(namespace, NamespaceSurvey { view, endpoints: vec![endpoint.clone()], is_unrestricted });
                continue;
            };
            survey.is_unrestricted |= is_unrestricted;
            if view.configuration.epoch > survey.view.configuration.epoch {
                survey.view = view;
                survey.endpoints.insert(0, endpoint.clone());
            } else {
                survey.endpoints.push(endpoint.clone());
            }
        }
    }
    Ok(surveys)
}
