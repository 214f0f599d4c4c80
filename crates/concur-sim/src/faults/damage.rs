//! Disks that misreport writes, and files that are damaged or lost while a node is down. A machine's disk serves all its groups, so a fault
//! damages it only while each group has enough other members.

use crate::fault::Fault;
use crate::world::World;
use crate::world::events::Thing;
use crate::world::node::Lie;
use concur_store::log::{BLOCK, Disk, MemDisk, WriteFault};
use std::time::Duration;

impl World<'_> {
    /// The next write of a node's log is lost or goes elsewhere, if enough others are left.
    pub(crate) fn plan_lie(&mut self, index: usize, fault: Fault) {
        if self.nodes[index].process.is_none() || self.nodes[index].is_hurt() || !self.may_hurt(index) {
            return;
        }
        let write_fault = if fault == Fault::LostWrite { WriteFault::Lost } else { self.misdirection(index) };
        self.with_disk(index, |disk| disk.spoil_next_write(write_fault));
        self.nodes[index].lie = Some(Lie { fault, from: None });
    }

    /// Often over what is durable; otherwise anywhere.
    fn misdirection(&mut self, index: usize) -> WriteFault {
        let (attested, segment_bytes) = (self.nodes[index].attested, self.schedule.tuning.segment_bytes);
        let Some(process) = &self.nodes[index].process else { return WriteFault::Lost };
        let segments: Vec<u64> = process.log.disk().segments().map(|(id, _)| id).collect();
        let first = segments.iter().find(|&&id| id >> 63 == 0).map_or(0, |id| id * segment_bytes);
        let anywhere = segments[self.rng.below(segments.len() as u64) as usize];
        let (segment, place) = if first < attested && self.rng.chance(600_000) {
            let position = self.rng.between(first, attested - 1);
            (position / segment_bytes, position % segment_bytes)
        } else {
            (anywhere, self.rng.below(segment_bytes))
        };
        WriteFault::Misdirected { segment, offset: place / BLOCK as u64 * BLOCK as u64 }
    }

    /// A node whose disk lied is started again within `most`, and finds out; one whose disk is about to lie is spared.
    pub(crate) fn find_lie(&mut self, node: usize, most: Duration) {
        let Some(lie) = self.nodes[node].lie else { return };
        if lie.from.is_none() {
            self.nodes[node].lie = None;
            return self.with_disk(node, MemDisk::restart);
        }
        if self.nodes[node].process.is_none() {
            return;
        }
        let up_again = self.now + Duration::from_nanos(self.rng.between(1_000_000, most.as_nanos() as u64));
        if self.rng.chance(500_000) {
            self.kill(node, up_again)
        } else {
            self.cut_power(node, up_again)
        }
        self.at(up_again, Thing::Restart { node });
    }

    /// Changes a byte of what the engine holds, as long as enough others are left.
    pub(crate) fn flip_state(&mut self, index: usize) {
        let entries = self.nodes[index].locals.iter().map(|local| local.image.len() as u64).sum();
        if !self.may_hurt(index) || entries == 0 || self.nodes[index].is_hurt() {
            return;
        }
        let place = self.rng.below(entries) as usize;
        let mut entries = self.nodes[index].locals.iter_mut().flat_map(|local| &mut local.image);
        let Some((_, value)) = entries.nth(place).filter(|(_, value)| !value.is_empty()) else { return };
        let mut bytes = value.to_vec();
        bytes[self.rng.below(value.len() as u64) as usize] ^= 1 << self.rng.below(8);
        *value = bytes.into();
        self.nodes[index].flipped = Some(Fault::FlippedState);
        self.met.insert("byte of the state flipped");
    }

    /// The newest segment of the log is gone, or all that the engine holds, if enough others are left.
    pub(crate) fn lose_files(&mut self, index: usize, fault: Fault) {
        if !self.may_hurt(index) || self.nodes[index].is_hurt() {
            return;
        }
        let node = &mut self.nodes[index];
        let lost = match fault {
            Fault::LostState => {
                let images = node.locals.iter_mut().map(|local| local.replace_image(Default::default()));
                images.map(|image| image.len()).sum::<usize>() > 0
            }
            _ => node.disk.as_mut().is_some_and(|disk| {
                let newest = disk.segments().map(|(id, _)| id).filter(|id| id >> 63 == 0).last();
                newest.is_some_and(|newest| disk.lose_segment(newest))
            }),
        };
        if lost {
            node.flipped = Some(fault);
        }
    }

    /// Changes a durable byte of the log that a later durable write attests, if enough other members are left. The log must detect it.
    pub(crate) fn flip(&mut self, index: usize) {
        let (attested, segment_bytes) = (self.nodes[index].attested, self.schedule.tuning.segment_bytes);
        if !self.may_hurt(index) || attested == 0 || self.nodes[index].lie.is_some() || self.nodes[index].flipped.is_some() {
            return;
        }
        let Some(disk) = &mut self.nodes[index].disk else { return };
        let first = disk.segments().map(|(id, _)| id).find(|id| id >> 63 == 0).unwrap_or(0) * segment_bytes;
        if first >= attested {
            return;
        }
        // Most of a block is empty: a few tries find a byte that is in use.
        let mut block = vec![0; BLOCK];
        for _ in 0..16 {
            let position = self.rng.between(first, attested - 1);
            let (segment, offset) = (position / segment_bytes, position % segment_bytes);
            let within = offset % BLOCK as u64;
            let readable = disk.read(segment, offset - within, &mut block).is_ok();
            if readable && block[within as usize] != 0 && !is_padding(disk, segment, offset) {
                disk.flip(segment, offset, 1 << self.rng.below(8));
                self.nodes[index].flipped = Some(Fault::FlippedByte);
                self.met.insert("byte flipped");
                return;
            }
        }
    }
}

/// Whether a byte of the log lies behind its frame's body. It need not be zero: in a reused segment, a power loss may keep the sectors
/// of a frame and not those of its padding.
fn is_padding(disk: &mut MemDisk, segment: u64, offset: u64) -> bool {
    const FRAME_HEADER_BYTES: u64 = 48;
    const BODY_LENGTH_AT: usize = 40;
    let (mut block, mut end) = (vec![0; BLOCK], BLOCK as u64);
    while end <= offset {
        let frame = end.next_multiple_of(BLOCK as u64);
        if offset < frame || disk.read(segment, frame, &mut block).is_err() {
            return true;
        }
        let length = block[BODY_LENGTH_AT..].first_chunk().expect("a block has a whole header");
        end = frame + FRAME_HEADER_BYTES + u64::from(u32::from_le_bytes(*length));
    }
    false
}
