//! A typed machine as a kind of group.

mod announcer;
mod health;
mod json;
mod service;

use announcer::{VersionAnnouncer, lacks_first_version};
use bytes::Bytes;
use concur_node::handle::{Answer, GroupStatus, Handle};
use concur_node::{Attachment, GroupContext, GroupOptions, GroupTasks, JsonCodec, Kind, LocalReplica, MachineService};
use concur_typed::{Announcement, JsonRoutes, Machine, Rejection, Typed};
use health::MachineHealth;
use json::TypedJsonCodec;
use service::{PublishedState, TypedService};
use std::marker::PhantomData;
use std::sync::{Arc, LazyLock};
use std::time::Instant;
use tokio::sync::watch;

pub(crate) struct TypedKind<M> {
    json_codec: Option<Arc<dyn JsonCodec>>,
    machine: PhantomData<fn() -> M>,
}

impl<M: Machine> TypedKind<M> {
    pub(crate) fn new(json_routes: Option<JsonRoutes<M>>) -> Self {
        let json_codec = json_routes.map(|routes| Arc::new(TypedJsonCodec(routes)) as Arc<dyn JsonCodec>);
        Self { json_codec, machine: PhantomData }
    }
}

impl<M: Machine> Kind for TypedKind<M> {
    type Machine = Typed<M>;

    fn create_machine(&self, _: &GroupOptions) -> Typed<M> {
        static STARTED_AT: LazyLock<Instant> = LazyLock::new(Instant::now);
        Typed::default().with_stopwatch(|| STARTED_AT.elapsed())
    }

    fn machine_version(&self) -> Option<u32> {
        Some(M::VERSION)
    }

    fn attach(&self, context: &GroupContext, _: &Handle<Typed<M>>, local: &mut LocalReplica<Typed<M>>) -> Option<Attachment<Typed<M>>> {
        let (published, state) = watch::channel(PublishedState::of(local));
        let service: Box<dyn MachineService> = Box::new(TypedService::<M>::new(local.name(), state, self.json_codec.clone()));
        let announcer = VersionAnnouncer::new(context.config.election_timeout);
        let tasks = TypedTasks { announcer, health: MachineHealth::default(), published };
        Some(Attachment { tasks: Box::new(tasks), service: Box::new(service) })
    }
}

struct TypedTasks {
    announcer: VersionAnnouncer,
    health: MachineHealth,
    published: watch::Sender<PublishedState>,
}

impl<M: Machine> GroupTasks<Typed<M>> for TypedTasks {
    fn tick(&mut self, local: &mut LocalReplica<Typed<M>>, _: u64) {
        self.announcer.tick(local);
        self.health.log_new_faults(local.name(), &local.replica().machine().callback_report(), local.now());
    }

    fn handle_responses(&mut self, responses: &mut Vec<(u64, Answer)>, local: &mut LocalReplica<Typed<M>>) {
        self.announcer.handle_responses(responses, local);
    }

    fn holds_commands(&mut self, local: &LocalReplica<Typed<M>>) -> bool {
        self.announcer.has_held_command = lacks_first_version(local);
        self.announcer.has_held_command
    }

    /// A client's announcement could stop every member.
    fn reject_oversized(&self, command: &Bytes, _: &Typed<M>) -> Option<Bytes> {
        Announcement::matches(command).then(|| Rejection::Malformed.into())
    }

    fn rewrite_command(&self, command: &Bytes, machine: &Typed<M>) -> Option<Bytes> {
        machine.proposal_for(command)
    }

    fn fill_status(&self, machine: &Typed<M>, status: &mut GroupStatus) {
        self.health.fill_status(machine, status);
    }

    /// A malformed query conflicts with everything.
    fn barrier_query(&self) -> Option<Bytes> {
        Some(Bytes::new())
    }

    fn needs_space(&self, _: &Bytes) -> bool {
        true
    }

    fn poll(&mut self, _: &mut std::task::Context<'_>, _: &mut LocalReplica<Typed<M>>) -> bool {
        false
    }

    fn needs_ticks(&self, _: &LocalReplica<Typed<M>>) -> bool {
        false
    }

    fn has_pending_work(&self) -> bool {
        false
    }

    fn after_step(&mut self, local: &mut LocalReplica<Typed<M>>) {
        self.published.send_if_modified(|state| std::mem::replace(state, PublishedState::of(local)) != *state);
    }

    fn set_disk_full(&self, _: bool) {}

    fn close(&mut self) {}
}
