//! `NamespacePorts` opens and closes the port of each namespace that has an `etcd_port`.
//!
//! etcd's clients cannot follow a redirect, but they skip an endpoint that refuses the connection. A node therefore listens only while it
//! is a member that has the state. A port that cannot be bound is a warning in the namespace's status, and is retried.

use concur_etcd_api::{EtcdNamespaces, PortFrontend};
use concur_http::{Dispatch, ListenHosts, ServeLimits};
use concur_kv_service::{ServingState, StoreHandle};
use concur_node::{GroupEntry, Groups};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The settings that the namespaces' ports share with the client listeners.
#[derive(Debug)]
pub(crate) struct NamespacePorts {
    pub(crate) etcd: Arc<EtcdNamespaces>,
    pub(crate) hosts: ListenHosts,
    pub(crate) dispatch: Dispatch,
    pub(crate) limits: ServeLimits,
}

/// A port and its task, which drains the port when `_keep_open` is dropped.
struct AssignedPort {
    group: Arc<GroupEntry>,
    port: u16,
    _keep_open: watch::Sender<()>,
}

impl NamespacePorts {
    /// Follows the groups and their settings until `close_signal`, then drains all ports.
    pub(crate) async fn run(self, groups: Groups, mut close_signal: watch::Receiver<bool>) {
        let (this, mut group_changes) = (Arc::new(self), groups.subscribe());
        let (mut assigned_ports, mut tasks) = (Vec::<AssignedPort>::new(), JoinSet::new());
        loop {
            this.etcd.release_stopped_groups();
            let mut previous_ports = std::mem::take(&mut assigned_ports);
            for group in groups.all() {
                let Some(port) = group.settings().etcd_port.filter(|&port| port != 0) else { continue };
                match previous_ports.iter().position(|assigned| Arc::ptr_eq(&assigned.group, &group) && assigned.port == port) {
                    Some(index) => assigned_ports.push(previous_ports.swap_remove(index)),
                    None => {
                        let (keep_open, revocation) = watch::channel(());
                        tasks.spawn(this.clone().serve_while_member(group.clone(), port, revocation));
                        assigned_ports.push(AssignedPort { group, port, _keep_open: keep_open });
                    }
                }
            }
            drop(previous_ports);
            tokio::select! {
                Ok(()) = group_changes.changed() => {}
                Some(_) = tasks.join_next() => {}
                _ = close_signal.wait_for(|is_closed| *is_closed) => break,
            }
        }
        drop(assigned_ports);
        while tasks.join_next().await.is_some() {}
    }

    /// Listens whenever this node is a member, until the sender of `revocation` is dropped.
    async fn serve_while_member(self: Arc<Self>, group: Arc<GroupEntry>, port: u16, mut revocation: watch::Receiver<()>) {
        let (Some(store), Some(frontend)) = (group.service::<StoreHandle>(), self.etcd.port_frontend(&group, port)) else { return };
        let (state, mut listener_tasks) = (store.serving_state(), JoinSet::new());
        let mut membership = state.subscribe_to_membership();
        loop {
            let (close_sender, mut last_error) = (watch::Sender::new(false), None);
            let is_member = *membership.borrow_and_update();
            let listen = async {
                while is_member && let Err(error) = self.listen(&frontend, port, &mut listener_tasks, close_sender.subscribe()) {
                    let error = format!("the etcd port of the namespace `{}` is closed: {error}", group.name);
                    if last_error.replace(error.clone()).as_ref() != Some(&error) {
                        tracing::warn!("{error}; retrying");
                    }
                    group.record_port(port, Err(error.clone()));
                    state.set_port_error(Some(error));
                    tokio::time::sleep(BIND_RETRY_INTERVAL).await;
                }
                if is_member {
                    tracing::info!(namespace = group.name, port, "listening for etcd clients");
                    group.record_port(port, Ok(()));
                    state.set_port_error(None);
                }
                std::future::pending().await
            };
            let is_revoked = tokio::select! {
                biased;
                _ = revocation.changed() => true,
                Ok(()) = membership.changed() => false,
                is_revoked = listen => is_revoked,
            };
            close_sender.send_replace(true);
            group.forget_port(port);
            clear_own_error(state, last_error);
            while listener_tasks.join_next().await.is_some() {}
            if is_revoked {
                return;
            }
        }
    }

    fn listen(
        &self,
        frontend: &PortFrontend,
        port: u16,
        tasks: &mut JoinSet<()>,
        close_signal: watch::Receiver<bool>,
    ) -> Result<(), String> {
        let listeners =
            self.hosts.bind(port).map_err(|error| error.to_string())?.with_dispatch(self.dispatch.with_service(frontend.clone()));
        listeners.serve(tasks, frontend.clone(), self.limits.clone(), self.etcd.traffic(), close_signal).map_err(|error| error.to_string())
    }
}

/// Clears the warning, unless it is already that of the namespace's next port.
fn clear_own_error(state: &ServingState, own_error: Option<String>) {
    if state.port_error() == own_error {
        state.set_port_error(None);
    }
}
