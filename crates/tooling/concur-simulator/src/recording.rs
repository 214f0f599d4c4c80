//! Records a run of the key-value store as [`Observation`]s.

use crate::cluster::local_group::Requester;
use crate::observation::{Observation, RecordedOutcome};
use crate::schedule::{OperationKind, Schedule};
use crate::store::StoreKind;
use crate::world::World;
use crate::world::client::InflightRequest;
use concur_replica::Request;

/// Runs a schedule and passes every observation to `observe`, in order.
pub fn record(schedule: &Schedule, observe: impl FnMut(Observation)) -> RecordedOutcome {
    record_world(World::new(&StoreKind, schedule, false), observe)
}

pub(crate) fn record_world(mut world: World, mut observe: impl FnMut(Observation)) -> RecordedOutcome {
    world.recorder = Some(Box::default());
    let mut flush = |world: &mut World| {
        world.record_environment();
        world.recorder.iter_mut().flat_map(|recorder| recorder.observations.drain(..)).for_each(&mut observe);
    };
    let mut is_interrupted = true;
    let outcome = world.finish_with(|world| {
        world.start_run()?;
        while world.process_next_event()? {
            flush(world);
        }
        is_interrupted = false;
        Ok(())
    });
    flush(&mut world);
    RecordedOutcome { outcome, is_interrupted }
}

impl World<'_> {
    pub(crate) fn record_client_request(&mut self, node: usize, inflight: &InflightRequest) {
        let (Requester::Client(index), group, Some(_)) = (inflight.requester, inflight.group, &self.recorder) else { return };
        let client = &self.run.groups[group].clients[index];
        let pipelined_entry = client.pipelined_attempts.get(&inflight.attempt).map(|&position| &client.history[position]);
        let pending_entry =
            client.history.last().filter(|_| client.pending_op.as_ref().is_some_and(|pending| pending.attempt == inflight.attempt));
        let Some(entry) = pipelined_entry.or(pending_entry) else { return };
        let key = entry.operation.key;
        let action = match entry.operation.act {
            _ if matches!(inflight.request, Request::OpenSession { .. }) => "open session".to_owned(),
            OperationKind::Put => format!("put k{key}"),
            OperationKind::Swap => format!("compare-and-swap k{key}"),
            OperationKind::PutTwo => format!("put k{key} k{}", key + 1),
            OperationKind::Delete => format!("delete k{key}"),
            OperationKind::Get | OperationKind::Peek => format!("get k{key} ({})", entry.level),
            OperationKind::GetAll => format!("get all ({})", entry.level),
        };
        let command =
            if let Request::Command { body, .. } | Request::CommandAfter { body, .. } = &inflight.request { Some(body) } else { None };
        self.record_request(node, (group, index, inflight.attempt.into()), entry.id, &action, command);
    }
}
