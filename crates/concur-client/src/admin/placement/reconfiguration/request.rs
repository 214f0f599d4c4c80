//! [`Reconfiguration`] names members as an operator does, and becomes a [`Change`] of each namespace's own configuration.

use super::group_view::{GroupView, PendingVoter};
use crate::admin::error::{Error, Result};
use crate::admin::placement::nodes::{parse_address, parse_optional_address};
use concur::apply::Consent;
use concur::membership::{Change, Configuration, Newcomer};
use concur_base::Phase;
use std::time::Duration;

/// A change to a running cluster. A member is given by its name, its hexadecimal id or its peer address.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reconfiguration {
    /// Adds a member, which becomes a voter once it has caught up.
    AddVoter(Newcomer),
    /// Adds a member that does not vote.
    AddLearner(Newcomer),
    /// Makes a learner a voter.
    Promote(String),
    /// Removes a member.
    Remove(String),
    /// Replaces a member with a new one, once that has caught up.
    Replace(String, Newcomer),
    /// Lets a member whose disk is lost or damaged join again.
    Rebuild(String),
    /// Changes a member's addresses.
    SetAddresses {
        /// The member.
        name: String,
        /// Its address for peers.
        peer: String,
        /// Its address for clients; if `None`, the present one.
        client: Option<String>,
    },
    /// Sets a member's voting weight.
    SetWeight(String, u64),
    /// Transfers leadership to a member.
    MoveLeader(String),
    /// Switches to the strategy of this name.
    SwitchStrategy(String),
    /// Changes which voters form a quorum. It is [ordered](crate::directory::DirectoryRequest::order_quorums) through the directory, if
    /// the cluster has one with a quorum and feature level 7, and the user may change it. Otherwise it goes straight to the namespace.
    SetQuorums(QuorumSetting),
}

/// Which voters form a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuorumSetting {
    /// A majority of the voters.
    Majority,
    /// A majority of the regions, with a majority in each.
    ByRegion,
    /// Any voters of these numbers. `None` is the strategy's number.
    Sizes {
        /// For elections and recovery.
        prepare: Option<u64>,
        /// For writes.
        accept: Option<u64>,
        /// For fast-path writes.
        fast: Option<u64>,
    },
}

/// Options of [`Admin::reconfigure`](crate::admin::Admin::reconfigure).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReconfigureOptions {
    /// The only namespace to change. If it is empty, weights, leaders, strategies and quorums change in `default`, a new member joins the
    /// pinned, unrestricted namespaces that all voters host, and other changes apply to all of the member's namespaces.
    pub namespace: String,
    /// Whether to return before a new voter has caught up, or a removed member has erased its copies.
    pub no_wait: bool,
    /// The longest time to wait for it; if `None`, there is no limit.
    pub wait_time: Option<Duration>,
    /// The consents for a change that lowers fault tolerance. Removing or replacing a member that is down needs none.
    pub allow: Vec<Consent>,
}

impl Reconfiguration {
    /// This change, with its new addresses validated and spelled as the cluster stores them.
    pub(super) fn with_parsed_addresses(&self) -> Result<Self> {
        let mut change = self.clone();
        match &mut change {
            Self::AddVoter(newcomer) | Self::AddLearner(newcomer) | Self::Replace(_, newcomer) => {
                newcomer.peer = parse_address(&newcomer.peer)?;
                newcomer.client = parse_optional_address(&newcomer.client)?;
            }
            Self::SetAddresses { peer, client, .. } => {
                *peer = parse_address(peer)?;
                *client = client.as_deref().map(parse_optional_address).transpose()?;
            }
            _ => {}
        }
        Ok(change)
    }

    /// Its new peer address, if that does not say whether it uses TLS.
    pub(super) fn peer_without_scheme(&self) -> Option<&str> {
        let peer = match self {
            Self::SetAddresses { peer, .. } => peer,
            _ => &self.newcomer()?.peer,
        };
        let has_scheme = peer.contains(":/");
        (!has_scheme).then_some(peer)
    }

    /// Whether it leaves the members as they are. A namespace's own `root` may make such a change, as well as the operator.
    pub(super) fn is_setting(&self) -> bool {
        self.member_name().is_none() && self.newcomer().is_none()
    }

    /// The existing member whose membership changes.
    pub(super) fn member_name(&self) -> Option<&str> {
        match self {
            Self::Promote(name) | Self::Remove(name) | Self::Replace(name, _) | Self::Rebuild(name) | Self::SetAddresses { name, .. } => {
                Some(name)
            }
            _ => None,
        }
    }

    pub(super) fn newcomer(&self) -> Option<&Newcomer> {
        match self {
            Self::AddVoter(newcomer) | Self::AddLearner(newcomer) | Self::Replace(_, newcomer) => Some(newcomer),
            _ => None,
        }
    }

    pub(super) fn pending_voter(&self, options: &ReconfigureOptions, drains_node: bool) -> Option<PendingVoter> {
        let (name, replaced_member) = match self {
            Self::AddVoter(Newcomer { name, .. }) | Self::Rebuild(name) => (name.clone(), None),
            Self::Replace(name, newcomer) => (newcomer.name.clone(), Some(name.clone())),
            _ => return None,
        };
        let scope = if options.namespace.is_empty() { String::new() } else { format!(" --namespace {}", options.namespace) };
        let withdrawal = match self {
            Self::Rebuild(_) => format!("To withdraw it, start {name} with its old data directory"),
            Self::Replace(old, _) if drains_node => {
                format!("To withdraw it, run `concur member remove {name}` and `concur node cancel {old}`")
            }
            _ => format!("To withdraw it, run `concur member remove {name}{scope}`"),
        };
        (!options.no_wait).then_some(PendingVoter { name, replaced_member, timeout: options.wait_time, withdrawal })
    }

    pub(super) fn to_change(&self, view: &GroupView) -> Result<Change> {
        let id = |name: &str| view.find_member(name).map(|member| member.id);
        Ok(match self.clone() {
            Self::AddVoter(newcomer) => Change::Add { newcomer: view.with_known_region(newcomer), votes: true },
            Self::AddLearner(newcomer) => Change::Add { newcomer: view.with_known_region(newcomer), votes: false },
            Self::Promote(name) => Change::Promote { id: id(&name)?, incarnation: 0 },
            Self::Remove(name) => Change::Remove { id: id(&name)? },
            Self::Replace(name, newcomer) => Change::Replace { id: id(&name)?, newcomer: view.with_known_region(newcomer) },
            Self::Rebuild(name) => Change::Rebuild { id: id(&name)? },
            Self::SetAddresses { name, peer, client } => {
                let member = view.find_member(&name)?;
                Change::Move { id: member.id, peer, client: client.unwrap_or_else(|| member.client.clone()) }
            }
            Self::SetWeight(name, weight) => Change::Weigh { id: id(&name)?, weight },
            Self::MoveLeader(name) => Change::Lead { id: id(&name)? },
            Self::SwitchStrategy(strategy) => Change::Switch { strategy },
            Self::SetQuorums(setting) => setting.to_change(&view.configuration)?,
        })
    }
}

impl QuorumSetting {
    /// Whether a configuration is known to have these quorums.
    pub fn matches(self, configuration: &Configuration) -> bool {
        let present = Change::Quorums { counts: configuration.counts, by_region: configuration.quorums_by_region };
        self.to_change(configuration).is_ok_and(|change| change == present)
    }

    fn to_change(self, configuration: &Configuration) -> Result<Change> {
        let Self::Sizes { prepare, accept, fast } = self else {
            return Ok(Change::Quorums { counts: None, by_region: self == Self::ByRegion });
        };
        let name = &configuration.strategy;
        let unknown = || Error::failed(format!("this binary does not know the strategy `{name}`: upgrade it"));
        let defaults = (concur::find(name).ok_or_else(unknown)?.quorums)(configuration.voters());
        let size = |size: Option<u64>, phase| size.unwrap_or(defaults.size(phase) as u64);
        let counts = (size(prepare, Phase::Prepare), size(accept, Phase::Accept), size(fast, Phase::Fast));
        Ok(Change::Quorums { counts: Some(counts), by_region: false })
    }
}

/// An address without a scheme means plaintext, which would expose the traffic of members that all use TLS.
pub(super) fn refuse_implied_plaintext(address: &str, configuration: &Configuration) -> Result {
    if configuration.members.iter().all(|member| concur_tls::is_tls(&member.peer)) {
        return Err(Error::invalid(format!("the members use TLS, so write https://{address}, or http://{address} for plaintext")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_address_needs_a_scheme_if_all_members_use_tls() {
        let add = |peer: &str| Reconfiguration::AddVoter(Newcomer { peer: peer.into(), ..Newcomer::default() });
        let relocate = Reconfiguration::SetAddresses { name: "n1".into(), peer: "b:1".into(), client: None };
        assert_eq!(add("b:1").peer_without_scheme(), Some("b:1"));
        assert_eq!(relocate.peer_without_scheme(), Some("b:1"));
        assert_eq!(add("http://b:1").peer_without_scheme(), None);

        let beside = |peer: &str| {
            let member = concur::membership::Member { peer: peer.into(), ..Default::default() };
            refuse_implied_plaintext("b:1", &Configuration::initial("raft", vec![member]))
        };
        assert!(beside("https://a:1").unwrap_err().to_string().contains("write https://b:1"));
        assert!(beside("a:1").is_ok());
    }

    #[test]
    fn urls_become_the_addresses_that_the_cluster_stores() {
        let set = |url: &str| Reconfiguration::SetAddresses { name: "n1".into(), peer: url.into(), client: Some(url.into()) };
        for (url, address) in [("http://a:1/", "a:1"), ("https://a:1", "https://a:1"), ("unix:///a", "unix:/a"), ("unix:/a", "unix:/a")] {
            assert_eq!(set(url).with_parsed_addresses().unwrap(), set(address));
        }
    }
}
