//! The namespaces that a membership command changes when it names none.
//!
//! A namespace may be on some members only, so all of them are asked. Every change is checked before the first is proposed. A command that
//! failed halfway can be repeated: it skips the namespaces that have the change.

use super::{Now, Target, refused};
use crate::cluster::{MEMBER_TIME_MAX, native};
use crate::exit::{Outcome, Tone, say};
use crate::reach::{Asked, Link, Reach, client};
use concur_peers::{Change, ChangeError, Member, Newcomer, Role};
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{StatusReply, StatusRequest};
use std::collections::{BTreeMap, BTreeSet};

/// Which namespaces a change covers.
#[derive(Clone, Copy)]
pub(super) enum Coverage<'a> {
    /// `default` alone.
    One,
    /// Those of this member.
    Member(&'a str),
    /// The same, for a removal.
    Removal(&'a str),
    /// Those in which this member has no vote.
    Learner(&'a str),
    /// The unrestricted ones that all voters of `default` hold.
    Addition { newcomer: &'a Newcomer, votes: bool },
    /// Those of the old member, unless a restricted one would reach another region.
    Replacement(&'a str, &'a Newcomer),
}

/// What a command does in one namespace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Propose,
    /// An earlier command proposed the change: at most a new member's vote is left to wait for.
    Await,
}

/// A namespace, as its members report it.
struct Surveyed {
    /// The report with the latest epoch.
    now: Now,
    /// The members that hold it.
    endpoints: Vec<String>,
    /// Whether the configuration file of any of them lets every member hold it.
    is_unrestricted: bool,
}

impl Coverage<'_> {
    /// The namespaces to change, with `default` last: a joining node waits for that one.
    pub(super) async fn plan(self, reach: &Reach, change: &impl Fn(&Now) -> Outcome<Change>) -> Outcome<Vec<(Target, Step)>> {
        let default = Target { namespace: "default".into(), reach: reach.clone() };
        if matches!(self, Self::One) {
            return Ok(vec![(default, Step::Propose)]);
        }
        let (link, primary) = default.participant().await?;
        let mut steps = Vec::new();
        for (namespace, Surveyed { now, endpoints, is_unrestricted }) in survey(reach, &link, &primary).await? {
            match self.step(&now, is_unrestricted, &primary) {
                Ok(Some(step)) => {
                    check(&now, step, change).inspect_err(|_| say(Tone::Note, &format!("nothing was changed, because of {namespace}:")))?;
                    let mut reach = reach.clone();
                    reach.endpoints = endpoints;
                    steps.push((Target { namespace, reach }, step));
                }
                Ok(None) => {}
                Err(why) => {
                    say(Tone::Note, &format!("namespace {namespace} is not changed: {why}. To change it, use --namespace {namespace}"))
                }
            }
        }
        let step = self.step(&primary, true, &primary).ok().flatten();
        if steps.iter().all(|(_, step)| *step == Step::Await) && step != Some(Step::Propose) {
            // There is nothing to change: the member's refusal says why.
            return Ok(vec![(default, Step::Propose)]);
        }
        if let Some(step) = step {
            if !steps.is_empty() {
                check(&primary, step, change)?;
            }
            steps.push((default, step));
        }
        Ok(steps)
    }

    /// Whether a namespace has the change already.
    pub(super) fn is_made(self, now: &Now) -> bool {
        match self {
            Self::One | Self::Member(_) => false,
            Self::Removal(name) => now.find(name).is_err() && now.group.removed.iter().any(|removed| removed == name),
            Self::Learner(name) => now.find(name).is_ok_and(|member| member.role.votes()),
            Self::Addition { newcomer, votes } => added(now, newcomer).is_some_and(|member| (member.role != Role::Observer) == votes),
            Self::Replacement(name, newcomer) => added(now, newcomer)
                .is_some_and(|member| now.find(name).map_or(true, |old| member.role == Role::Promised { replaces: Some(old.id) })),
        }
    }

    /// What to do in a namespace, or why an operator has to decide.
    fn step(self, now: &Now, is_unrestricted: bool, primary: &Now) -> Result<Option<Step>, String> {
        let awaits = |member: &Member| matches!(member.role, Role::Promised { .. }).then_some(Step::Await);
        match self {
            Self::One => Ok(None),
            Self::Member(name) | Self::Removal(name) => Ok(now.find(name).ok().map(|_| Step::Propose)),
            Self::Learner(name) => Ok(now.find(name).ok().filter(|member| !member.role.votes()).map(|_| Step::Propose)),
            Self::Addition { newcomer, .. } => {
                let mut voters = primary.configuration.members.iter().filter(|member| member.role.votes() && member.name != newcomer.name);
                match (added(now, newcomer), voters.find(|voter| now.configuration.named(&voter.name).is_none())) {
                    (Some(member), _) => Ok(awaits(member)),
                    (None, Some(voter)) => Err(format!("{} does not hold it", voter.name)),
                    (None, None) if !is_unrestricted => Err(RESTRICTED.into()),
                    (None, None) => Ok(Some(Step::Propose)),
                }
            }
            Self::Replacement(name, newcomer) => match (now.find(name), added(now, newcomer)) {
                (Err(_), _) => Ok(None),
                (Ok(_), Some(member)) if awaits(member).is_some() => Ok(Some(Step::Await)),
                (Ok(old), _) if !is_unrestricted && !old.region.is_empty() && old.region != newcomer.region => {
                    Err(format!("{RESTRICTED}, and {} is not in {} (--region)", newcomer.name, old.region))
                }
                (Ok(_), _) => Ok(Some(Step::Propose)),
            },
        }
    }
}

const RESTRICTED: &str = "it is restricted to members or a jurisdiction, or no running member has a file that describes it";

fn added<'n>(now: &'n Now, newcomer: &Newcomer) -> Option<&'n Member> {
    now.configuration.named(&newcomer.name).filter(|member| member.peer == newcomer.peer)
}

/// Fails if the namespace would refuse the change, as far as its configuration shows.
fn check(now: &Now, step: Step, change: &impl Fn(&Now) -> Outcome<Change>) -> Outcome {
    if step == Step::Await {
        return Ok(());
    }
    match now.configuration.next(&change(now)?, concur::find) {
        // Only the members know a learner's disk, and all their strategies.
        Ok(_) | Err(ChangeError::NotSeen { .. } | ChangeError::NoStrategy { .. }) => Ok(()),
        Err(error) => Err(refused(&error)),
    }
}

/// The namespaces beside `default`, from every member that answers.
async fn survey(reach: &Reach, link: &Link, primary: &Now) -> Outcome<BTreeMap<String, Surveyed>> {
    let first = link.answer(Asked::Read, client!(ConcurClient, link).status(StatusRequest {})).await?;
    let listed = link.members().await.unwrap_or_default().into_iter().filter_map(|member| member.client_ur_ls.into_iter().next());
    let configured = primary.group.members.iter().map(|member| member.client.clone());
    let endpoints = listed.chain(configured).chain(reach.endpoints()).map(|url| concur_tls::address(&url));
    let endpoints: BTreeSet<String> = endpoints.filter(|endpoint| !endpoint.is_empty() && *endpoint != link.endpoint).collect();
    let requests: Vec<_> = endpoints.into_iter().map(|endpoint| tokio::spawn(status(reach.clone(), endpoint))).collect();
    let mut replies = vec![(link.endpoint.clone(), first)];
    for request in requests {
        let cluster = replies[0].1.cluster;
        replies.extend(request.await.ok().flatten().filter(|(_, reply)| reply.cluster == cluster));
    }
    let mut all: BTreeMap<String, Surveyed> = BTreeMap::new();
    for (endpoint, reply) in replies {
        for group in reply.groups.into_iter().filter(|group| group.namespace != "default") {
            let (namespace, is_unrestricted, now) = (group.namespace.clone(), group.unrestricted, Now::of(group)?);
            let Some(known) = all.get_mut(&namespace) else {
                all.insert(namespace, Surveyed { now, endpoints: vec![endpoint.clone()], is_unrestricted });
                continue;
            };
            known.is_unrestricted |= is_unrestricted;
            if now.configuration.epoch > known.now.configuration.epoch {
                known.now = now;
                known.endpoints.insert(0, endpoint.clone());
            } else {
                known.endpoints.push(endpoint.clone());
            }
        }
    }
    Ok(all)
}

async fn status(mut reach: Reach, endpoint: String) -> Option<(String, StatusReply)> {
    reach.timeout = reach.timeout.min(MEMBER_TIME_MAX);
    let reply = native(&reach.connect_to(&endpoint).await.ok()?).await?;
    Some((endpoint, reply))
}
