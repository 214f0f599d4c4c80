//! The agent's part of a [tie-break](crate::tie_break): it asks for its region's pair, and passes grants to its node's replicas.
//!
//! Asking is always safe, so the waits only choose the better outcome. If both regions run and reach the directory, the unequal waits
//! usually give all namespaces to the same one.

use crate::agent::operation::{Operation, RunningGroup};
use crate::agent::{Agent, LocalNode};
use crate::{Command, Directory, Namespace, TieBreak};
use concur_base::{GroupId, Time};
use concur_peers::SAFE_DEFAULTS_LEVEL;
use std::time::Duration;

/// The election timeouts without a leader after which the region that `lead` names asks, or else the first by name.
const PREFERRED_WAIT_ELECTIONS: u32 = 3;
const OTHER_WAIT_ELECTIONS: u32 = 5;
/// The additional wait of a pair that hears the other region. It must still ask, because voters with hung or empty disks are heard.
const HEARD_WAIT_ELECTIONS: u32 = 3;
/// A pair whose earlier stalls add up to this asks at the start of the next. The regions measure different stalls, so the margin is wide.
const PREFERRED_STALL_ELECTIONS: u32 = 3;
const OTHER_STALL_ELECTIONS: u32 = 9;
/// How long a node that was cut off from the directory waits, so that its links to the other region can return too.
const RECONNECTION_TIME: Duration = Duration::from_secs(2);

impl Agent {
    /// Whether this node has lately heard a majority of the directory's voters. Otherwise its own region is the one with the bad uplink,
    /// and a request that is delivered when the links return would take a vote from the healthy region.
    pub(super) fn has_steady_arbiter(&mut self, node: &LocalNode, now: Time) -> bool {
        let Some(configuration) = node.groups.get(&self.directory_id).map(|group| &group.configuration) else { return false };
        // Not every node of an earlier release sends pulses.
        let is_silent = |name: &String| configuration.level >= SAFE_DEFAULTS_LEVEL && node.silent.contains(name);
        let voters = configuration.members.iter().filter(|member| member.role.votes());
        let heard_count = voters.filter(|voter| !node.unreachable.contains(&voter.name) && !is_silent(&voter.name)).count();

        if 2 * heard_count <= configuration.voters().len() {
            self.cut_off_at = Some(now);
        }
        self.cut_off_at.is_none_or(|at| now.since(at) >= RECONNECTION_TIME)
    }
}

impl Directory {
    /// One command with the requests that are due on a node, if there are any.
    pub(super) fn tie_break_operation(&self, node: &LocalNode) -> Option<Operation> {
        let due_request = |(&id, group): (&GroupId, &RunningGroup)| Some((id, self.due_request(id, group, &node.identity.name)?));
        let requests: Vec<_> = node.groups.iter().filter_map(due_request).collect();
        (!requests.is_empty()).then(|| Operation::execute(Command::BreakTies(requests)))
    }

    /// The grants for the present epochs of a node's groups. A replica stores none, so every pass repeats them.
    pub(super) fn current_grants(&self, node: &LocalNode) -> Vec<(GroupId, TieBreak)> {
        let is_current = |(id, grant): &(&GroupId, &TieBreak)| {
            let Some(configuration) = node.groups.get(id).map(|group| &group.configuration) else { return false };
            // A recovered directory does not speak for the history from which it has inherited a grant.
            let is_from_arbiter = grant.arbiter == self.arbiter() && configuration.arbiter == Some(grant.arbiter);
            is_from_arbiter && grant.epoch == configuration.epoch
        };
        self.tie_breaks.iter().filter(is_current).map(|(&id, grant)| (id, grant.clone())).collect()
    }

    fn due_request(&self, id: GroupId, group: &RunningGroup, node_name: &str) -> Option<TieBreak> {
        let tie = group.tie.filter(|tie| tie.epoch == group.configuration.epoch)?;
        let namespace = self.namespaces.get(&id)?;
        let requests = self.tie_break_requests(&group.configuration)?;
        let own_index = requests.iter().position(|request| request.pair.iter().any(|voter| voter.name == node_name))?;
        let own_request = &requests[own_index];
        let pair = own_request.replica_ids();

        let is_preferred = own_index == self.preferred_pair(namespace, &requests);
        let mut wait = if is_preferred { PREFERRED_WAIT_ELECTIONS } else { OTHER_WAIT_ELECTIONS };
        if !tie.heard_voters.is_subset(pair) {
            wait += HEARD_WAIT_ELECTIONS;
        }
        let stall_limit = if is_preferred { PREFERRED_STALL_ELECTIONS } else { OTHER_STALL_ELECTIONS };
        // An early request needs the pulses that show whether this region has lost the directory too.
        let may_ask_early = group.configuration.level >= SAFE_DEFAULTS_LEVEL;
        let has_waited = tie.election_count >= wait || (may_ask_early && tie.earlier_election_count >= stall_limit);
        let is_due = has_waited && pair.is_subset(tie.able_voters);
        (is_due && self.may_grant(id, own_request)).then(|| own_request.clone())
    }

    /// The index of the pair that the namespace's `lead` names first, or else 0.
    fn preferred_pair(&self, namespace: &Namespace, requests: &[TieBreak; 2]) -> usize {
        let domains = self.failure_domains();
        let names_node =
            |entry: &str, name: &str| entry == name || self.nodes.get(name).is_some_and(|node| domains.names(entry, &node.region));
        let named_pair =
            |entry: &String| requests.iter().position(|request| request.pair.iter().any(|voter| names_node(entry, &voter.name)));
        namespace.spec.settings.lead.iter().flatten().find_map(named_pair).unwrap_or(0)
    }
}

/// How long a namespace may have no leader after a region has fallen silent, given its own election timeout and the directory's.
///
/// The directory may have lost its leader too. It elects another within two of its timeouts, while the surviving pair waits. After the
/// grant, the pair holds one election.
pub fn takeover_time(election: Duration, directory_election: Duration) -> Duration {
    let granted_after = (election * OTHER_WAIT_ELECTIONS).max(directory_election * 2);
    granted_after + election
}
