//! The start of a node whose configuration lists its cluster's members, and the growth and repair of an *ensemble*.
//!
//! Any quorum of empty members may bootstrap such a cluster, as in etcd and ZooKeeper. So an empty node first takes a `census` of the listed
//! members. If one has data, the node waits in a [`WaitingRoom`] until it may join.
//!
//! An ensemble needs no operator for that: each voter admits the waiting nodes that its own list names (`admission`). A census misses the
//! members that are down, so an ensemble's node repeats it while it runs, and returns to its waiting room if it should not have started.

mod admission;
mod census;

pub use admission::EnsembleTasks;

use crate::config::{NodeConfig, NodeMember};
use crate::enrolment::{Presence, WaitingRoom};
use crate::error::{NodeError, io};
use crate::join::{JoinRecord, MembershipQuery};
use crate::lineage::LineageRecord;
use census::Census;
use concur_http::Listeners;
use concur_store::dir::{DataDir, Identity};
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The checks before a node opens its data directory.
#[derive(Debug)]
pub struct StartCheck<'a> {
    /// The node's configuration, which the checks may change to a join.
    pub config: &'a mut NodeConfig,
    /// The listed members that `config` lacks, because they have no vote.
    pub observers: &'a [NodeMember],
    /// Whether the listed members run [`EnsembleTasks`].
    pub is_ensemble: bool,
    /// The listeners for peers.
    pub peers: &'a Listeners,
    /// The listeners for clients and for metrics.
    pub probes: [&'a Listeners; 2],
}

impl StartCheck<'_> {
    /// Whether a node has started in this directory.
    pub fn has_data(data_dir: &Path) -> bool {
        !matches!((DataDir::peek_identity(data_dir), JoinRecord::read(data_dir)), (Ok(None), Ok(None)))
    }

    /// Waits until the node may start. Returns `None` if it must exit, because its cluster has removed it.
    ///
    /// # Errors
    ///
    /// Fails if the data directory is damaged or in use, or if the waiting room cannot open.
    pub async fn run(mut self) -> Result<Option<WaitingRoom>, NodeError> {
        crate::metadata_files::check_restore_finished(&self.config.data_dir)?;
        let disk = match read_disk(&self.config.data_dir)? {
            Some((disk, false)) => return self.wait_out_split(disk.cluster).await.map(Some),
            disk => disk.map(|(disk, _)| disk),
        };
        // This node may still be a founder, whose vote must not be withdrawn. Clients wait in the listeners' queues.
        let room = WaitingRoom::open(self.peers, [&Listeners::default(); 2], None)?;
        if disk.is_some() || !self.config.join_existing {
            let census = self.take_census(&room).await;
            // A node that cannot complete a quorum does no harm, and the members tell it why they reject it.
            let may_start = census.allows_founder(self.config, disk.as_ref().map_or(0, |disk| disk.incarnation));
            if may_start || !(self.is_ensemble || census.has_quorum_without_data(self.config)) {
                return Ok(Some(room));
            }
            if !self.is_ensemble && census.has_removed(&self.own_member().name) {
                tracing::warn!(
                    "this node was removed from the cluster and is stopping. To add it again, run `concur member add`, and start it with `--initial-cluster-state existing`"
                );
                return Ok(None);
            }
        }
        disk.map_or(Ok(()), |disk| set_aside(&self.config.data_dir, &disk))?;
        drop(room);
        self.wait_for_admission().await.map(Some)
    }

    async fn take_census(&self, room: &WaitingRoom) -> Census {
        loop {
            let census = Census::take(self.config, self.observers).await;
            let Some(name) = census.starting_member() else { return census };
            room.set_reason(format!("member {name} has data, and is starting; see its log"));
            sleep(POLL_INTERVAL).await;
        }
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

    /// Waits while most listed members serve another cluster. The node's presence keeps them from bootstrapping again once they are emptied.
    async fn wait_out_split(&self, cluster: u64) -> Result<WaitingRoom, NodeError> {
        let presence = Presence::Member { name: self.own_member().name.clone(), cluster, is_blank: false };
        let room = WaitingRoom::open(self.peers, self.probes, presence)?;
        while let Some(names) = census::find_split(self.config, cluster).await {
            room.set_reason(format!(
                "servers {names} have bootstrapped another ensemble, without this server's data. To keep that data, stop them, move their \
                 data directories away, and start them again. To keep theirs, do so with this server's, {}",
                self.config.data_dir.display()
            ));
            sleep(POLL_INTERVAL).await;
        }
        Ok(room)
    }

    fn own_member(&self) -> &NodeMember {
        &self.config.members[usize::from(self.config.me.0)]
    }
}

/// The disk's identity, and whether its lineage is blank.
fn read_disk(data_dir: &Path) -> Result<Option<(Identity, bool)>, NodeError> {
    if DataDir::peek_identity(data_dir)?.is_none() {
        return Ok(None);
    }
    let dir = DataDir::open_existing(data_dir)?;
    Ok(Some((dir.identity().clone(), LineageRecord::load(&dir)?.lineage.is_blank)))
}

/// Renames the data directory of a founder that has been part of no quorum.
fn set_aside(data_dir: &Path, disk: &Identity) -> Result<(), NodeError> {
    let target = data_dir.with_extension(format!("unused-{}", disk.incarnation));
    let what = format!("cannot move {} away, which holds no write; empty it, so that this server can join", data_dir.display());
    std::fs::rename(data_dir, &target).map_err(io(what))?;
    tracing::warn!("another server has data, so this one abandons its bootstrap. {} holds no write, and may be deleted", target.display());
    Ok(())
}
