//! Runs a single member with network listeners, either as a standalone process or embedded in an application.

use crate::assembly::{BoundMember, Owner, Services};
use crate::certificates::NodeTls;
use crate::cluster::RunningMember;
use crate::security::ListenerKind;
use crate::{Network, NodeList, Registry, RunError, ServeOptions, System, Transport};
use concur_core::StateMachine;
use concur_http::Listeners;
use concur_kv::Kv;
use concur_node::etcd_guard::reject_etcd_directory;
use concur_node::start::StopSignal;
use concur_node::{InProcessTransport, NodeError, PeerTransport, StreamProtocol};
use concur_server::{NodeOptions, SPLIT_TXN_OPS_MAX};
use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;

impl System {
    /// Runs one member on this thread until `stop` completes. Calls `on_ready` once the member knows the leader of each of its groups, or
    /// is in contact with a quorum in leaderless ones.
    ///
    /// # Errors
    ///
    /// Fails if the system is invalid, `name` is not a member or lacks a peer address, or the node cannot start or fails while running.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use concur::{ServeOptions, System};
    ///
    /// let system = System::from_toml(&std::fs::read_to_string("system.toml")?)?;
    /// let stop = async { drop(tokio::signal::ctrl_c().await) };
    /// system.serve("n1", &ServeOptions::default(), stop, || println!("ready"))?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn serve(
        &self,
        name: &str,
        serve_options: &ServeOptions,
        stop: impl Future<Output = ()> + Send + 'static,
        on_ready: impl FnOnce() + Send + 'static,
    ) -> Result<(), RunError> {
        let mut owner = Owner {
            stop: StopSignal::new(Box::pin(stop)),
            endpoint: None,
            on_open: Box::new(drop),
            on_first_ready: Rc::new(Cell::new(Some(Box::new(on_ready)))),
        };
        self.serve_until(name, serve_options, &mut owner)
    }

    /// Runs a member until its final shutdown. It is not generic, so that the node's code is compiled at this crate's optimisation level.
    pub(crate) fn serve_until(&self, name: &str, serve_options: &ServeOptions, owner: &mut Owner) -> Result<(), RunError> {
        serve_options.registry.install()?;
        loop {
            let member = self.bind_member(name, serve_options)?;
            let data_dir = member.options.data_dir.clone();
            if serve_options.force_new_cluster {
                let kinds = serve_options.registry.kinds(Default::default(), &data_dir);
                for recovered_group in concur_backup::force_new_cluster_with_kinds(&data_dir, member.options.strategies, &kinds)? {
                    let (members, revision) = (recovered_group.before.members.len(), recovered_group.revision);
                    tracing::warn!(
                        members,
                        revision,
                        "forced a new single-member cluster: writes that this member never received are lost"
                    );
                }
            }
            let must_restart = member.services.must_restart.clone();
            let has_opened = self.run_node(member, &serve_options.registry, owner)?;

            match &serve_options.node_list {
                _ if !has_opened || owner.stop.is_set() => return Ok(()),
                _ if *must_restart.borrow() => {}
                Some(_) if concur_node::set_aside::is_requested(&data_dir) => {}
                Some(list) => return list.check_exit(name, &data_dir).map_err(|error| RunError::Node { name: name.into(), error }),
                None => return Ok(()),
            }
        }
    }

    pub(crate) fn member_data_dir(&self, name: &str, options: &ServeOptions) -> PathBuf {
        match (&options.data_dir, &options.node_list) {
            (Some(data_dir), _) => data_dir.clone(),
            (None, Some(_)) => NodeList::default_data_dir(self, name),
            (None, None) => self.data_dir_of(name),
        }
    }

    /// Validates the system, and binds the addresses of a member whose peers run elsewhere.
    fn bind_member(&self, name: &str, serve_options: &ServeOptions) -> Result<BoundMember, RunError> {
        let node_error = |error| RunError::Node { name: name.into(), error };
        let mut options = if let Some(list) = &serve_options.node_list {
            list.check(self, serve_options).map_err(node_error)?;
            // The preferred leaders cannot be validated, because the other nodes' regions are unknown.
            let system = Self { lead: Vec::new(), ..self.clone() };
            system.validate()?;
            NodeOptions { lead: self.lead.clone(), ..system.node_options(name)? }
        } else {
            self.validate()?;
            self.node_options(name)?
        };

        options.data_dir = self.member_data_dir(name, serve_options);
        options.retention = serve_options.retention;
        options.auth = serve_options.auth.clone();
        options.joins = serve_options.joins;
        options.described_once = serve_options.described_once;
        options.http = serve_options.http.clone();
        options.serve = serve_options.serve.clone();
        options.distances = serve_options.distances.clone();
        options.txn_ops_max = serve_options.txn_ops_max.unwrap_or(options.txn_ops_max).min(SPLIT_TXN_OPS_MAX);
        options.notify_interval = serve_options.notify_interval.unwrap_or(options.notify_interval);
        options.log_dsync = serve_options.log_dsync;
        options.segment_bytes = serve_options.segment_bytes.unwrap_or(options.segment_bytes);
        let own_member = &mut options.members[usize::from(options.me.0)];
        if own_member.region.is_empty() {
            own_member.region = serve_options.region.clone().unwrap_or_default();
        }
        let own_member = &options.members[usize::from(options.me.0)];
        let listen_addresses = |requested_addresses: &[String], own_member: &String| {
            let own_member = Some(own_member.clone()).filter(|own_member| !own_member.is_empty() && requested_addresses.is_empty());
            requested_addresses.iter().cloned().chain(own_member).collect::<Vec<_>>()
        };
        if own_member.peer.is_empty() && serve_options.listen_peer.is_empty() && options.members.len() > 1 {
            return Err(RunError::NoAddress { name: name.into() });
        }

        let (peer, client) = (
            listen_addresses(&serve_options.listen_peer, &own_member.peer),
            listen_addresses(&serve_options.listen_client, &own_member.client),
        );
        let mut client_and_admin_addresses = [&client[..], &serve_options.listen_metrics].concat();
        client_and_admin_addresses.extend(serve_options.trees.values().flat_map(|tree| tree.listen.clone()));
        let tls = self.open_tls(name, &options, &client_and_admin_addresses, &peer)?;
        options.dialer = tls.dialer.clone();
        let peers = tls.bind_peers(&peer).map_err(node_error)?;
        let clients = tls.bind_clients(&client).map_err(node_error)?;
        let metrics = tls.bind(ListenerKind::Metrics, &serve_options.listen_metrics).map_err(node_error)?;
        serve_options.trees.values().for_each(|tree| tls.warn_about_open_listeners(ListenerKind::ZooKeeper, &tree.listen));

        let services = Services {
            options: serve_options.clone(),
            clients,
            metrics,
            client_tls: tls.client,
            has_remote_peers: true,
            ..Services::default()
        };
        let transport = PeerTransport::Streams(peers, self.stream_protocol());
        Ok(BoundMember { name: name.into(), transport, options, services })
    }

    /// Runs one member in this process, with key-value stores. The other members run elsewhere.
    ///
    /// A member without data first asks the others. If it could found a second cluster beside a member that has data, the call waits until
    /// that cluster accepts it. Dropping the future ends the wait.
    ///
    /// # Errors
    ///
    /// Fails if the system is invalid, `name` is not a member or lacks a peer address, or the node cannot start.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let system = concur::System::from_toml(&std::fs::read_to_string("system.toml")?)?;
    /// let member = system.node("n1").await?;
    /// member.ready().await?;
    /// member.store("default").ok_or("not a voter")?.put("greeting", "hello").await?;
    /// member.stop().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn node(&self, name: &str) -> Result<RunningMember<Kv>, RunError> {
        self.member(name).start().await
    }

    /// Runs one member in this process, with state machines from `factory`. The other members run elsewhere.
    ///
    /// # Errors
    ///
    /// The same as for [`System::node`].
    pub async fn node_with<M, F>(&self, name: &str, factory: F) -> Result<RunningMember<M>, RunError>
    where
        M: StateMachine,
        F: Fn(&str) -> M + Send + Sync + 'static,
    {
        self.member(name).registry(&Registry::of_factory(factory)).start_as().await
    }

    /// Runs one member in this process, with key-value stores, and joins a running cluster.
    ///
    /// The system must list this member and some of the cluster's members. Add the member to the cluster with a
    /// [reconfiguration](crate::membership::Change::Add), before or after it starts. A member that already has data continues with its own
    /// cluster.
    ///
    /// # Errors
    ///
    /// The same as for [`System::node`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use concur::{Member, System};
    ///
    /// let mut system = System::from_toml(&std::fs::read_to_string("system.toml")?)?;
    /// system.members.push(Member::new("n4", "127.0.0.1:42380", "127.0.0.1:42379"));
    /// let member = system.join("n4").await?;
    /// member.ready().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn join(&self, name: &str) -> Result<RunningMember<Kv>, RunError> {
        self.member(name).join().start().await
    }

    /// Runs one member that [joins](System::join) a cluster, with state machines from `factory`.
    ///
    /// # Errors
    ///
    /// The same as for [`System::node`].
    pub async fn join_with<M, F>(&self, name: &str, factory: F) -> Result<RunningMember<M>, RunError>
    where
        M: StateMachine,
        F: Fn(&str) -> M + Send + Sync + 'static,
    {
        self.member(name).registry(&Registry::of_factory(factory)).join().start_as().await
    }

    /// The protocol with which a member dials its peers. A member that runs by itself uses the default even if the network is in-process.
    fn stream_protocol(&self) -> StreamProtocol {
        match self.network {
            Network::Stream { protocol: Transport::Grpc, .. } => StreamProtocol::Grpc,
            Network::Stream { protocol: Transport::Tcp, .. } | Network::InProcess => StreamProtocol::Tcp,
        }
    }

    /// Loads the certificates that a node with these addresses needs.
    fn open_tls(&self, name: &str, options: &NodeOptions, client: &[String], peer: &[String]) -> Result<NodeTls, RunError> {
        // Self-signed certificates are written to the data directory, so check first that it is not etcd's.
        reject_etcd_directory(&options.data_dir).map_err(|error| RunError::Node { name: name.into(), error })?;
        let members: Vec<String> = options.members.iter().map(|member| member.peer.clone()).collect();
        let tls_result = self.security.load_tls(&options.data_dir, client, peer, &members);
        tls_result.map_err(|error| RunError::Node { name: name.into(), error: error.into() })
    }

    /// Binds the listeners of a member whose peers run in this process. If it has no addresses, it gets free ports.
    pub(crate) fn bind_local_member(&mut self, index: usize, network: &InProcessTransport) -> Result<BoundMember, RunError> {
        let name = self.members[index].name.clone();
        let node_error = |error| RunError::Node { name: name.clone(), error };
        let (client, peer) = self.members.iter().map(|member| (member.client.clone(), member.peer.clone())).collect::<(Vec<_>, Vec<_>)>();
        reject_etcd_directory(&self.data_dir).map_err(node_error)?;
        let tls = self.security.load_tls(&self.data_dir, &client, &peer, &[]).map_err(|error| node_error(error.into()))?;

        let (is_in_process, protocol) = (self.network == Network::InProcess, self.stream_protocol());
        let member = &mut self.members[index];
        let transport = if is_in_process {
            PeerTransport::InProcess(network.clone())
        } else {
            PeerTransport::Streams(bind_and_update_address(&mut member.peer, |peer| tls.bind_peers(peer)).map_err(node_error)?, protocol)
        };
        let mut services = Services::default();
        if !is_in_process || !member.client.is_empty() {
            services.clients = bind_and_update_address(&mut member.client, |client| tls.bind_clients(client)).map_err(node_error)?;
        }

        let options = NodeOptions { dialer: tls.dialer, ..self.node_options(&name)? };
        Ok(BoundMember { name, transport, options, services })
    }
}

/// Binds `address`, or a free port if it is empty, and writes the bound address back.
fn bind_and_update_address(address: &mut String, bind: impl Fn(&[String]) -> Result<Listeners, NodeError>) -> Result<Listeners, NodeError> {
    let requested_addresses = if address.is_empty() { "127.0.0.1:0" } else { address.as_str() };
    let listeners = bind(&[requested_addresses.to_owned()])?;
    if let Some(bound_address) = listeners.addresses().first() {
        // Take only the port from the socket: certificates may name the requested host rather than the bound IP address.
        let host = concur_tls::host_port(requested_addresses).rsplit_once(':').map_or(requested_addresses, |(host, _)| host);
        let scheme = if concur_tls::is_tls(requested_addresses) { concur_tls::HTTPS } else { "" };
        *address = format!("{scheme}{host}:{}", bound_address.port());
    }
    Ok(listeners)
}
