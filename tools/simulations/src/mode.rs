//! `CheckMode` selects the kind of run that a seed stands for.

use crate::namespaces::disasters::two_regions;
use crate::namespaces::{apply, disasters};
use crate::suite::Suite;
use crate::{collections, growth, namespaces, overload, transactions, tree};
use concur_replay::{Limits, Replay};
use concur_simulator::{Observation, Options, Progress, RecordedRun, Report, Sweep, SweepConfig};

/// The kind of run that a seed stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckMode {
    /// See [`concur_simulator::overload`].
    Overload,
    /// See [`namespaces`].
    Namespaces,
    /// See [`tree`].
    Tree,
    /// See [`disasters`].
    Disasters,
    /// See [`transactions`].
    Transactions,
    /// See [`transactions::run_keyspace`].
    Keyspaces,
    /// See [`growth`].
    Growth,
    /// The timers, the events and the outbox of a typed machine.
    Collections,
    /// See [`apply`].
    Apply,
    /// See [`two_regions`].
    TwoRegions,
}

impl CheckMode {
    /// Every mode.
    pub const ALL: [Self; 10] = [
        Self::Overload,
        Self::Namespaces,
        Self::Disasters,
        Self::TwoRegions,
        Self::Apply,
        Self::Tree,
        Self::Transactions,
        Self::Keyspaces,
        Self::Growth,
        Self::Collections,
    ];

    /// Runs a sweep and reports the result.
    pub fn report(self, config: &SweepConfig, progress: impl FnMut(Progress)) -> Report {
        match self.suite() {
            Some(suite) => suite.report(config, progress),
            None => overload::report(config, progress),
        }
    }

    /// Runs one seed and reports the result.
    pub fn report_seed(self, options: &Options, seed: u64) -> Report {
        match self.suite() {
            Some(suite) => suite.report_seed(options, seed),
            None => overload::report_seed(options, seed),
        }
    }

    /// Runs one seed, and passes every observation to `observe`, in order.
    pub fn record(self, options: &Options, seed: u64, observe: impl FnMut(Observation)) -> RecordedRun {
        match self.suite() {
            Some(suite) => suite.record(options, seed, observe),
            None => overload::record(options, seed, observe),
        }
    }

    /// Runs one seed, and renders it as a page.
    pub fn replay(self, options: &Options, seed: u64) -> Replay {
        let title = format!("{}, seed {seed}", options.strategy.traits.title);
        Replay::render(&title, &|observe| self.record(options, seed, observe), Limits::default())
    }

    /// Runs a sweep without shrinking its failures.
    pub(crate) fn sweep(self, config: &SweepConfig) -> Sweep {
        match self.suite() {
            Some(suite) => suite.sweep(config, |_| {}),
            None => overload::report(config, |_| {}).sweep,
        }
    }

    /// The flag that selects the mode.
    pub(crate) fn flag(self) -> &'static str {
        self.suite().map_or(overload::FLAG, |suite| suite.flag)
    }

    /// Refuses the options that the mode would ignore or cannot run.
    pub(crate) fn check_options(self, options: &Options) -> Result<(), String> {
        let flag = self.flag();
        let takes_order = matches!(self, Self::Overload | Self::Namespaces | Self::Disasters | Self::Apply);
        if options.groups > 1 {
            return Err(format!("{flag} chooses its own groups; remove --groups"));
        }
        if options.replicas.is_some() && self != Self::Overload {
            return Err(format!("{flag} chooses its own replicas; remove --replicas"));
        }
        if options.ordering.is_some() && !takes_order {
            return Err(format!("{flag} chooses its own order; remove --order"));
        }
        if self == Self::TwoRegions && !options.strategy.traits.has_leader {
            return Err(format!("{flag} needs a strategy with a leader, and {} has none", options.strategy.traits.name));
        }
        Ok(())
    }

    /// `None` for overload, whose runs follow a schedule instead of a script.
    fn suite(self) -> Option<Suite> {
        match self {
            Self::Overload => None,
            Self::Namespaces => Some(namespaces::SUITE),
            Self::Tree => Some(tree::SUITE),
            Self::Disasters => Some(disasters::SUITE),
            Self::Transactions => Some(transactions::SUITE),
            Self::Keyspaces => Some(transactions::KEYSPACE_SUITE),
            Self::Growth => Some(growth::SUITE),
            Self::Collections => Some(collections::SUITE),
            Self::Apply => Some(apply::SUITE),
            Self::TwoRegions => Some(two_regions::SUITE),
        }
    }
}
