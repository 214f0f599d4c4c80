//! Silent write faults, and files that are corrupted or lost while a node is down. A machine's disk serves all its groups, so it is damaged
//! only while every group has enough other healthy members.

use crate::fault::Fault;
use crate::world::World;
use crate::world::events::Event;
use crate::world::node::SilentWriteFault;
use concur_store::log::{BLOCK_BYTES, Disk, MemDisk, WriteFault};
use std::time::Duration;

impl World<'_> {
    /// Makes a node's next log write get lost or misdirected, if enough other members are healthy.
    pub(crate) fn plan_silent_fault(&mut self, index: usize, fault: Fault) {
        if self.nodes[index].process.is_none() || self.nodes[index].is_compromised() || !self.can_damage(index) {
            return;
        }
        let write_fault = if fault == Fault::LostWrite { WriteFault::Lost } else { self.misdirected_write(index) };
        self.with_disk(index, |disk| disk.inject_write_fault(write_fault));
        self.nodes[index].silent_fault = Some(SilentWriteFault { fault, from: None });
    }

    /// Chooses the target of a misdirected write: often durable data, otherwise a random offset.
    fn misdirected_write(&mut self, index: usize) -> WriteFault {
        let (attested, segment_bytes) = (self.nodes[index].attested, self.schedule.tuning.segment_bytes);
        let Some(process) = &self.nodes[index].process else { return WriteFault::Lost };
        let segments: Vec<u64> = process.log.disk().segments().map(|(id, _)| id).collect();
        let first = segments.iter().find(|&&id| id >> 63 == 0).map_or(0, |id| id * segment_bytes);
        let random_segment = segments[self.rng.below(segments.len() as u64) as usize];
        let (segment, location) = if first < attested && self.rng.chance(600_000) {
            let position = self.rng.between(first, attested - 1);
            (position / segment_bytes, position % segment_bytes)
        } else {
            (random_segment, self.rng.below(segment_bytes))
        };
        WriteFault::Misdirected { segment, offset: location / BLOCK_BYTES as u64 * BLOCK_BYTES as u64 }
    }

    /// Restarts a node within `most` so that it detects a silent write fault. Cancels the fault if the write has not happened yet.
    pub(crate) fn expose_silent_fault(&mut self, node: usize, most: Duration) {
        let Some(silent_fault) = self.nodes[node].silent_fault else { return };
        if silent_fault.from.is_none() {
            self.nodes[node].silent_fault = None;
            return self.with_disk(node, MemDisk::restart);
        }
        if self.nodes[node].process.is_none() {
            return;
        }
        let restart_at = self.now + Duration::from_nanos(self.rng.between(1_000_000, most.as_nanos() as u64));
        if self.rng.chance(500_000) {
            self.kill(node, restart_at)
        } else {
            self.cut_power(node, restart_at)
        }
        self.schedule_at(restart_at, Event::Restart { node });
    }

    /// Corrupts a byte of the engine's state, if enough other members are healthy.
    pub(crate) fn corrupt_state(&mut self, index: usize) {
        let entries = self.nodes[index].groups.iter().map(|local| local.stored_state.len() as u64).sum();
        if !self.can_damage(index) || entries == 0 || self.nodes[index].is_compromised() {
            return;
        }
        let location = self.rng.below(entries) as usize;
        let mut entries = self.nodes[index].groups.iter_mut().flat_map(|local| &mut local.stored_state);
        let Some((_, value)) = entries.nth(location).filter(|(_, value)| !value.is_empty()) else { return };
        let mut bytes = value.to_vec();
        bytes[self.rng.below(value.len() as u64) as usize] ^= 1 << self.rng.below(8);
        *value = bytes.into();
        self.nodes[index].corruption = Some(Fault::FlippedState);
        self.covered.insert("byte of the state flipped");
    }

    /// Deletes the newest log segment or the engine's whole state, if enough other members are healthy.
    pub(crate) fn lose_files(&mut self, index: usize, fault: Fault) {
        if !self.can_damage(index) || self.nodes[index].is_compromised() {
            return;
        }
        let node = &mut self.nodes[index];
        let lost = match fault {
            Fault::LostState => {
                let states = node.groups.iter_mut().map(|local| local.replace_state(Default::default()));
                states.map(|state| state.len()).sum::<usize>() > 0
            }
            _ => node.disk.as_mut().is_some_and(|disk| {
                let latest = disk.segments().map(|(id, _)| id).filter(|id| id >> 63 == 0).last();
                latest.is_some_and(|latest| disk.lose_segment(latest))
            }),
        };
        if lost {
            node.corruption = Some(fault);
        }
    }

    /// Corrupts a durable byte of the log that a later durable write attests, if enough other members are healthy. The log must detect it.
    pub(crate) fn corrupt_log(&mut self, index: usize) {
        let (attested, segment_bytes) = (self.nodes[index].attested, self.schedule.tuning.segment_bytes);
        if !self.can_damage(index) || attested == 0 || self.nodes[index].silent_fault.is_some() || self.nodes[index].corruption.is_some() {
            return;
        }
        let Some(disk) = &mut self.nodes[index].disk else { return };
        let first = disk.segments().map(|(id, _)| id).find(|id| id >> 63 == 0).unwrap_or(0) * segment_bytes;
        if first >= attested {
            return;
        }
        // Most of a block is empty, so it takes a few tries to find a byte that is in use.
        let mut block = vec![0; BLOCK_BYTES];
        for _ in 0..16 {
            let position = self.rng.between(first, attested - 1);
            let (segment, offset) = (position / segment_bytes, position % segment_bytes);
            let within = offset % BLOCK_BYTES as u64;
            let readable = disk.read(segment, offset - within, &mut block).is_ok();
            if readable && block[within as usize] != 0 && !is_padding(disk, segment, offset) {
                disk.flip_bits(segment, offset, 1 << self.rng.below(8));
                self.nodes[index].corruption = Some(Fault::FlippedByte);
                self.covered.insert("byte flipped");
                return;
            }
        }
    }
}

/// Whether a byte of the log lies after its frame's body. It need not be zero: in a reused segment, a power loss may keep the sectors of a
/// frame but not those of its padding.
fn is_padding(disk: &mut MemDisk, segment: u64, offset: u64) -> bool {
    const FRAME_HEADER_BYTES: u64 = 48;
    const BODY_LENGTH_AT: usize = 40;
    let (mut block, mut end) = (vec![0; BLOCK_BYTES], BLOCK_BYTES as u64);
    while end <= offset {
        let frame = end.next_multiple_of(BLOCK_BYTES as u64);
        if offset < frame || disk.read(segment, frame, &mut block).is_err() {
            return true;
        }
        let length = block[BODY_LENGTH_AT..].first_chunk().expect("a block has a whole header");
        end = frame + FRAME_HEADER_BYTES + u64::from(u32::from_le_bytes(*length));
    }
    false
}
