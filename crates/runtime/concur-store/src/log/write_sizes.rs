//! `WriteSizes` detects a bulk load: a log whose recent writes are large on average.

/// The average is taken over this many bytes, so that the few large writes of a checkpoint do not count as a bulk load.
const WINDOW_BYTES: usize = 16 << 20;
/// A window of a bulk load has at most this many writes, which average 128 KiB.
const WINDOW_WRITES_MAX: usize = 128;

#[derive(Debug, Default)]
pub(super) struct WriteSizes {
    window_bytes: usize,
    window_writes: usize,
    is_bulk_load: bool,
}

impl WriteSizes {
    pub(super) fn record_write(&mut self, bytes: usize) {
        self.window_bytes += bytes;
        self.window_writes += 1;

        let is_full = self.window_bytes >= WINDOW_BYTES;
        if is_full || self.window_writes == WINDOW_WRITES_MAX {
            *self = Self { is_bulk_load: is_full, ..Self::default() };
        }
    }

    pub(super) fn is_bulk_load(&self) -> bool {
        self.is_bulk_load
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_bulk_load_after(count: usize, bytes: usize, sizes: &mut WriteSizes) -> bool {
        for _ in 0..count {
            sizes.record_write(bytes);
        }
        sizes.is_bulk_load()
    }

    #[test]
    fn only_sustained_large_writes_are_a_bulk_load() {
        let sizes = &mut WriteSizes::default();
        assert!(!is_bulk_load_after(1000, 64 << 10, sizes));
        assert!(!is_bulk_load_after(32, 256 << 10, sizes), "a checkpoint is too short");
        assert!(is_bulk_load_after(64, 512 << 10, sizes));
        assert!(!is_bulk_load_after(WINDOW_WRITES_MAX, 4 << 10, sizes), "small writes end it");
    }
}
