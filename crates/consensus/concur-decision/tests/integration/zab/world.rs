//! ZAB helpers for the common world: histories described by their epochs, and leader control.

use crate::common::TestProtocol;
use concur_base::{Input, Protocol};
use concur_decision::slots::Shortcut;
use concur_decision::zab::{Entry, Message, Record, Timer, Zab, ZabEpoch, Zxid};
use std::sync::Arc;

pub(crate) use crate::common::{Setup, batch, batch_id, mark, replica_id};

pub(crate) type World = crate::common::World<Zab>;

impl TestProtocol for Zab {
    const SHORTCUT_MESSAGE: Option<fn(Shortcut) -> Self::Message> = Some(Self::Message::Shortcut);
}

pub(crate) fn zxid(epoch: u64, length: u64) -> Zxid {
    Zxid { epoch: ZabEpoch(epoch), length }
}

/// Creates entries with these epochs. Each value encodes its position and epoch.
pub(crate) fn entries(epochs: &[u64]) -> Vec<Entry> {
    let entry = |(at, &epoch): (usize, &u64)| Entry { epoch: ZabEpoch(epoch), value: Arc::new(batch(0, epoch * 1000 + at as u64)) };
    epochs.iter().enumerate().map(entry).collect()
}

/// The records of a replica whose history has entries of `epochs`.
pub(crate) fn records(accepted_epoch: u64, current_epoch: u64, epochs: &[u64]) -> Vec<Record> {
    vec![
        Record::AcceptedEpoch { epoch: ZabEpoch(accepted_epoch), promised_to: None },
        Record::Append { first_position: 0, entries: entries(epochs) },
        Record::CurrentEpoch { epoch: ZabEpoch(current_epoch) },
    ]
}

/// Voters in the broadcast phase of epoch 1, which r0 leads.
pub(crate) fn world_led_by_first(setup: Setup) -> World {
    let mut world = World::new(Setup { first_leader: Some(replica_id(0)), ..setup });
    world.deliver_all();
    world
}

/// Three voters, of which r2 is down. r0 holds three entries of epoch 1 and stands for election; r1 holds the first, and needs two `Diff`s.
pub(crate) fn world_before_synchronization() -> World {
    let setup = Setup { message_bytes_max: 1, ..Setup::with_voters(3) };
    let mut world = World::from_records(setup, vec![records(1, 1, &[1, 1, 1]), records(1, 1, &[1]), records(1, 1, &[1, 1, 1])]);
    world.crash(2, 0);
    world.campaign(0);
    world
}

impl World {
    /// Delivers messages in order, holding back those that match `is_held`. A replica's messages to itself are never held.
    pub(crate) fn deliver_all_but(&mut self, is_held: impl Fn(&Message) -> bool) {
        self.deliver_all_except(|from, to, message| from != to && is_held(message));
    }

    /// Delivers a message that need not be in flight.
    pub(crate) fn inject(&mut self, from: usize, to: usize, message: Message) {
        self.step(to, Input::Receive { from: replica_id(from), message });
    }

    /// Lets every timeout pass, and fires only the election timer of replica `i`.
    pub(crate) fn campaign(&mut self, i: usize) {
        self.now = self.now + Zab::ELECTION_TIMEOUT * 3;
        self.step(i, Input::Expired(Timer::Election));
    }

    /// Restarts replica `i`, which keeps only its durable records.
    pub(crate) fn reboot(&mut self, i: usize) {
        self.crash(i, 0);
        self.restart(i).expect("the replica recovers from its records");
    }

    pub(crate) fn accepted_epoch(&self, i: usize) -> u64 {
        self.inspect(i).ballot
    }

    pub(crate) fn current_epoch(&self, i: usize) -> u64 {
        let epoch = |record| if let Record::CurrentEpoch { epoch } = record { Some(epoch.0) } else { None };
        self.protocol(i).checkpoint().into_iter().find_map(epoch).expect("a checkpoint holds the current epoch")
    }

    /// The epochs of the retained entries.
    pub(crate) fn history(&self, i: usize) -> Vec<u64> {
        let entries = |record| if let Record::Append { entries, .. } = record { entries } else { Vec::new() };
        self.protocol(i).checkpoint().into_iter().flat_map(entries).map(|entry| entry.epoch.0).collect()
    }

    pub(crate) fn protocol(&self, i: usize) -> &Zab {
        self.nodes[i].protocol.as_ref().expect("the replica is running")
    }
}
