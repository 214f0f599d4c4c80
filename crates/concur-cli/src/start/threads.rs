//! The numbers of a node's threads, which follow the cores that the process may use.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use clap::Parser;
use concur::ServeOptions;

/// Beyond this, the node's log and peer links limit its throughput.
const THREADS_MAX: usize = 8;
/// With fewer cores, the log and the engine need the second one, and passing each request between threads would only add work.
const SPLIT_CORES_MIN: usize = 3;

#[derive(Debug, Clone, Parser)]
#[command(about = None, long_about = None)]
pub(crate) struct ThreadArgs {
    /// Number of threads that serve client connections; with 1, the main thread serves them [default: 1 to 5, by the available cores]
    #[arg(long, env = "CONCUR_SERVE_THREADS", value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=64))]
    serve_threads: Option<u16>,
    /// Number of threads that run namespaces, including the main thread [default: 1 to 3, by the available cores]
    #[arg(long, env = "CONCUR_GROUP_THREADS", value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=64))]
    group_threads: Option<u16>,
}

#[derive(Debug, PartialEq, Eq)]
struct ThreadCounts {
    serve: usize,
    group: usize,
}

impl ThreadArgs {
    /// Reads only the variables, for the programs that take the flags or the file of another server.
    pub(crate) fn from_environment() -> CliResult<Self> {
        let message = "CONCUR_SERVE_THREADS and CONCUR_GROUP_THREADS must be numbers from 1 to 64";
        Self::try_parse_from(["concur"]).map_err(|_| Failure::new(ExitStatus::UsageError, message))
    }

    /// Whether a count above one was given.
    pub(crate) fn asks_for_threads(&self) -> bool {
        [self.serve_threads, self.group_threads].into_iter().flatten().any(|count| count > 1)
    }

    /// Sets the node's threads. The available cores reflect the process's CPU limit and affinity.
    pub(crate) fn apply(&self, options: &mut ServeOptions) {
        let defaults = ThreadCounts::for_cores(std::thread::available_parallelism().map_or(1, usize::from));
        options.serve.threads = self.serve_threads.map_or(defaults.serve, usize::from);
        options.group_threads = Some(self.group_threads.map_or(defaults.group, usize::from));
    }
}

impl ThreadCounts {
    /// Connections take about five eighths of a request's CPU time, and its namespace the rest.
    fn for_cores(core_count: usize) -> Self {
        if core_count < SPLIT_CORES_MIN {
            return Self { serve: 1, group: 1 };
        }

        let total = core_count.min(THREADS_MAX);
        let group = (3 * total + 4) / 8;
        Self { serve: total - group, group }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_thread_does_everything_on_up_to_two_cores() {
        assert_eq!(ThreadCounts::for_cores(1), ThreadCounts { serve: 1, group: 1 });
        assert_eq!(ThreadCounts::for_cores(2), ThreadCounts { serve: 1, group: 1 });
    }

    #[test]
    fn more_cores_get_one_thread_each_up_to_eight() {
        for core_count in 3..=256 {
            let counts = ThreadCounts::for_cores(core_count);
            assert_eq!(counts.serve + counts.group, core_count.min(8));
            assert!(counts.serve > 1, "the main thread would serve the connections on {core_count} cores");
            assert_eq!(counts.group > 1, core_count >= 4);
        }
        assert_eq!(ThreadCounts::for_cores(64), ThreadCounts { serve: 5, group: 3 });
    }
}
