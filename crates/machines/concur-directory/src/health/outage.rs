//! [`Outage`] says why a namespace cannot serve clients. It is derived from the nodes' disks and reachability, and is not replicated.

use crate::{Availability, Directory, Lifecycle, Namespace};
use concur_base::{GroupId, ReplicaSet, Strategy, wire_struct};
use concur_peers::Member;
use std::collections::BTreeMap;

/// Why a namespace cannot serve clients.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outage {
    /// Whether every member has lost its disk. Otherwise the namespace lacks a quorum.
    pub is_data_lost: bool,
    /// The cause and the remedy, as a sentence that names the namespace.
    pub message: String,
}

impl Outage {
    /// The outage of a namespace whose `members` have all lost their disks.
    #[doc(hidden)]
    pub fn data_loss(name: &str, members: &str) -> Self {
        let removal = match crate::keyspace::route::keyspace_of_shard(name) {
            Some(keyspace) => format!("remove its route from the keyspace {keyspace}, which also erases that route's intact shards,"),
            None => format!("run `concur namespace remove {name}`"),
        };
        let message = format!(
            "the data of namespace {name} is lost: it was only on the old disks of {members}. Bring one of those data directories back, \
             run `concur restore {name} --from BACKUP`, or {removal} and create it again, empty"
        );
        Self { is_data_lost: true, message }
    }

    fn of_superseded_parent(name: &str) -> Self {
        let message = format!(
            "the old shard {name} has no quorum, so its route's growth cannot end, although the new shards have its keys. Start its \
             members or, if they are lost, run `concur namespace remove {name} --force`"
        );
        Self { is_data_lost: false, message }
    }
}

impl Directory {
    /// The outages of the namespaces, as seen by a node with this `availability`.
    pub fn outages(&self, availability: &Availability, find_strategy: fn(&str) -> Option<Strategy>) -> BTreeMap<GroupId, Outage> {
        self.find_outages(availability, find_strategy, true)
    }

    /// The same, for a caller that knows whether the directory has the quorum with which it breaks ties.
    pub(crate) fn find_outages(
        &self,
        availability: &Availability,
        find_strategy: fn(&str) -> Option<Strategy>,
        has_directory_quorum: bool,
    ) -> BTreeMap<GroupId, Outage> {
        let outage = |(id, namespace): (GroupId, &Namespace)| {
            let quorum_loss = || {
                let loss = self.loss_without_tie_break(namespace, availability, find_strategy);
                loss.filter(|_| !self.has_surviving_pair(namespace, availability, has_directory_quorum))
            };
            let succession = self.succession(&namespace.name).map(|(_, succession)| Outage {
                is_data_lost: false,
                message: format!("namespace {} is being {}", namespace.name, succession.participle()),
            });
            let outage = succession.or_else(|| self.data_loss(namespace)).or_else(quorum_loss)?;
            let is_spare = self.is_superseded_parent(&namespace.name) && self.succession(&namespace.name).is_none();
            Some((id, if is_spare { Outage::of_superseded_parent(&namespace.name) } else { outage }))
        };
        self.live_namespaces().filter(|(_, namespace)| self.can_report_faults(namespace)).filter_map(outage).collect()
    }

    /// A new namespace only waits for its voters, unless one has lost its disk.
    pub(crate) fn can_report_faults(&self, namespace: &Namespace) -> bool {
        namespace.lifecycle == Lifecycle::Ready || namespace.configuration.members.iter().any(|member| self.has_lost_disk(member))
    }

    /// The outage of a namespace, if all its members have lost their disks.
    pub fn data_loss(&self, namespace: &Namespace) -> Option<Outage> {
        let members = &namespace.configuration.members;
        let names = || members.iter().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
        members.iter().all(|member| self.has_lost_disk(member)).then(|| Outage::data_loss(&namespace.name, &names()))
    }

    /// Whether the disk with which a member votes is lost.
    pub fn has_lost_disk(&self, member: &Member) -> bool {
        let Some(node) = self.nodes.get(&member.name).filter(|_| member.incarnation != 0) else { return false };
        // A node remembers only its latest loss.
        node.has_lost(member.incarnation) || (node.lost_incarnation.is_some() && node.incarnation != member.incarnation)
    }

    /// Why a voter cannot vote now.
    pub(crate) fn voter_fault(&self, voter: &Member, availability: &Availability) -> Option<String> {
        match self.has_lost_disk(voter) {
            true => Some(format!("{} has lost its disk", voter.name)),
            false => availability.unreachable.contains(&voter.name).then(|| format!("{} is unreachable", voter.name)),
        }
    }

    /// Whether a namespace lacks a quorum under every strategy, and no tie-break can give it one.
    pub(crate) fn lacks_quorum(&self, namespace: &Namespace, availability: &Availability) -> bool {
        self.lacks_majority(namespace, availability) && !self.has_surviving_pair(namespace, availability, true)
    }

    /// Only quorums by region can be smaller than a majority in both phases.
    fn lacks_majority(&self, namespace: &Namespace, availability: &Availability) -> bool {
        let voters = || namespace.configuration.members.iter().filter(|member| member.role.votes());
        let available: u64 = voters().filter(|voter| self.voter_fault(voter, availability).is_none()).map(|voter| voter.weight).sum();
        available == 0 || (!namespace.configuration.quorums_by_region && 2 * available <= voters().map(|voter| voter.weight).sum())
    }

    /// The outage of a namespace without a quorum, for a request that the directory is about to commit.
    pub(crate) fn quorum_loss(
        &self,
        namespace: &Namespace,
        availability: &Availability,
        find_strategy: fn(&str) -> Option<Strategy>,
    ) -> Option<Outage> {
        let loss = self.loss_without_tie_break(namespace, availability, find_strategy);
        loss.filter(|_| !self.has_surviving_pair(namespace, availability, true))
    }

    fn loss_without_tie_break(
        &self,
        namespace: &Namespace,
        availability: &Availability,
        find_strategy: fn(&str) -> Option<Strategy>,
    ) -> Option<Outage> {
        let (mut available_voters, mut causes) = (ReplicaSet::default(), Vec::new());
        for voter in namespace.configuration.members.iter().filter(|member| member.role.votes()) {
            if let Some(fault) = self.voter_fault(voter, availability) {
                causes.push(fault);
            } else {
                available_voters.insert(voter.id);
            }
        }
        let (name, causes) = (&namespace.name, causes.join(", "));
        let message = format!("namespace {name} has no quorum: {causes}. If that is permanent, see `concur namespace recover {name}`");
        let is_lost = match find_strategy(&namespace.configuration.strategy) {
            Some(strategy) => namespace.configuration.quorum_error(&strategy, available_voters).is_some(),
            None => self.lacks_majority(namespace, availability),
        };
        is_lost.then_some(Outage { is_data_lost: false, message })
    }
}

wire_struct!(Outage { is_data_lost, message });
