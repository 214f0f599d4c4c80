//! The start of a node whose configuration lists its cluster's members.
//!
//! Any quorum of empty members that were asked to may bootstrap such a cluster. So an empty node first takes a census of the listed
//! members. If one has data, the node waits in a [`WaitingRoom`] until it may join.
//!
//! An *ensemble* needs no operator for that: each voter admits the waiting nodes that its own list names (`ensemble`). A census misses the
//! members that are down, so an ensemble's node repeats it while it runs, and returns to its waiting room if it should not have started.

use super::census::Poller;
use super::stop_signal::StopSignal;
use super::waiting_room::WaitingRoom;
use crate::config::{NodeConfig, NodeMember};
use crate::data_dir::lineage::LineageRecord;
use crate::error::{NodeError, io};
use crate::join::{JoinRecord, MembershipQuery};
use concur_directory::{DiskState, EmptyNode, Founders, Presence, StartIntent, StartPolicy, StartStep, StartingNode};
use concur_http::Listeners;
use concur_store::dir::DataDir;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Below the default timeout of `concur recover`.
const SHORT_START_MAX: Duration = Duration::from_secs(3);

/// The checks before a node opens its data directory.
#[derive(Debug)]
pub struct StartCheck<'a> {
    /// The node's configuration, which the checks may change to a join.
    pub config: &'a mut NodeConfig,
    /// The listed members that `config` lacks, because they have no vote.
    pub observers: &'a [NodeMember],
    /// Whether the listed members run [`EnsembleTasks`](super::EnsembleTasks).
    pub is_ensemble: bool,
    /// The listeners for peers.
    pub peers: &'a Listeners,
    /// The listeners for clients and for metrics.
    pub probes: [&'a Listeners; 2],
}

/// The result of the checks before a start.
#[derive(Debug)]
pub enum Clearance {
    /// The node may open its data directory. A room answers on its ports until then.
    Granted(Option<WaitingRoom>),
    /// The node must exit, because it was stopped or its cluster has removed it.
    Denied,
}

impl StartCheck<'_> {
    /// Waits until the node may start.
    ///
    /// # Errors
    ///
    /// Fails if the data directory is damaged or in use, if the waiting room cannot open, or if a sole member has no data and may not found
    /// a cluster.
    pub fn run(self, stop: &mut StopSignal) -> Result<Clearance, NodeError> {
        if self.config.members.len() + self.observers.len() < 2 {
            self.check_sole_member()?;
            return Ok(Clearance::Granted(None));
        }
        crate::data_dir::metadata_files::check_restore_finished(&self.config.data_dir)?;
        let (disk, incarnation) = self.read_disk()?;
        let node = starting_node(self.config, self.is_ensemble, disk, incarnation);
        match (node.immediate_step(), disk) {
            // Clients wait through a short start in the listeners' queues. During a long one, the node must not look lost.
            (Some(StartStep::Start), DiskState::Member(cluster)) if !self.is_ensemble => {
                let presence = Presence::Member { name: node.name().into(), cluster, is_blank: false };
                Ok(Clearance::Granted(Some(WaitingRoom::open_after(SHORT_START_MAX, self.peers, self.probes, Some(presence))?)))
            }
            // Opening the data directory requests the join. An offline recovery would take a silent peer port for a paused voter.
            (Some(StartStep::RequestJoin), _) if !self.is_ensemble => {
                Ok(Clearance::Granted(Some(WaitingRoom::open(self.peers, [&Listeners::default(); 2], Presence::empty(node.name()))?)))
            }
            _ => stop.block_on(self.wait_for_clearance(&node))?.unwrap_or(Ok(Clearance::Denied)),
        }
    }

    /// A sole member has nobody to wait for.
    fn check_sole_member(&self) -> Result<(), NodeError> {
        if self.config.start_intent() != StartIntent::Rejoin {
            return Ok(());
        }
        crate::data_dir::metadata_files::check_restore_finished(&self.config.data_dir)?;
        match self.read_disk()? {
            (DiskState::Empty, _) => Err(NodeError::NoData { path: self.config.data_dir.clone() }),
            _ => Ok(()),
        }
    }

    async fn wait_for_clearance(mut self, node: &StartingNode) -> Result<Clearance, NodeError> {
        let room = match node.disk {
            // This presence keeps emptied members from bootstrapping again.
            DiskState::Member(cluster) => {
                WaitingRoom::open(self.peers, self.probes, Presence::Member { name: node.name().into(), cluster, is_blank: false })?
            }
            // The wait may last until an operator acts, so the probes must give its reason.
            _ if node.intent == StartIntent::Rejoin => WaitingRoom::open(self.peers, self.probes, None)?,
            // This node may still be a founder, whose vote must not be withdrawn. Clients wait in the listeners' queues.
            _ => WaitingRoom::open(self.peers, [&Listeners::default(); 2], None)?,
        };

        let (step, _) = member_poller(self.config, self.observers).wait_for_step(self.config, node, &room).await;
        match step {
            StartStep::Start => Ok(Clearance::Granted(Some(room))),
            StartStep::AwaitAdmission => {
                if node.disk == DiskState::Blank {
                    set_aside(&self.config.data_dir, node.identity.applicant.incarnation)?;
                }
                drop(room);
                Ok(Clearance::Granted(Some(self.wait_for_admission().await?)))
            }
            StartStep::ExitAsRemoved => {
                tracing::warn!(
                    "this node was removed from the cluster and is stopping. To add it again, run `concur member add`, and start it with `--initial-cluster-state existing`"
                );
                Ok(Clearance::Denied)
            }
            step => unreachable!("a configured member has the step {step:?}"),
        }
    }

    /// The disk's state, and its incarnation or 0.
    fn read_disk(&self) -> Result<(DiskState, u64), NodeError> {
        let data_dir = &self.config.data_dir;
        let Some(disk) = DataDir::peek_identity(data_dir)? else {
            let interrupted_join = JoinRecord::read(data_dir)?.map(|record| DiskState::Member(record.link_cluster_id));
            return Ok((interrupted_join.unwrap_or(DiskState::Empty), 0));
        };
        // Only an ensemble's node ever abandons a bootstrap.
        let is_blank = self.is_ensemble && LineageRecord::load(&DataDir::open_existing(data_dir)?)?.lineage.is_blank;
        Ok((if is_blank { DiskState::Blank } else { DiskState::Member(disk.cluster) }, disk.incarnation))
    }

    /// Having seen data, the node never returns to bootstrapping: the member that has it may only be restarting.
    async fn wait_for_admission(&mut self) -> Result<WaitingRoom, NodeError> {
        let NodeMember { name, peer, .. } = self.own_member();
        let room = WaitingRoom::open(self.peers, self.probes, Presence::empty(name.as_str()))?;
        let member_addresses = self.config.members.iter().map(|member| member.peer.as_str()).collect();
        let query =
            MembershipQuery { name, token: &self.config.cluster_token, own_address: peer, member_addresses, dialer: &self.config.dialer };
        while let Err(reason) = query.try_join().await {
            let reason = if self.is_ensemble {
                tracing::debug!("not joined yet: {reason}");
                format!(
                    "this server has no data, and waits for its ensemble to admit it. That needs a quorum, and a participant whose file lists \
                     server {name} at {peer}. Use `reconfig` or `concur member` if the server was removed or had another address"
                )
            } else {
                format!("a listed member has data, so this empty node bootstraps no cluster: {reason}")
            };
            room.set_reason(format!("{reason}. If the members that have data are no quorum, run `concur recover` on one of them"));
            sleep(POLL_INTERVAL).await;
        }
        room.set_reason("joining the cluster".into());
        self.config.join_existing = true;
        Ok(room)
    }

    fn own_member(&self) -> &NodeMember {
        &self.config.members[usize::from(self.config.me.0)]
    }
}

pub(super) fn starting_node(config: &NodeConfig, is_ensemble: bool, disk: DiskState, incarnation: u64) -> StartingNode {
    let founders = Founders {
        cluster: config.link_cluster_id(),
        names: config.members.iter().map(|member| member.name.clone()).collect(),
        quorums: config.groups.iter().map(|group| group.quorums.clone()).filter(|quorums| quorums.voters.contains(config.me)).collect(),
    };
    let mut identity = EmptyNode::default();
    identity.applicant.node.name.clone_from(&founders.names[usize::from(config.me.0)]);
    identity.applicant.incarnation = incarnation;

    let policy = if is_ensemble { StartPolicy::Ensemble(founders) } else { StartPolicy::Quorum(founders) };
    StartingNode { policy, intent: config.start_intent(), disk, identity }
}

/// Polls the other configured members.
pub(super) fn member_poller(config: &NodeConfig, observers: &[NodeMember]) -> Poller {
    let own_name = &config.members[usize::from(config.me.0)].name;
    let others = config.members.iter().chain(observers).filter(|member| member.name != *own_name);
    Poller::new(others.map(|member| (member.name.clone(), member.peer.clone())))
}

/// Renames the data directory of a founder that has been part of no quorum.
fn set_aside(data_dir: &Path, incarnation: u64) -> Result<(), NodeError> {
    let target = data_dir.with_extension(format!("unused-{incarnation}"));
    let what = format!("cannot move {} away, which holds no write; empty it, so that this server can join", data_dir.display());
    std::fs::rename(data_dir, &target).map_err(io(what))?;
    tracing::warn!("another server has data, so this one abandons its bootstrap. {} holds no write, and may be deleted", target.display());
    Ok(())
}
