//! Runs a single member with network listeners, either as a standalone process or embedded in an application.

use crate::cluster::RunningMember;
use crate::system::node_address::is_loopback_host;
use crate::system::node_settings::{MEMBERS_KEY, OVERRIDES_KEY, format_node_list, format_overrides};
use crate::{Member, Network, NodeList, RunError, Security, ServeOptions, System, Transport};
use concur_node::ConfigureNode;
use concur_node::start::StopSignal;
use concur_node::{InProcessTransport, Kinds, NodeConfig, NodeMember, StreamProtocol};
use concur_server::{ListenAddresses, ListenerSecurity, LocalTransport, NodeListeners, Owner, ServerError, ServerPlan, StartPolicy};
use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;

impl System {
    /// Runs one member on this thread until `stop` completes. Calls `on_ready` once the member knows the leader of each of its groups, or
    /// is in contact with a quorum in leaderless ones.
    ///
    /// In a [node list](Self::node_list), empty nodes bootstrap only `default` and the primary namespace, and the rest of the system is
    /// applied to the running cluster. A node with data takes only its [node settings](Self::node_settings) from the system.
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

        if self.node_list {
            let node = self.listed_node(Some(name), serve_options)?;
            return node.system.run_member(&node.name, &node.options, self, owner);
        }
        self.run_member(name, serve_options, self, owner)
    }

    /// Runs a member of a system without `node_list`. `file` is the system that the caller gave, from which this one may be derived.
    fn run_member(&self, name: &str, serve_options: &ServeOptions, file: &Self, owner: &mut Owner) -> Result<(), RunError> {
        let mut reported_settings = file.node_settings();
        if let Some(list) = &serve_options.node_list {
            reported_settings.insert(MEMBERS_KEY.into(), format_node_list(list.nodes.iter()));
        }
        if !serve_options.command_line.overridden_settings.is_empty() {
            reported_settings.insert(OVERRIDES_KEY.into(), format_overrides(&serve_options.command_line.overridden_settings));
        }

        let declared_cluster = file.node_list.then(|| file.declared_cluster());
        // A declared namespace or route may use the program's own strategy, which the directory looks up by name.
        let route_strategies = file.keyspaces.iter().flat_map(|keyspace| &keyspace.routes).filter_map(|route| route.decision_making);
        for strategy in file.groups().map(|group| group.strategy).chain(route_strategies).filter(|_| file.node_list) {
            crate::system::known_strategies::find_or_insert(strategy.0);
        }

        let make_plan = || {
            let mut plan = self.prepare_start(name, serve_options)?;
            plan.node.reported_settings.clone_from(&reported_settings);
            plan.node.declared_cluster.clone_from(&declared_cluster);
            plan.node.timeout_rule = file.timeout_rule();

            let addresses = listen_addresses(&plan.node.members[usize::from(plan.node.me.0)], serve_options);
            let policy = match &serve_options.node_list {
                Some(list) => StartPolicy::Enrol(list.enrolment_plan(self, &addresses.peers)),
                None => StartPolicy::CheckMembers,
            };
            Ok::<_, RunError>((plan, policy))
        };
        concur_server::run(make_plan, owner).map_err(|error| match error {
            ServerError::Node(error) => RunError::Node { name: name.into(), error },
            ServerError::Caller(error) => error,
        })
    }

    pub(crate) fn member_data_dir(&self, name: &str, options: &ServeOptions) -> PathBuf {
        match (&options.data_dir, &options.node_list) {
            (Some(data_dir), _) => data_dir.clone(),
            (None, None) if !self.node_list => self.data_dir_of(name),
            (None, _) => NodeList::default_data_dir(self, name),
        }
    }

    /// Whether a member without data may found a cluster: on request, or in a trial that no other machine can reach.
    fn may_found(&self, options: &ServeOptions) -> bool {
        let list = options.node_list.as_ref();
        let is_requested = options.new_cluster || list.is_some_and(|list| !list.backups.is_empty());

        let listed_peers = list.into_iter().flat_map(|list| list.nodes.values());
        let tree_addresses = options.trees.values().flat_map(|tree| &tree.listen);
        let own_addresses = options.listen_peer.iter().chain(&options.listen_client).chain(&options.advertise_client);
        let is_trial =
            self.is_on_loopback() && listed_peers.chain(tree_addresses).chain(own_addresses).all(|address| is_loopback_host(address));
        is_requested || is_trial
    }

    /// Validates the system, binds the addresses of a member whose peers run elsewhere, and returns its plan.
    fn prepare_start(&self, name: &str, options: &ServeOptions) -> Result<ServerPlan, RunError> {
        let node_error = |error| RunError::Node { name: name.into(), error };
        let config = if let Some(list) = &options.node_list {
            list.check(self, options).map_err(node_error)?;
            // The preferred leaders cannot be validated, because the other nodes' regions are unknown.
            let system = Self { lead: Vec::new(), ..self.clone() };
            system.validate()?;
            NodeConfig { preferred_leaders: self.lead.clone(), ..system.node_config(name)? }
        } else {
            self.validate()?;
            self.node_config(name)?
        };
        let mut config = NodeConfig { data_dir: self.member_data_dir(name, options), may_found: self.may_found(options), ..config };
        let founds_cluster = options.new_cluster && !options.joins && !config.data_dir.join("identity").exists();
        if founds_cluster && options.node_list.is_none() {
            self.refuse_guessed_jurisdictions()?;
        }

        let addresses = listen_addresses(&config.members[usize::from(config.me.0)], options);
        if addresses.peers.is_empty() && config.members.len() > 1 {
            return Err(RunError::NoAddress { name: name.into() });
        }
        config.ineffective_settings = self.check_security_settings(&addresses, options, &config.data_dir).map_err(node_error)?;
        let listeners = concur_server::bind_member(self.security.for_listeners(), &config, &addresses, self.stream_protocol());
        let listeners = listeners.map_err(node_error)?;

        // A node that cannot bind its addresses keeps its members.
        if options.force_new_cluster {
            force_new_cluster(&config, options)?;
        }
        self.server_plan(config, options, listeners)
    }

    /// Runs one member in this process, with key-value stores. The other members run elsewhere.
    ///
    /// Prefer [`System::member`], which also takes options and state machines.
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
    pub async fn node(&self, name: &str) -> Result<RunningMember, RunError> {
        self.member(name).start().await
    }

    /// Runs one member in this process, with key-value stores, and joins a running cluster.
    ///
    /// Prefer [`System::member`] with [`Builder::join`](crate::Builder::join), which also takes options and state machines.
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
    pub async fn join(&self, name: &str) -> Result<RunningMember, RunError> {
        self.member(name).join().start().await
    }

    /// The protocol with which a member dials its peers. A member that runs by itself uses the default even if the network is in-process.
    fn stream_protocol(&self) -> StreamProtocol {
        match self.network {
            Network::Stream { protocol: Transport::Grpc, .. } => StreamProtocol::Grpc,
            Network::Stream { protocol: Transport::Tcp, .. } | Network::InProcess => StreamProtocol::Tcp,
        }
    }

    /// Binds the listeners of a member whose peers run in this process. If it has no addresses, it gets free ports.
    pub(crate) fn bind_local_member(&mut self, index: usize, network: &InProcessTransport) -> Result<NodeListeners, RunError> {
        let transport = match self.network {
            Network::InProcess => LocalTransport::Channels(network.clone()),
            Network::Stream { .. } => LocalTransport::Streams(self.stream_protocol()),
        };
        let as_written = |Member { name, region, peer, client, .. }| NodeMember { name, region, peer, client };
        let mut members = Vec::from_iter(self.members.iter().cloned().map(as_written));

        // Self-signed certificates belong with the data.
        let directory = if self.data_dir.as_os_str().is_empty() { self.data_dir_of(&members[index].name) } else { self.data_dir.clone() };
        let result = concur_server::bind_local_member(self.security.for_listeners(), &directory, &mut members, index, transport);

        let NodeMember { name, peer, client, .. } = members.swap_remove(index);
        self.members[index].peer = peer;
        self.members[index].client = client;
        result.map_err(|error| RunError::Node { name, error })
    }
}

impl Security {
    fn for_listeners(&self) -> ListenerSecurity<'_> {
        ListenerSecurity { client: &self.client, peer: &self.peer, rules: &self.rules, self_signed_years: self.self_signed_years }
    }
}

/// The addresses in the options, or else the member's own.
pub(super) fn listen_addresses(member: &NodeMember, options: &ServeOptions) -> ListenAddresses {
    let requested_or = |requested: &[String], own: &str| {
        if requested.is_empty() && !own.is_empty() { vec![own.to_owned()] } else { requested.to_vec() }
    };
    ListenAddresses {
        peers: requested_or(&options.listen_peer, &member.peer),
        clients: requested_or(&options.listen_client, &member.client),
        metrics: options.listen_metrics.clone(),
        trees: options.trees.values().flat_map(|tree| tree.listen.clone()).collect(),
    }
}

/// Removes all other members from the stored configurations.
fn force_new_cluster(config: &NodeConfig, options: &ServeOptions) -> Result<(), RunError> {
    let kinds = options.registry.kinds(Kinds::default(), &config.data_dir);
    let mut recovery = concur_backup::RecoveryOptions::default();
    recovery.audit_log.clone_from(&options.recovery_audit_log);

    let report = concur_backup::force_new_cluster(&config.data_dir, config.find_strategy, &recovery, &kinds)?;
    for warning in report.warnings.iter().chain(&report.unknown_erasures) {
        tracing::warn!("{warning}");
    }
    for group in report.groups {
        let members = group.before.members.len();
        let revision = group.revision;
        tracing::warn!(members, revision, "forced a new single-member cluster: writes that this member never received are lost");
    }
    Ok(())
}
