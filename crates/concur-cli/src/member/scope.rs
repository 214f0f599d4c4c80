//! Selects the namespaces that a membership command changes when `--namespace` is not given.
//!
//! A namespace may exist on only some members, so all members are queried. Every change is checked before the first is proposed. A command
//! that failed halfway can be rerun: it skips the namespaces that already have the change.

use super::{GroupView, Target, change_failure};
use crate::cluster::{MEMBER_STATUS_TIMEOUT, native_status};
use crate::connection::{ConnectArgs, Connection, RequestKind, client};
use crate::exit::{MessageKind, Outcome, print_message};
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
    /// The namespaces of the member to remove.
    Removal(&'a str),
    /// The namespaces in which the member is not a voter.
    Learner(&'a str),
    /// The unrestricted namespaces that all voters of `default` host.
    Addition { newcomer: &'a Newcomer, votes: bool },
    /// The old member's namespaces, except restricted ones that would move to another region.
    Replacement(&'a str, &'a Newcomer),
}

/// The action for one namespace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Propose,
    /// An earlier command proposed the change. At most, the new member's promotion remains to be awaited.
    Await,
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

impl ChangeScope<'_> {
    /// Returns the namespaces to change. `default` comes last, because a joining node waits for it.
    pub(super) async fn plan(
        self,
        connect_args: &ConnectArgs,
        change: &impl Fn(&GroupView) -> Outcome<Change>,
    ) -> Outcome<Vec<(Target, Step)>> {
        let default = Target { namespace: "default".into(), connect_args: connect_args.clone() };
        if matches!(self, Self::DefaultOnly) {
            return Ok(vec![(default, Step::Propose)]);
        }
        let (connection, primary) = default.connect_to_voter().await?;
        let mut steps = Vec::new();
        for (namespace, NamespaceSurvey { view, endpoints, is_unrestricted }) in
            survey_namespaces(connect_args, &connection, &primary).await?
        {
            match self.step(&view, is_unrestricted, &primary) {
                Ok(Some(step)) => {
                    precheck(&view, step, change)
                        .inspect_err(|_| print_message(MessageKind::Note, &format!("nothing was changed, because of {namespace}:")))?;
                    let mut connect_args = connect_args.clone();
                    connect_args.endpoints = endpoints;
                    steps.push((Target { namespace, connect_args }, step));
                }
                Ok(None) => {}
                Err(reason) => print_message(
                    MessageKind::Note,
                    &format!("namespace {namespace} is not changed: {reason}. To change it, use --namespace {namespace}"),
                ),
            }
        }
        let step = self.step(&primary, true, &primary).ok().flatten();
        if steps.iter().all(|(_, step)| *step == Step::Await) && step != Some(Step::Propose) {
            // Nothing needs to change. Propose anyway, so that the member's error explains why.
            return Ok(vec![(default, Step::Propose)]);
        }
        if let Some(step) = step {
            if !steps.is_empty() {
                precheck(&primary, step, change)?;
            }
            steps.push((default, step));
        }
        Ok(steps)
    }

    /// Whether a namespace already has the change.
    pub(super) fn is_applied(self, view: &GroupView) -> bool {
        match self {
            Self::DefaultOnly | Self::Member(_) => false,
            Self::Removal(name) => view.find(name).is_err() && view.group.removed.iter().any(|removed| removed == name),
            Self::Learner(name) => view.find(name).is_ok_and(|member| member.role.votes()),
            Self::Addition { newcomer, votes } => find_added(view, newcomer).is_some_and(|member| (member.role != Role::Observer) == votes),
            Self::Replacement(name, newcomer) => find_added(view, newcomer)
                .is_some_and(|member| view.find(name).map_or(true, |old| member.role == Role::Promised { replaces: Some(old.id) })),
        }
    }

    /// Returns the action for a namespace, or the reason that an operator must decide.
    fn step(self, view: &GroupView, is_unrestricted: bool, primary: &GroupView) -> Result<Option<Step>, String> {
        let awaits = |member: &Member| matches!(member.role, Role::Promised { .. }).then_some(Step::Await);
        match self {
            Self::DefaultOnly => Ok(None),
            Self::Member(name) | Self::Removal(name) => Ok(view.find(name).ok().map(|_| Step::Propose)),
            Self::Learner(name) => Ok(view.find(name).ok().filter(|member| !member.role.votes()).map(|_| Step::Propose)),
            Self::Addition { newcomer, .. } => {
                let mut voters = primary.configuration.members.iter().filter(|member| member.role.votes() && member.name != newcomer.name);
                match (find_added(view, newcomer), voters.find(|voter| view.configuration.member_by_name(&voter.name).is_none())) {
                    (Some(member), _) => Ok(awaits(member)),
                    (None, Some(voter)) => Err(format!("{} does not hold it", voter.name)),
                    (None, None) if !is_unrestricted => Err(RESTRICTED_REASON.into()),
                    (None, None) => Ok(Some(Step::Propose)),
                }
            }
            Self::Replacement(name, newcomer) => match (view.find(name), find_added(view, newcomer)) {
                (Err(_), _) => Ok(None),
                (Ok(_), Some(member)) if awaits(member).is_some() => Ok(Some(Step::Await)),
                (Ok(old), _) if !is_unrestricted && !old.region.is_empty() && old.region != newcomer.region => {
                    Err(format!("{RESTRICTED_REASON}, and {} is not in {} (--region)", newcomer.name, old.region))
                }
                (Ok(_), _) => Ok(Some(Step::Propose)),
            },
        }
    }
}

const RESTRICTED_REASON: &str = "it is restricted to members or a jurisdiction, or no running member has a file that describes it";

fn find_added<'n>(view: &'n GroupView, newcomer: &Newcomer) -> Option<&'n Member> {
    view.configuration.member_by_name(&newcomer.name).filter(|member| member.peer == newcomer.peer)
}

/// Fails if the namespace's configuration shows that it would reject the change.
fn precheck(view: &GroupView, step: Step, change: &impl Fn(&GroupView) -> Outcome<Change>) -> Outcome {
    if step == Step::Await {
        return Ok(());
    }
    match view.configuration.next(&change(view)?, concur::find) {
        // Only the members can verify a learner's disk, and they may support more strategies.
        Ok(_) | Err(ChangeError::NotSeen { .. } | ChangeError::NoStrategy { .. }) => Ok(()),
        Err(error) => Err(change_failure(&error)),
    }
}

/// Collects the namespaces other than `default` from every member that responds.
async fn survey_namespaces(
    connect_args: &ConnectArgs,
    connection: &Connection,
    primary: &GroupView,
) -> Outcome<BTreeMap<String, NamespaceSurvey>> {
    let first = connection.call(RequestKind::Read, client!(ConcurClient, connection).status(StatusRequest {})).await?;
    let listed = connection.members().await.unwrap_or_default().into_iter().filter_map(|member| member.client_ur_ls.into_iter().next());
    let configured = primary.group.members.iter().map(|member| member.client.clone());
    let endpoints = listed.chain(configured).chain(connect_args.endpoints()).map(|url| concur_tls::address(&url));
    let endpoints: BTreeSet<String> = endpoints.filter(|endpoint| !endpoint.is_empty() && *endpoint != connection.endpoint).collect();
    let requests: Vec<_> = endpoints.into_iter().map(|endpoint| tokio::spawn(fetch_status(connect_args.clone(), endpoint))).collect();
    let mut replies = vec![(connection.endpoint.clone(), first)];
    for request in requests {
        let cluster = replies[0].1.cluster;
        replies.extend(request.await.ok().flatten().filter(|(_, reply)| reply.cluster == cluster));
    }
    let mut all: BTreeMap<String, NamespaceSurvey> = BTreeMap::new();
    for (endpoint, reply) in replies {
        for group in reply.groups.into_iter().filter(|group| group.namespace != "default") {
            let (namespace, is_unrestricted, view) = (group.namespace.clone(), group.unrestricted, GroupView::new(group)?);
            let Some(known) = all.get_mut(&namespace) else {
                all.insert(namespace, NamespaceSurvey { view, endpoints: vec![endpoint.clone()], is_unrestricted });
                continue;
            };
            known.is_unrestricted |= is_unrestricted;
            if view.configuration.epoch > known.view.configuration.epoch {
                known.view = view;
                known.endpoints.insert(0, endpoint.clone());
            } else {
                known.endpoints.push(endpoint.clone());
            }
        }
    }
    Ok(all)
}

async fn fetch_status(mut connect_args: ConnectArgs, endpoint: String) -> Option<(String, StatusReply)> {
    connect_args.timeout = connect_args.timeout.min(MEMBER_STATUS_TIMEOUT);
    let reply = native_status(&connect_args.connect_to(&endpoint).await.ok()?).await?;
    Some((endpoint, reply))
}
