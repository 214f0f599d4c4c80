//! A namespace's [`Setup`], and the [`Step`]s from one setup to another.

use crate::output::commands::{command, flag, quorums_command};
use concur::Quorums;
use concur_directory::QuorumChoice;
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
    /// Selects quorums by region.
    QuorumsByRegion,
    /// Prefers these nodes as the voters of the namespace that every node of a list holds.
    PreferVoters(Vec<String>),
}

impl Setup {
    pub(super) fn quorum_rule(&self) -> Quorums {
        match self.quorum_sizes {
            _ if self.quorums_by_region => Quorums::ByRegion,
            Some((prepare, accept, fast)) => Quorums::Counts { prepare: prepare as usize, accept: accept as usize, fast: fast as usize },
            None => Quorums::Majority,
        }
    }

    pub(super) fn quorum_choice(&self) -> QuorumChoice {
        if self.quorums_by_region { QuorumChoice::ByRegion } else { sizes_or_majority(self.quorum_sizes) }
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
        Self::PreferLeaders(with_first_leader(leader, lead))
    }

    /// The `concur` command that performs the step, quoted for a POSIX shell.
    pub fn command(&self, namespace: &str) -> String {
        let in_namespace = flag("namespace", namespace);
        match self {
            Self::Switch(strategy) => command("strategy switch", strategy, &in_namespace),
            Self::Quorums(sizes) => quorums_command(sizes_or_majority(*sizes), &in_namespace),
            Self::QuorumsByRegion => quorums_command(QuorumChoice::ByRegion, &in_namespace),
            Self::PreferVoters(names) => command("namespace set", namespace, &flag("voters", &names.join(","))),
            Self::Members(names) => command("namespace set", namespace, &flag("members", &names.join(","))),
            Self::PreferLeaders(names) => command("namespace set", namespace, &flag("lead", &names.join(","))),
            Self::MoveLeader(name) => command("member move-leader", name, &in_namespace),
        }
    }
}

/// A `lead` that begins with `leader`, and has the earlier preferences as fallbacks.
pub(super) fn with_first_leader(leader: &str, lead: &[String]) -> Vec<String> {
    let fallbacks = lead.iter().filter(|name| *name != leader).cloned();
    std::iter::once(leader.into()).chain(fallbacks).take(64).collect()
}

fn sizes_or_majority(sizes: Option<(u64, u64, u64)>) -> QuorumChoice {
    sizes.map_or(QuorumChoice::Majority, |(prepare, accept, fast)| QuorumChoice::Sizes { prepare, accept, fast })
}
