//! In-process members. Each runs on its own thread with its own runtime.

pub(crate) mod changes;
pub(crate) mod error;
pub(crate) mod group_observer;
pub(crate) mod member_lookup;
pub(crate) mod partial_readiness;
mod route_users;
pub(crate) mod store;

use crate::cluster::group_observer::GroupObserver;
use crate::cluster::partial_readiness::QuorumLost;
use crate::{Registry, RunError, System};
use concur_base::{Level, MemberState, StateMachine};
use concur_kv::Kv;
use concur_node::handle::Handle;
#[cfg(feature = "serve")]
use concur_node::start::StopSignal;
use concur_node::{DirectoryHandle, GroupEntry, GroupView, InProcessTransport, NodeError};
use concur_server::{NodeHandles, Owner};
#[cfg(feature = "serve")]
use concur_tls::{EndpointInternals, InProcessEndpoint};
use std::collections::BTreeMap;
use std::fs::Permissions;
#[cfg(feature = "serve")]
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::{oneshot, watch};

/// How long [`Cluster::ready`] waits while members are stopped, because the others may be unable to elect a leader.
const PARTIAL_READY_TIMEOUT: Duration = Duration::from_secs(60);

/// A system whose members all run in this process; see [`System::concur`]. Dropping it stops every member.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut cluster = concur::System::in_regions(["ireland", "tokyo", "virginia"]).concur().await?;
/// cluster.store_at("tokyo")?.put("hello", "world").await?;
///
/// // The other two members are a majority.
/// cluster.stop_member("tokyo").await?;
/// cluster.ready().await?;
/// assert_eq!(cluster.store_at("ireland")?.get("hello").await?.ok_or("no such key")?.value, "world");
///
/// cluster.restart_member("tokyo").await?;
/// cluster.stop().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Cluster {
    pub(crate) members: Vec<RunningMember>,
    /// The system, with the bound addresses and the data directory.
    pub(crate) system: System,
    pub(crate) registry: Registry,
    pub(crate) network: InProcessTransport,
    /// The present peer address of each member that has left a recorded one, by that address.
    #[cfg(feature = "serve")]
    pub(crate) moved_addresses: BTreeMap<String, String>,
    /// Removed after the members have stopped.
    pub(crate) _temp_dir: Option<TempDir>,
}

/// A member that runs in this process: one of a [`Cluster`], or one that `System::member` has started. Dropping it stops the member.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = concur::System::in_regions(["ireland", "tokyo", "virginia"]).concur().await?;
/// let member = cluster.member_at("tokyo")?;
///
/// let mut views = member.observe("default").ok_or("not a member")?;
/// while let Some(view) = views.next().await {
///     if let Some(leader) = view.leader {
///         println!("{leader} leads");
///         break;
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct RunningMember {
    name: String,
    /// Changes when the member assembles its node again, as after it has set its data aside.
    node: watch::Receiver<NodeHandles>,
    #[cfg(feature = "serve")]
    client_addresses: Vec<SocketAddr>,
    #[cfg(feature = "serve")]
    endpoint: InProcessEndpoint,
    /// The default read level of each namespace.
    pub(crate) default_read_levels: BTreeMap<String, Level>,
    /// The namespaces that the system declares, if the member is a node of a list.
    listed_namespaces: Option<Vec<String>>,
    /// Whether it was started to join a running cluster.
    joins: bool,
    stop: watch::Sender<bool>,
    stop_reason: watch::Receiver<Option<StopReason>>,
    thread: Option<JoinHandle<Result<(), RunError>>>,
}

/// How a member without data gets into its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "serve"), allow(dead_code))]
pub(crate) enum ClusterEntry {
    /// Its system describes all members, and their namespaces.
    Founding,
    /// It learns its namespaces from the members of a running cluster.
    Join,
    /// It finds its cluster among a list of nodes.
    NodeList,
}

/// Why a member has stopped; see [`RunningMember::stopped`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopReason {
    /// The program stopped or dropped it.
    Requested,
    /// It was removed from the cluster.
    Removed,
    /// It failed or panicked, with this message. [`RunningMember::stop`] returns the error.
    Failed(String),
}

impl std::fmt::Display for StopReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Requested => "the program stopped the member",
            Self::Removed => "the member was removed from the cluster",
            Self::Failed(message) => message,
        })
    }
}

impl Cluster {
    /// Returns the members, in replica ID order.
    pub fn members(&self) -> &[RunningMember] {
        &self.members
    }

    /// Returns the member with this name. Prefer [`member_at`](Self::member_at), which also takes a region, and explains a failure.
    pub fn node(&self, name: &str) -> Option<&RunningMember> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Waits until every member knows the leader of each of its namespaces, or is in contact with a quorum in leaderless ones. It leaves
    /// out the members that [`stop_member`](Self::stop_member) has stopped.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Io`] if a member has stopped in another way, or if those that run are not a quorum, or are not ready within
    /// a minute while others are stopped.
    pub async fn ready(&self) -> Result<(), RunError> {
        let (stopped, started): (Vec<_>, Vec<_>) = self.members.iter().partition(|member| member.thread.is_none());
        let all_ready = async {
            for member in &started {
                member.ready().await?;
            }
            Ok(())
        };
        if stopped.is_empty() {
            return all_ready.await;
        }

        let names: Vec<&str> = stopped.iter().map(|member| member.name()).collect();
        let not_ready = |what: String| {
            let source = std::io::Error::other(format!("these members are stopped: {}; call `restart_member`", names.join(", ")));
            RunError::Io { what, source }
        };
        let others_ready = async {
            for member in &started {
                let leaders = member.wait_for_running_leaders(&names).await;
                leaders.map_err(|QuorumLost(namespace)| not_ready(format!("the namespace {namespace} has no quorum")))?;
            }
            all_ready.await
        };

        if !started.is_empty()
            && let Ok(result) = tokio::time::timeout(PARTIAL_READY_TIMEOUT, others_ready).await
        {
            return result;
        }
        Err(not_ready("the cluster is not ready".into()))
    }

    /// Stops every member.
    ///
    /// # Errors
    ///
    /// Returns the first error from [`RunningMember::stop`].
    pub async fn stop(mut self) -> Result<(), RunError> {
        self.members.iter().for_each(RunningMember::request_stop);
        let mut result = Ok(());
        for member in std::mem::take(&mut self.members) {
            result = result.and(member.stop().await);
        }
        result
    }
}

impl RunningMember {
    /// Signals the member to stop, like [`RunningMember::stop`], but does not wait.
    pub fn request_stop(&self) {
        let _ = self.stop.send(true);
    }

    /// Waits until the member has stopped and released its data directory. The future does not borrow the member.
    pub fn stopped(&self) -> impl Future<Output = StopReason> + use<> {
        let mut receiver = self.stop_reason.clone();
        async move {
            let reason = receiver.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
            reason.unwrap_or_else(|| StopReason::Failed("the member's thread panicked".into()))
        }
    }

    /// Returns a handle to a namespace, if this member has it and it runs an `N`.
    pub fn machine_handle<N: StateMachine>(&self, namespace: &str) -> Option<Handle<N>> {
        self.group(namespace)?.handle()
    }

    /// Observes this member's role, leader and members in a namespace. Returns `None` only if the member knows that it does not host the
    /// namespace. At a first start it may not know that yet, and the [observer](GroupObserver) reports the namespace once it runs here.
    pub fn observe(&self, namespace: &str) -> Option<GroupObserver> {
        let may_host = self.group(namespace).is_some() || self.awaits_namespace(namespace);
        may_host.then(|| GroupObserver::new(self.node.clone(), namespace))
    }

    /// Returns the endpoint for `concur_client::Options::in_process`. It serves the same API as a client address, with the same
    /// permissions and limits.
    #[cfg(feature = "serve")]
    pub fn endpoint(&self) -> InProcessEndpoint {
        self.endpoint.clone()
    }
}

impl RunningMember {
    /// Returns the member's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a handle to a key-value namespace, if this member has it. For another machine, use [`machine_handle`](Self::machine_handle).
    pub fn handle(&self, namespace: &str) -> Option<Handle<Kv>> {
        self.machine_handle(namespace)
    }

    /// Waits until the member knows the leader of each of its namespaces, or is in contact with a quorum in leaderless ones.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Io`] with the [reason](Self::stopped) if the member has stopped, even if it was ready before.
    pub async fn ready(&self) -> Result<(), RunError> {
        let mut node = self.node.clone();
        loop {
            let mut readiness = node.borrow_and_update().readiness.clone();
            let was_ready = readiness.wait_for(|ready| *ready).await.is_ok();
            if was_ready && readiness.has_changed().is_ok() {
                return Ok(());
            }
            if node.changed().await.is_err() {
                break;
            }
        }

        let reason = self.stopped().await.to_string();
        Err(RunError::Io { what: format!("{} has stopped", self.name), source: std::io::Error::other(reason) })
    }

    /// Returns the addresses of the client listeners.
    #[cfg(feature = "serve")]
    pub fn client_addresses(&self) -> &[SocketAddr] {
        &self.client_addresses
    }

    /// Stops the member gracefully: it transfers leadership, responds to pending requests and makes its state durable.
    ///
    /// # Errors
    ///
    /// Returns the error that the node failed with, or [`RunError::Io`] if its thread panicked.
    pub async fn stop(mut self) -> Result<(), RunError> {
        self.stop_in_place().await
    }
}

#[cfg(feature = "serve")]
impl AsRef<InProcessEndpoint> for RunningMember {
    fn as_ref(&self) -> &InProcessEndpoint {
        &self.endpoint
    }
}

impl RunningMember {
    /// Calls `run` on a new thread, and waits until it has opened a node. The member takes over the in-process clients of `previous`.
    #[cfg_attr(not(feature = "serve"), expect(unused_variables))]
    pub(crate) async fn spawn(
        system: System,
        name: String,
        entry: ClusterEntry,
        previous: Option<&Self>,
        run: impl FnOnce(&System, &str, &mut Owner) -> Result<(), RunError> + Send + 'static,
    ) -> Result<Self, RunError> {
        // A caller that drops this future drops `stop`, which ends the wait for the cluster.
        let (stop, stop_receiver) = watch::channel(false);
        let (reason_sender, stop_reason) = watch::channel(None);
        let (node_sender, node) = oneshot::channel();
        let (default_read_levels, node_name) = (system.read_levels(), name.clone());
        let listed_namespaces = (entry == ClusterEntry::NodeList).then(|| system.groups().map(|group| group.name).collect());
        #[cfg(feature = "serve")]
        let endpoint = previous.map_or_else(|| InProcessEndpoint::with_queue().0, Self::endpoint);
        #[cfg(feature = "serve")]
        let node_endpoint = endpoint.clone();
        #[cfg(feature = "serve")]
        let security = system.security.clone();

        let run_member = move || {
            let mut owner = Owner {
                #[cfg(feature = "serve")]
                stop: StopSignal::new(Box::pin(concur_server::wait_for_stop(stop_receiver.clone()))),
                #[cfg(not(feature = "serve"))]
                stop: stop_receiver.clone(),
                #[cfg(feature = "serve")]
                endpoint: Some(node_endpoint),
                on_open: Box::new(node_publisher(node_sender)),
                on_first_ready: Default::default(),
            };
            let result = catch_panic(&node_name, || run(&system, &node_name, &mut owner));
            drop(owner);
            reason_sender.send_replace(Some(match &result {
                Ok(()) if *stop_receiver.borrow() => StopReason::Requested,
                Ok(()) => StopReason::Removed,
                Err(error) => StopReason::Failed(error.message()),
            }));
            result
        };
        let thread = std::thread::Builder::new().name(format!("concur-{name}")).spawn(run_member);
        let thread = thread.map_err(|source| RunError::Io { what: "cannot start a thread".into(), source })?;

        let Ok(node) = node.await else {
            join_thread(thread).await?;
            return Err(RunError::Node { name, error: NodeError::Join { why: StopReason::Removed.to_string().into() } });
        };
        #[cfg(feature = "serve")]
        let client_addresses = node.borrow().client_addresses.clone();
        #[cfg(feature = "serve")]
        endpoint.set_member(Arc::new(crate::start::referral_policy::ReferralPolicy::new(&name, &security, node.clone())));
        Ok(Self {
            name,
            node,
            #[cfg(feature = "serve")]
            client_addresses,
            #[cfg(feature = "serve")]
            endpoint,
            default_read_levels,
            listed_namespaces,
            joins: entry == ClusterEntry::Join,
            stop,
            stop_reason,
            thread: Some(thread),
        })
    }

    pub(crate) async fn stop_in_place(&mut self) -> Result<(), RunError> {
        self.request_stop();
        if let Some(thread) = self.thread.take() {
            return join_thread(thread).await;
        }
        // An earlier call may have been cancelled.
        self.stopped().await;
        Ok(())
    }

    /// Whether the member has neither stopped nor been asked to.
    pub(crate) fn is_running(&self) -> bool {
        !*self.stop.borrow() && self.stop_reason.borrow().is_none()
    }

    pub(crate) fn group(&self, namespace: &str) -> Option<Arc<GroupEntry>> {
        self.node.borrow().groups.get(namespace)
    }

    /// Whether a namespace that does not run here may be about to.
    fn awaits_namespace(&self, namespace: &str) -> bool {
        let node = self.node.borrow();
        let directory = node.directory.local_copy();
        if let Some((_, entry)) = directory.as_ref().and_then(|directory| directory.namespace(namespace)) {
            return entry.configuration.member_by_name(&self.name).is_some();
        }

        let is_catching_up = !*node.readiness.borrow();
        match &self.listed_namespaces {
            // The namespaces of a node list are created after the start, and its directory may be too.
            Some(names) => is_catching_up || directory.is_none() || names.iter().any(|name| name == namespace),
            None => is_catching_up && (directory.is_some() || self.joins),
        }
    }

    pub(crate) fn groups(&self) -> Vec<Arc<GroupEntry>> {
        self.node.borrow().groups.all()
    }

    /// The epoch of this member's copy of a namespace.
    pub(crate) fn epoch(&self, namespace: &str) -> Option<u64> {
        self.view(namespace).map(|view| view.configuration.epoch.0)
    }

    pub(crate) fn votes_in(&self, namespace: &str) -> bool {
        self.view(namespace).is_some_and(|view| view.state == MemberState::Voter)
    }

    pub(crate) fn view(&self, namespace: &str) -> Option<GroupView> {
        let views = self.group(namespace)?.views()?;
        Some(views.borrow().clone())
    }

    pub(crate) fn directory_handle(&self) -> DirectoryHandle {
        self.node.borrow().directory.clone()
    }

    /// The default read level in a namespace's settings, which overrides the system's.
    pub(crate) fn own_read_level(&self, namespace: &str) -> Option<Level> {
        self.group(namespace)?.settings().reads?.parse().ok()
    }

    pub(crate) fn tree_handle(&self, namespace: &str) -> Option<concur_tree_service::TreeHandle> {
        self.group(namespace)?.service().cloned()
    }
}

impl Drop for RunningMember {
    fn drop(&mut self) {
        self.request_stop();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Signal all members first, so that they stop in parallel.
        self.members.iter().for_each(RunningMember::request_stop);
    }
}

/// Returns a function that publishes nodes in a channel. Its first call sends that channel to `first`.
fn node_publisher(first: oneshot::Sender<watch::Receiver<NodeHandles>>) -> impl FnMut(NodeHandles) {
    let (mut first, mut channel) = (Some(first), None);
    move |node| {
        let channel = channel.get_or_insert_with(|| watch::Sender::new(node.clone()));
        channel.send_replace(node);
        if let Some(first) = first.take() {
            let _ = first.send(channel.subscribe());
        }
    }
}

fn catch_panic(name: &str, run: impl FnOnce() -> Result<(), RunError>) -> Result<(), RunError> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|payload| {
        let message = payload.downcast_ref::<String>().map(String::as_str).or_else(|| payload.downcast_ref::<&str>().copied());
        Err(RunError::Io { what: format!("{name} panicked"), source: std::io::Error::other(message.unwrap_or("no message")) })
    })
}

/// Joins a thread without blocking the caller's runtime.
async fn join_thread(thread: JoinHandle<Result<(), RunError>>) -> Result<(), RunError> {
    let (sender, join_result) = oneshot::channel();
    std::thread::spawn(move || sender.send(thread.join()));
    match join_result.await {
        Ok(Ok(result)) => result,
        _ => Err(RunError::Io { what: "a node's thread panicked".into(), source: std::io::ErrorKind::Other.into() }),
    }
}

/// Creates a temporary directory that only its owner can access.
pub(crate) fn create_temp_dir() -> Result<TempDir, RunError> {
    let result = tempfile::Builder::new().prefix("concur-").permissions(Permissions::from_mode(0o700)).tempdir();
    result.map_err(|source| RunError::Io { what: format!("cannot create a directory in {}", std::env::temp_dir().display()), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temp_dir_is_private() {
        assert_eq!(create_temp_dir().unwrap().path().metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }
}
