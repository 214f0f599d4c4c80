//! The state of a run, its clock and its faults.

use super::ledger::Ledger;
use super::shard::Shard;
use crate::script::Turns;
use bytes::Bytes;
use concur_base::{Epoch, GroupId, ReplicaId, Rng, Time};
use concur_directory::{Command as DirectoryCommand, Directory};
use concur_kv::cross_txn::{Coordinator, CrossCommand, Cut, Inquiry};
use concur_kv::keyspace::KeyspaceMap;
use concur_kv::keyspace::growth::GrowthCommand;
use concur_kv::{Command, KeyValue, RangeQuery, Revision};
use concur_peers::Configuration;
use concur_simulator::{Fault, Observation, ObservationKind, Recorder, Schedule};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

pub(super) const KEYSPACE: &str = "game";
pub(super) const MACHINE_COUNT: usize = 9;
/// Partitions of this machine cut the directory off.
pub(super) const DIRECTORY_MACHINE: usize = 0;
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(300);
/// The wall clock at the start: the beginning of 2027.
const START_WALL_MS: u64 = 1_798_761_600_000;

pub(super) struct World<'a> {
    pub(super) schedule: &'a Schedule,
    pub(super) turns: Turns,
    pub(super) variant: Variant,
    pub(super) now: Time,
    pub(super) rng: Rng,
    pub(super) is_healed: bool,
    pub(super) queue: BTreeMap<(Time, u64), Event>,
    pub(super) last_id: u64,
    pub(super) coverage: BTreeSet<&'static str>,
    pub(super) recorder: Option<Box<Recorder>>,
    pub(super) fingerprint: u64,
    pub(super) event_count: u64,
    pub(super) completed_count: u64,

    pub(super) directories: Directories,
    /// Every group that has ever run.
    pub(super) shards: BTreeMap<GroupId, Shard>,
    /// The requests of growths' drivers that await their replies, by their ids.
    pub(super) driver_calls: BTreeMap<u64, DriverCall>,
    pub(super) clients: Vec<Client>,
    pub(super) watchers: Vec<Watcher>,
    pub(super) operator: Operator,
    pub(super) ledger: Ledger,
}

/// The choices that hold for a whole run.
pub(super) struct Variant {
    /// The growing route's number of shards at the start, and after each growth.
    pub(super) shard_counts: [u32; 3],
    /// How long after a switch the directory may remove the parents.
    pub(super) parent_retention: Duration,
    pub(super) cache_bytes_max: usize,
    pub(super) has_ballast: bool,
    pub(super) has_compactions: bool,
    /// Whether shards raise the alarm of a full quota, which nobody disarms.
    pub(super) has_full_shards: bool,
    /// Whether followers also drive the growth, as deposed leaders do.
    pub(super) has_deposed_leaders: bool,
    /// Whether children report their opening before the faults are healed. Those reports may be late, so safety must not need them.
    pub(super) has_opening_reports: bool,
}

/// The directory's states so far.
pub(super) struct Directories {
    /// Each state with the time at which it arose. The last is the current one.
    pub(super) states: Vec<(Time, Rc<Directory>)>,
    /// The index of the first state that lists the present groups. A node starts or erases a group only once its own copy says so.
    pub(super) recoverable_from: usize,
    pub(super) configuration: Configuration,
    /// When the directory's leader first saw each growth switched, by the id of its new route.
    pub(super) switched_at: BTreeMap<u32, Time>,
}

#[derive(Default)]
pub(super) struct Operator {
    pub(super) remaining_cancellations: u32,
    pub(super) remaining_disasters: u32,
    pub(super) has_had_disaster: bool,
}

#[derive(Default)]
pub(super) struct Client {
    /// Its cached routes, which it fetches again only after a failure.
    pub(super) map: KeyspaceMap,
    pub(super) operation: Option<Operation>,
    pub(super) started_at: Time,
    /// Numbers its rounds and pauses, so that it ignores late replies and timers.
    pub(super) round: u64,
    pub(super) replies: Vec<Option<Bytes>>,
    pub(super) awaited_count: usize,
    /// The accounts in the views that its cut has pinned.
    pub(super) views: BTreeMap<GroupId, Vec<KeyValue>>,
}

pub(super) enum Operation {
    /// A command in a session. Its number there is also the mark of its value.
    Write {
        group: GroupId,
        command: Command,
        mark: u64,
    },
    /// The reads before a transfer.
    ReadAccounts([Bytes; 2]),
    Transaction(Box<Transaction>),
    Cut {
        cut: Cut,
        groups: Vec<GroupId>,
    },
    /// The remaining commands of a lock's holder. It gives up once one is refused.
    HoldLock {
        group: GroupId,
        commands: Vec<Command>,
    },
}

pub(super) struct Transaction {
    pub(super) coordinator: Coordinator,
    pub(super) groups: Vec<GroupId>,
    /// The mark of its writes; `None` for a snapshot of all accounts.
    pub(super) mark: Option<u64>,
    /// The `Commit` that awaits its reply, which the client's connection repeats until the timeout.
    pub(super) commit: Option<CrossCommand>,
}

pub(super) struct Watcher {
    /// The text of its cursor.
    pub(super) cursor: String,
    /// How many revisions it stays behind each shard, until the faults are healed.
    pub(super) lag: i64,
    /// The revision up to which it knows each key.
    pub(super) revisions: BTreeMap<Bytes, Revision>,
    /// Whether a parent was removed before its watch had ended.
    pub(super) has_missed_end: bool,
}

pub(super) struct DriverCall {
    pub(super) parent: GroupId,
    pub(super) member: usize,
    pub(super) subject: CallSubject,
}

pub(super) enum CallSubject {
    Proposal(GrowthCommand),
    Child(GroupId),
}

#[derive(Clone)]
pub(super) struct Message {
    pub(super) target: GroupId,
    pub(super) request: Request,
    pub(super) sender: Sender,
    pub(super) sent_at: Time,
}

#[derive(Clone)]
pub(super) enum Request {
    /// An encoded command, with its number in a session.
    Command(Bytes, Option<u64>),
    /// Commands that are proposed together. The reply is the last one's, or the store's status if there are none.
    Growth(Vec<GrowthCommand>),
    Read(RangeQuery),
    /// Pins a view for a cut.
    Pin,
}

/// The party that waits for a reply.
#[derive(Clone, Copy)]
pub(super) enum Sender {
    Nobody,
    Client { client: usize, round: u64, slot: usize },
    Resolver { group: GroupId, inquiry: Inquiry },
    Driver { call: u64 },
}

#[derive(Clone)]
pub(super) enum Event {
    Tick,
    Message(Box<Message>),
    /// A command arrives at the directory with this history.
    DirectoryCommand(Epoch, Box<DirectoryCommand>),
    WakeClient {
        client: usize,
        round: u64,
    },
    DriverTimeout {
        call: u64,
    },
}

impl World<'_> {
    pub(super) fn elapsed(&self) -> Duration {
        self.now.since(Time::default())
    }

    pub(super) fn wall_ms(&self) -> u64 {
        START_WALL_MS + self.elapsed().as_millis() as u64
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn schedule_after(&mut self, delay: Duration, event: Event) {
        let id = self.next_id();
        self.queue.insert((self.now + delay, id), event);
    }

    pub(super) fn random_millis(&mut self, min: u64, max: u64) -> Duration {
        Duration::from_micros(self.rng.between(min * 1000, max * 1000))
    }

    pub(super) fn choose<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.rng.below(items.len() as u64) as usize].clone())
    }

    /// Whether an episode of this fault is active at a machine.
    pub(super) fn is_affected(&self, machine: usize, fault: Fault) -> bool {
        let mut episodes = self.schedule.episodes.iter().filter(|it| it.fault == fault && it.nodes.contains(ReplicaId(machine as u8)));
        !self.is_healed && episodes.any(|episode| (episode.start..episode.start + episode.lasts).contains(&self.elapsed()))
    }

    /// Whether a fault that lasts the whole run occurs at this opportunity.
    pub(super) fn strikes(&mut self, fault: Fault, per_million: u32) -> bool {
        let has_struck = self.is_affected(0, fault) && self.rng.chance(per_million);
        self.cover(has_struck, fault.name());
        has_struck
    }

    pub(super) fn cover(&mut self, is_met: bool, situation: &'static str) {
        if is_met {
            self.coverage.insert(situation);
        }
    }

    pub(super) fn note(&mut self, machine: usize, text: impl FnOnce() -> String) {
        let at = self.elapsed();
        if let Some(recorder) = &mut self.recorder {
            recorder.observations.push(Observation { at, group: None, kind: ObservationKind::Note { node: machine, text: text() } });
        }
    }

    pub(super) fn shard_mut(&mut self, id: GroupId) -> &mut Shard {
        self.shards.get_mut(&id).expect("the group has run")
    }

    pub(super) fn running_ids(&self) -> Vec<GroupId> {
        self.shards.iter().filter(|(_, shard)| shard.is_running).map(|(id, _)| *id).collect()
    }

    pub(super) fn is_reachable(&self, id: GroupId) -> bool {
        self.shards.get(&id).is_some_and(|shard| shard.is_running && !self.is_affected(shard.machine, Fault::Split))
    }
}
