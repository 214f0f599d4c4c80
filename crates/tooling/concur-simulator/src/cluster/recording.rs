//! Records a run as [`Observation`]s. The hooks only read the cluster and consume no random numbers, so a recorded run equals an
//! unrecorded one.

use crate::cluster::recorder::{Recorder, RequestKey};
use crate::cluster::{Cluster, Mode, START_TIME};
use crate::kind::OpId;
use crate::observation::{EntryView, MachineStatus, Observation, ObservationKind, ReplicaDetails, ReplicaView};
use bytes::Bytes;
use concur_base::{BatchId, UncommittedEntry, Value};
use concur_network::{Body, Envelope};
use concur_replica::{Output, Refused};
use std::time::Duration;

impl<'a, M: Mode<'a>> Cluster<'a, M> {
    /// Calls `hook` if the run is recorded, and appends the events that it pushes.
    fn record(&mut self, group: Option<usize>, hook: impl FnOnce(&Self, &mut Recorder, &mut Vec<ObservationKind>)) {
        let Some(mut recorder) = self.recorder.take() else { return };
        let mut kinds = Vec::new();
        hook(self, &mut recorder, &mut kinds);
        let at = self.now.since(START_TIME);
        recorder.observations.extend(kinds.into_iter().map(|kind| Observation { at, group, kind }));
        self.recorder = Some(recorder);
    }

    /// Records a message that leaves, and returns its id.
    pub(crate) fn record_send(&mut self, group: usize, (from, to): (usize, usize), bytes: &Bytes, delay: Option<Duration>) -> u64 {
        let mut id = 0;
        self.record(Some(group), |world, recorder, events| {
            recorder.message_count += 1;
            id = recorder.message_count;
            events.push(ObservationKind::Sent { id, from, to, message: world.describe_message(group, bytes), delay });
        });
        id
    }

    pub(crate) fn record_arrival(&mut self, group: usize, id: u64, drop_reason: Option<&'static str>) {
        self.record(Some(group), |_, _, events| events.push(ObservationKind::Arrived { id, drop_reason }));
    }

    pub(crate) fn record_note(&mut self, node: usize, text: &str) {
        self.record(None, |_, _, events| events.push(ObservationKind::Note { node, text: text.to_owned() }));
    }

    /// Records the commits and applications of a replica's step, and its resulting state.
    pub(crate) fn record_step(&mut self, group: usize, node: usize, out: &Output) {
        self.record_environment();
        self.record(Some(group), |world, recorder, events| {
            events.extend(out.trace_notes.iter().map(|&(name, _)| ObservationKind::Transition { node, name }));
            for decision in &out.decisions {
                let value = value_label(recorder, group, &decision.value);
                events.push(ObservationKind::Committed { node, epoch: decision.epoch, instances: decision.instances, value });
            }
            for &(_, instance, id) in &out.applied_instances {
                let Some(id) = id else { continue };
                let value = recorder.labels.get(&(group, id)).cloned().unwrap_or_else(|| short_batch_name(id));
                events.push(ObservationKind::Applied { node, instance, value });
            }
            let Some(driver) = world.nodes[node].driver(group) else { return };
            let inspection = driver.replica.inspect();
            let role = match inspection.role {
                "" => driver.replica.role().as_str(),
                "candidate" if driver.replica.inspect_in_detail().is_in_pre_vote => "pre-candidate",
                role => role,
            };
            let view = ReplicaView {
                strategy: driver.replica.settings().strategy.traits.name,
                role,
                ballot: inspection.ballot,
                leader: inspection.leader.and_then(|id| world.run.machine_of(group, node, id)),
                undecided_count: inspection.undecided,
                applied_frontier: driver.replica.mark().frontier,
            };
            if recorder.views.get(&(node, group)) != Some(&view) {
                recorder.views.insert((node, group), view.clone());
                events.push(ObservationKind::State { node, view });
            }
        });
        self.record(Some(group), |world, recorder, _| world.record_details(recorder, group, node));
    }

    /// Records a replica's uncommitted entries and election timer, if the run is scripted and they have changed.
    fn record_details(&self, recorder: &mut Recorder, group: usize, node: usize) {
        let Some(driver) = self.nodes[node].driver(group) else { return };
        let Some(mut details) = recorder.details.take() else { return };

        let inspection = driver.replica.inspect_in_detail();
        let view_entry = |entry: &UncommittedEntry| EntryView {
            instance: entry.instance,
            ballot: entry.ballot,
            value: value_label(recorder, group, &entry.value),
        };
        let uncommitted_entries: Vec<EntryView> = inspection.uncommitted_entries.iter().map(view_entry).collect();
        let election_deadline = inspection.election_deadline.map(|due| self.nodes[node].clock.world_time_at(due).since(START_TIME));

        let previous = details.iter().rfind(|previous| previous.node == node);
        let is_unchanged = previous
            .is_some_and(|previous| previous.uncommitted_entries == uncommitted_entries && previous.election_deadline == election_deadline);
        if !is_unchanged {
            let at = self.now.since(START_TIME);
            let observation_count = recorder.observations.len();
            details.push(ReplicaDetails { at, observation_count, node, uncommitted_entries, election_deadline });
        }
        recorder.details = Some(details);
    }

    /// Records changes of processes, links and fault episodes.
    pub(crate) fn record_environment(&mut self) {
        self.record(None, |world, recorder, events| {
            let episodes: Vec<usize> =
                (0..world.active_episodes.len()).filter(|&index| !world.is_healed && world.active_episodes[index].is_some()).collect();
            if episodes != recorder.active_episodes {
                let active = episodes.iter().filter_map(|&index| world.active_episodes[index].as_ref()).map(|active_episode| {
                    let nodes: Vec<String> = active_episode.episode.nodes.iter().map(|id| id.to_string()).collect();
                    format!("{} ({})", active_episode.episode.fault, nodes.join(", "))
                });
                events.push(ObservationKind::Faults { active_episodes: active.collect() });
                recorder.active_episodes = episodes;
            }
            for (node, machine) in world.nodes.iter().enumerate() {
                let status = match &machine.process {
                    Some(_) if machine.is_paused => MachineStatus::Paused,
                    Some(_) => MachineStatus::Up,
                    None if machine.boot_count > 0 && machine.may_start() => MachineStatus::Down,
                    None => MachineStatus::Unused,
                };
                if recorder.machine_statuses.insert(node, status).unwrap_or(MachineStatus::Unused) != status {
                    recorder.views.retain(|&(machine, _), _| machine != node);
                    events.push(ObservationKind::Machine { node, status });
                }
            }
            let nodes = 0..world.nodes.len();
            let pairs = nodes.clone().flat_map(|from| nodes.clone().map(move |to| (from, to)));
            let cut_links: Vec<_> = pairs.filter(|&(from, to)| world.links.is_cut(from, to)).collect();
            let unreachable_nodes: Vec<_> = nodes.filter(|&node| world.links.is_client_cut(node)).collect();
            if cut_links != recorder.partition.0 || unreachable_nodes != recorder.partition.1 {
                recorder.partition = (cut_links.clone(), unreachable_nodes.clone());
                events.push(ObservationKind::Partition { cut_links, unreachable_nodes });
            }
        });
    }

    /// Records that a replica stops while its process continues.
    pub(super) fn record_stop(&mut self, group: usize, node: usize) {
        self.record(Some(group), |_, recorder, events| {
            let view = recorder.views.remove(&(node, group)).map(|view| ReplicaView { role: "stopped", ..view });
            events.extend(view.map(|view| ObservationKind::State { node, view }));
        });
    }

    /// Records that a client's request reaches a node.
    pub fn record_request(&mut self, node: usize, key: RequestKey, op: OpId, action: &str, command: Option<&Bytes>) {
        self.record(Some(key.0), |_, recorder, events| {
            recorder.commands.extend(command.map(|body| ((key.0, op), body.clone())));
            recorder.requests.insert(key, op);
            events.push(ObservationKind::Request { node, operation: op.to_string(), action: action.to_owned() });
        });
    }

    /// Records the reply to a recorded request, with the value that it has read.
    pub fn record_reply(&mut self, node: usize, key: RequestKey, result: Result<Option<String>, &Refused>) {
        self.record(Some(key.0), |_, recorder, events| {
            let Some(operation) = recorder.requests.remove(&key) else { return };
            let is_outcome_unknown = matches!(result, Err(Refused::Unknown));
            let result = result.map_err(|&rejection| describe_rejection(rejection).to_owned());
            events.push(ObservationKind::Reply { node, operation: operation.to_string(), result, is_outcome_unknown });
        });
    }

    /// Describes a message in readable form.
    pub(crate) fn describe_message(&self, group: usize, bytes: &Bytes) -> String {
        match Envelope::decode(bytes) {
            Ok(Envelope { body: Body::Protocol(message), epoch, .. }) => (M::strategy_of(self, group, epoch).describe)(&message),
            Ok(Envelope { body: Body::Coalesced(coalesced), epoch, .. }) => {
                let messages: Vec<String> = coalesced.messages.iter().map(M::strategy_of(self, group, epoch).describe).collect();
                format!("Coalesced {{ messages: [{}], probe: {:?}, echo: {:?} }}", messages.join(", "), coalesced.probe, coalesced.echo)
            }
            Ok(Envelope { body, .. }) => format!("{body:?}"),
            Err(error) => error.to_string(),
        }
    }
}

/// Names a value by the client operations in it. The encoding of a batch is private to the replica, but it contains each command verbatim,
/// and no two operations have the same bytes.
fn value_label(recorder: &mut Recorder, group: usize, value: &Value) -> Option<String> {
    let Recorder { labels, commands, .. } = recorder;
    let label = labels.entry((group, value.id()?)).or_insert_with(|| {
        let Value::Batch(batch) = value else { return "reconfig".to_owned() };
        let mut names = Vec::new();
        commands.retain(|&(owner, operation), body| {
            let is_in_batch = owner == group && batch.commands.windows(body.len()).any(|window| window == &body[..]);
            names.extend(is_in_batch.then(|| operation.to_string()));
            !is_in_batch
        });
        if names.is_empty() { short_batch_name(batch.id) } else { names.join(" ") }
    });
    Some(label.clone())
}

/// A batch's origin and number, without its origin's lengthy boot count.
fn short_batch_name(id: BatchId) -> String {
    format!("b{}/{}", id.origin.0, id.number)
}

fn describe_rejection(rejection: Refused) -> &'static str {
    match rejection {
        Refused::Busy => "busy",
        Refused::Expired => "timed out",
        Refused::Unknown => "timed out, outcome unknown",
        Refused::NoSession => "session expired",
        Refused::Stopping => "not running",
        Refused::NeedsQuery => "needs a query",
        Refused::TooLarge => "too large",
    }
}
