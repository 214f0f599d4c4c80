//! Sends a snapshot to one of its namespace's future voters, and waits until the cluster has restored it.

use super::plan::RestorePlan;
use crate::admin::backup::snapshot::files::io_failure;
use crate::admin::backup::snapshot::transfer;
use crate::admin::connection::{Connection, RequestKind, client};
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::directory::{DirectoryRequest, NamespaceView, NodeState};
use crate::error::texts::Cause;
use concur_directory::keyspace_of_shard;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::{GetRestoreRequest, PlanRestoreResponse, RestoreNamespaceRequest, RestoreTarget};
use std::fs::File;
use std::io::Read;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

const CHUNK_BYTES: usize = 60 << 10;
const BUFFERED_CHUNKS_MAX: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a shard's restore reports no steps, since there may be hundreds.
const SHARD_QUIET_TIME: Duration = Duration::from_secs(5);
/// How long nodes may refuse to report progress, as they do while the primary namespace is being replaced.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The cluster may choose fewer voters than a namespace had, but not fewer than this.
const AWAITED_VOTERS_MAX: usize = 3;

impl Admin {
    pub(super) async fn find_receivers(&self, target: &RestoreTarget) -> Result<PlanRestoreResponse> {
        self.call(false, target.clone(), |mut admin, target| async move { admin.plan_restore(target).await }).await
    }

    /// Returns the namespace's new id. An address does not identify a node, so each confirms over its connection that it is a receiver.
    pub(super) async fn upload(&self, plan: &RestorePlan<'_>, mut target: RestoreTarget, receivers: &[String]) -> Result<u64> {
        let nodes = receivers.iter().filter_map(|name| plan.cluster.node(name)).filter(|node| node.is_reachable);
        let connector = self.connector.preferring(nodes.map(|node| concur_tls::address(&node.client)));
        let (mut search, mut first_failure) = (connector.search(), None);
        let (_, summary) = plan.verify_file()?;
        let must_keep_users = target.keep_users() && !summary.users().is_empty();
        while let Ok(connection) = connector.connect_to_next(&mut search).await {
            match connection.call(RequestKind::Read, client!(AdminClient, connection).plan_restore(target.clone())).await {
                Ok(response) if response.is_receiver && must_keep_users && response.can_keep_users.is_none() => {
                    let cause = format!("{} runs a release that cannot keep the present users", connection.label());
                    first_failure = Some(Error::failed(format!("{cause}; upgrade it, or bring back the saved users with --revive-users")));
                }
                Ok(response) if response.is_receiver => {
                    target.creation.get_or_insert_default().id = response.id;
                    self.connector.note(&format!("{}: sending {} bytes to {}", plan.name, target.size_bytes, connection.label()));
                    return self.send_file(&connection, target, &plan.saved.file).await.map(|()| response.id);
                }
                result => first_failure = first_failure.or(result.err()),
            }
        }
        let failure = first_failure
            .unwrap_or_else(|| Error::unreachable(search.clearest_failure().map_or("add one to --endpoints".into(), ToString::to_string)));
        Err(failure.with_context(&format!("none of {} can receive the snapshot", receivers.join(", "))))
    }

    /// The call has no timeout, because a snapshot may have any size. The connection's pings detect a lost node.
    async fn send_file(&self, connection: &Connection, target: RestoreTarget, path: &Path) -> Result {
        let (sender, messages) = mpsc::channel(BUFFERED_CHUNKS_MAX);
        let read = async move {
            let (file, mut progress) = (File::open(path)?, transfer::Progress::start(&self.connector));
            let mut message = RestoreNamespaceRequest { target: Some(target), ..Default::default() };
            while sender.send(message).await.is_ok() {
                let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                match (&file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)? {
                    0 => break,
                    count => progress.add(count),
                }
                message = RestoreNamespaceRequest { target: None, chunk: chunk.into() };
            }
            std::io::Result::Ok(())
        };
        let mut client = client!(AdminClient, connection);
        let result = tokio::select! {
            Err(error) = read => return Err(io_failure("read", path, &error)),
            result = client.restore_namespace(ReceiverStream::new(messages)) => result,
        };
        match result {
            Ok(_) => Ok(()),
            Err(status) => Err(connection.diagnose_operation(RequestKind::Write, &status).await),
        }
    }

    /// Waits until the namespace serves, and its reachable voters have joined.
    pub(super) async fn await_restore(&self, plan: &RestorePlan<'_>, id: u64, wait_time: Option<Duration>) -> Result<NamespaceView> {
        let name = plan.name;
        let (started_at, mut reported_at, mut last_message) = (Instant::now(), Instant::now(), String::new());
        loop {
            let result = self.restore_progress(plan, id).await.inspect(|_| reported_at = Instant::now());
            let cause = result.as_ref().err().map_or(Cause::Other, Error::error_cause);
            let message = match result {
                Ok(ControlFlow::Break(namespace)) => return Ok(namespace),
                Ok(ControlFlow::Continue(message)) => message,
                Err(error) if error.is_not_found() => return Err(error.not_found_as_failure()),
                Err(error) if error.is_transient() || reported_at.elapsed() < REFUSAL_TIMEOUT => error.to_string(),
                Err(error) => return Err(error.with_context("the restore continues, but its progress cannot be read")),
            };
            if wait_time.is_some_and(|wait_time| started_at.elapsed() >= wait_time) {
                let withdrawal = format!("until its data is installed, `concur namespace cancel {name}` withdraws it");
                return Err(
                    Error::unreachable(format!("--wait-time has passed: {message}. The restore continues; {withdrawal}")).with_cause(cause)
                );
            }
            if message != last_message && (keyspace_of_shard(name).is_none() || started_at.elapsed() >= SHARD_QUIET_TIME) {
                self.connector.note(&format!("{name}: {message}"));
                last_message = message;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn restore_progress(&self, plan: &RestorePlan<'_>, id: u64) -> Result<ControlFlow<NamespaceView, String>> {
        let progress =
            self.call(false, GetRestoreRequest { id }, |mut admin, request| async move { admin.get_restore(request).await }).await?;
        if !progress.done {
            return Ok(ControlFlow::Continue(progress.waiting));
        }
        let view = self.send(DirectoryRequest::list()).await?;
        let namespace = view.namespace(plan.name).filter(|namespace| namespace.id.0 == id);
        let namespace = namespace.ok_or_else(|| Error::unreachable("the directory does not list it yet"))?;
        let is_joining = |node: &&String| !namespace.voters.contains(node) && view.node(node).is_some_and(|node| node.is_reachable);
        // A namespace that is on every node has no target. Its leader adds the other nodes, and then lets them vote.
        let is_active = |node: &&String| view.node(node).is_some_and(|node| node.is_reachable && node.state == NodeState::Active);
        let former_voter_count = plan.replaced.iter().flat_map(|replaced| &replaced.voters).filter(is_active).count();
        if namespace.is_on_every_node && namespace.voters.len() < former_voter_count.min(AWAITED_VOTERS_MAX) {
            return Ok(ControlFlow::Continue("it serves the restored data, and is copying it to the other nodes".into()));
        }

        Ok(match namespace.target.iter().find(is_joining) {
            Some(node) => ControlFlow::Continue(format!("it serves the restored data, and is copying it to {node}")),
            None => ControlFlow::Break(namespace.clone()),
        })
    }
}
