//! Node startup: opens the data directory, the log and the engine, and prepares the configured groups.

use crate::config::{ClusterIdentity, NodeConfig};
use crate::data_dir::etcd_guard::reject_etcd_directory;
use crate::data_dir::lineage::{LineageRecord, LineageStore};
use crate::data_dir::{engine, metadata_files, region};
use crate::directory::HostedGroups;
use crate::driver::{Clock, GroupLaunch, NodeLog};
use crate::error::{NodeError, io};
use crate::groups::launcher::GroupLauncher;
use crate::groups::memberships;
use crate::groups::memory_budget::MemoryBudget;
use crate::groups::serving_gate::ServingGate;
use crate::handle::InFlightBudget;
use crate::ids::{Identity, member_id, public_cluster_id, public_member_id};
use crate::kind::{GroupContext, Kinds};
use crate::peers::{LocalIdentity, PeerTransport};
use crate::random::{random, random_id};
use crate::records::contents::AccessRules;
use crate::records::files::ACCESS_RULES;
use crate::round_trips::RoundTrips;
use bytes::Bytes;
use concur_base::{BootCount, GroupId};
use concur_peers::{Configuration, DiskReport, FEATURE_LEVEL};
use concur_store::dir::{DataDir, Owner};
use concur_store::engine::RedbEngine;
use concur_store::log::{DeferredDisk, Log, LogOptions};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An open data directory, and the groups that start with the node.
pub(crate) struct OpenedStorage {
    pub(crate) log: NodeLog,
    pub(crate) engine: RedbEngine,
    /// Declared after its users, because dropping it releases the directory lock.
    pub(crate) data_dir: DataDir,
    pub(crate) launcher: GroupLauncher,
    pub(crate) launches: Vec<GroupLaunch>,
    /// The log records of the groups that do not start with the node.
    pub(crate) stopped_groups: BTreeMap<GroupId, Vec<Bytes>>,
    pub(crate) hosted: HostedGroups,
    pub(crate) identity: Identity,
}

pub(crate) fn open_storage(mut config: NodeConfig, kinds: Kinds, transport: &PeerTransport) -> Result<OpenedStorage, NodeError> {
    reject_etcd_directory(&config.data_dir)?;
    metadata_files::check_permissions(&config.data_dir)?;
    metadata_files::check_restore_finished(&config.data_dir)?;
    metadata_files::check_recovery_finished(&config.data_dir)?;
    let clock = Clock::start();
    let last_alive_ms = metadata_files::last_alive_ms(&config.data_dir).unwrap_or_else(|| clock.wall_clock_ms());
    let is_restart = DataDir::peek_identity(&config.data_dir)?.is_some();
    let cluster_identity = config.resolve_identity()?;
    let mut data_dir = open_data_dir(&config, &cluster_identity, clock)?;
    if !is_restart {
        ACCESS_RULES.write(data_dir.root(), &AccessRules::Open)?;
    }
    // Record this first: opening the log modifies it, and leases must count from the earlier time.
    metadata_files::record_last_alive(&data_dir, last_alive_ms)?;
    // The lock is held, so these files belong to machines of an earlier run. They are never read again.
    let _ = std::fs::remove_dir_all(data_dir.root().join(crate::MACHINE_FILES_DIR));
    region::fix_region(&mut data_dir, &mut config)?;
    let (log, mut recovered_log) = open_log(&config, &mut data_dir)?;
    let engine = engine::open_engine(&data_dir, recovered_log.groups.values().any(|records| !records.is_empty()))?;

    let mut memberships = memberships::load_stored(&config, &cluster_identity, &engine)?;
    #[cfg_attr(not(feature = "serve"), allow(unused_mut))]
    let mut hosted = HostedGroups::read(&config.data_dir)?;
    let has_directory = memberships::apply_hosted(&mut memberships, &hosted, &config, &cluster_identity, &engine)?;
    let sealed: Vec<_> = memberships.extract_if(.., |membership| hosted.is_sealed(membership.group.id)).collect();
    let lineage = Arc::new(LineageStore::open(&data_dir)?);
    lineage.set_groups(memberships.iter().map(|membership| (membership.group.id, &membership.configuration)));
    if is_restart && !has_directory && !matches!(transport, PeerTransport::InProcess(_)) {
        #[cfg(feature = "serve")]
        memberships.extend(memberships::discover_added(
            &config,
            &cluster_identity,
            &engine,
            &memberships,
            data_dir.identity(),
            &lineage,
            &mut hosted,
        )?);
    } else if !is_restart && cluster_identity.join_record.is_some() {
        #[cfg(feature = "serve")]
        crate::join::new_namespaces::initial_groups(&config)?;
    }
    if config.region().is_empty() {
        let listed_regions = memberships::listed_regions(&memberships, &config, &cluster_identity, &engine)?;
        region::adopt_listed_region(&mut data_dir, &mut config, listed_regions)?;
    }
    let local_identity = build_local_identity(&config, &cluster_identity, &data_dir, recovered_log.end.0);
    let (cluster_id, budget) =
        (config.mix_in_addresses(cluster_identity.link_cluster_id), Arc::new(InFlightBudget::new(config.in_flight_bytes_max)));
    let gate = Arc::new(ServingGate::new(!matches!(transport, PeerTransport::InProcess(_))));
    #[cfg(feature = "serve")]
    let round_trips = Arc::new(RoundTrips::new(local_identity.link_cluster_id, &config.emulated_rtts));
    #[cfg(not(feature = "serve"))]
    let round_trips = Arc::<RoundTrips>::default();
    let context = Arc::new(GroupContext {
        config,
        last_alive_ms,
        state_file: data_dir.state_file(),
        clock,
        local_identity,
        lineage,
        gate,
        cluster_level: Default::default(),
        round_trips,
        skip_file: crate::data_dir::skip_file::SkipFile::load(data_dir.root()),
        budget,
    });
    let (stored_states, initial_feature_level) = (engine.stored_states(), data_dir.identity().feature_level);
    let initial_memberships = memberships.iter().cloned().chain(sealed).filter(|membership| !membership.is_hosted).collect();
    let mut launcher = GroupLauncher {
        context: context.clone(),
        memory_budget: Arc::new(MemoryBudget::new(&context.config)),
        kinds,
        cluster_identity,
        stored_states,
        initial_feature_level,
        cluster_id,
        initial_memberships,
    };

    let mut groups = Vec::new();
    for membership in memberships.drain(..) {
        let records = recovered_log.groups.remove(&membership.group.id).unwrap_or_default();
        groups.push(launcher.recover_group(membership, records)?);
    }
    // Check before starting any group: another cluster's data would look like corruption.
    if launcher.cluster_identity.join_record.is_none() && context.config.describes_founders() {
        let is_reconfigured = !hosted.seals.is_empty() || groups.iter().any(|group| group.is_reconfigured);
        metadata_files::check_cluster_description(&mut data_dir, &context.config, is_reconfigured)?;
    }
    // A new group takes the stored cluster id, even if the node's configuration has changed since.
    launcher.cluster_id = groups.iter().find_map(|group| group.stored_cluster_id).unwrap_or(cluster_id);
    groups.iter_mut().for_each(|group| launcher.assign_cluster_id(group));
    // Other groups may start before the directory's.
    if let Some(directory) = groups.iter().find(|group| group.membership.group.name == concur_directory::DIRECTORY_NAME) {
        context.cluster_level.set(directory.membership.configuration.level);
    }

    let local_identity = &context.local_identity;
    let primary = groups
        .iter()
        .map(|group| &group.membership)
        .min_by_key(|membership| !membership.group.id.is_related_to(context.config.primary_group));
    let identity = primary.map_or(Identity { cluster: local_identity.link_cluster_id, member: local_identity.node_id }, |primary| {
        public_identity(local_identity, &primary.configuration)
    });
    let launches = groups
        .into_iter()
        .map(|group| launcher.prepare_launch(group, &hosted, BootCount(local_identity.disk.nonce)))
        .collect::<Result<_, _>>()?;
    // This comes last, because on a full disk the steps above need the space.
    data_dir.ensure_reserve(context.config.reserve_bytes)?;
    Ok(OpenedStorage { log, engine, data_dir, launcher, launches, stopped_groups: recovered_log.groups, hosted, identity })
}

fn open_data_dir(config: &NodeConfig, cluster_identity: &ClusterIdentity, clock: Clock) -> Result<DataDir, NodeError> {
    let ClusterIdentity { link_cluster_id, name, join_record, reported_lineage } = cluster_identity;
    let owner = Owner {
        cluster: *link_cluster_id,
        node: member_id(*link_cluster_id, name),
        name: name.clone(),
        incarnation: config.listing.as_ref().map_or_else(|| clock.wall_clock_ms(), |listing| listing.incarnation),
        salt: random(),
        feature_level: FEATURE_LEVEL,
    };
    // Record the join before the disk gets its identity. Otherwise it could be mistaken for an initial member's disk and vote.
    let write_initial_files = |root: &std::path::Path| {
        // An interrupted first start has written both files.
        if root.join("joined").exists() {
            return Ok(());
        }
        LineageRecord::of_new_disk(&owner, join_record.as_ref(), reported_lineage.clone()).write(root)?;
        join_record.as_ref().map_or(Ok(()), |record| record.write(root))
    };
    let mut dir = DataDir::open_with_init(&config.data_dir, &owner, write_initial_files)?;
    metadata_files::check_join_record(&mut dir, join_record.is_some())?;
    #[cfg(feature = "serve")]
    crate::data_dir::enrolment_record::EnrolmentRecord::record_first_start(dir.root())?;
    Ok(dir)
}

fn open_log(config: &NodeConfig, dir: &mut DataDir) -> Result<(NodeLog, concur_store::log::RecoveredLog), NodeError> {
    let log_options = LogOptions { segment_bytes: config.segment_bytes, ..dir.log_options() };
    let disk = dir.log_disk()?;
    let disk = if config.log_dsync { disk.with_dsync().map_err(io("cannot open the log"))? } else { disk };
    let (log, recovered_log) = Log::open(DeferredDisk::new(disk), log_options)?;
    dir.mark_log_created()?;
    if let Some(path) = dir.find_exposed_file() {
        tracing::warn!(file = %path.display(), "other users can read the data: run `chmod -R go-rwx {}`", dir.root().display());
    }
    if let Some(torn_tail) = &recovered_log.torn_tail {
        tracing::warn!(
            segment = torn_tail.segment,
            offset = torn_tail.offset,
            "removed an incomplete record that a crash left at the end of the log; no acknowledged write was lost"
        );
    }
    metadata_files::check_state_file(dir, recovered_log.is_truncated)?;
    Ok((log, recovered_log))
}

fn build_local_identity(config: &NodeConfig, cluster_identity: &ClusterIdentity, dir: &DataDir, log_end: u64) -> LocalIdentity {
    let (ClusterIdentity { link_cluster_id, name, .. }, own_member) = (cluster_identity, &config.members[usize::from(config.me.0)]);
    let (incarnation, boot_count) = (dir.identity().incarnation, dir.identity().boot_count);
    LocalIdentity {
        link_cluster_id: *link_cluster_id,
        token: config.cluster_token.clone(),
        name: name.clone(),
        node_id: member_id(*link_cluster_id, name),
        disk: DiskReport { incarnation, boot_count, nonce: random_id(), log_end: Some(log_end) },
        client_urls: (!own_member.client.is_empty()).then(|| concur_tls::url(&own_member.client)).into_iter().collect(),
        peer_address: own_member.peer.clone(),
        region: own_member.region.clone(),
        feature_level: FEATURE_LEVEL,
        extensions: Arc::new(config.extensions.clone()),
        display_name: if own_member.name == *name { String::new() } else { own_member.name.clone() },
    }
}

fn public_identity(local_identity: &LocalIdentity, configuration: &Configuration) -> Identity {
    let cluster = public_cluster_id(local_identity.link_cluster_id, configuration);
    let member = configuration
        .member_by_name(&local_identity.name)
        .map_or_else(|| member_id(cluster, &local_identity.name), |member| public_member_id(cluster, member));
    Identity { cluster, member }
}
