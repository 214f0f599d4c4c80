//! Running a system: all members in this program.
//!
//! Each member has a thread and a runtime of its own, so a cluster runs beside whatever runtime the caller has, and a handle can be
//! used from any.

#[cfg(not(feature = "serve"))]
use crate::cluster::Wired;
use crate::cluster::{Cluster, Open, Temporary, start};
use crate::{Member, Namespace, Network, Order, PeerManagement, System};
use concur_core::{GroupId, Ordering, ReplicaId, StateMachine};
use concur_kv::{Kv, Retention};
use concur_network::Volume;
#[cfg(not(feature = "serve"))]
use concur_server::node::Wires;
use concur_server::node::{GroupOptions, Node, NodeError, NodeMember, NodeOptions, group_id};
#[cfg(feature = "serve")]
use concur_server::offline::OfflineError;
use concur_server::watch::HubLimits;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Why a system cannot run, or why a member stopped.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The description has errors.
    #[error(transparent)]
    Invalid(#[from] crate::Invalid),
    /// There is no such member.
    #[error("error[C062]: no member is called `{name}`: the members are {members}")]
    NoSuchMember {
        /// The name asked for.
        name: String,
        /// The names of the members.
        members: String,
    },
    /// A member that runs as a process of its own needs a peer address.
    #[error("error[C006]: the member `{name}` has no peer address, so the other members cannot reach it: set `peer`")]
    NoAddress {
        /// The member.
        name: String,
    },
    /// A node cannot start, or stopped.
    #[error("{name}: {error}")]
    Node {
        /// The member.
        name: String,
        /// Why.
        error: NodeError,
    },
    /// A data directory cannot be created.
    #[cfg(feature = "serve")]
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// The operating system refused.
    #[error("{what}: {source}")]
    Io {
        /// What was tried.
        what: String,
        /// The operating system's answer.
        source: std::io::Error,
    },
}

/// Space between log segments of members of one program: they are many, and short-lived.
const SEGMENT_BYTES: u64 = 4 << 20;
const SEGMENT_BYTES_OF_A_NODE: u64 = 32 << 20;
/// Put aside for when the disk is full.
const RESERVE_BYTES: u64 = 32 << 20;

/// A voter of a group without a leader is gone on without for so long, and given its vote again when it is back.
const ABSENCE_MAX: Duration = Duration::from_secs(60);

impl System {
    /// Runs all members in this program, each namespace a key-value store.
    pub async fn concur(&self) -> Result<Cluster<Kv>, RunError> {
        let quota_bytes = self.limits.quota_bytes;
        self.start_all(Arc::new(move |options, wires| Node::open_store(options, quota_bytes, wires))).await
    }

    /// Runs all members in this program, each namespace a state machine that `make` makes.
    pub async fn concur_with<M, F>(&self, make: F) -> Result<Cluster<M>, RunError>
    where
        M: StateMachine,
        F: Fn(&str) -> M + Send + Sync + 'static,
    {
        self.start_all(Arc::new(move |options, wires| Node::open(options, wires, |group| make(&group.name)))).await
    }

    /// The options of a node of this system.
    pub fn node_options(&self, name: &str) -> Result<NodeOptions, RunError> {
        let members = self.numbered_members();
        let me = members.iter().position(|member| member.name == name).ok_or_else(|| {
            let members = members.iter().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
            RunError::NoSuchMember { name: name.into(), members }
        })?;
        let data_dir = self.data_dir_of(name);
        Ok(NodeOptions {
            cluster_token: self.cluster_token.clone(),
            members: members.into_iter().map(node_member).collect(),
            me: ReplicaId(me as u8),
            joins: false,
            described_once: false,
            dynamic: self.peer_management == PeerManagement::Dynamic,
            strategies: concur_decision::find,
            lead: self.lead.clone(),
            absence_max: (self.peer_management == PeerManagement::Dynamic).then_some(ABSENCE_MAX),
            data_dir,
            groups: self.groups(),
            etcd_group: self.etcd_group(),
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
            segment_bytes: SEGMENT_BYTES_OF_A_NODE,
            log_dsync: false,
            reserve_bytes: RESERVE_BYTES,
            retention: Retention::Everything,
            #[cfg(feature = "serve")]
            dialer: concur_tls::Dialer::default(),
            #[cfg(feature = "serve")]
            distances: std::collections::BTreeMap::new(),
            #[cfg(feature = "serve")]
            http: concur_server::HttpRules::default(),
            #[cfg(feature = "serve")]
            serve: concur_server::serve::ServeLimits::default(),
            txn_ops_max: concur_kv::TXN_OPS_MAX,
            notify_interval: HubLimits::default().notify_interval,
            #[cfg(feature = "serve")]
            auth: concur_server::auth::AuthOptions::default(),
        })
    }

    /// The data directory of a member, by default.
    pub fn data_dir_of(&self, name: &str) -> PathBuf {
        if self.data_dir.as_os_str().is_empty() { PathBuf::from(format!("{name}.concur")) } else { self.data_dir.join(name) }
    }

    fn etcd_group(&self) -> GroupId {
        group_id(if self.etcd_namespace.is_empty() { "default" } else { &self.etcd_namespace })
    }

    fn groups(&self) -> Vec<GroupOptions> {
        let volume = match self.network {
            Network::Stream { volume, .. } => volume,
            Network::InProcess => Volume::Broadcast,
        };
        let group = |name: &str, decision_making: crate::DecisionMaking, order, quorums| GroupOptions {
            id: group_id(name),
            name: name.to_owned(),
            strategy: decision_making.0,
            order: match order {
                Order::Total => Ordering::Total,
                // What has one lane is ordered totally, whatever is asked.
                Order::PerKey => decision_making.0.traits.order,
            },
            quorums,
            volume,
            checkpoint_bytes: self.limits.checkpoint_bytes,
        };
        let own = group("default", self.decision_making, self.order, self.quorum_system());
        let others = self.namespaces.iter().map(|namespace: &Namespace| {
            let decision_making = namespace.decision_making.unwrap_or(self.decision_making);
            group(&namespace.name, decision_making, namespace.order, self.namespace_quorums(namespace))
        });
        std::iter::once(own).chain(others).collect()
    }

    /// Starts every member.
    async fn start_all<M: StateMachine>(&self, open: Arc<Open<M>>) -> Result<Cluster<M>, RunError> {
        self.validate()?;
        #[cfg(feature = "serve")]
        let open = self.describing(open);
        let mut system = self.clone();
        let temporary = if self.data_dir.as_os_str().is_empty() { Some(Temporary::create()?) } else { None };
        if let Some(temporary) = &temporary {
            system.data_dir = temporary.0.clone();
        }
        system.members = self.numbered_members();
        #[cfg(feature = "serve")]
        let (wired, dialer) = system.wire_all()?;
        #[cfg(not(feature = "serve"))]
        let wired = system.wire_all()?;
        let mut members = Vec::new();
        for member in wired {
            let options = NodeOptions {
                segment_bytes: SEGMENT_BYTES,
                reserve_bytes: 0,
                #[cfg(feature = "serve")]
                dialer: dialer.clone(),
                ..system.node_options(&member.name)?
            };
            members.push(start(member, options, self.read_levels(), open.clone()).await?);
        }
        Ok(Cluster { members, _temporary: temporary })
    }

    /// Joins the members within this program.
    #[cfg(not(feature = "serve"))]
    fn wire_all(&self) -> Result<Vec<Wired>, RunError> {
        if self.network != Network::InProcess {
            let what = "`network` asks for streams between members, and this program was built without the feature `serve`".to_owned();
            return Err(RunError::Io { what, source: std::io::ErrorKind::Unsupported.into() });
        }
        let local = concur_server::node::Local::default();
        Ok(self.members.iter().map(|member| Wired { name: member.name.clone(), wires: Wires::Local(local.clone()) }).collect())
    }
}

/// Members agree on addresses by their text, so that one has a single form: `host:port`, or with `https://` before it.
fn node_member(member: Member) -> NodeMember {
    let address = |address: &str| concur_tls::address(address);
    NodeMember { name: member.name, region: member.region, peer: address(&member.peer), client: address(&member.client) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_addresses_have_one_form_whatever_their_scheme() {
        let members = vec![Member::new("n1", "http://127.0.0.1:2380/", "127.0.0.1:2379"), Member::new("n2", "https://n2.test:2380", "")];
        let options = System { quorum_size: 2, members, ..System::default() }.node_options("n1").expect("it is listed");
        let addresses = options.members.iter().map(|member| (member.peer.as_str(), member.client.as_str())).collect::<Vec<_>>();
        assert_eq!(addresses, [("127.0.0.1:2380", "127.0.0.1:2379"), ("https://n2.test:2380", "")]);
    }
}
