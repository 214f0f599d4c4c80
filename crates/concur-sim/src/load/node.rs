//! A replica on its machine: its durable state and its process.

use crate::load::model::{Cost, Load};
use crate::load::store::Store;
use bytes::Bytes;
use concur_core::{BootCount, Change, Config, Epoch, Frontier, GroupId, Ordering, ReplicaId, ReplicaSet, Rng, Ticket, Time};
use concur_network::Volume;
use concur_peers::Configuration;
use concur_replica::{Bulk, Collected, Event, Output, Recovered, Replica, Settings, ViewPart};
use concur_store::log::{Log, LogIdentity, LogOptions, MemDisk};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub(super) const GROUP: GroupId = GroupId(0);
/// A checkpoint is written when the log has grown by so much.
const CHECKPOINT_BYTES: u64 = 32 << 20;
/// The most requests that one step handles.
const STEP_REQUESTS_MAX: usize = 256;

/// A replica, whether it runs or not.
pub(super) struct Node {
    pub(super) place: usize,
    pub(super) machine: usize,
    pub(super) process: Option<Process>,
    /// How often it was started.
    pub(super) boot: u64,
    /// How many troubles keep it down.
    pub(super) downs: u32,
    /// How long its thread worked in the measured time.
    pub(super) worked: Duration,
    disk: MemDisk,
    /// What its engine holds, if it may be started from that.
    image: Option<BTreeMap<Bytes, Bytes>>,
}

/// A replica that runs.
pub(super) struct Process {
    pub(super) replica: Replica<Store>,
    pub(super) log: Log<MemDisk>,
    /// Where it stands with the processor.
    pub(super) turn: Turn,
    /// Something was offered since the last step began.
    pub(super) offered: bool,
    pub(super) came: Came,
    /// Requests that no step has taken yet.
    pub(super) requests: VecDeque<(Event, usize)>,
    /// What the step under way asks for.
    pub(super) out: Output,
    /// The same for the disk.
    pub(super) writes: Turn,
    /// The ticket of the last record that was appended.
    pub(super) appended: Ticket,
    pub(super) wake_at: Option<Time>,
    checkpoint_at: u64,
    views: BTreeMap<u64, VecDeque<(Bytes, Bytes)>>,
    collected: Collected,
}

/// Where a replica stands with a processor or a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Turn {
    #[default]
    Idle,
    Waits,
    Works,
}

/// What came since the last step.
#[derive(Debug, Default)]
pub(super) struct Came {
    pub(super) messages: u64,
    pub(super) requests: u64,
    pub(super) bytes: u64,
}

impl Came {
    /// How many nanoseconds a step takes that handles this, applies so many commands, and ends with this output.
    pub(super) fn cost(&self, cost: &Cost, applied: u64, out: &Output) -> u64 {
        let Cost { step, message_in, message_out, send, request, apply, kib, .. } = *cost;
        // A message to several has one encoding, which they share.
        let is_next = |(place, outgoing): &(usize, &concur_replica::Outgoing)| {
            *place == 0 || out.sends[place - 1].bytes.as_ptr() != outgoing.bytes.as_ptr()
        };
        let messages = out.sends.iter().enumerate().filter(is_next).count() as u64;
        let sent: usize = out.sends.iter().map(|outgoing| outgoing.bytes.len()).sum();
        let answered: usize = out.replies.iter().map(|(_, result)| result.as_ref().map_or(0, |reply| reply.body.len())).sum();
        let bytes = self.bytes + (sent + answered) as u64;
        step + self.messages * message_in
            + messages * message_out
            + out.sends.len() as u64 * send
            + self.requests * request
            + applied * apply
            + bytes * kib / 1024
    }
}

impl Node {
    pub(super) fn new(place: usize, machine: usize, restarts: bool) -> Self {
        let image = restarts.then(BTreeMap::new);
        Self { place, machine, process: None, boot: 0, downs: 0, worked: Duration::ZERO, disk: MemDisk::default(), image }
    }

    /// Starts the process from what is durable. Its first effects go to the process's output.
    pub(super) fn start(&mut self, settings: Settings, ordering: concur_kv::Ordering, now: Time, rng: Rng) {
        self.boot += 1;
        let identity = LogIdentity { cluster: 1, node: u64::from(settings.config.me.0) };
        let options = LogOptions { identity, segment_bytes: 1 << 20, spares: 1, ..LogOptions::default() };
        let (log, mut recovered) = Log::open(std::mem::take(&mut self.disk), options).expect("nobody hurts the disk");
        let records = recovered.groups.remove(&GROUP).unwrap_or_default();
        let image = self.image.iter().flatten().map(|(key, value)| (key.clone(), value.clone())).collect();
        let store = Store::new(ordering, self.image.is_some());
        let mut out = Output::default();
        let replica = Replica::start(settings, Recovered { records, image }, store, now, wall_ms(now), rng, &mut out);
        self.process = Some(Process {
            replica: replica.expect("what is durable is sound"),
            checkpoint_at: log.written().0,
            log,
            turn: Turn::Idle,
            offered: false,
            came: Came::default(),
            requests: VecDeque::new(),
            out,
            writes: Turn::Idle,
            appended: Ticket(0),
            wake_at: None,
            views: BTreeMap::new(),
            collected: Collected::default(),
        });
    }

    /// Power is lost: nothing stays of what was not synced. Returns where the replica stood with its processor and its disk.
    pub(super) fn stop(&mut self) -> Option<(Turn, Turn)> {
        let Process { log, turn, writes, .. } = self.process.take()?;
        self.disk = log.into_disk();
        self.disk.crash(|_| 0);
        Some((turn, writes))
    }

    /// The engine writes what a step changed, which takes no time. Returns up to where, and whether the replica waits for it.
    pub(super) fn store(&mut self, out: &mut Output) -> Option<(Frontier, bool)> {
        let collected = &mut self.process.as_mut().expect("only a running replica stores").collected;
        out.fetched.drain(..).for_each(|part| collected.add(part));
        let (install, bulk) = (out.install.take().map(|install| collected.install(install)), out.bulk.take());
        let urgent = install.is_some() || bulk.as_ref().is_some_and(|bulk| bulk.urgent);
        let mut stored = None;
        for (replace, Bulk { changes, mark, whole, .. }) in
            install.map(|bulk| (true, bulk)).into_iter().chain(bulk.map(|bulk| (false, bulk)))
        {
            if let Some(image) = &mut self.image {
                if replace || whole {
                    image.clear();
                }
                for Change { key, value } in changes {
                    match value {
                        Some(value) => image.insert(key, value),
                        None => image.remove(&key),
                    };
                }
            }
            stored = Some(mark.frontier);
        }
        stored.map(|frontier| (frontier, urgent))
    }

    /// Opens a view of what the engine holds.
    pub(super) fn open_view(&mut self, view: u64) {
        let entries = self.image.iter().flatten().map(|(key, value)| (key.clone(), value.clone())).collect();
        let process = self.process.as_mut().expect("only a running replica reads");
        process.views.retain(|&view, _| process.replica.needs_view(view));
        process.views.insert(view, entries);
    }

    /// Reads the next part of a view.
    pub(super) fn read_view(&mut self, view: u64) -> Option<ViewPart> {
        let process = self.process.as_mut()?;
        let left = process.views.get_mut(&view)?;
        let mut entries = left.iter().cloned().map(Ok::<_, std::convert::Infallible>).peekable();
        let Ok(part) = ViewPart::read(&mut entries, process.replica.settings().transfer_bytes_max);
        left.drain(..part.entries.len());
        Some(part)
    }
}

impl Process {
    /// Takes the requests for the next step. A node reads from its connections by turns, so one that is swamped goes on answering.
    pub(super) fn take_requests(&mut self) {
        let taken = self.requests.len().min(STEP_REQUESTS_MAX);
        for (request, bytes) in self.requests.drain(..taken) {
            self.came.requests += 1;
            self.came.bytes += bytes as u64;
            self.replica.offer(request);
        }
    }

    /// Writes what was appended. Returns how many bytes.
    pub(super) fn write(&mut self) -> u64 {
        if self.log.written().0 - self.checkpoint_at > CHECKPOINT_BYTES {
            self.checkpoint_at = self.log.written().0;
            self.log.checkpoint(GROUP, self.replica.checkpoint());
        }
        let bytes = self.log.pending_bytes() as u64;
        self.log.write().expect("the disk is well");
        bytes
    }
}

pub(super) fn wall_ms(now: Time) -> u64 {
    1_700_000_000_000 + now.0 / 1_000_000
}

/// The first configuration of the group.
pub(super) fn founding(load: &Load) -> Configuration {
    let voters = ReplicaSet::first(load.replicas.len());
    let mut founding = Configuration::of_voters(Epoch(0), load.strategy.traits.name, voters);
    founding.counts = load.quorums.map(|(prepare, accept, fast)| (prepare as u64, accept as u64, fast as u64));
    founding.first = load.leader.filter(|_| load.strategy.traits.has_leader).map(|leader| ReplicaId(leader as u8));
    founding
}

/// How a replica is set up for its n-th start.
pub(super) fn settings(load: &Load, founding: &Arc<Configuration>, me: usize, start: u64) -> Settings {
    let config = Config {
        group: GROUP,
        epoch: Epoch(0),
        me: ReplicaId(me as u8),
        quorums: founding.quorums(&load.strategy),
        heartbeat: load.heartbeat,
        election: load.election,
        window_max: 1024,
        message_bytes_max: 4 << 20,
        retained_bytes_max: 64 << 20,
    };
    let mut settings = Settings::new(Arc::new(config), load.strategy, BootCount(start));
    settings.configuration = founding.clone();
    settings.begins = start == 1;
    settings.order = match load.ordering {
        concur_kv::Ordering::Total => Ordering::Total,
        concur_kv::Ordering::PerKey => load.strategy.traits.order,
    };
    settings.volume = if load.thrifty { Volume::Thrifty } else { Volume::Broadcast };
    settings.batches_in_flight_max = load.batches_in_flight_max.unwrap_or(settings.batches_in_flight_max);
    settings.batch_commands_max = load.batch_commands_max.unwrap_or(settings.batch_commands_max);
    if load.batch_commands_max == Some(1) {
        // What is decided by itself does not wait for what goes with it.
        settings.batch_spacing = Duration::ZERO;
    }
    settings
}
