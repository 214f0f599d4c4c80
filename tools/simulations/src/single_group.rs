//! `SingleGroup` is the membership of a scripted run with one group, and the operator who changes, rebuilds and restores it.
//!
//! All machines but the last, a spare, found the group.

use concur_base::{Epoch, ReplicaId, Strategy};
use concur_peers::{Change, Configuration, Member, Newcomer};
use concur_replica::{Event, Output, Request, RequestId};
use concur_simulator::{Cluster, Fault, MachineEvent, Mode, Node, StateEntries, describe_epoch, node_index, node_name};
use easy_ext::ext;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The index of the only group.
pub(crate) const GROUP: usize = 0;
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const REBUILD_INTERVAL: Duration = Duration::from_millis(500);
/// The number of epochs that a real restore skips.
const RESTORE_EPOCH_GAP: u64 = 1000;

#[derive(Default)]
pub(crate) struct SingleGroup {
    pub(crate) nodes_by_id: BTreeMap<ReplicaId, usize>,
    /// The newest configuration of any replica, and the protocol of each epoch.
    pub(crate) configuration: Arc<Configuration>,
    pub(crate) strategies: BTreeMap<Epoch, Strategy>,
    has_restored: bool,
    has_lost_disk: bool,
}

impl SingleGroup {
    /// A run loses at most one disk, and its group has at least three voters.
    pub(crate) fn can_damage(&self, nodes: &[Node], node: usize) -> bool {
        !self.has_lost_disk && nodes[node].may_start() && !nodes.iter().any(Node::has_lost_state)
    }
}

pub(crate) trait SingleGroupMode<'a>: Mode<'a> {
    fn group(&mut self) -> &mut SingleGroup;

    /// Whether a running node accepts requests.
    fn is_serving(world: &Cluster<'a, Self>, node: usize) -> bool;
}

#[ext(SingleGroupExt)]
pub(crate) impl<'a, M: SingleGroupMode<'a>> Cluster<'a, M> {
    fn found_group(&mut self) {
        self.add_group();
        self.start_members(&Arc::new(self.founding_configuration()), false);
    }

    /// Makes a configuration the newest, and starts its members that have not run on their disks.
    fn start_members(&mut self, configuration: &Arc<Configuration>, is_joining: bool) {
        self.run.group().configuration = configuration.clone();
        self.run.group().strategies.insert(configuration.epoch, self.schedule.strategy_named(&configuration.strategy));
        for member in &configuration.members {
            let node = node_index(&member.name);
            self.run.group().nodes_by_id.insert(member.id, node);
            if !self.nodes[node].may_start() {
                self.nodes[node].groups[GROUP].host(&member.name, configuration.clone(), is_joining);
                self.schedule_after(Duration::ZERO, MachineEvent::Restart { node });
            }
        }
    }

    /// Adopts the configuration that a replica's step has entered, if it is the newest.
    fn follow_membership(&mut self, node: usize, out: &Output) {
        self.coverage.extend(out.installed_snapshot.is_some().then_some("snapshot installed"));
        let newest = &self.run.group().configuration;
        if let Some(next) = out.configuration.as_ref().filter(|next| next.epoch > newest.epoch) {
            self.coverage.extend((next.strategy != newest.strategy).then_some("strategy switched"));
            self.coverage.extend((next.voters() != newest.voters()).then_some("voters changed"));
            self.note(node, |_| format!("enters {}", describe_epoch(next)));
            self.start_members(next, true);
        }
    }

    fn choose_serving_node(&mut self) -> Option<usize> {
        self.choose_node(M::is_serving)
    }

    fn rejoin_with_empty_disk(&mut self, node: usize) {
        self.run.group().has_lost_disk = true;
        self.wipe_node(node);
        let configuration = self.run.group().configuration.clone();
        self.start_members(&configuration, true);
    }

    /// Asks for a rebuild if the newest configuration gives the vote to a node's lost disk.
    fn rebuild_lost_vote(&mut self, node: usize) {
        let has_lost_vote = |member: &&Member| member.role.votes() && member.incarnation != self.nodes[node].disk_boot.incarnation;
        if let Some(&Member { id, .. }) = self.run.group().configuration.member_by_name(&node_name(node)).filter(has_lost_vote) {
            self.coverage.insert("voter rebuilt");
            self.request_group_change(Change::Rebuild { id });
        }
    }

    fn request_random_change(&mut self, fault: Fault) {
        let name = node_name(self.nodes.len() - 1);
        let is_spare_unused = self.nodes.last().is_some_and(|spare| !spare.is_member());
        let newcomer = Newcomer { peer: name.clone(), name, ..Newcomer::default() };
        let voters = Vec::from_iter(self.run.group().configuration.voters().iter());
        let id = self.pick(&voters);

        let change = match fault {
            Fault::Switch => Change::Switch { strategy: self.pick(concur_decision::all_strategies()).traits.name.into() },
            Fault::Observer if is_spare_unused => Change::Add { newcomer, votes: false },
            Fault::Change if is_spare_unused && self.rng.chance(700_000) => Change::Replace { id, newcomer },
            _ => Change::Lead { id },
        };
        self.request_group_change(change);
    }

    /// Stops all members, and gives the founders a backup, as `concur snapshot restore` does. Returns the configuration to start.
    fn install_backup(&mut self, mut state: StateEntries, is_provisional: bool) -> Arc<Configuration> {
        (0..self.nodes.len()).for_each(|node| self.wipe_node(node));
        let next_configuration = |previous: &Configuration| {
            let (epoch, term_base) = (Epoch(previous.epoch.0 + RESTORE_EPOCH_GAP), previous.term_base + RESTORE_EPOCH_GAP);
            Configuration { epoch, asked: epoch, history: epoch, term_base, is_provisional, ..self.founding_configuration() }
        };
        let (configuration, entries) = concur_replica::rebase_to_epoch(&Vec::from_iter(state.clone()), next_configuration)
            .expect("a member's stored state has a configuration");
        state.extend(entries);

        self.coverage.extend(std::mem::replace(&mut self.run.group().has_restored, true).then_some("second restore"));
        let (spare, founders) = self.nodes.split_last_mut().expect("a run has machines");
        spare.groups[GROUP].leave();
        founders.iter_mut().for_each(|node| node.groups[GROUP].stored_state.clone_from(&state));
        Arc::new(configuration)
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        self.choose(items).expect("there is a choice")
    }

    /// Asks a member for a change, which it may refuse.
    fn request_group_change(&mut self, change: Change) {
        let Some(node) = self.choose_serving_node() else { return };
        self.note(node, |_| format!("is asked to {change}"));
        let request = Request::ChangeInEpoch { epoch: self.run.group().configuration.epoch, change, timeout: REQUEST_TIMEOUT };
        let request_id = RequestId(self.next_id());
        self.queue_input(GROUP, node, Event::Request { request_id, request });
    }

    fn founding_configuration(&self) -> Configuration {
        let founder = |node: usize| {
            let (name, incarnation) = (node_name(node), self.nodes[node].disk_boot.incarnation);
            Member { id: ReplicaId(node as u8), peer: name.clone(), name, weight: 1, incarnation, ..Member::default() }
        };
        Configuration::initial(self.schedule.strategy.traits.name, (0..self.nodes.len() - 1).map(founder).collect())
    }
}
