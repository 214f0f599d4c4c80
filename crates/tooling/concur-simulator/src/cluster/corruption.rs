//! Silent write faults, and files that are corrupted or lost while a node is down. A machine's disk serves all its groups, so it is damaged
//! only while every group has enough other healthy members.

use crate::cluster::events::MachineEvent;
use crate::cluster::node::SilentWriteFault;
use crate::cluster::{Cluster, Mode};
use crate::fault::Fault;
use concur_store::log::{BLOCK_BYTES, Disk, MemDisk, WriteFault};
use std::time::Duration;

impl<'a, M: Mode<'a>> Cluster<'a, M> {
    /// Makes a node's next log write get lost or misdirected, if enough other members are healthy.
    pub(crate) fn plan_silent_fault(&mut self, node_index: usize, fault: Fault) {
        if self.nodes[node_index].process.is_none() || self.nodes[node_index].has_lost_state() || !M::can_damage(self, node_index) {
            return;
        }
        let write_fault = if fault == Fault::LostWrite { WriteFault::Lost } else { self.misdirected_write(node_index) };
        self.with_disk(node_index, |disk| disk.inject_write_fault(write_fault));
        self.nodes[node_index].silent_fault = Some(SilentWriteFault { fault, start_position: None });
    }

    /// Chooses the target of a misdirected write: often durable data, otherwise a random offset.
    fn misdirected_write(&mut self, node_index: usize) -> WriteFault {
        let (attested, segment_bytes) = (self.nodes[node_index].attested_end, self.schedule.tuning.segment_bytes);
        let Some(process) = &self.nodes[node_index].process else { return WriteFault::Lost };
        let segments: Vec<u64> = process.log.disk().segments().map(|(id, _)| id).collect();
        let first_position = segments.iter().find(|&&id| id >> 63 == 0).map_or(0, |id| id * segment_bytes);
        let random_segment = segments[self.rng.below(segments.len() as u64) as usize];
        let (segment, offset) = if first_position < attested && self.rng.chance(600_000) {
            let position = self.rng.between(first_position, attested - 1);
            (position / segment_bytes, position % segment_bytes)
        } else {
            (random_segment, self.rng.below(segment_bytes))
        };
        WriteFault::Misdirected { segment, offset: offset / BLOCK_BYTES as u64 * BLOCK_BYTES as u64 }
    }

    /// Restarts a node within `delay_max` so that it detects a silent write fault. Cancels the fault if the write has not happened yet.
    pub(crate) fn expose_silent_fault(&mut self, node: usize, delay_max: Duration) {
        let Some(silent_fault) = self.nodes[node].silent_fault else { return };
        if silent_fault.start_position.is_none() {
            self.nodes[node].silent_fault = None;
            return self.with_disk(node, MemDisk::restart);
        }
        if self.nodes[node].process.is_none() {
            return;
        }
        let restart_at = self.now + Duration::from_nanos(self.rng.between(1_000_000, delay_max.as_nanos() as u64));
        if self.rng.chance(500_000) {
            self.kill_process(node, restart_at)
        } else {
            self.cut_power(node, restart_at)
        }
        self.schedule_at(restart_at, MachineEvent::Restart { node });
    }

    /// Corrupts a byte of the engine's state, if enough other members are healthy.
    pub(crate) fn corrupt_state(&mut self, node_index: usize) {
        let entries = self.nodes[node_index].groups.iter().map(|local| local.stored_state.len() as u64).sum();
        if !M::can_damage(self, node_index) || entries == 0 || self.nodes[node_index].has_lost_state() {
            return;
        }
        let entry_index = self.rng.below(entries) as usize;
        let mut entries = self.nodes[node_index].groups.iter_mut().flat_map(|local| &mut local.stored_state);
        let Some((_, value)) = entries.nth(entry_index).filter(|(_, value)| !value.is_empty()) else { return };
        let mut bytes = value.to_vec();
        bytes[self.rng.below(value.len() as u64) as usize] ^= 1 << self.rng.below(8);
        *value = bytes.into();
        self.nodes[node_index].corruption = Some(Fault::FlippedState);
        self.coverage.insert("byte of the state flipped");
    }

    /// Deletes the newest log segment or the engine's whole state, if enough other members are healthy.
    pub(crate) fn lose_files(&mut self, node_index: usize, fault: Fault) {
        if !M::can_damage(self, node_index) || self.nodes[node_index].has_lost_state() {
            return;
        }
        let node = &mut self.nodes[node_index];
        let is_lost = match fault {
            Fault::LostState => {
                let states = node.groups.iter_mut().map(|local| local.replace_state(Default::default()));
                states.map(|state| state.len()).sum::<usize>() > 0
            }
            _ => node.disk.as_mut().is_some_and(|disk| {
                let newest_segment = disk.segments().map(|(id, _)| id).filter(|id| id >> 63 == 0).last();
                newest_segment.is_some_and(|newest_segment| disk.lose_segment(newest_segment))
            }),
        };
        if is_lost {
            node.corruption = Some(fault);
        }
    }

    /// Corrupts a durable byte of the log that a later durable write attests (records as durable), if enough other members are healthy. The
    /// log must detect it.
    pub(crate) fn corrupt_log(&mut self, node_index: usize) {
        let (attested, segment_bytes) = (self.nodes[node_index].attested_end, self.schedule.tuning.segment_bytes);
        if !M::can_damage(self, node_index)
            || attested == 0
            || self.nodes[node_index].silent_fault.is_some()
            || self.nodes[node_index].corruption.is_some()
        {
            return;
        }
        let Some(disk) = &mut self.nodes[node_index].disk else { return };
        let first_position = disk.segments().map(|(id, _)| id).find(|id| id >> 63 == 0).unwrap_or(0) * segment_bytes;
        if first_position >= attested {
            return;
        }
        // Most of a block is empty, so it takes a few tries to find a byte that is in use.
        let mut block = vec![0; BLOCK_BYTES];
        for _ in 0..16 * M::LOG_SPARSENESS {
            let position = self.rng.between(first_position, attested - 1);
            let (segment, offset) = (position / segment_bytes, position % segment_bytes);
            let block_offset = offset % BLOCK_BYTES as u64;
            let is_readable = disk.read(segment, offset - block_offset, &mut block).is_ok();
            if is_readable && block[block_offset as usize] != 0 && !is_padding(disk, segment, offset) {
                disk.flip_bits(segment, offset, 1 << self.rng.below(8));
                self.nodes[node_index].corruption = Some(Fault::FlippedByte);
                self.coverage.insert("byte flipped");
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
    let (mut block, mut body_end) = (vec![0; BLOCK_BYTES], BLOCK_BYTES as u64);
    while body_end <= offset {
        let frame_start = body_end.next_multiple_of(BLOCK_BYTES as u64);
        if offset < frame_start || disk.read(segment, frame_start, &mut block).is_err() {
            return true;
        }
        let length = block[BODY_LENGTH_AT..].first_chunk().expect("a block has a whole header");
        body_end = frame_start + FRAME_HEADER_BYTES + u64::from(u32::from_le_bytes(*length));
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::GroupId;
    use concur_store::log::{Log, LogIdentity, LogOptions};

    #[test]
    fn log_detects_a_flipped_byte_unless_it_is_padding() {
        let (identity, segment_bytes) = (LogIdentity { cluster: 1, node: 0 }, 64 << 10);
        let options = || LogOptions { identity, segment_bytes, spare_count: 1, salt: 1, checkpoint_step_bytes: 4096, must_exist: false };
        let (mut log, _) = Log::open(MemDisk::default(), options()).unwrap();
        let start = log.written_position().0;
        for _ in 0..2 {
            log.append(GroupId(0), &[7; 100]);
            log.write().and_then(|_| log.sync()).unwrap();
        }
        for position in start..start + 300 {
            let (mut disk, segment, offset) = (log.disk().clone(), position / segment_bytes, position % segment_bytes);
            let is_harmless = is_padding(&mut disk, segment, offset);
            disk.flip_bits(segment, offset, 1);
            assert_eq!(Log::open(disk, options()).is_ok(), is_harmless, "byte {position}");
        }
    }
}
