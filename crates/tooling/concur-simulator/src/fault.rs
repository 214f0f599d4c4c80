//! The kinds of fault that a schedule can contain. An *episode* is one interval during which a fault is active on some nodes.

use concur_base::ReplicaSet;
use std::fmt;
use std::time::Duration;

macro_rules! faults {
    ($($(#[doc = $doc:literal])+ $variant:ident = $name:literal in $group:literal),+ $(,)?) => {
        /// One kind of fault.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Fault {
            $($(#[doc = $doc])+ $variant),+
        }

        impl Fault {
            /// Every kind.
            pub const ALL: &[Fault] = &[$(Fault::$variant),+];

            /// The name that selects this fault.
            pub fn name(self) -> &'static str {
                match self { $(Fault::$variant => $name),+ }
            }

            /// The name of its group, which selects all faults in the group.
            pub fn group(self) -> &'static str {
                match self { $(Fault::$variant => $group),+ }
            }
        }
    };
}

faults! {
    /// Links lose messages.
    Loss = "loss" in "network",
    /// Links duplicate messages; the copy arrives later.
    Duplicate = "duplicate" in "network",
    /// Links deliver messages out of order.
    Reorder = "reorder" in "network",
    /// Links add a delay of 1 ms to 10 s.
    Delay = "delay" in "network",
    /// A few messages arrive seconds late, even if the link is cut by then.
    Stale = "stale" in "network",
    /// A partition separates two sets of nodes.
    Split = "split" in "partition",
    /// An asymmetric partition: some nodes can send but not receive, or the reverse.
    OneWay = "one-way" in "partition",
    /// Two sets of nodes are connected only through one node.
    Bridge = "bridge" in "partition",
    /// Each node reaches only its two neighbours in a chain.
    Chain = "chain" in "partition",
    /// A partition repeatedly starts and heals.
    Flap = "flap" in "partition",
    /// Clients cannot reach some nodes, although the nodes reach each other.
    ClientSplit = "client-split" in "partition",
    /// A process is killed; its writes survive in the page cache.
    Kill = "kill" in "crash",
    /// A node loses power; any subset of its unsynced sectors survives.
    PowerLoss = "power-loss" in "crash",
    /// Several nodes lose power at once.
    PowerLossSome = "power-loss-some" in "crash",
    /// All nodes lose power at once.
    PowerLossAll = "power-loss-all" in "crash",
    /// A node repeatedly loses power soon after it starts.
    CrashLoop = "crash-loop" in "crash",
    /// A node loses power between its next write and the sync.
    CrashAtWrite = "crash-at-write" in "crash",
    /// A node loses power after its next sync, before it sends the messages that waited for it.
    CrashAtSync = "crash-at-sync" in "crash",
    /// Each node that becomes leader, or makes another rare transition, is isolated immediately.
    Chase = "chase" in "crash",
    /// A process is paused for longer than any timeout.
    Pause = "pause" in "crash",
    /// A machine is suspended: its processes and its monotonic clock stop, while the wall clock advances.
    Suspend = "suspend" in "crash",
    /// A process shuts down gracefully, transferring leadership, and is restarted.
    Stop = "stop" in "crash",
    /// Syncs take many times as long.
    SlowDisk = "slow-disk" in "disk",
    /// A sync does not return.
    StalledDisk = "stalled-disk" in "disk",
    /// The disk has no space for another segment.
    FullDisk = "full-disk" in "disk",
    /// A sync fails; the node stops.
    FailedSync = "failed-sync" in "disk",
    /// A write is partly completed and then fails; the node stops.
    ShortWrite = "short-write" in "disk",
    /// The disk loses a write and reports success. Once a later write attests the lost one (records that it was durable), a restarting node
    /// must reject the disk. The loss of the very last write is undetectable, so the fault is undone if no later write was synced before
    /// the restart.
    LostWrite = "lost-write" in "disk",
    /// The disk writes to the wrong offset, often over durable data, and reports success. The node detects it like a lost write.
    MisdirectedWrite = "misdirected-write" in "disk",
    /// A durable byte of the log is corrupted while the node is down. The node must either refuse to vote or lose nothing.
    FlippedByte = "flipped-byte" in "disk",
    /// A byte of the embedded engine's state is corrupted while the node is down. The node must refuse to start.
    FlippedState = "flipped-state" in "disk",
    /// The embedded engine writes slowly, so the log grows.
    SlowEngine = "slow-engine" in "disk",
    /// Nodes repeatedly get false hints that live peers are down.
    Suspicion = "suspicion" in "hints",
    /// Wall clocks jump forwards and backwards.
    ClockJump = "clock-jump" in "hints",
    /// Monotonic clocks drift by up to 10%.
    Drift = "drift" in "hints",
    /// Some nodes temporarily run an incompatible version. The two versions cannot read each other's messages.
    MixedVersions = "mixed-versions" in "versions",
    /// The members start on a release with a lower feature level and get a rolling upgrade; some are rolled back for a while.
    Upgrade = "upgrade" in "versions",
    /// Members are added, removed, replaced, promoted, rebuilt, reweighted, moved and made leader.
    Change = "change" in "epochs",
    /// The group switches to another strategy, and back.
    Switch = "switch" in "epochs",
    /// Non-voting members are added.
    Observer = "observer" in "epochs",
    /// A node's disk is erased, and the node returns with a new incarnation.
    LostDisk = "lost-disk" in "epochs",
    /// A node's disk is replaced by an old copy; its peers reject it.
    OldCopy = "old-copy" in "epochs",
    /// A node's disk is replaced by a recent copy, taken while it ran, whose boot count is at least the one that its peers have seen. They
    /// must still reject it.
    RecentCopy = "recent-copy" in "disk",
    /// The newest log segment is deleted while the node is down. The node must refuse to start.
    LostSegment = "lost-segment" in "disk",
    /// The embedded engine's state is deleted while the node is down. The node must refuse to start.
    LostState = "lost-state" in "disk",
}

impl Fault {
    /// Parses a comma-separated list of fault names and group names. `all` and `none` are also accepted.
    ///
    /// # Errors
    ///
    /// Returns the first unknown name.
    pub fn parse(list: &str) -> Result<Vec<Fault>, String> {
        let mut faults = Vec::new();
        for word in list.split(',').map(str::trim).filter(|word| !word.is_empty() && *word != "none") {
            let previous_count = faults.len();
            faults.extend(Self::ALL.iter().copied().filter(|f| word == "all" || f.name() == word || f.group() == word));
            if faults.len() == previous_count {
                return Err(word.to_owned());
            }
        }
        faults.sort_unstable();
        faults.dedup();
        Ok(faults)
    }
}

impl Fault {
    /// Whether it concerns membership or epoch changes.
    pub fn is_of_epochs(self) -> bool {
        self.group() == "epochs"
    }

    /// Whether it is generated from a separate RNG, so that disabling it does not change the seed's other random choices.
    pub(crate) fn has_separate_rng(self) -> bool {
        let is_separate = matches!(self, Fault::FlippedState | Fault::MixedVersions);
        is_separate || self.is_of_epochs() || self.is_silent_write_fault() || self.has_dedicated_rng() || self.is_file_loss()
    }

    /// Whether it has an RNG to itself, independent of every other fault.
    pub(crate) fn has_dedicated_rng(self) -> bool {
        matches!(self, Fault::Suspend | Fault::Upgrade)
    }

    /// Whether it may cost a node its disk for good.
    pub(crate) fn loses_disk(self) -> bool {
        matches!(self, Fault::LostDisk | Fault::OldCopy) || self.is_bit_flip() || self.is_silent_write_fault() || self.is_file_loss()
    }

    /// Whether it corrupts a byte on disk while the node is down.
    pub(crate) fn is_bit_flip(self) -> bool {
        matches!(self, Fault::FlippedByte | Fault::FlippedState)
    }

    /// Whether it deletes files of a disk, or replaces them by earlier versions.
    pub(crate) fn is_file_loss(self) -> bool {
        matches!(self, Fault::RecentCopy | Fault::LostSegment | Fault::LostState)
    }

    /// Whether the disk reports success for a write that it did not perform correctly.
    pub(crate) fn is_silent_write_fault(self) -> bool {
        matches!(self, Fault::LostWrite | Fault::MisdirectedWrite)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// One occurrence of a fault: its time span and the affected nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Episode {
    /// The kind of fault.
    pub fault: Fault,
    /// The start, relative to the start of the run.
    pub start: Duration,
    /// The duration.
    pub lasts: Duration,
    /// The affected nodes; for a partition, one side.
    pub nodes: ReplicaSet,
    /// The severity, from 1 to 100.
    pub strength: u32,
}

impl Episode {
    /// The first of the affected nodes.
    pub fn first_node(&self) -> usize {
        self.nodes.iter().next().map_or(0, |id| usize::from(id.0))
    }
}

impl fmt::Display for Episode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (start, end) = (self.start.as_millis(), (self.start + self.lasts).as_millis());
        write!(f, "{:<16} {start:>6} ms … {end:>6} ms  nodes {:?}  strength {}", self.fault, self.nodes, self.strength)
    }
}

/// An episode that partitions these machines from all others.
pub(crate) fn split_episode(nodes: ReplicaSet) -> Episode {
    Episode { fault: Fault::Split, start: Duration::ZERO, lasts: Duration::ZERO, nodes, strength: 0 }
}

/// Whether a disk loss is timed for the worst moment.
pub(crate) fn is_targeted(episode: &Episode) -> bool {
    episode.strength > 50
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_chosen_by_name_and_by_group() {
        assert_eq!(Fault::parse("kill,loss"), Ok(vec![Fault::Loss, Fault::Kill]));
        assert_eq!(Fault::parse("all").map(|all| all.len()), Ok(Fault::ALL.len()));
        assert_eq!(Fault::parse("none"), Ok(vec![]));
        assert_eq!(Fault::parse("network,earthquake"), Err("earthquake".to_owned()));
    }
}
