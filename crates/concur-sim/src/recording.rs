//! Records a run as [`Observation`]s. The hooks only read the world and draw no random numbers, so a recorded run equals an unrecorded one.
//!
//! Only runs of the key-value store are recorded.

use crate::nodes::describe_message;
use crate::observation::{MachineStatus, Observation, ObservationKind, ReplicaView};
use crate::outcome::Outcome;
use crate::schedule::{OperationKind, Schedule};
use crate::store::{StoreKind, value_read};
use crate::world::World;
use crate::world::client::InflightRequest;
use crate::world::local_group::Requester;
use crate::world::recorder::Recorder;
use bytes::Bytes;
use concur_core::{BatchId, Time, Value};
use concur_replica::{Output, Refused, Reply, Request};
use std::time::Duration;

/// The virtual time at which every run begins.
pub(crate) const START: Time = Time(1_000_000_000);

/// The result of [`record`].
#[derive(Debug, Clone)]
pub struct RecordedOutcome {
    /// The same outcome that [`run`](crate::run()) gives.
    pub outcome: Outcome,
    /// Whether a violation stopped the run at its last observation. Other violations are found afterwards, in the clients' histories.
    pub interrupted: bool,
}

/// Runs a schedule and passes every observation to `observe`, in order.
pub fn record(schedule: &Schedule, mut observe: impl FnMut(Observation)) -> RecordedOutcome {
    let mut world = World::new(&StoreKind, schedule, false);
    world.recorder = Some(Box::default());
    let mut flush = |world: &mut World| {
        world.record_environment();
        world.recorder.iter_mut().flat_map(|recorder| recorder.observations.drain(..)).for_each(&mut observe);
    };
    let mut interrupted = true;
    let outcome = world.finish_with(|world| {
        world.begin()?;
        while world.advance()? {
            flush(world);
        }
        interrupted = false;
        Ok(())
    });
    flush(&mut world);
    RecordedOutcome { outcome, interrupted }
}

impl World<'_> {
    /// Calls `hook` if the run is recorded, and appends the events that it pushes.
    fn record(&mut self, group: Option<usize>, hook: impl FnOnce(&Self, &mut Recorder, &mut Vec<ObservationKind>)) {
        let Some(mut recorder) = self.recorder.take() else { return };
        let mut kinds = Vec::new();
        hook(self, &mut recorder, &mut kinds);
        let at = self.now.since(START);
        recorder.observations.extend(kinds.into_iter().map(|kind| Observation { at, group, kind }));
        self.recorder = Some(recorder);
    }

    /// Records a message that leaves, and returns its id.
    pub(crate) fn record_send(&mut self, group: usize, (from, to): (usize, usize), bytes: &Bytes, delay: Option<Duration>) -> u64 {
        let mut id = 0;
        self.record(Some(group), |world, recorder, events| {
            recorder.messages += 1;
            id = recorder.messages;
            events.push(ObservationKind::Sent { id, from, to, message: describe_message(&world.groups[group].roster, bytes), delay });
        });
        id
    }

    pub(crate) fn record_arrival(&mut self, group: usize, id: u64, dropped: Option<&'static str>) {
        self.record(Some(group), |_, _, events| events.push(ObservationKind::Arrived { id, dropped }));
    }

    pub(crate) fn record_note(&mut self, node: usize, text: &str) {
        self.record(None, |_, _, events| events.push(ObservationKind::Note { node, text: text.to_owned() }));
    }

    /// Records the commits and applications of a replica's step, and its resulting state.
    pub(crate) fn record_step(&mut self, group: usize, node: usize, out: &Output) {
        self.record_environment();
        self.record(Some(group), |world, recorder, events| {
            events.extend(out.notes.iter().map(|&(name, _)| ObservationKind::Transition { node, name }));
            for decision in &out.decided {
                let value = label(recorder, group, &decision.value);
                events.push(ObservationKind::Committed { node, epoch: decision.epoch, run: decision.run, value });
            }
            for &(_, instance, id) in &out.executed {
                let Some(id) = id else { continue };
                let value = recorder.labels.get(&(group, id)).cloned().unwrap_or_else(|| short_name(id));
                events.push(ObservationKind::Applied { node, instance, value });
            }
            let Some(running) = world.nodes[node].running(group) else { return };
            let protocol = running.replica.inspect();
            let view = ReplicaView {
                strategy: running.replica.settings().strategy.traits.name,
                role: if protocol.role.is_empty() { running.replica.role().as_str() } else { protocol.role },
                ballot: protocol.ballot,
                leader: protocol.leader.and_then(|id| world.groups[group].roster.machine(id)),
                undecided: protocol.undecided,
                applied: running.replica.mark().frontier,
            };
            if recorder.views.get(&(node, group)) != Some(&view) {
                recorder.views.insert((node, group), view.clone());
                events.push(ObservationKind::State { node, view });
            }
        });
    }

    /// Records changes of processes, links and fault episodes.
    pub(crate) fn record_environment(&mut self) {
        self.record(None, |world, recorder, events| {
            let episodes: Vec<usize> =
                (0..world.active_episodes.len()).filter(|&index| !world.healed && world.active_episodes[index].is_some()).collect();
            if episodes != recorder.episodes {
                let active = episodes.iter().filter_map(|&index| world.active_episodes[index].as_ref()).map(|active_episode| {
                    let nodes: Vec<String> = active_episode.episode.nodes.iter().map(|id| id.to_string()).collect();
                    format!("{} ({})", active_episode.episode.fault, nodes.join(", "))
                });
                events.push(ObservationKind::Faults { active: active.collect() });
                recorder.episodes = episodes;
            }
            for (node, machine) in world.nodes.iter().enumerate() {
                let status = match &machine.process {
                    Some(_) if machine.paused => MachineStatus::Paused,
                    Some(_) => MachineStatus::Up,
                    None if machine.boot > 0 && machine.may_start() => MachineStatus::Down,
                    None => MachineStatus::Unused,
                };
                if recorder.machines.insert(node, status).unwrap_or(MachineStatus::Unused) != status {
                    recorder.views.retain(|&(machine, _), _| machine != node);
                    events.push(ObservationKind::Machine { node, status });
                }
            }
            let nodes = 0..world.nodes.len();
            let pairs = nodes.clone().flat_map(|from| nodes.clone().map(move |to| (from, to)));
            let links: Vec<_> = pairs.filter(|&(from, to)| world.links.is_cut(from, to)).collect();
            let clients: Vec<_> = nodes.filter(|&node| world.links.is_client_cut(node)).collect();
            if links != recorder.partition.0 || clients != recorder.partition.1 {
                recorder.partition = (links.clone(), clients.clone());
                events.push(ObservationKind::Partition { links, clients });
            }
        });
    }

    pub(crate) fn record_request(&mut self, node: usize, sent: &InflightRequest) {
        let (Requester::Client(index), group) = (sent.requester, sent.group) else { return };
        self.record(Some(group), |world, recorder, events| {
            let client = &world.groups[group].clients[index];
            let unawaited = client.pipelined.get(&sent.attempt).map(|&position| &client.history[position]);
            let current = client.history.last().filter(|_| client.pending.as_ref().is_some_and(|pending| pending.attempt == sent.attempt));
            let Some(entry) = unawaited.or(current) else { return };
            let key = entry.operation.key;
            let action = match entry.operation.act {
                _ if matches!(sent.request, Request::OpenSession { .. }) => "open session".to_owned(),
                OperationKind::Put => format!("put k{key}"),
                OperationKind::Swap => format!("compare-and-swap k{key}"),
                OperationKind::PutTwo => format!("put k{key} k{}", key + 1),
                OperationKind::Delete => format!("delete k{key}"),
                OperationKind::Get | OperationKind::Peek => format!("get k{key} ({})", entry.level),
                OperationKind::GetAll => format!("get all ({})", entry.level),
            };
            if let Request::Command { body, .. } | Request::CommandAfter { body, .. } = &sent.request {
                recorder.commands.insert((group, entry.id), body.clone());
            }
            recorder.requests.insert((group, index, sent.attempt), entry.id);
            events.push(ObservationKind::Request { node, operation: entry.id.to_string(), action });
        });
    }

    pub(crate) fn record_reply(&mut self, group: usize, node: usize, (by, attempt): (Requester, u32), result: &Result<Reply, Refused>) {
        let Requester::Client(client) = by else { return };
        self.record(Some(group), |_, recorder, events| {
            let Some(operation) = recorder.requests.remove(&(group, client, attempt)) else { return };
            let result = result.as_ref().map(|reply| value_read(&reply.body)).map_err(|&refused| reason(refused).to_owned());
            events.push(ObservationKind::Reply { node, operation: operation.to_string(), result });
        });
    }
}

/// Names a value by the client operations in it. The encoding of a batch is private to the replica, but it contains each command verbatim,
/// and no two operations have the same bytes.
fn label(recorder: &mut Recorder, group: usize, value: &Value) -> Option<String> {
    let Recorder { labels, commands, .. } = recorder;
    let label = labels.entry((group, value.id()?)).or_insert_with(|| {
        let Value::Batch(batch) = value else { return "reconfig".to_owned() };
        let mut names = Vec::new();
        commands.retain(|&(owner, operation), body| {
            let found = owner == group && batch.commands.windows(body.len()).any(|window| window == &body[..]);
            names.extend(found.then(|| operation.to_string()));
            !found
        });
        if names.is_empty() { short_name(batch.id) } else { names.join(" ") }
    });
    Some(label.clone())
}

/// A batch's origin and number, without its origin's lengthy boot count.
fn short_name(id: BatchId) -> String {
    format!("b{}/{}", id.origin.0, id.number)
}

fn reason(refused: Refused) -> &'static str {
    match refused {
        Refused::Busy => "busy",
        Refused::Expired => "timed out",
        Refused::Unknown => "timed out, outcome unknown",
        Refused::NoSession => "session expired",
        Refused::Stopping => "not running",
        Refused::NeedsQuery => "needs a query",
        Refused::TooLarge => "too large",
    }
}
