//! Starts all members of a system in this process.
//!
//! Each member has its own thread and runtime, so a cluster is independent of the caller's runtime, and handles work from any runtime.

use crate::cluster::{Cluster, ClusterEntry, RunningMember, create_temp_dir};
#[cfg(feature = "serve")]
use crate::start::free_ports::BoundMembers;
use crate::{Registry, RunError, System};
#[cfg(not(feature = "serve"))]
use concur_node::PeerTransport;
use concur_node::metadata_files::stored_members;
use concur_node::{InProcessTransport, NodeError};
use concur_server::NodeListeners;
#[cfg(feature = "serve")]
use concur_tls::DialerInternals;
use std::path::PathBuf;

/// What a [`Builder`](crate::Builder) has decided about the members' data.
pub(crate) struct LaunchOptions {
    /// Whether it is removed when the cluster stops.
    pub(crate) is_temporary: bool,
    /// Whether the members start even if none has any.
    pub(crate) may_found: bool,
}

impl System {
    /// Runs all members in this process, with a key-value store in each namespace. Their data is temporary if the system has neither a
    /// [`data_dir`](Self::data_dir) nor an address. For more options, such as your own state machine, use [`System::cluster`].
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Invalid`] if the system fails validation, and [`RunError::Node`] or [`RunError::Io`] if a member cannot start.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let cluster = concur::System::in_regions(["ireland", "tokyo", "virginia"]).concur().await?;
    /// cluster.store_at("tokyo")?.put("greeting", "hello").await?;
    /// cluster.stop().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn concur(&self) -> Result<Cluster, RunError> {
        self.cluster().start().await
    }

    /// Returns the default data directory of a member.
    pub fn data_dir_of(&self, name: &str) -> PathBuf {
        if self.data_dir.as_os_str().is_empty() { PathBuf::from(format!("{name}.concur")) } else { self.data_dir.join(name) }
    }

    /// Starts every member.
    pub(crate) async fn start_all(mut self, registry: Registry, options: LaunchOptions) -> Result<Cluster, RunError> {
        registry.install()?;
        self.validate()?;

        let temp_dir = if options.is_temporary { Some(create_temp_dir()?) } else { None };
        if let Some(temp_dir) = &temp_dir {
            self.data_dir = temp_dir.path().into();
        }
        if !options.may_found {
            self.require_data()?;
        }
        #[cfg(feature = "serve")]
        if self.node_list {
            return self.start_listed_nodes(registry, temp_dir).await;
        }

        self.members = self.numbered_members();
        self.refuse_added_members()?;
        if self.require_data().is_err() {
            self.refuse_guessed_jurisdictions()?;
        }
        let network = InProcessTransport::default();
        #[cfg(feature = "serve")]
        let BoundMembers { listeners, moved_addresses } = self.bind_local_members(&network)?;
        #[cfg(not(feature = "serve"))]
        let listeners = (0..self.members.len()).map(|index| self.bind_local_member(index, &network)).collect::<Result<Vec<_>, _>>()?;

        let mut cluster = Cluster {
            members: Vec::new(),
            system: self,
            registry,
            network,
            #[cfg(feature = "serve")]
            moved_addresses,
            _temp_dir: temp_dir,
        };
        for (index, listeners) in listeners.into_iter().enumerate() {
            let member = cluster.spawn_member(index, listeners, None).await?;
            cluster.members.push(member);
        }
        Ok(cluster)
    }

    /// Fails if no member has data.
    fn require_data(&self) -> Result<(), RunError> {
        let has_data = self.members.iter().any(|member| self.data_dir_of(&member.name).join("identity").exists());
        match self.members.first() {
            Some(member) if !has_data => {
                Err(RunError::Node { name: member.name.clone(), error: NodeError::NoData { path: self.data_dir_of(&member.name) } })
            }
            _ => Ok(()),
        }
    }

    /// Fails if a member without data would start beside a cluster that was founded without it. After a reconfiguration, the members with
    /// data ignore the system's list, so the added members would found a second cluster.
    fn refuse_added_members(&self) -> Result<(), RunError> {
        let mut empty_members = Vec::new();
        let mut founded_members = Vec::new();
        for member in &self.members {
            let data_dir = self.data_dir_of(&member.name);
            let founders = stored_members(&data_dir);
            if !data_dir.join("identity").exists() {
                empty_members.push(&member.name);
            } else if !founders.is_empty() {
                founded_members.push((&member.name, founders));
            }
        }

        for added in empty_members {
            let is_founder = founded_members.iter().any(|(_, founders)| founders.contains(added));
            if !is_founder && let Some((name, founders)) = founded_members.first() {
                let difference = format!("its cluster was founded by {}, without {added}", founders.join(", "));
                let error = NodeError::OtherSystem { path: self.data_dir_of(name), difference };
                return Err(RunError::Node { name: (*name).clone(), error });
            }
        }
        Ok(())
    }

    /// Starts the nodes of a list together, because an empty node waits for the others.
    #[cfg(feature = "serve")]
    async fn start_listed_nodes(mut self, registry: Registry, temp_dir: Option<tempfile::TempDir>) -> Result<Cluster, RunError> {
        if self.members.is_empty() {
            return Err(RunError::NoAddress { name: "n1".into() });
        }
        self.members = self.numbered_members();
        let mut cluster = Cluster {
            members: Vec::new(),
            system: self,
            registry,
            network: InProcessTransport::default(),
            moved_addresses: Default::default(),
            _temp_dir: temp_dir,
        };

        let mut starts = Vec::new();
        for index in 0..cluster.system.members.len() {
            starts.push(cluster.spawn_listed_node(index, None));
        }
        let members = futures_util::future::try_join_all(starts).await?;
        cluster.members = members;
        Ok(cluster)
    }

    /// Connects a member to the in-process network.
    #[cfg(not(feature = "serve"))]
    fn bind_local_member(&self, _index: usize, network: &InProcessTransport) -> Result<NodeListeners, RunError> {
        if self.network != crate::Network::InProcess {
            let what = "`network` is a stream network, but this binary was built without the `serve` feature".to_owned();
            let remedy = "enable that feature, or set `network` to `Network::InProcess`";
            return Err(RunError::Io { what, source: std::io::Error::new(std::io::ErrorKind::Unsupported, remedy) });
        }
        Ok(NodeListeners { peers: PeerTransport::InProcess(network.clone()) })
    }
}

impl Cluster {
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
        #[cfg(feature = "serve")]
        if self.system.node_list {
            self.members[index] = self.spawn_listed_node(index, Some(&self.members[index])).await?;
            return Ok(());
        }

        let listeners = self.system.bind_local_member(index, &self.network)?;
        self.members[index] = self.spawn_member(index, listeners, Some(&self.members[index])).await?;
        Ok(())
    }

    fn index_of(&self, name: &str) -> Result<usize, RunError> {
        let names = Vec::from_iter(self.system.members.iter().map(|member| member.name.as_str()));
        let index = names.iter().position(|other| *other == name);
        index.ok_or_else(|| RunError::NoSuchMember { name: name.into(), members: names.join(", ") })
    }

    #[cfg(feature = "serve")]
    async fn spawn_listed_node(&self, index: usize, previous: Option<&RunningMember>) -> Result<RunningMember, RunError> {
        let name = self.system.members[index].name.clone();
        let segment_bytes = Some(crate::start::server_plan::IN_PROCESS_SEGMENT_BYTES);
        // The first start has checked that the members have data or may found a cluster.
        let new_cluster = previous.is_none();
        let options = crate::ServeOptions { registry: self.registry.clone(), segment_bytes, new_cluster, ..Default::default() };
        RunningMember::spawn(self.system.clone(), name, ClusterEntry::NodeList, previous, move |system, name, owner| {
            system.serve_until(name, &options, owner)
        })
        .await
    }

    async fn spawn_member(
        &self,
        index: usize,
        listeners: NodeListeners,
        previous: Option<&RunningMember>,
    ) -> Result<RunningMember, RunError> {
        let name = self.system.members[index].name.clone();
        let registry = self.registry.clone();
        #[cfg(feature = "serve")]
        let listeners = NodeListeners { dialer: listeners.dialer.with_moved_addresses(self.moved_addresses.clone()), ..listeners };
        RunningMember::spawn(self.system.clone(), name, ClusterEntry::Founding, previous, move |system, name, owner| {
            let plan = system.local_server_plan(name, registry, listeners)?;
            concur_server::run_local(plan, owner).map_err(|error| RunError::Node { name: name.into(), error })
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Member;
    use concur_node::ConfigureNode;

    #[test]
    fn node_addresses_are_normalised() {
        let members = vec![Member::new("n1", "http://127.0.0.1:2380/", "127.0.0.1:2379"), Member::new("n2", "https://n2.test:2380", "")];
        let config = System { quorum_size: 2, members, ..System::default() }.node_config("n1").expect("n1 is a member");
        let addresses = config.members.iter().map(|member| (member.peer.as_str(), member.client.as_str())).collect::<Vec<_>>();
        assert_eq!(addresses, [("127.0.0.1:2380", "127.0.0.1:2379"), ("https://n2.test:2380", "")]);
    }

    #[test]
    fn own_strategy_is_found_by_name_without_a_registry() {
        use concur_base::{Strategy, Traits};

        const BASE: Strategy = crate::DecisionMaking::RAFT.0;
        const OWN: Strategy = Strategy { traits: &Traits { name: "own", title: "Own", ..*BASE.traits }, ..BASE };
        let config = System { decision_making: OWN.into(), ..System::default() }.node_config("n1").unwrap();
        assert_eq!((config.find_strategy)("own").unwrap().traits, OWN.traits);
    }
}
