//! Runs independent tasks on all cores and returns their results in input order.

use rayon::prelude::*;
use rayon::{ThreadBuilder, ThreadPool, ThreadPoolBuilder};

/// The progress of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The number of finished runs.
    pub done: usize,
    /// The estimated total number of runs.
    pub of: usize,
}

/// Applies `work` to each item on at most `threads` threads, or on the calling thread if they cannot be started.
pub(crate) fn parallel_map<T: Sync, R: Send>(threads: usize, items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    // Runs differ widely in cost, so each item is a task of its own.
    let map = |pool: &ThreadPool| pool.install(|| items.par_iter().with_max_len(1).map(&work).collect());
    let builder = ThreadPoolBuilder::new().num_threads(threads.min(items.len()).max(1));
    builder.build_scoped(ThreadBuilder::run, map).unwrap_or_else(|_| items.iter().map(&work).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_keep_the_input_order() {
        let items: Vec<usize> = (0..1_000).collect();
        for threads in [1, 2, 7] {
            assert_eq!(parallel_map(threads, &items, |item| item * 2), items.iter().map(|item| item * 2).collect::<Vec<_>>());
        }
        assert!(parallel_map(4, &[] as &[usize], |item| *item).is_empty());
    }
}
