//! Selects the namespaces that a membership command changes when `--namespace` is not given.
//!
//! A namespace may exist on only some members, so all members are queried. Every change is checked before the first is proposed. A command
//! that failed halfway can be rerun: it skips the namespaces that already have the change.

use super::{GroupView, NamespaceTarget, change_failure};
use crate::cluster::{MEMBER_STATUS_TIMEOUT, fetch_native_status};
use crate::connection::{ConnectArgs, Connection, RequestKind, client};
use crate::exit::{CliResult, MessageKind, print_message};
use concur_peers::{Change, ChangeError, Member, Newcomer, Role};
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{StatusReply, StatusRequest};
use std::collections::{BTreeMap, BTreeSet};

/// The namespaces that a change applies to.
#[derive(Clone, Copy)]
pub(super) enum ChangeScope<'a> {
    /// Only `default`.
    DefaultOnly,
    /// The member's namespaces.
    Member(&'a str),
    /// The namespaces of the member whose disk is lost.
    Rebuild(&'a str),
    /// The namespaces of the member to remove.
    Removal(&'a str),
    /// The namespaces in which the member is not a voter.
    Learner(&'a str),
    /// The unrestricted namespaces that all voters of `default` host.
    Addition { new_member: &'a Newcomer, is_voter: bool },
    /// The old member's namespaces, except restricted ones that would move to another region.
    Replacement(&'a str, &'a Newcomer),
}

/// The action for one namespace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NamespaceAction {
    Propose,
    /// An earlier command proposed the change. At most, the new member's promotion remains to be awaited.
    AwaitCompletion,
}

/// A namespace, as its members report it.
struct NamespaceSurvey {
    /// The report with the latest epoch.
    view: GroupView,
    /// The endpoints of the members that host the namespace.
    endpoints: Vec<String>,
    /// Whether the configuration file of any of those members allows the namespace on every member.
    is_unrestricted: bool,
}

impl<'a> ChangeScope<'a> {
    /// The existing member that the change concerns.
    pub(super) fn member_name(self) -> Option<&'a str> {
        match self {
            Self::Member(name) | Self::Rebuild(name) | Self::Removal(name) | Self::Learner(name) | Self::Replacement(name, _) => Some(name),
            Self::DefaultOnly | Self::Addition { .. } => None,
        }
    }

    /// The member that the change adds.
    pub(super) fn newcomer(self) -> Option<&'a Newcomer> {
        match self {
            Self::Addition { new_member, .. } | Self::Replacement(_, new_member) => Some(new_member),
            _ => None,
        }
    }

    /// Returns the namespaces to change. `default` comes last, because a joining node waits for it.
    pub(super) async fn plan_actions(
        self,
        connect_args: &ConnectArgs,
        build_change: &impl Fn(&GroupView) -> CliResult<Change>,
    ) -> CliResult<Vec<(NamespaceTarget, NamespaceAction)>> {
        let default_target = NamespaceTarget { namespace: "default".into(), connect_args: connect_args.clone() };
        if matches!(self, Self::DefaultOnly) {
            return Ok(vec![(NamespaceTarget::locate("default", self, connect_args).await?, NamespaceAction::Propose)]);
        }
        let (connection, default_view) = default_target.connect_to_voter().await?;
        let mut actions = Vec::new();
        for (namespace, NamespaceSurvey { view, endpoints, is_unrestricted }) in
            survey_namespaces(connect_args, &connection, &default_view).await?
        {
            match self.action_for(&view, is_unrestricted, &default_view) {
                Ok(Some(action)) => {
                    precheck(&view, action, build_change)
                        .inspect_err(|_| print_message(MessageKind::Note, &format!("nothing was changed, because of {namespace}:")))?;
                    let mut connect_args = connect_args.clone();
                    connect_args.endpoints = endpoints;
                    actions.push((NamespaceTarget { namespace, connect_args }, action));
                }
                Ok(None) => {}
                Err(reason) => print_unchanged_note(&namespace, &reason),
            }
        }
        let action = self.action_for(&default_view, true, &default_view).ok().flatten();
        if actions.iter().all(|(_, action)| *action == NamespaceAction::AwaitCompletion) && action != Some(NamespaceAction::Propose) {
            // Nothing needs to change. Propose anyway, so that the member's error explains why.
            return Ok(vec![(default_target, NamespaceAction::Propose)]);
        }
        if let Some(action) = action {
            if !actions.is_empty() {
                precheck(&default_view, action, build_change)?;
            }
            actions.push((default_target, action));
        }
        Ok(actions)
    }

    /// Whether a namespace already has the change.
    pub(super) fn is_applied(self, view: &GroupView) -> bool {
        match self {
            Self::DefaultOnly | Self::Member(_) | Self::Rebuild(_) => false,
            Self::Removal(name) => view.find_member(name).is_err() && view.group.removed.iter().any(|removed_name| removed_name == name),
            Self::Learner(name) => view.find_member(name).is_ok_and(|member| member.role.votes()),
            Self::Addition { new_member, is_voter } => {
                find_added_member(view, new_member).is_some_and(|member| (member.role != Role::Observer) == is_voter)
            }
            Self::Replacement(name, newcomer) => find_added_member(view, newcomer).is_some_and(|member| {
                view.find_member(name).map_or(true, |old_member| member.role == Role::Promised { replaces: Some(old_member.id) })
            }),
        }
    }

    /// Returns the action for a namespace, or the reason why the operator must decide.
    pub(super) fn action_for(
        self,
        view: &GroupView,
        is_unrestricted: bool,
        default_view: &GroupView,
    ) -> Result<Option<NamespaceAction>, String> {
        let await_if_joining = |member: &Member| matches!(member.role, Role::Promised { .. }).then_some(NamespaceAction::AwaitCompletion);
        match self {
            Self::DefaultOnly => Ok(None),
            Self::Member(name) | Self::Rebuild(name) | Self::Removal(name) => {
                Ok(view.find_member(name).ok().map(|_| NamespaceAction::Propose))
            }
            Self::Learner(name) => Ok(view.find_member(name).ok().filter(|member| !member.role.votes()).map(|_| NamespaceAction::Propose)),
            Self::Addition { new_member, .. } => {
                let mut voters =
                    default_view.configuration.members.iter().filter(|member| member.role.votes() && member.name != new_member.name);
                match (find_added_member(view, new_member), voters.find(|voter| view.configuration.member_by_name(&voter.name).is_none())) {
                    (Some(member), _) => Ok(await_if_joining(member)),
                    (None, Some(voter)) => Err(format!("{} does not host it", voter.name)),
                    (None, None) if !is_unrestricted => Err(RESTRICTED_REASON.into()),
                    (None, None) => Ok(Some(NamespaceAction::Propose)),
                }
            }
            Self::Replacement(name, newcomer) => match (view.find_member(name), find_added_member(view, newcomer)) {
                (Err(_), _) => Ok(None),
                (Ok(_), Some(member)) if await_if_joining(member).is_some() => Ok(Some(NamespaceAction::AwaitCompletion)),
                (Ok(old_member), _) if !is_unrestricted && !old_member.region.is_empty() && old_member.region != newcomer.region => {
                    Err(format!("{RESTRICTED_REASON}, and {} is not in {} (--region)", newcomer.name, old_member.region))
                }
                (Ok(_), _) => Ok(Some(NamespaceAction::Propose)),
            },
        }
    }
}

const RESTRICTED_REASON: &str = "it is restricted to members or a jurisdiction, or no running member has a file that describes it";

pub(super) fn print_unchanged_note(namespace: &str, reason: &str) {
    print_message(MessageKind::Note, &format!("namespace {namespace} is not changed: {reason}. To change it, use --namespace {namespace}"));
}

fn find_added_member<'n>(view: &'n GroupView, newcomer: &Newcomer) -> Option<&'n Member> {
    view.configuration.member_by_name(&newcomer.name).filter(|member| member.peer == newcomer.peer)
}

/// Fails if the namespace's configuration shows that it would reject the change.
pub(super) fn precheck(view: &GroupView, action: NamespaceAction, build_change: &impl Fn(&GroupView) -> CliResult<Change>) -> CliResult {
    if action == NamespaceAction::AwaitCompletion {
        return Ok(());
    }
    // The configuration that clients get has no feature level, and therefore lacks this flag.
    let mut configuration = view.configuration.clone();
    if view.group.quorums_by_region {
        (configuration.quorums_by_region, configuration.level) = (true, concur_peers::REGION_QUORUM_LEVEL);
    }
    match configuration.next(&build_change(view)?, concur::find) {
        // Only the members can verify a learner's disk, and they may support more strategies.
        Ok(_) | Err(ChangeError::NotSeen { .. } | ChangeError::NoStrategy { .. }) => Ok(()),
        Err(error) => Err(change_failure(&error)),
    }
}

/// Collects the namespaces other than `default` from every member that responds.
async fn survey_namespaces(
    connect_args: &ConnectArgs,
    connection: &Connection,
    default_view: &GroupView,
) -> CliResult<BTreeMap<String, NamespaceSurvey>> {
    let first_reply = connection.call(RequestKind::Read, client!(ConcurClient, connection).status(StatusRequest {})).await?;
    let listed_urls =
        connection.list_members().await.unwrap_or_default().into_iter().filter_map(|member| member.client_ur_ls.into_iter().next());
    let configured_urls = default_view.group.members.iter().map(|member| member.client.clone());
    let endpoints = listed_urls.chain(configured_urls).chain(connect_args.endpoints()).map(|url| concur_tls::address(&url));
    let endpoints: BTreeSet<String> = endpoints.filter(|endpoint| !endpoint.is_empty() && *endpoint != connection.endpoint).collect();
    let requests: Vec<_> = endpoints.into_iter().map(|endpoint| tokio::spawn(fetch_status(connect_args.clone(), endpoint))).collect();
    let mut replies = vec![(connection.endpoint.clone(), first_reply)];
    for request in requests {
        let cluster = replies[0].1.cluster;
        replies.extend(request.await.ok().flatten().filter(|(_, reply)| reply.cluster == cluster));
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

async fn fetch_status(mut connect_args: ConnectArgs, endpoint: String) -> Option<(String, StatusReply)> {
    connect_args.timeout = connect_args.timeout.min(MEMBER_STATUS_TIMEOUT);
    let reply = fetch_native_status(&connect_args.connect_to(&endpoint).await.ok()?).await?;
    Some((endpoint, reply))
}
