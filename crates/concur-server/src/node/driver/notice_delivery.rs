//! Notice delivery: converts the host's notices into replica events.

use super::group::Group;
use super::host_messages::{Notice, StorageStatus};
use super::state::Driver;
use crate::node::peers::PeerInfo;
use concur_core::{GroupId, StateMachine};
use concur_replica::Event;

impl<M: StateMachine> Driver<M> {
    /// Delivers the pending notices. The effects of the last steps must already be performed, because a checkpoint must follow the records
    /// that it replaces.
    pub(super) fn deliver_notices(&mut self) {
        while let Some(notice) = self.host.next_notice() {
            match notice {
                Notice::Envelope { group, from, bytes } => self.local(group).offer_from(from, |from| Event::Message { from, bytes }),
                Notice::Durable(group, through) => self.local(group).offer(Event::Durable(through)),
                Notice::Stored(group, frontier) => self.local(group).offer(Event::Stored(*frontier)),
                Notice::Checkpoint(group) => self.checkpoint(group),
                Notice::OpenView(group, view) => self.open_view(group, view),
                Notice::ViewUnavailable(group, view) => self.views.unavailable(group, view),
                Notice::NewerConfiguration(group, configuration) => self.local(group).learn_member_ids(&configuration),
                Notice::Connected(connected) => self.nodes.connected = connected,
                Notice::Health(node, health) => {
                    self.groups.iter_mut().for_each(|group| group.local.offer_from(node, |id| Event::Peer(id, health)));
                }
                Notice::PeerInfo(node, peer_info) => self.handle_peer_info(node, &peer_info),
                Notice::Attributes(node, attributes) => {
                    self.groups.iter_mut().for_each(|group| drop(group.local.attributes.insert(node, (*attributes).clone())));
                }
                Notice::StorageStatus(status) => self.handle_storage_status(&status),
                Notice::StaleDisk => self.groups.iter_mut().for_each(|group| group.local.has_stale_disk = true),
                Notice::Leave => self.handle_leave(),
                Notice::CloseStreams => self.is_closing = true,
                Notice::Stop => self.is_stopped = true,
            }
        }
    }

    fn checkpoint(&mut self, group: GroupId) {
        let records = self.local(group).replica.checkpoint_lazily();
        self.host.checkpoint(group, records);
    }

    /// Opens a view of a group's state for a peer.
    fn open_view(&mut self, group: GroupId, view: u64) {
        let bytes_max = self.local(group).replica.settings().transfer_bytes_max;
        let reader = self.write_behind.lock().reader();
        match reader {
            Some(engine) => self.views.open(group, view, engine, bytes_max),
            None => self.views.unavailable(group, view),
        }
    }

    fn handle_peer_info(&mut self, node: u64, peer_info: &PeerInfo) {
        for Group { local, .. } in &mut self.groups {
            local.offer_from(node, |id| Event::Level(id, peer_info.level));
            let own_cluster_id = local.replica.settings().configuration.cluster_id;
            if own_cluster_id != 0 && peer_info.cluster_id != 0 && peer_info.cluster_id != own_cluster_id {
                local.replica.confirm_configuration();
            }
        }
    }

    /// Applies the node's storage status to every group, so that clients and operators see whether writes are rejected and why.
    fn handle_storage_status(&mut self, status: &StorageStatus) {
        self.is_engine_stalled = status.is_engine_stalled;
        for group in &mut self.groups {
            group.set_rejects_growth(status.rejects_growth);
            group.local.replica.set_engine_out_of_space(status.is_engine_stalled);
            group.local.cached_status.errors.clone_from(&status.errors);
        }
    }

    fn handle_leave(&mut self) {
        for Group { local, .. } in &mut self.groups {
            local.stopping = true;
            local.offer(Event::Leave);
        }
    }
}
