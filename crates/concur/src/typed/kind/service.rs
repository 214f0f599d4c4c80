//! `TypedService` lets a frontend authorise a typed machine's requests, and delay the queries of subscribers and deliverers.

use bytes::Bytes;
use concur_node::{JsonCodec, LocalReplica, MachineService};
use concur_typed::{CALLER_BYTES_MAX, CALLER_LEVEL, CollectionQuery, Cursor, Machine, Typed};
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The longest delay of a query. A client takes a longer silence for a failure.
const WAIT_TIME_MAX: Duration = Duration::from_secs(1);

/// The state that a group publishes for its service.
#[derive(PartialEq)]
pub(super) struct PublishedState {
    event_ends: BTreeMap<&'static str, Cursor>,
    has_due_effects: BTreeMap<&'static str, bool>,
    is_healthy: bool,
    feature_level: u32,
}

impl PublishedState {
    pub(super) fn of<M: Machine>(local: &LocalReplica<Typed<M>>) -> Self {
        let overview = local.replica().machine().overview();
        Self {
            event_ends: overview.event_ends.clone(),
            has_due_effects: overview.has_due_effects.clone(),
            is_healthy: local.is_serving_voter(),
            feature_level: local.replica().settings().configuration.level,
        }
    }

    fn lacks_news_for(&self, query: &CollectionQuery) -> bool {
        match query {
            CollectionQuery::Events(name, cursor) => cursor.is_some() && self.event_ends.get(&name[..]) == cursor.as_ref(),
            CollectionQuery::HasDueEffects(name) => self.has_due_effects.get(&name[..]) == Some(&false),
        }
    }
}

pub(super) struct TypedService<M> {
    user_store: Result<Option<String>, String>,
    state: watch::Receiver<PublishedState>,
    json_codec: Option<Arc<dyn JsonCodec>>,
    machine: PhantomData<fn() -> M>,
}

impl<M: Machine> TypedService<M> {
    pub(super) fn new(namespace: &str, state: watch::Receiver<PublishedState>, json_codec: Option<Arc<dyn JsonCodec>>) -> Self {
        let user_store = std::panic::catch_unwind(|| M::user_store(namespace)).map_err(|_| "`Machine::user_store` has panicked".into());
        Self { user_store, state, json_codec, machine: PhantomData }
    }
}

impl<M: Machine> MachineService for TypedService<M> {
    fn user_store(&self) -> Result<Option<&str>, String> {
        self.user_store.as_ref().map(Option::as_deref).map_err(String::clone)
    }

    fn is_reserved(&self, command: &[u8]) -> bool {
        concur_typed::is_reserved(command)
    }

    fn command_permissions(&self, command: &[u8]) -> Result<Vec<String>, String> {
        concur_typed::command_permissions::<M>(command).map_err(|rejection| rejection.to_string())
    }

    fn query_permission(&self, query: &[u8]) -> Result<String, String> {
        concur_typed::query_permission::<M>(query).map_err(|rejection| rejection.to_string())
    }

    fn with_caller(&self, caller: &str, command: &[u8]) -> Result<Bytes, String> {
        if self.state.borrow().feature_level < CALLER_LEVEL {
            return Err(format!("a machine with users needs feature level {CALLER_LEVEL}: upgrade and start all its members"));
        }
        concur_typed::with_caller(caller, command).ok_or_else(|| format!("a caller's name may have at most {CALLER_BYTES_MAX} bytes"))
    }

    fn await_news(&self, query: &[u8], timeout: Duration) -> Option<Pin<Box<dyn Future<Output = bool> + Send>>> {
        let (query, mut state) = (CollectionQuery::parse(query)?, self.state.clone());
        Some(Box::pin(async move {
            let news = state.wait_for(|state| !state.lacks_news_for(&query));
            let is_idle = tokio::time::timeout(timeout.min(WAIT_TIME_MAX), news).await.is_err();
            is_idle && state.borrow().is_healthy
        }))
    }

    fn json_codec(&self) -> Option<Arc<dyn JsonCodec>> {
        self.json_codec.clone()
    }
}
