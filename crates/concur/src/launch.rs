//! Starts all members of a system in this process.
//!
//! Each member has its own thread and runtime, so a cluster is independent of the caller's runtime, and handles work from any runtime.

use crate::assembly::BoundMember;
use crate::cluster::{Cluster, RunningMember, create_temp_dir};
use crate::group_spec::GroupSpec;
use crate::{Execution, Member, Order, PeerManagement, Registry, RunError, System};
use concur_core::{GroupId, Ordering, ReplicaId, StateMachine};
use concur_kv::{Kv, Retention};
use concur_kv_service::watch::WatchLimits;
#[cfg(not(feature = "serve"))]
use concur_node::PeerTransport;
use concur_node::{GroupOptions, InProcessTransport, NodeMember, group_id};
use concur_server::NodeOptions;
use std::path::PathBuf;

use std::time::Duration;

/// The log segment size of in-process members. It is small because they are numerous and short-lived.
const IN_PROCESS_SEGMENT_BYTES: u64 = 4 << 20;
const STANDALONE_SEGMENT_BYTES: u64 = 16 << 20;
/// The disk space reserved for when the disk fills up.
const RESERVE_BYTES: u64 = 32 << 20;

/// How long a leaderless group runs without an absent voter before demoting it. The voter is promoted again when it returns.
const ABSENT_VOTER_TIMEOUT: Duration = Duration::from_secs(60);

impl System {
    /// Runs all members in this process, with a key-value store in each namespace.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Invalid`] if the system fails validation, and [`RunError::Node`] or [`RunError::Io`] if a member cannot start.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use concur::{Network, System};
    ///
    /// let cluster = System { network: Network::InProcess, ..System::default() }.concur().await?;
    /// cluster.ready().await?;
    /// let store = cluster.members()[0].store("default").ok_or("not a voter")?;
    /// store.put("greeting", "hello").await?;
    /// cluster.stop().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn concur(&self) -> Result<Cluster<Kv>, RunError> {
        self.cluster().start().await
    }

    /// Runs all members in this process. `factory` receives a namespace's name and creates its state machine.
    ///
    /// # Errors
    ///
    /// The same as for [`System::concur`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example<Counter: concur::StateMachine + Default>() -> Result<(), Box<dyn std::error::Error>> {
    /// use concur::{Network, Session, System};
    /// use std::time::Duration;
    ///
    /// let system = System { network: Network::InProcess, ..System::default() };
    /// let cluster = system.concur_with(|_namespace| Counter::default()).await?;
    /// cluster.ready().await?;
    /// let handle = cluster.members()[0].handle("default").ok_or("not a voter")?;
    /// let timeout = Duration::from_secs(5);
    /// let mut session = Session::open(&handle, timeout).await?;
    /// let reply = session.execute(&handle, "increment".into(), timeout).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn concur_with<M, F>(&self, factory: F) -> Result<Cluster<M>, RunError>
    where
        M: StateMachine,
        F: Fn(&str) -> M + Send + Sync + 'static,
    {
        self.cluster().registry(&Registry::of_factory(factory)).start_as().await
    }

    /// Returns the node options of the member `name`.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::NoSuchMember`] if no member has that name.
    pub fn node_options(&self, name: &str) -> Result<NodeOptions, RunError> {
        let members = self.numbered_members();
        let own_index = members.iter().position(|member| member.name == name).ok_or_else(|| {
            let members = members.iter().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
            RunError::NoSuchMember { name: name.into(), members }
        })?;
        // Joins, reconfigurations and recoveries look a group's strategy up by name.
        for group in self.groups() {
            crate::known_strategies::find_or_insert(group.strategy.0);
        }

        let data_dir = self.data_dir_of(name);
        Ok(NodeOptions {
            cluster_token: self.cluster_token.clone(),
            members: members.into_iter().map(to_node_member).collect(),
            me: ReplicaId(own_index as u8),
            joins: false,
            described_once: false,
            dynamic: self.peer_management == PeerManagement::Dynamic,
            strategies: crate::find,
            lead: self.lead.clone(),
            absence_max: (self.peer_management == PeerManagement::Dynamic).then_some(ABSENT_VOTER_TIMEOUT),
            data_dir,
            groups: self.group_options(),
            etcd_group: self.etcd_group_id(),
            heartbeat: self.timeouts.heartbeat,
            election: self.timeouts.election,
            request_time_max: self.timeouts.request,
            stop_time_max: self.timeouts.stop,
            request_bytes_max: self.limits.request_bytes_max,
            batch_bytes_max: self.limits.batch_bytes_max,
            batches_in_flight_max: self.limits.batches_in_flight_max,
            pending_commands_max: self.limits.pending_commands_max,
            retained_bytes_max: self.limits.retained_bytes_max,
            value_cache_bytes: self.limits.value_cache_bytes,
            checkpoint_bytes: self.limits.checkpoint_bytes,
            segment_bytes: STANDALONE_SEGMENT_BYTES,
            log_dsync: false,
            reserve_bytes: RESERVE_BYTES,
            retention: Retention::Everything,
            #[cfg(feature = "serve")]
            dialer: concur_tls::Dialer::default(),
            #[cfg(feature = "serve")]
            distances: std::collections::BTreeMap::new(),
            #[cfg(feature = "serve")]
            http: concur_http::HttpRules::default(),
            #[cfg(feature = "serve")]
            serve: concur_http::ServeLimits::default(),
            txn_ops_max: concur_kv::TXN_OPS_MAX,
            notify_interval: WatchLimits::default().notify_interval,
            #[cfg(feature = "serve")]
            auth: concur_kv_service::auth::AuthOptions::default(),
        })
    }

    /// Returns the default data directory of a member.
    pub fn data_dir_of(&self, name: &str) -> PathBuf {
        if self.data_dir.as_os_str().is_empty() { PathBuf::from(format!("{name}.concur")) } else { self.data_dir.join(name) }
    }

    fn etcd_group_id(&self) -> GroupId {
        group_id(if self.etcd_namespace.is_empty() { "default" } else { &self.etcd_namespace })
    }

    fn group_options(&self) -> Vec<GroupOptions> {
        let members = self.numbered_members();
        let options = |group: GroupSpec| GroupOptions {
            id: group_id(&group.name),
            kind: group.kind.clone(),
            strategy: group.strategy.0,
            order: match group.order {
                Order::Total => Ordering::Total,
                // A strategy with a single lane is totally ordered even if per-key order is requested.
                Order::PerKey => group.strategy.0.traits.order,
            },
            quorums: group.quorum_system(&members),
            observers: group.observers,
            volume: group.volume,
            executes_everywhere: group.execution == Execution::Everywhere,
            settings: group.settings(),
            checkpoint_bytes: self.limits.checkpoint_bytes,
            name: group.name,
        };
        self.groups().map(options).collect()
    }

    /// Starts every member.
    pub(crate) async fn start_all<M>(mut self, registry: Registry) -> Result<Cluster<M>, RunError> {
        registry.install()?;
        self.validate()?;

        let temp_dir = if self.data_dir.as_os_str().is_empty() { Some(create_temp_dir()?) } else { None };
        if let Some(temp_dir) = &temp_dir {
            self.data_dir = temp_dir.path().into();
        }
        self.members = self.numbered_members();
        let network = InProcessTransport::default();
        let bound_members = (0..self.members.len()).map(|index| self.bind_local_member(index, &network)).collect::<Result<Vec<_>, _>>()?;

        let mut cluster = Cluster { members: Vec::new(), system: self, registry, network, _temp_dir: temp_dir };
        for member in bound_members {
            let member = cluster.spawn_member(member, None).await?;
            cluster.members.push(member);
        }
        Ok(cluster)
    }

    /// Connects a member to the in-process network.
    #[cfg(not(feature = "serve"))]
    fn bind_local_member(&self, index: usize, network: &InProcessTransport) -> Result<BoundMember, RunError> {
        if self.network != crate::Network::InProcess {
            let what = "`network` is a stream network, but this binary was built without the `serve` feature".to_owned();
            return Err(RunError::Io { what, source: std::io::ErrorKind::Unsupported.into() });
        }
        let name = self.members[index].name.clone();
        Ok(BoundMember { options: self.node_options(&name)?, name, transport: PeerTransport::InProcess(network.clone()) })
    }
}

impl<M> Cluster<M> {
    /// Stops one member gracefully, and keeps its data. It stays among the [members](Self::members).
    ///
    /// # Errors
    ///
    /// Returns [`RunError::NoSuchMember`], or an error of [`RunningMember::stop`].
    pub async fn stop_member(&mut self, name: &str) -> Result<(), RunError> {
        let index = self.index_of(name)?;
        self.members[index].stop_in_place().await
    }

    /// Starts a member again with its data and its addresses, after stopping it if it runs. Its clients reconnect, but a
    /// [`Handle`](crate::Handle) or a [`Store`](crate::Store) must be opened again.
    ///
    /// # Errors
    ///
    /// As for [`stop_member`](Self::stop_member), or if the member cannot start.
    pub async fn restart_member(&mut self, name: &str) -> Result<(), RunError> {
        self.stop_member(name).await?;

        let index = self.index_of(name)?;
        let member = self.system.bind_local_member(index, &self.network)?;
        self.members[index] = self.spawn_member(member, Some(&self.members[index])).await?;
        Ok(())
    }

    fn index_of(&self, name: &str) -> Result<usize, RunError> {
        Ok(self.system.node_options(name)?.me.0.into())
    }

    async fn spawn_member(&self, mut member: BoundMember, previous: Option<&RunningMember<M>>) -> Result<RunningMember<M>, RunError> {
        // Other members may have got their ports after this one was bound.
        let members = self.system.members.iter().cloned().map(to_node_member).collect();
        member.options = NodeOptions { members, segment_bytes: IN_PROCESS_SEGMENT_BYTES, reserve_bytes: 0, ..member.options };

        let (system, name, registry) = (self.system.clone(), member.name.clone(), self.registry.clone());
        RunningMember::spawn(system, name, previous, move |system, _, owner| system.run_node(member, &registry, owner).map(drop)).await
    }
}

/// Normalises a member's addresses to `host:port` or `https://host:port`, because members compare addresses as text.
fn to_node_member(member: Member) -> NodeMember {
    let address = |address: &str| concur_tls::address(address);
    NodeMember { name: member.name, region: member.region, peer: address(&member.peer), client: address(&member.client) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_addresses_are_normalised() {
        let members = vec![Member::new("n1", "http://127.0.0.1:2380/", "127.0.0.1:2379"), Member::new("n2", "https://n2.test:2380", "")];
        let options = System { quorum_size: 2, members, ..System::default() }.node_options("n1").expect("n1 is a member");
        let addresses = options.members.iter().map(|member| (member.peer.as_str(), member.client.as_str())).collect::<Vec<_>>();
        assert_eq!(addresses, [("127.0.0.1:2380", "127.0.0.1:2379"), ("https://n2.test:2380", "")]);
    }

    #[test]
    fn own_strategy_is_found_by_name_without_a_registry() {
        use concur_core::{Strategy, Traits};

        const BASE: Strategy = crate::DecisionMaking::RAFT.0;
        const OWN: Strategy = Strategy { traits: &Traits { name: "own", title: "Own", ..*BASE.traits }, ..BASE };
        let options = System { decision_making: OWN.into(), ..System::default() }.node_options("n1").unwrap();
        assert_eq!((options.strategies)("own").unwrap().traits, OWN.traits);
    }
}
