//! The host's notices become events of the replicas.

use super::exchange::{Fullness, Notice};
use super::group::Group;
use super::state::Driver;
use crate::node::peers::Met;
use concur_core::{GroupId, StateMachine};
use concur_replica::Event;

impl<M: StateMachine> Driver<M> {
    /// Hands out the notices that have come. The last steps must have been performed: a checkpoint has to follow the records that it replaces.
    pub(super) fn deliver(&mut self) {
        while let Some(notice) = self.host.next_notice() {
            match notice {
                Notice::Envelope { group, from, bytes } => self.local(group).offer_from(from, |from| Event::Message { from, bytes }),
                Notice::Durable(group, through) => self.local(group).offer(Event::Durable(through)),
                Notice::Stored(group, frontier) => self.local(group).offer(Event::Stored(*frontier)),
                Notice::Checkpoint(group) => self.checkpoint(group),
                Notice::OpenView(group, view) => self.open_view(group, view),
                Notice::ViewGone(group, view) => self.views.gone(group, view),
                Notice::Later(group, configuration) => self.local(group).hear_of(&configuration),
                Notice::Connected(connected) => self.nodes.connected = connected,
                Notice::Health(node, health) => {
                    self.groups.iter_mut().for_each(|group| group.local.offer_from(node, |id| Event::Peer(id, health)));
                }
                Notice::Met(node, met) => self.met(node, &met),
                Notice::Attributes(node, attributes) => {
                    self.groups.iter_mut().for_each(|group| drop(group.local.attributes.insert(node, (*attributes).clone())));
                }
                Notice::Fullness(fullness) => self.show(&fullness),
                Notice::OldCopy => self.groups.iter_mut().for_each(|group| group.local.old_copy = true),
                Notice::Leave => self.leave(),
                Notice::Close => self.closing = true,
                Notice::End => self.ended = true,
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
        let reader = self.behind.lock().reader();
        match reader {
            Some(engine) => self.views.open(group, view, engine, bytes_max),
            None => self.views.gone(group, view),
        }
    }

    fn met(&mut self, node: u64, met: &Met) {
        for Group { local, .. } in &mut self.groups {
            local.offer_from(node, |id| Event::Level(id, met.level));
            let own = local.replica.settings().configuration.cluster_id;
            if own != 0 && met.cluster_id != 0 && met.cluster_id != own {
                local.replica.confirm_configuration();
            }
        }
    }

    /// Shows clients and operators whether anything is refused, and why.
    fn show(&mut self, fullness: &Fullness) {
        self.engine_waits = fullness.engine_waits;
        for group in &mut self.groups {
            group.refuse_growth(fullness.refuses);
            group.local.replica.engine_waits(fullness.engine_waits);
            group.local.facts.errors.clone_from(&fullness.errors);
        }
    }

    fn leave(&mut self) {
        for Group { local, .. } in &mut self.groups {
            local.stopping = true;
            local.offer(Event::Leave);
        }
    }
}
