//! `SpaceSurvey` decides when the engine's file is worth rewriting: once half of it stays unused.
//!
//! redb can count its free pages only by reading every used one. The survey instead adds up the lengths in the blocks' heads, in short
//! steps. Writes between the steps make the sum approximate, so two surveys in a row must agree.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use redb::{Error, ReadTransaction, ReadableTable};

use super::block::BlockHead;
use super::tables::list_maps;

/// Less unused space is not worth a rewrite.
const UNUSED_BYTES_MIN: u64 = 32 << 20;
/// The size of the heads that one step reads.
const STEP_BYTES: usize = 512 << 10;
/// The number of steps between two surveys.
const PAUSE_STEPS: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct SpaceSurvey {
    /// Whether another survey would again find the file dense.
    pub(super) is_current: bool,
    pause_steps: u32,
    /// The map and the block at which the running survey continues.
    cursor: Option<(String, Vec<u8>)>,
    used_bytes: u64,
    /// Whether the last survey found half of the file unused.
    was_sparse: bool,
    /// The size of the last rewritten file, as a multiple of its data. Partly filled pages must not cause one rewrite after another.
    overhead_factor: f64,
}

impl SpaceSurvey {
    /// Does one step. Returns the size of the data if the file should be rewritten.
    pub(super) fn advance(&mut self, transaction: &ReadTransaction, path: &Path) -> Result<Option<u64>, Error> {
        self.pause_steps = self.pause_steps.saturating_sub(1);
        if self.cursor.is_none() {
            if self.is_current || self.pause_steps > 0 || allocated_bytes(path) < UNUSED_BYTES_MIN {
                return Ok(None);
            }
            (self.is_current, self.used_bytes) = (true, 0);
        }

        self.measure_blocks(transaction)?;
        if self.cursor.is_some() {
            return Ok(None);
        }

        let needed_bytes = (self.used_bytes as f64 * self.overhead_factor.max(1.0)) as u64;
        let is_sparse = allocated_bytes(path) > needed_bytes + needed_bytes.max(UNUSED_BYTES_MIN);
        let stays_sparse = is_sparse && self.was_sparse;
        (self.was_sparse, self.pause_steps) = (is_sparse, PAUSE_STEPS);
        self.is_current &= !is_sparse;
        Ok(stays_sparse.then_some(self.used_bytes))
    }

    pub(super) fn record_rewrite(&mut self, path: &Path, copied_bytes: u64) {
        let overhead_factor = allocated_bytes(path) as f64 / copied_bytes.max(UNUSED_BYTES_MIN / 2) as f64;
        *self = Self { overhead_factor, ..Self::default() };
    }

    fn measure_blocks(&mut self, transaction: &ReadTransaction) -> Result<(), Error> {
        let (first_map, first_block) = self.cursor.take().unwrap_or_default();
        let mut read_bytes = 0;

        for (map, _) in list_maps(transaction.list_tables()?).into_iter().filter(|(map, _)| map.name >= first_map) {
            let start: &[u8] = if map.name == first_map { &first_block } else { &[] };
            for block in transaction.open_table(map.heads())?.range(start..)? {
                let (last_key, head) = block?;
                if read_bytes >= STEP_BYTES {
                    self.cursor = Some((map.name, last_key.value().to_vec()));
                    return Ok(());
                }

                read_bytes += last_key.value().len() + head.value().len();
                BlockHead::decode(last_key.value(), head.value())?.visit_keys(|key, value_span| {
                    self.used_bytes += (key.len() + value_span.len()) as u64;
                    Ok(true)
                })?;
            }
        }
        Ok(())
    }
}

/// The file may have holes, which take no space.
fn allocated_bytes(path: &Path) -> u64 {
    std::fs::metadata(path).map_or(0, |metadata| (metadata.blocks() * 512).min(metadata.len()))
}
