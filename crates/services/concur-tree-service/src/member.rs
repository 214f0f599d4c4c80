//! `MemberView` derives the server's [`MemberInfo`] from the replica.
//!
//! Members may have different options, so only the leader asks for new settings or a new ensemble text. A new or restored tree needs
//! its settings before its first client, so every member asks until it has an ensemble text, which the server proposes last.

use crate::ensemble::{Ensemble, published_text, with_version};
use crate::handle::{Availability, TreeHandle};
use concur_node::handle::MemberState;
use concur_node::{GroupContext, LocalReplica};
use concur_tree::{Settings, Tree};
use concur_zookeeper::{Health, MemberInfo, Role};
use std::path::PathBuf;

/// A member that lags by more decisions is not counted as synced.
const SYNCED_LAG_MAX: u64 = 1024;

#[derive(Debug)]
pub(crate) struct MemberView {
    data_dir: PathBuf,
    state_file: PathBuf,
    /// The wall clock at the origin of the server's times.
    clock_origin_ms: u64,
}

/// The facts that are cheap to compare after every step. When one changes, the [`MemberInfo`] is rebuilt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct MemberFacts {
    pub(crate) availability: Availability,
    epoch: u64,
    pub(crate) knows_leader: bool,
    is_leader: bool,
    published_epoch: Option<u64>,
}

impl MemberFacts {
    pub(crate) fn of(local: &LocalReplica<Tree>) -> Self {
        let (replica, configuration) = (local.replica(), &local.replica().settings().configuration);
        let is_member = matches!(replica.member_state(), MemberState::Voter | MemberState::Observer | MemberState::ChangingEpoch);
        let availability = match () {
            () if local.is_stopping() => Availability::Stopping,
            () if local.has_lost_disk() => Availability::DiskLost,
            () if !is_member || !replica.has_state() || replica.is_diverged() || local.refuses_clients() => Availability::NoState,
            () if replica.machine().history() != Some(configuration.history.0) => Availability::AwaitsHistory,
            () => Availability::Serving,
        };
        Self {
            availability,
            epoch: configuration.epoch.0,
            // The cached status lags behind an election.
            knows_leader: local.leader().is_some() || replica.inspect().leader.is_some(),
            is_leader: local.is_leader(),
            published_epoch: replica.machine().ensemble_epoch(),
        }
    }
}

impl MemberView {
    pub(crate) fn new(context: &GroupContext) -> Self {
        let clock_origin_ms = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        Self { data_dir: context.config.data_dir.clone(), state_file: context.state_file.clone(), clock_origin_ms }
    }

    /// The information that affects serving. `has_unanswered_commands` lets a stopping member send their replies.
    pub(crate) fn info(
        &self,
        facts: MemberFacts,
        has_unanswered_commands: bool,
        handle: &TreeHandle,
        local: &LocalReplica<Tree>,
    ) -> MemberInfo {
        let (tree, replica_settings, options) = (local.replica().machine(), local.replica().settings(), handle.options());
        let (configuration, ensemble) = (&replica_settings.configuration, Ensemble::of(local, options));
        let own_member = configuration.member(replica_settings.config.me);
        let decides = facts.is_leader || facts.published_epoch.is_none();
        let is_standalone = configuration.members.len() == 1 && options.ensemble.is_empty();
        let (published, wanted) = (published_text(tree), if is_standalone { String::new() } else { ensemble.text(configuration) });
        let (epoch, text) = match facts.published_epoch {
            Some(epoch) if !decides || wanted == published => (epoch, published),
            // The addresses may change within an epoch.
            epoch => (epoch.map_or(0, |epoch| epoch + 1).max(facts.epoch), wanted),
        };
        let quota_bytes = local.settings().quota_bytes.unwrap_or(options.settings.quota_bytes);
        let settings = Settings { quota_bytes, ..options.settings.clone() };
        let port_state = handle.port_state();
        MemberInfo {
            is_serving: facts.availability.accepts_connections() || facts.availability == Availability::Stopping && has_unanswered_commands,
            history: configuration.history.0,
            epoch,
            ensemble: with_version(text, epoch),
            settings: Some(settings).filter(|settings| decides && settings != tree.settings()),
            role: match own_member {
                _ if is_standalone || configuration.members.len() == 1 && options.is_standalone_enabled => Role::Standalone,
                _ if facts.is_leader => Role::Leader,
                Some(member) if member.role.votes() => Role::Follower,
                _ => Role::Observer,
            },
            server_id: own_member.and_then(|member| ensemble.servers.get(&member.name)).map_or(0, |server| server.id),
            client_port: port_state.plain_port,
            secure_client_port: port_state.tls_port,
            data_directory: self.data_dir.display().to_string(),
            clock_origin_ms: self.clock_origin_ms,
            voter_count: configuration.voters().len(),
            ..MemberInfo::default()
        }
    }

    /// Adds the figures that only four-letter words show.
    pub(crate) fn add_figures(&self, info: &mut MemberInfo, has_quorum: bool, handle: &TreeHandle, local: &LocalReplica<Tree>) {
        let (replica, status) = (local.replica(), local.replica().status());
        let (voters, unresponsive) = (status.configuration.voters(), replica.unresponsive_members());
        info.health = match () {
            // Under some strategies, reads still succeed while writes are stuck.
            () if !has_quorum || local.is_stopping() || status.load.stalled_for >= local.write_stall_timeout() => Health::Unavailable,
            () if handle.is_disk_full() => Health::ReadOnly,
            () => Health::Writable,
        };
        let learners = status.peers.iter().filter(|(id, _)| *id != replica.settings().config.me && !unresponsive.contains(*id));
        let synced = learners.clone().filter(|(_, peer)| peer.lag.is_some_and(|lag| lag <= SYNCED_LAG_MAX));
        info.learner_count = learners.count();
        info.synced_follower_count = synced.clone().filter(|(id, _)| voters.contains(*id)).count();
        info.synced_observer_count = synced.count() - info.synced_follower_count;
        let segments = std::fs::read_dir(self.data_dir.join("log")).into_iter().flatten().flatten();
        info.log_bytes = segments.filter_map(|segment| segment.metadata().ok()).map(|metadata| metadata.len()).sum();
        info.data_bytes = self.state_file_bytes();
    }

    pub(crate) fn state_file_bytes(&self) -> u64 {
        std::fs::metadata(&self.state_file).map_or(0, |metadata| metadata.len())
    }
}
