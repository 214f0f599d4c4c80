//! A namespace's [`Setup`], and the [`Step`]s from one setup to another.

use crate::commands::{command, flag};
use serde::Serialize;

/// The parts of a namespace's configuration that advice may change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Setup {
    /// The name of the strategy.
    pub strategy: String,
    /// Sorted by name.
    pub voters: Vec<String>,
    /// `None` if the strategy is leaderless.
    pub leader: Option<String>,
    /// The sizes of the prepare, accept and fast quorums, unless they are the strategy's own.
    pub quorum_sizes: Option<(u64, u64, u64)>,
    /// Whether the quorums are by region.
    pub quorums_by_region: bool,
}

/// One change, which one command performs.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Switches to a strategy.
    Switch(String),
    /// Sets the sizes of the prepare, accept and fast quorums; `None` selects majorities.
    Quorums(Option<(u64, u64, u64)>),
    /// Pins the voters to these nodes.
    Members(Vec<String>),
    /// Sets `lead`. The present leader hands over after a hold-down period.
    PreferLeaders(Vec<String>),
    /// Transfers leadership at once, as an operator's choice.
    MoveLeader(String),
}

impl Setup {
    /// The steps to `next`. `lead` is the namespace's preference, if a directory records one; an operator's choice overrides it.
    pub(super) fn steps_to(&self, next: &Self, lead: Option<&[String]>, is_leader_chosen: bool) -> Vec<Step> {
        let mut steps = Vec::new();
        if next.strategy != self.strategy {
            steps.push(Step::Switch(next.strategy.clone()));
        } else if (next.quorum_sizes, next.quorums_by_region) != (self.quorum_sizes, self.quorums_by_region) {
            steps.push(Step::Quorums(next.quorum_sizes));
        }
        if next.voters != self.voters {
            steps.push(Step::Members(next.voters.clone()));
        }
        if let Some(leader) = &next.leader {
            // An operator's choice lasts through other changes, for as long as that member leads.
            let needs_transfer = lead.is_none() || (is_leader_chosen && next.leader != self.leader);
            steps.extend(lead.map(|lead| Step::prefer_leader(leader, lead)));
            steps.extend(needs_transfer.then(|| Step::MoveLeader(leader.clone())));
        }
        steps
    }

    /// How it differs from `present`, as an instruction.
    pub(super) fn describe_change(&self, present: &Self) -> String {
        let change = match self.quorum_sizes {
            _ if self.strategy != present.strategy => format!("switch to {}", self.strategy),
            _ if self.voters != present.voters => format!("move to {}", self.voters.join(", ")),
            _ if (self.quorum_sizes, self.quorums_by_region) == (present.quorum_sizes, present.quorums_by_region) => {
                return format!("move the leader to {}", self.leader.as_deref().unwrap_or_default());
            }
            Some((prepare, accept, _)) => format!("use quorums of {accept} to write and {prepare} to elect"),
            None => "use majority quorums".into(),
        };
        change + &self.leader.as_ref().map(|leader| format!(", led by {leader}")).unwrap_or_default()
    }
}

impl Step {
    /// Puts `leader` first in a namespace's `lead`. The earlier preferences remain as fallbacks.
    pub fn prefer_leader(leader: &str, lead: &[String]) -> Self {
        let fallbacks = lead.iter().filter(|name| *name != leader).cloned();
        Self::PreferLeaders(std::iter::once(leader.into()).chain(fallbacks).take(64).collect())
    }

    /// The `concur` command that performs the step, quoted for a POSIX shell.
    pub fn command(&self, namespace: &str) -> String {
        let in_namespace = flag("namespace", namespace);
        match self {
            Self::Switch(strategy) => command("strategy switch", strategy, &in_namespace),
            Self::Quorums(None) => format!("concur quorums set --by majority{in_namespace}"),
            Self::Quorums(Some((prepare, accept, fast))) => {
                format!("concur quorums set --prepare {prepare} --accept {accept} --fast {fast}{in_namespace}")
            }
            Self::Members(names) => command("namespace set", namespace, &flag("members", &names.join(","))),
            Self::PreferLeaders(names) => command("namespace set", namespace, &flag("lead", &names.join(","))),
            Self::MoveLeader(name) => command("member move-leader", name, &in_namespace),
        }
    }
}
