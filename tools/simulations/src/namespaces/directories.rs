//! A node's steps in the recovery of the directory: it starts a successor, or follows one.

use crate::namespaces::agent::AgentExt;
use crate::namespaces::succession::SuccessionExt;
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{Event, World, directory_of};
use concur_base::{Epoch, GroupId, StateMachine};
use concur_directory::{Author, Directory, DirectoryReport};
use concur_peers::Configuration;
use concur_replica::stored_key;
use concur_simulator::{Fault, Violation, group_id};
use easy_ext::ext;
use std::time::Duration;

const SWITCH_CRASHES_PER_MILLION: u32 = 200_000;

#[ext(DirectoriesExt)]
pub(super) impl World<'_> {
    /// A node's report. It never claims a quorum, so the plan must tell a running majority by itself.
    fn directory_report(&self, node: usize) -> DirectoryReport {
        let (host, copy) = (&self.run.hosts[node], self.directory_copy(node));
        DirectoryReport {
            node: host.identity.clone(),
            incarnation: self.incarnation(node),
            configuration: self.replica(node, host.directory_id()).map(|replica| (*replica.settings().configuration).clone()),
            copy: copy.map(Directory::position),
            has_quorum: false,
            is_sound: true,
            ancestors: copy.map(Directory::confirmed_ancestors).unwrap_or_default(),
        }
    }

    fn start_successor_directory(&mut self, node: usize, reports: &[DirectoryReport]) -> Result<(), Violation> {
        let id = group_id(self.add_group());
        let (copy, author) =
            (self.directory_copy(node).expect("the source has a copy"), Author { time_ms: self.wall_ms(node), ..Author::default() });
        let is_old = copy.position() < self.run.ledger.directory.position();
        let (successor, configuration) = copy
            .successor(&self.directory_report(node), reports, &author)
            .map_err(|error| Violation::new("recovery", format!("n{node} cannot recover the directory: {error}")))?;
        successor.check_invariants().map_err(|broken| Violation::new("directory", format!("{broken}, after its recovery at n{node}")))?;
        self.note(node, |world| {
            format!("recovers the directory at version {} of {}", successor.version - 1, world.run.ledger.directory.version)
        });
        self.coverage.extend(is_old.then_some("directory recovered from an old copy").into_iter().chain(["directory recovered"]));
        self.install_state(node, id, successor.image().map(|(key, value)| (stored_key(&key), value)).collect(), &configuration);
        self.run.ledger.other_directories.insert(id, successor);
        self.switch_directory(node, id, configuration, false)
    }

    /// Whether a connected peer runs a later directory. The node's own then counts as having no quorum.
    fn is_superseded(&self, node: usize) -> bool {
        let mut peers = (0..self.nodes.len()).filter(|&peer| self.run.ledger.has_recovered_directory() && self.nodes[node].reaches(peer));
        peers.any(|peer| self.directory_history(peer) > self.directory_history(node))
    }

    /// Follows the directory of a connected peer, if that needs no order.
    fn follow_unasked(&mut self, node: usize) -> Result<(), Violation> {
        let has_other_directory = |&peer: &usize| self.run.hosts[peer].directory_id() != self.run.hosts[node].directory_id();
        let mut peers = (0..self.nodes.len())
            .filter(|&peer| self.run.ledger.has_recovered_directory() && self.are_connected(node, peer))
            .filter(has_other_directory);
        let Some(peer) = peers.find(|&peer| self.directory_report(node).may_follow_unasked(&self.directory_report(peer))) else {
            return Ok(());
        };
        self.coverage.insert("directory followed unasked");
        self.follow_peer(node, peer)
    }

    fn follow_peer(&mut self, node: usize, peer: usize) -> Result<(), Violation> {
        let configuration = self.directory_report(peer).configuration.expect("the peer runs a directory");
        self.switch_directory(node, self.run.hosts[peer].directory_id(), configuration, true)
    }

    /// Makes this the directory to which the operator and the checkers refer. It may list other nodes than the last one.
    fn select_directory(&mut self, id: GroupId) {
        self.run.ledger.select_directory(id);
        for node in 0..self.nodes.len() {
            let host = &mut self.run.hosts[node];
            let (is_listed, was_started) =
                (self.run.ledger.directory.nodes.contains_key(&host.identity.name), host.was_listed && !host.is_retired);
            (host.was_listed, host.is_retired) = (is_listed, false);
            if is_listed && !was_started {
                self.schedule_after(Duration::ZERO, Event::Join { node });
            }
        }
    }

    fn switch_directory(&mut self, node: usize, id: GroupId, configuration: Configuration, has_joined: bool) -> Result<(), Violation> {
        if Some(configuration.history) <= self.directory_history(node) {
            return Err(self.locate(node, id, Violation::new("history", "it replaces a later directory")));
        }
        let (copy, host) = (self.directory_copy(node).cloned(), &mut self.run.hosts[node]);
        let (previous, mut hosting) = (host.directory_id(), host.hosting.clone().expect("the node runs"));
        host.previous_directory = copy;
        hosting.switch_directory(Some(previous), id, configuration, has_joined);
        self.store_hosting(node, hosting)?;
        self.note(node, |world| format!("switches to {}", world.describe(id)));
        if self.strikes(node, Fault::Chase, SWITCH_CRASHES_PER_MILLION) {
            self.coverage.insert("crash while switching directories");
            self.crash(node, 20, 1000);
            return Ok(());
        }
        self.stop_group(node, previous);
        self.start_group(node, id)
    }

    fn directory_copy(&self, node: usize) -> Option<&Directory> {
        directory_of(&self.nodes[node]).or(self.run.hosts[node].previous_directory.as_ref())
    }

    fn directory_history(&self, node: usize) -> Option<Epoch> {
        self.replica(node, self.run.hosts[node].directory_id()).map(|replica| replica.settings().configuration.history)
    }
}
