//! A namespace is *protected* while the loss of either of its two regions would cost it neither a write nor its availability.

use super::{has_plain_majorities, voters};
use crate::Directory;
use concur_base::{Epoch, GroupId, Strategy};
use concur_peers::{Configuration, Member};
use std::fmt;

/// Why a namespace would not survive the loss of one of its two regions now.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProtectionGap {
    /// It is being removed, recovered or restored.
    BeingReplaced,
    /// It has no leader, or has weights or other quorums.
    UnsupportedQuorums,
    /// Its present epoch was granted to these voters.
    TieBroken(Vec<String>),
    /// It does not have two voters in each of two regions, for example while a demoted voter is away.
    UnevenVoters,
    /// Its epoch does not name this directory as its arbiter.
    NoArbiter,
    /// These voters are not known to vote in its reported epoch.
    AbsentVoters(Vec<String>),
    /// The directory would lose its quorum with this region.
    DirectoryNeedsRegion(String),
    /// The primary namespace, which has the users, would lose its quorum with this region.
    PrimaryNeedsRegion(String),
}

impl Directory {
    /// Why a namespace would not survive the loss of one of its two regions now; `None` if it is protected.
    ///
    /// `directory_members` is the directory's own configuration. `voting_epoch` is the epoch in which a node's replica of the namespace
    /// votes, if it is known to. A replica votes in an epoch only once it holds its start durably.
    pub fn protection_gap(
        &self,
        id: GroupId,
        directory_members: &Configuration,
        find_strategy: fn(&str) -> Option<Strategy>,
        voting_epoch: impl Fn(&str) -> Option<Epoch>,
    ) -> Option<ProtectionGap> {
        let namespace = self.namespaces.get(&id).filter(|namespace| namespace.is_live() && self.succession(&namespace.name).is_none());
        let Some(configuration) = namespace.map(|namespace| &namespace.configuration) else {
            return Some(ProtectionGap::BeingReplaced);
        };
        let is_leaderless = find_strategy(&configuration.strategy).is_some_and(|strategy| !strategy.traits.has_leader);
        if is_leaderless || !has_plain_majorities(configuration) {
            return Some(ProtectionGap::UnsupportedQuorums);
        }
        if let Some(grant) = self.tie_break(id).filter(|grant| grant.epoch >= configuration.epoch) {
            return Some(ProtectionGap::TieBroken(grant.pair.iter().map(|voter| voter.name.clone()).collect()));
        }

        let domains = self.failure_domains();
        let Some(regions) = domains.two_regions(self.voter_labels(configuration)) else {
            return Some(ProtectionGap::UnevenVoters);
        };
        if configuration.arbiter != Some(self.arbiter()) {
            return Some(ProtectionGap::NoArbiter);
        }

        // A pair that is still in an earlier epoch may not have the entry that ended it, and may never get that epoch's grant.
        let is_absent = |voter: &&Member| voting_epoch(&voter.name) != Some(configuration.epoch) || self.has_lost_disk(voter);
        let absent_voters: Vec<String> = voters(configuration).filter(is_absent).map(|voter| voter.name.clone()).collect();
        if !absent_voters.is_empty() {
            return Some(ProtectionGap::AbsentVoters(absent_voters));
        }

        let needed_region = |group: &Configuration| {
            let is_needed = |region: &&str| !domains.survives_region(self.voter_labels(group), region);
            regions.into_iter().find(is_needed).map(str::to_owned)
        };
        if let Some(region) = needed_region(directory_members) {
            return Some(ProtectionGap::DirectoryNeedsRegion(region));
        }
        let (_, primary) = self.primary_namespace()?;
        needed_region(&primary.configuration).map(ProtectionGap::PrimaryNeedsRegion)
    }
}

impl fmt::Display for ProtectionGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BeingReplaced => write!(f, "it is being removed, recovered or restored"),
            Self::UnsupportedQuorums => write!(f, "a tie-break needs a strategy with a leader, equal weights and majorities"),
            Self::TieBroken(names) => write!(f, "its tie was broken in favour of {}", names.join(" and ")),
            Self::UnevenVoters => write!(f, "it does not have two voters in each of two regions"),
            Self::NoArbiter => write!(f, "its leader has not recorded yet that this directory may break a tie"),
            Self::AbsentVoters(names) => write!(f, "its latest epoch lacks the vote of {}", names.join(", ")),
            Self::DirectoryNeedsRegion(region) => write!(f, "the directory, which breaks the tie, would not survive the loss of {region}"),
            Self::PrimaryNeedsRegion(region) => {
                write!(f, "the primary namespace, which has the users, would not survive the loss of {region}")
            }
        }
    }
}
