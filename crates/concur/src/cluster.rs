//! Members that run in this program, each on a thread with a runtime of its own.

use crate::RunError;
use concur_core::{Freshness, StateMachine};
use concur_server::handle::Handle;
use concur_server::handle::store::StoreHandle;
#[cfg(feature = "serve")]
use concur_server::node::Listeners;
use concur_server::node::{Node, NodeError, NodeOptions, Wires};
use std::collections::BTreeMap;
#[cfg(feature = "serve")]
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use tokio::sync::{oneshot, watch};

/// A whole system that runs in this program. Dropping it stops every member.
#[derive(Debug)]
pub struct Cluster<M> {
    pub(crate) members: Vec<Running<M>>,
    /// Removed after the members have stopped.
    pub(crate) _temporary: Option<Temporary>,
}

/// One member that runs in this program. Dropping it stops it.
#[derive(Debug)]
pub struct Running<M> {
    name: String,
    opened: Opened<M>,
    /// By namespace, the level of reads that name none.
    pub(crate) reads: BTreeMap<String, Freshness>,
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<Result<(), RunError>>>,
}

/// How a node is opened, on its own thread.
pub(crate) type Open<M> = dyn Fn(NodeOptions, Wires) -> Result<Node<M>, NodeError> + Send + Sync;

/// A member, and what it is reached by.
pub(crate) struct Wired {
    pub(crate) name: String,
    pub(crate) wires: Wires,
    #[cfg(feature = "serve")]
    pub(crate) clients: Option<Listeners>,
}

/// What a node's thread says once it is open.
#[derive(Debug)]
struct Opened<M> {
    handles: Vec<(String, Handle<M>)>,
    /// Where watches of the stores among them are asked for.
    stores: Vec<(String, StoreHandle)>,
    #[cfg(feature = "serve")]
    clients: Vec<SocketAddr>,
    ready: watch::Receiver<bool>,
}

/// Opens a node on a thread of its own, and runs it there.
pub(crate) async fn start<M: StateMachine>(
    member: Wired,
    options: NodeOptions,
    reads: BTreeMap<String, Freshness>,
    open: Arc<Open<M>>,
) -> Result<Running<M>, RunError> {
    let name = member.name;
    let (stop, stopped) = watch::channel(false);
    let (told, opened) = oneshot::channel();
    let of = name.clone();
    #[cfg(feature = "serve")]
    let served = reads.clone();
    let run = move || {
        let node_error = |error| RunError::Node { name: of.clone(), error };
        let groups: Vec<String> = options.groups.iter().map(|group| group.name.clone()).collect();
        let node = open(options, member.wires).map_err(node_error)?;
        #[cfg(feature = "serve")]
        let node = match member.clients {
            Some(clients) => node.with_clients(clients).with_reads(served),
            None => node,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|source| RunError::Io { what: "cannot start a runtime".into(), source })?;
        let stores = groups.iter().filter_map(|group| node.store(group).map(|store| (group.clone(), store))).collect();
        let handles = groups.into_iter().filter_map(|group| node.handle(&group).map(|handle| (group, handle))).collect();
        let opened = Opened {
            handles,
            stores,
            #[cfg(feature = "serve")]
            clients: node.client_addresses(),
            ready: node.ready(),
        };
        let _ = told.send(opened);
        runtime.block_on(node.run(stopped)).map_err(node_error)
    };
    let thread = std::thread::Builder::new().name(format!("concur-{name}")).spawn(run);
    let thread = thread.map_err(|source| RunError::Io { what: "cannot start a thread".into(), source })?;
    match opened.await {
        Ok(opened) => Ok(Running { name, opened, reads, stop, thread: Some(thread) }),
        Err(_) => Err(match thread.join() {
            Ok(Err(error)) => error,
            _ => RunError::Io { what: format!("{name} stopped before it was started"), source: std::io::ErrorKind::Other.into() },
        }),
    }
}

impl<M: StateMachine> Cluster<M> {
    /// The members, by number.
    pub fn members(&self) -> &[Running<M>] {
        &self.members
    }

    /// A member.
    pub fn node(&self, name: &str) -> Option<&Running<M>> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Waits until every member knows the leader of each of its namespaces, or a quorum where there are no leaders.
    pub async fn ready(&self) -> Result<(), RunError> {
        for member in &self.members {
            member.ready().await?;
        }
        Ok(())
    }

    /// Stops every member; the first error is returned.
    pub async fn stop(mut self) -> Result<(), RunError> {
        self.members.iter().for_each(Running::leave);
        let mut ended = Ok(());
        for member in std::mem::take(&mut self.members) {
            ended = ended.and(member.stop().await);
        }
        ended
    }
}

impl<M> Running<M> {
    /// Asks it to stop, as [`Running::stop`] does, without waiting for it.
    pub fn leave(&self) {
        let _ = self.stop.send(true);
    }
}

impl<M: StateMachine> Running<M> {
    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// A handle to a namespace, if this member votes in it. `default` always exists.
    pub fn handle(&self, namespace: &str) -> Option<Handle<M>> {
        self.opened.handles.iter().find(|(name, _)| name == namespace).map(|(_, handle)| handle.clone())
    }

    /// Waits until it knows the leader of each of its namespaces, or a quorum where there are no leaders.
    pub async fn ready(&self) -> Result<(), RunError> {
        let waited = self.opened.ready.clone().wait_for(|ready| *ready).await.map(drop);
        waited.map_err(|_| RunError::Io {
            what: format!("{} stopped before it was ready; `Running::stop` returns the error", self.name),
            source: std::io::ErrorKind::Other.into(),
        })
    }

    /// The addresses on which it listens for clients.
    #[cfg(feature = "serve")]
    pub fn client_addresses(&self) -> &[SocketAddr] {
        &self.opened.clients
    }

    /// Stops it: it transfers its leadership, answers its clients and makes its state durable.
    pub async fn stop(mut self) -> Result<(), RunError> {
        self.leave();
        match self.thread.take() {
            Some(thread) => join(thread).await,
            None => Ok(()),
        }
    }
}

impl<M> Running<M> {
    pub(crate) fn store_handle(&self, namespace: &str) -> Option<StoreHandle> {
        self.opened.stores.iter().find(|(name, _)| name == namespace).map(|(_, store)| store.clone())
    }
}

impl<M> Drop for Running<M> {
    fn drop(&mut self) {
        self.leave();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl<M> Drop for Cluster<M> {
    fn drop(&mut self) {
        // Told together, so that none waits for the time that another takes to stop.
        self.members.iter().for_each(Running::leave);
    }
}

/// Waits for a thread without blocking the caller's runtime.
async fn join(thread: JoinHandle<Result<(), RunError>>) -> Result<(), RunError> {
    let (told, ended) = oneshot::channel();
    std::thread::spawn(move || told.send(thread.join()));
    match ended.await {
        Ok(Ok(result)) => result,
        _ => Err(RunError::Io { what: "a node's thread panicked".into(), source: std::io::ErrorKind::Other.into() }),
    }
}

/// A directory that is removed with its contents.
#[derive(Debug)]
pub(crate) struct Temporary(pub(crate) PathBuf);

impl Temporary {
    pub(crate) fn create() -> Result<Self, RunError> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("concur-{}-{number}", std::process::id()));
        create_private(&path).map_err(|source| RunError::Io { what: format!("cannot create {}", path.display()), source })?;
        Ok(Self(path))
    }
}

fn create_private(path: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    std::fs::DirBuilder::new().mode(0o700).create(path)
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
