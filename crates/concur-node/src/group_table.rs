//! The table of a node's running groups, in which frontends look up handles.

use crate::handle::{AnyHandle, Handle};
use concur_core::{GroupId, StateMachine};
use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

/// A node's running groups, by namespace. Clones share the table, which changes as groups start and stop.
#[derive(Debug, Clone, Default)]
pub struct Groups(Arc<RwLock<BTreeMap<String, Arc<GroupEntry>>>>);

impl Groups {
    /// The group of a namespace, if it runs on this node.
    pub fn get(&self, namespace: &str) -> Option<Arc<GroupEntry>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(namespace).cloned()
    }

    /// All running groups, sorted by namespace.
    pub fn all(&self) -> Vec<Arc<GroupEntry>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Adds a group. Only the node does this, except in tests of a frontend.
    pub fn insert(&self, entry: Arc<GroupEntry>) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(entry.name.clone(), entry);
    }

    pub(crate) fn remove(&self, namespace: &str) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).remove(namespace);
    }
}

/// One run of a group on this node. After the group stops, its handles reject requests, even if it is started again.
pub struct GroupEntry {
    /// The group's id.
    pub id: GroupId,
    /// The group's namespace.
    pub name: String,
    handle: Box<dyn AnyHandle>,
    service: Option<Box<dyn Any + Send + Sync>>,
}

impl GroupEntry {
    /// Creates an entry. `service` is the [`Attachment::service`](crate::Attachment::service) of the group's kind.
    pub fn new<M: StateMachine>(id: GroupId, name: String, handle: Handle<M>, service: Option<Box<dyn Any + Send + Sync>>) -> Self {
        Self { id, name, handle: Box::new(handle), service }
    }

    /// The group's handle, if its state machine is an `M`.
    pub fn handle<M: StateMachine>(&self) -> Option<Handle<M>> {
        (self.handle.as_ref() as &dyn Any).downcast_ref().cloned()
    }

    /// The group's handle, for requests that do not depend on the state machine's type.
    pub fn any_handle(&self) -> &dyn AnyHandle {
        self.handle.as_ref()
    }

    /// The interface that the group's kind offers to frontends, if it is an `S`.
    pub fn service<S: Any>(&self) -> Option<&S> {
        self.service.as_ref()?.downcast_ref()
    }
}

impl fmt::Debug for GroupEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupEntry").field("id", &self.id).field("name", &self.name).finish_non_exhaustive()
    }
}
