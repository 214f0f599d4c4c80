//! The coverage of a sweep: the number of seeds in which each fault and each transition occurred. A transition counts for the protocol
//! under test only if that protocol made it, even if another protocol in the run has one of the same name.

use crate::fault::Fault;
use crate::outcome::Outcome;
use crate::schedule::accepts_custom_quorums;
use concur_base::Strategy;
use std::collections::BTreeMap;
use std::fmt;

/// The number of seeds that covered each fault and transition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The total number of seeds.
    pub seeds: u64,
    /// The count for each fault and transition that occurred in at least one seed.
    pub met: BTreeMap<&'static str, u64>,
}

/// A sweep of at least this many seeds must cover each transition in [`TRANSITION_SEEDS_MIN`] of them.
const LARGE_SWEEP_SEEDS: u64 = 10_000;
const TRANSITION_SEEDS_MIN: u64 = 100;

/// A group began with custom quorum sizes.
pub(crate) const CUSTOM_QUORUM_SIZES: &str = "sizes of quorums chosen";

/// The transitions that only the store's workload aims at, so that a sweep of another kind need not cover them.
pub(crate) const STORE_TRANSITIONS: [&str; 2] = ["strong reads overlapped at a member", "large value shared in pieces"];

/// A leader transferred leadership to a preferred voter.
const LEADERSHIP_TRANSFERRED: &str = "transfer to preferred leader proposed";

/// A leader timed out waiting for a member's next batch, which it would have proposed together with others as a bundle.
const BUNDLE_TIMED_OUT: &str = "bundle wait timed out";

/// The transitions of the replica and of the simulator that every strategy must cover in a sweep with all faults.
const COMMON_TRANSITIONS: &[(&str, Option<Fault>)] = &[
    ("torn tail at restart", Some(Fault::PowerLoss)),
    ("restarted from records", Some(Fault::Kill)),
    ("power lost between write and sync", Some(Fault::CrashAtWrite)),
    ("power lost between sync and send", Some(Fault::CrashAtSync)),
    ("sync failed", Some(Fault::FailedSync)),
    ("write failed", Some(Fault::ShortWrite)),
    ("log full", Some(Fault::FullDisk)),
    ("write refused: disk full", Some(Fault::FullDisk)),
    ("damage refused at restart", Some(Fault::FlippedByte)),
    ("damaged state refused at restart", Some(Fault::FlippedState)),
    ("message of another version refused", Some(Fault::MixedVersions)),
    ("feature level in force", Some(Fault::Upgrade)),
    ("program taken back", Some(Fault::Upgrade)),
    ("lost write refused at restart", Some(Fault::LostWrite)),
    ("misdirected write refused at restart", Some(Fault::MisdirectedWrite)),
    ("lost segment refused at restart", Some(Fault::LostSegment)),
    ("lost state refused at restart", Some(Fault::LostState)),
    (CUSTOM_QUORUM_SIZES, None),
    ("confirmed by all members", Some(Fault::Loss)),
    ("reply names unconfirmed members", Some(Fault::Loss)),
    ("message waits for a restart", Some(Fault::Stale)),
    ("log checkpoint", None),
    (STORE_TRANSITIONS[0], Some(Fault::Loss)),
    (STORE_TRANSITIONS[1], Some(Fault::Loss)),
    ("slowed down by the driver", Some(Fault::Loss)),
    ("digests compared", Some(Fault::Loss)),
    ("group fell asleep", Some(Fault::Loss)),
    ("woke", Some(Fault::Loss)),
    ("a member failed or returned during sleep", Some(Fault::Kill)),
    ("snapshot fetched", Some(Fault::PowerLoss)),
    ("state installed", Some(Fault::PowerLoss)),
    ("view lost", Some(Fault::PowerLoss)),
    ("retried in a session", Some(Fault::Loss)),
    ("duplicate batch skipped", Some(Fault::Loss)),
    ("batch committed out of order", Some(Fault::Loss)),
    ("session lost", None),
    ("outcome unknown", Some(Fault::PowerLossAll)),
    ("reconfiguration applied", Some(Fault::Change)),
    ("reconfiguration applied from the feed", Some(Fault::Change)),
    ("reconfiguration superseded", Some(Fault::Change)),
    ("batch resubmitted after a reconfiguration", Some(Fault::Change)),
    ("read barrier invalidated by a reconfiguration", Some(Fault::Change)),
    ("epoch entered", Some(Fault::Change)),
    ("epoch entered by snapshot", Some(Fault::Change)),
    ("epoch entered as first leader", Some(Fault::Change)),
    ("snapshot of a later epoch installed", Some(Fault::Change)),
    ("feed applied", Some(Fault::Change)),
    ("snapshot required", Some(Fault::Change)),
    ("promotion proposed", Some(Fault::Change)),
    ("change rejected", Some(Fault::Change)),
    ("disk of another incarnation does not vote", Some(Fault::LostDisk)),
    ("voter added", Some(Fault::Change)),
    ("promise kept", Some(Fault::Change)),
    ("newcomer to take another's place", Some(Fault::Change)),
    ("member replaced", Some(Fault::Change)),
    ("voter removed", Some(Fault::Change)),
    ("leader removed", Some(Fault::Change)),
    ("voter rebuilt", Some(Fault::Change)),
    ("vote weighed", Some(Fault::Change)),
    ("another made to lead", Some(Fault::Change)),
    ("member moved", Some(Fault::Change)),
    (LEADERSHIP_TRANSFERRED, None),
    (BUNDLE_TIMED_OUT, None),
    ("an even number of voters", Some(Fault::Change)),
    ("seven voters", Some(Fault::Change)),
    ("a single voter is left", Some(Fault::Change)),
    ("removed node retired", Some(Fault::Change)),
    ("observer added", Some(Fault::Observer)),
    ("observer promoted", Some(Fault::Observer)),
    ("observer removed", Some(Fault::Observer)),
    ("strategy switched", Some(Fault::Switch)),
    ("strategy switched back", Some(Fault::Switch)),
    ("newcomer crashed in its transfer", Some(Fault::Change)),
    ("crashed between two epochs", Some(Fault::Change)),
    ("crashed while it followed", Some(Fault::Change)),
    ("disk lost by one that knew to those that did not", Some(Fault::LostDisk)),
    ("rebuilt member is a voter", Some(Fault::LostDisk)),
];

/// A row of the coverage table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoverageRow {
    /// The fault or transition.
    pub name: &'static str,
    /// The number of seeds that covered it.
    pub seeds: u64,
    /// The required number of seeds.
    pub least: u64,
}

impl Coverage {
    /// Adds the coverage of one run.
    pub fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        for &name in &outcome.met {
            *self.met.entry(name).or_default() += 1;
        }
    }

    /// Merges the coverage of another part of the sweep.
    pub fn join(&mut self, other: &Coverage) {
        self.seeds += other.seeds;
        for (&name, &seeds) in &other.met {
            *self.met.entry(name).or_default() += seeds;
        }
    }

    /// The coverage table: every enabled fault and every transition, with its actual and required count. A small sweep is not required to
    /// cover rare events.
    pub fn lines(&self, strategy: &Strategy, faults: &[Fault]) -> Vec<CoverageRow> {
        let seed_count = |name| self.met.get(name).copied().unwrap_or(0);
        let transition_min = if self.seeds >= LARGE_SWEEP_SEEDS { TRANSITION_SEEDS_MIN } else { u64::from(self.seeds >= 1_000) };
        // A sweep with only some faults need not cover the transitions that the others cause.
        let has_all_faults = Fault::ALL.iter().all(|fault| faults.contains(fault));
        let fault_min = if self.seeds >= 300 { (self.seeds / 100).max(1) } else { 0 };
        let fault_rows = faults.iter().map(|fault| CoverageRow { name: fault.name(), seeds: seed_count(fault.name()), least: fault_min });
        let is_required = |name: &str, fault: Option<Fault>| {
            let is_possible = match name {
                CUSTOM_QUORUM_SIZES => accepts_custom_quorums(strategy),
                LEADERSHIP_TRANSFERRED | BUNDLE_TIMED_OUT => strategy.traits.has_leader,
                _ => true,
            };
            is_possible && fault.is_none_or(|fault| faults.contains(&fault)) && !strategy.traits.transitions.contains(&name)
        };
        let common_rows = COMMON_TRANSITIONS.iter().filter(|&&(name, fault)| is_required(name, fault));
        let common_rows = common_rows.map(|&(name, _)| CoverageRow {
            name,
            seeds: seed_count(name),
            least: if has_all_faults { transition_min } else { 0 },
        });
        let transitions = strategy.traits.transitions.iter();
        let protocol_rows =
            transitions.map(|&name| CoverageRow { name, seeds: seed_count(name), least: if has_all_faults { transition_min } else { 0 } });
        fault_rows.chain(common_rows).chain(protocol_rows).collect()
    }

    /// The rows whose coverage is below the requirement.
    pub fn missing(&self, strategy: &Strategy, faults: &[Fault]) -> Vec<CoverageRow> {
        self.lines(strategy, faults).into_iter().filter(|row| row.seeds < row.least).collect()
    }
}

impl fmt::Display for CoverageRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shortfall = if self.seeds < self.least { format!("  ✗ at least {}", self.least) } else { String::new() };
        write!(f, "{:>9}  {}{shortfall}", self.seeds, self.name)
    }
}
