//! The table of a node's running groups, in which frontends look up handles.

use crate::groups::group_view::GroupView;
use crate::groups::machine_service::MachineService;
use crate::handle::{AnyHandle, Handle};
#[cfg(feature = "serve")]
use crate::metrics::recorders::RequestRecorder;
use crate::requests::RequestLog;
use bytes::Bytes;
use concur_base::{GroupId, StateMachine};
use concur_directory::NamespaceSettings;
use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;

/// Answers another namespace's request to a group, within a timeout.
pub type GroupCallHandler = fn(Arc<GroupEntry>, Bytes, Duration) -> Pin<Box<dyn Future<Output = Option<Bytes>> + Send>>;

/// A node's running groups, by namespace. Clones share the table, which changes as groups start and stop.
///
/// The directory, and a namespace that is still being created, are *hidden*: no lookup finds them.
#[derive(Debug, Clone, Default)]
pub struct Groups {
    entries: Arc<RwLock<BTreeMap<String, Arc<GroupEntry>>>>,
    changes: watch::Sender<()>,
    pub(crate) call_handler: Arc<OnceLock<GroupCallHandler>>,
    pub(crate) import_handler: Arc<OnceLock<GroupCallHandler>>,
}

impl Groups {
    /// The group of a namespace, if it runs on this node.
    pub fn get(&self, namespace: &str) -> Option<Arc<GroupEntry>> {
        self.get_including_hidden(namespace).filter(|entry| !entry.is_hidden.load(Relaxed))
    }

    /// All running groups, sorted by namespace.
    pub fn all(&self) -> Vec<Arc<GroupEntry>> {
        let entries = self.entries.read().unwrap_or_else(PoisonError::into_inner);
        entries.values().filter(|entry| !entry.is_hidden.load(Relaxed)).cloned().collect()
    }

    /// Returns a receiver that is notified when a group appears, disappears or changes its [settings](GroupEntry::settings).
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Adds a group. Only the node does this, except in tests of a frontend.
    pub fn insert(&self, entry: Arc<GroupEntry>) {
        self.entries.write().unwrap_or_else(PoisonError::into_inner).insert(entry.name.clone(), entry);
        self.changes.send_replace(());
    }

    /// All running groups, followed by the directory.
    pub(crate) fn all_with_directory(&self) -> Vec<Arc<GroupEntry>> {
        self.all().into_iter().chain(self.get_including_hidden(concur_directory::DIRECTORY_NAME)).collect()
    }

    pub(crate) fn get_including_hidden(&self, namespace: &str) -> Option<Arc<GroupEntry>> {
        self.entries.read().unwrap_or_else(PoisonError::into_inner).get(namespace).cloned()
    }

    pub(crate) fn remove(&self, namespace: &str) {
        self.entries.write().unwrap_or_else(PoisonError::into_inner).remove(namespace);
        self.changes.send_replace(());
    }

    pub(crate) fn reveal(&self, entry: &GroupEntry) {
        if entry.is_hidden.swap(false, Relaxed) {
            self.changes.send_replace(());
        }
    }

    pub(crate) fn configure(&self, entry: &GroupEntry, settings: NamespaceSettings) {
        entry.has_local_reads.store(settings.local_reads().is_some(), Relaxed);
        *entry.settings.write().unwrap_or_else(PoisonError::into_inner) = settings;
        self.changes.send_replace(());
    }
}

/// One run of a group on this node. After the group stops, its handles reject requests, even if it is started again.
pub struct GroupEntry {
    /// The group's id. A namespace that is removed and created again gets another.
    pub id: GroupId,
    /// The group's namespace.
    pub name: String,
    handle: Box<dyn AnyHandle>,
    service: Option<Box<dyn Any + Send + Sync>>,
    settings: RwLock<NamespaceSettings>,
    ports: RwLock<BTreeMap<u16, Result<(), String>>>,
    views: Option<watch::Receiver<GroupView>>,
    sleeps_with_quorum: Arc<AtomicBool>,
    is_hidden: AtomicBool,
    is_planned: AtomicBool,
    /// Follows `settings`, so that a read takes no lock.
    has_local_reads: AtomicBool,
    pub(crate) request_log: Arc<RequestLog>,
}

impl GroupEntry {
    /// Creates an entry. `service` is the [`Attachment::service`](crate::Attachment::service) of the group's kind.
    pub fn new<M: StateMachine>(id: GroupId, name: String, handle: Handle<M>, service: Option<Box<dyn Any + Send + Sync>>) -> Self {
        let (settings, ports, is_hidden, is_planned) = Default::default();
        Self {
            id,
            name,
            handle: Box::new(handle),
            service,
            settings,
            ports,
            views: None,
            sleeps_with_quorum: Arc::default(),
            is_hidden,
            is_planned,
            has_local_reads: AtomicBool::new(false),
            request_log: Arc::default(),
        }
    }

    /// The recorder in which frontends count the requests that they serve.
    #[cfg(feature = "serve")]
    pub fn requests(&self) -> &RequestRecorder {
        &self.request_log.recorder
    }

    /// The destinations of the requests that frontends serve.
    pub fn request_log(&self) -> &Arc<RequestLog> {
        &self.request_log
    }

    /// The group's latest view, in a channel that closes when the group stops. Only an entry that a test has created has none.
    pub fn views(&self) -> Option<watch::Receiver<GroupView>> {
        self.views.clone()
    }

    /// Whether the group sleeps, and this member serves clients and hears a quorum. It is then current, and a check would only wake it.
    pub fn sleeps_with_quorum(&self) -> bool {
        let is_running = self.views.as_ref().is_some_and(|views| views.has_changed().is_ok());
        is_running && self.sleeps_with_quorum.load(Relaxed)
    }

    pub(crate) fn with_views(self, views: watch::Receiver<GroupView>, sleeps_with_quorum: Arc<AtomicBool>) -> Self {
        Self { views: Some(views), sleeps_with_quorum, ..self }
    }

    pub(crate) fn with_settings(self, settings: NamespaceSettings, is_hidden: bool) -> Self {
        let has_local_reads = AtomicBool::new(settings.local_reads().is_some());
        Self { settings: RwLock::new(settings), is_hidden: AtomicBool::new(is_hidden), has_local_reads, ..self }
    }

    /// Whether the settings ask for local reads. It only guides clients to a member: the replica follows its epoch's configuration.
    pub fn has_local_reads(&self) -> bool {
        self.has_local_reads.load(Relaxed)
    }

    /// The namespace's own settings, from the directory or from the node's configuration.
    pub fn settings(&self) -> NamespaceSettings {
        self.settings.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn open_setting(&self) -> Option<bool> {
        self.settings.read().unwrap_or_else(PoisonError::into_inner).open
    }

    /// The ports from the settings that a frontend serves, each with the result of binding it.
    pub fn ports(&self) -> BTreeMap<u16, Result<(), String>> {
        self.ports.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records a frontend's latest attempt to bind a port from the settings.
    pub fn record_port(&self, port: u16, result: Result<(), String>) {
        self.ports.write().unwrap_or_else(PoisonError::into_inner).insert(port, result);
    }

    /// Records that a frontend has closed a port.
    pub fn forget_port(&self, port: u16) {
        self.ports.write().unwrap_or_else(PoisonError::into_inner).remove(&port);
    }

    /// Whether the planner chooses the members. Frontends then reject requests that add, remove or replace one.
    pub fn is_planned(&self) -> bool {
        self.is_planned.load(Relaxed)
    }

    pub(crate) fn set_planned(&self, is_planned: bool) {
        self.is_planned.store(is_planned, Relaxed);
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

    /// The service of an application's machine.
    pub fn machine_service(&self) -> Option<&dyn MachineService> {
        self.service::<Box<dyn MachineService>>().map(Box::as_ref)
    }
}

impl fmt::Debug for GroupEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupEntry").field("id", &self.id).field("name", &self.name).finish_non_exhaustive()
    }
}
