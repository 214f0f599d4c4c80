//! A scrub replaces every segment file, so that no file holds a record that was removed or replaced before the scrub began.
//!
//! 1. Each *stale* spare, which may be a recycled segment, is deleted once a new spare is ready. The log never runs out of spares.
//! 2. The rest of the current segment is padded with empty frames, one step per write. Its end is the *boundary*.
//! 3. The owner checkpoints each group that still needs records below the boundary.
//! 4. The floor passes the boundary, and the segments below it are deleted. A scrub recycles none.
//!
//! All of these are ordinary operations of the log, so recovery needs no knowledge of scrubs. A crash only ends the scrub.

use super::format::{ChecksumSeed, FRAME_HEADER_BYTES, FrameHeader};
use super::{AlignedBuffer, BLOCK_BYTES, Disk, GroupId, Log, LogError};

/// The progress of a scrub.
#[derive(Debug)]
pub(super) struct Scrub {
    /// The spares up to this id are stale.
    last_stale_spare: u64,
    /// `None` while a stale spare may still become a live segment.
    boundary: Option<u64>,
}

impl<D: Disk> Log<D> {
    /// Starts a scrub, which advances with each [`write`](Log::write) and [`sync`](Log::sync). The owner must checkpoint each
    /// [group that blocks it](Log::group_blocking_scrub).
    pub fn begin_scrub(&mut self) {
        self.scrub = Some(Scrub { last_stale_spare: self.spares.last().copied().unwrap_or(0), boundary: None });
    }

    /// Gives up a scrub.
    pub fn abort_scrub(&mut self) {
        // Failing to create an additional spare does not make the log full.
        self.is_out_of_space &= self.scrub.take().is_none() || self.is_full();
    }

    /// Whether a scrub is in progress. It ends with the sync that deletes the last old segment.
    pub fn is_scrubbing(&self) -> bool {
        self.scrub.is_some()
    }

    /// Whether the scrub has work for the next write, as opposed to waiting for new spares.
    pub fn can_advance_scrub(&self) -> bool {
        self.scrub_boundary().is_some()
    }

    /// Whether the disk has no space for the scrub's new spares.
    pub fn is_scrub_out_of_space(&self) -> bool {
        self.is_scrubbing() && self.is_out_of_space
    }

    /// A group that the scrub needs a checkpoint of. Call this after a sync, and when no checkpoint is in progress.
    pub fn group_blocking_scrub(&self) -> Option<GroupId> {
        let boundary = self.scrub_boundary().filter(|boundary| self.tail_position >= *boundary)?;
        self.retained_from.iter().find_map(|(&group, &position)| (position < boundary).then_some(group))
    }

    fn scrub_boundary(&self) -> Option<u64> {
        self.scrub.as_ref()?.boundary
    }

    /// The number of spares that are not stale.
    pub(super) fn clean_spare_count(&self) -> usize {
        self.scrub.as_ref().map_or(self.spares.len(), |scrub| self.spares.range(scrub.last_stale_spare + 1..).count())
    }

    pub(super) fn remove_surplus_stale_spares(&mut self) -> Result<(), LogError> {
        while self.spares.len() > self.spare_count_target.max(self.clean_spare_count())
            && let Some(spare) = self.spares.pop_first()
        {
            self.disk.remove(spare).map_err(|error| self.poison("remove", spare, &error))?;
        }
        Ok(())
    }

    /// Writes the next step of padding. The pending frame must be empty.
    pub(super) fn pad_segment_for_scrub(&mut self) -> Result<(), LogError> {
        // A checkpoint that began before the scrub may hold old records, so it must end below the boundary.
        let is_ready = !self.spares.is_empty() && self.clean_spare_count() == self.spares.len() && !self.is_checkpointing();
        let Some(scrub) = &mut self.scrub else { return Ok(()) };
        if is_ready {
            scrub.boundary.get_or_insert(self.tail_position.next_multiple_of(self.segment_bytes));
        }
        let remaining_bytes = scrub.boundary.map_or(0, |boundary| boundary.saturating_sub(self.tail_position));
        if remaining_bytes == 0 {
            return Ok(());
        }
        let (segment, floor) = (self.tail_position / self.segment_bytes, self.floor());
        let seed = ChecksumSeed::new(self.salt, segment);
        let mut padding = AlignedBuffer::default();
        padding.resize(self.checkpoint_step_bytes.min(remaining_bytes as usize).next_multiple_of(BLOCK_BYTES));
        for (block, position) in padding.as_mut_slice().chunks_mut(BLOCK_BYTES).zip((self.tail_position..).step_by(BLOCK_BYTES)) {
            FrameHeader::encode(&mut block[..FRAME_HEADER_BYTES], seed, position, self.run_number, self.synced_position, floor);
        }
        self.dirty_segments.insert(segment);
        let write_result = self.disk.write(segment, self.tail_position % self.segment_bytes, padding.as_slice());
        write_result.map_err(|error| self.poison("write", segment, &error))?;
        self.tail_position += padding.len() as u64;
        self.written_floor = floor;
        Ok(())
    }

    pub(super) fn end_completed_scrub(&mut self) {
        let first_position = self.live_segments[0] * self.segment_bytes;
        self.scrub.take_if(|scrub| scrub.boundary.is_some_and(|boundary| first_position >= boundary));
    }
}
