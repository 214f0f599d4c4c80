//! Node startup: opens the data directory, the log and the engine, and starts a replica for each group.

use super::driver::{
    Clock, Group, GroupPlacement, SharedWriteBehind, StoreTasks, StoreTasksOptions, WriteBehindQueue, full_state_batch, start_on_threads,
};
use super::error::io;
use super::ids::{member_id, public_cluster_id, public_member_id};
use super::peers::LocalIdentity;
use super::{GroupOptions, Node, NodeError, NodeOptions, PeerTransport, engine, files, memberships, reject_etcd_directory};
use crate::Identity;
#[cfg(feature = "serve")]
use crate::frontends::Frontends;
use crate::handle::store::{StoreHandle, WatchRequests, urls};
use crate::handle::{GroupRequest, Handle, ServingState};
use crate::random::{random, random_run_id};
use crate::watch::{Hub, HubLimits, WatchStats};
use concur_core::{Ordering, Rng, StateMachine};
use concur_kv::Kv;
use concur_peers::{Configuration, DiskReport, FEATURE_LEVEL, IDENTITY_LEVEL};
use concur_replica::{Output, RecoveredState, Replica, Settings};
use concur_store::dir::{DataDir, Owner};
use concur_store::engine::RedbStoredState;
use concur_store::log::{Log, LogOptions};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

impl<M: StateMachine> Node<M> {
    /// Opens a node whose groups run state machines of any kind.
    pub fn open(options: NodeOptions, transport: PeerTransport, make_machine: impl Fn(&GroupOptions) -> M) -> Result<Self, NodeError> {
        let (mut node, unstarted) = Self::open_directory(options, transport)?;
        let groups = unstarted.into_iter().map(|group| group.start(&make_machine));
        node.placement = GroupPlacement::on_current_thread(groups.collect::<Result<_, _>>()?);
        Ok(node)
    }

    /// Opens everything except the replicas, and returns the inputs for starting each of them.
    fn open_directory(options: NodeOptions, transport: PeerTransport) -> Result<(Self, Vec<UnstartedGroup<M>>), NodeError> {
        reject_etcd_directory(&options.data_dir)?;
        files::check_restored(&options.data_dir)?;
        let clock = Clock::start();
        let last_alive_ms = files::last_alive_ms(&options.data_dir).unwrap_or_else(|| clock.wall_ms());
        #[cfg(feature = "serve")]
        let is_restart = DataDir::peek_identity(&options.data_dir)?.is_some();
        let cluster_identity = options.resolve_identity()?;
        let node = member_id(cluster_identity.cluster, &cluster_identity.name);
        let owner = Owner {
            cluster: cluster_identity.cluster,
            node,
            name: cluster_identity.name.clone(),
            incarnation: clock.wall_ms(),
            salt: random(),
            feature_level: FEATURE_LEVEL,
        };
        // Record the join before the disk gets its identity. Otherwise it could be mistaken for a founder's disk and vote.
        let write_join_record = |root: &std::path::Path| cluster_identity.join_record.as_ref().map_or(Ok(()), |joined| joined.write(root));
        let mut dir = DataDir::open_with_init(&options.data_dir, &owner, write_join_record)?;
        files::check_joined(&mut dir, cluster_identity.join_record.is_some())?;
        // Record this first: opening the log modifies it, and leases must count from the earlier time.
        files::record_last_alive(&dir, last_alive_ms)?;
        let log_options = LogOptions { segment_bytes: options.segment_bytes, ..dir.log_options() };
        let disk = dir.log_disk()?;
        let disk = if options.log_dsync { disk.with_dsync().map_err(super::error::io("cannot open the log"))? } else { disk };
        let (log, mut recovered) = Log::open(disk, log_options)?;
        dir.mark_log_created()?;
        if let Some(path) = dir.find_exposed_file() {
            tracing::warn!(file = %path.display(), "other users can read the data: run `chmod -R go-rwx {}`", dir.root().display());
        }
        if let Some(torn) = &recovered.torn_tail {
            tracing::warn!(
                segment = torn.segment,
                offset = torn.offset,
                "removed an incomplete record that a crash left at the end of the log; no acknowledged write was lost"
            );
        }
        files::check_state(&dir, recovered.truncated)?;
        dir.ensure_reserve(options.reserve_bytes)?;
        let engine = engine::open_engine(&dir, recovered.groups.values().any(|records| !records.is_empty()))?;
        let client_urls = urls(&options.members[usize::from(options.me.0)].client);
        let (incarnation, boot) = (dir.identity().incarnation, dir.identity().boot_count);
        let start = DiskReport { incarnation, boot, nonce: random_run_id(), log_end: Some(recovered.end.0) };
        let token = options.cluster_token.clone();
        let peer = options.members[usize::from(options.me.0)].peer.clone();
        let name = &options.members[usize::from(options.me.0)].name;
        let started_as = if *name == cluster_identity.name { String::new() } else { name.clone() };
        let (cluster, name, level) = (cluster_identity.cluster, cluster_identity.name.clone(), FEATURE_LEVEL);
        let me = LocalIdentity { cluster, token, name, node, start, client_urls, peer, level, started_as };
        let (mut pending_groups, mut stored_states, mut is_reconfigured) = (Vec::new(), BTreeMap::new(), false);
        let mut stored_cluster_id = None;
        let memberships = memberships::load_stored(&options, &cluster_identity, &engine)?;
        #[cfg(feature = "serve")]
        let added = match transport {
            PeerTransport::Streams(_) if is_restart => memberships::discover_added(&options, &cluster_identity, &engine, &memberships)?,
            _ => Vec::new(),
        };
        #[cfg(feature = "serve")]
        let memberships = memberships.into_iter().chain(added);
        for mut membership in memberships {
            if !membership.joins {
                // A group founded by a release without feature levels keeps its level until its members raise it.
                membership.configuration.level = dir.identity().feature_level;
            }
            let stored = engine.stored_state(membership.group.id, options.value_cache_bytes)?;
            let corrupt_error = |error| NodeError::Corrupt { group: membership.group.name.clone(), error };
            let entries = concur_replica::read_replica_entries(&stored).map_err(corrupt_error)?;
            stored_states.insert(membership.group.id, stored.clone());
            let stored_configuration = concur_replica::configuration_of(&entries).map_err(corrupt_error)?;
            if let Some(stored_configuration) = &stored_configuration {
                membership.configuration.level = stored_configuration.level;
                membership.configuration.cluster_id = stored_configuration.cluster_id;
                stored_cluster_id.get_or_insert(stored_configuration.cluster_id);
            }
            let has_other_founders = |stored_configuration: &Configuration| {
                let strategy = &membership.configuration.strategy;
                options.described_once
                    && stored_configuration.strategy == *strategy
                    && !stored_configuration.is_founding(&membership.configuration)
            };
            if let Some(stored_configuration) = stored_configuration
                .filter(|stored_configuration| stored_configuration.epoch.0 > 0 || has_other_founders(stored_configuration))
            {
                if stored_configuration.is_founding(&membership.configuration) {
                    // The description supplies the members' addresses as long as no reconfiguration did more than raise the feature level.
                    membership.configuration = stored_configuration.with_addresses_of(&membership.configuration);
                } else {
                    is_reconfigured = true;
                    // The description may differ from the stored membership, and number the members differently.
                    membership.me = stored_configuration
                        .member_by_name(&cluster_identity.name)
                        .map_or_else(|| stored_configuration.non_member_id(), |member| member.id);
                    if stored_configuration.epoch.0 == 0 {
                        membership.group.quorums = stored_configuration.quorums(&membership.group.strategy);
                        membership.configuration = stored_configuration;
                    }
                }
            }
            let records = recovered.groups.remove(&membership.group.id).unwrap_or_default();
            pending_groups.push((membership, RecoveredState { records, state_entries: entries }, stored));
        }
        // Check before opening any group: another system's data would look like corruption.
        if cluster_identity.join_record.is_none() {
            files::check_system(&mut dir, &options, is_reconfigured)?;
        }
        // A new namespace takes the stored cluster id, even if the description has changed since.
        let new_cluster_id = stored_cluster_id.unwrap_or_else(|| options.mix_in_addresses(cluster_identity.cluster));
        for (membership, ..) in
            pending_groups.iter_mut().filter(|(membership, recovered, _)| recovered.state_entries.is_empty() && !membership.joins)
        {
            membership.configuration.cluster_id = if membership.configuration.level >= IDENTITY_LEVEL { new_cluster_id } else { 0 };
        }
        let primary =
            pending_groups.iter().map(|(membership, ..)| membership).min_by_key(|membership| membership.group.id != options.etcd_group);
        let identity = primary.map_or(Identity { cluster, member: node }, |membership| public_identity(&me, &membership.configuration));
        let context =
            Arc::new(GroupContext { options: options.clone(), clock, me: me.clone(), last_alive_ms, state_file: dir.state_file() });
        let (mut unstarted, mut handles) = (Vec::new(), BTreeMap::new());
        for (membership, recovered, stored) in pending_groups {
            let settings = options.settings(&membership, &me);
            let (handle, requests) = Handle::new(options.pending_commands_max);
            handles.insert(membership.group.name.clone(), handle);
            unstarted.push(UnstartedGroup { group: membership.group, settings, recovered, stored, requests, context: context.clone() });
        }
        let (write_behind, engine_events) =
            WriteBehindQueue::start(engine, stored_states).map_err(io("cannot start the state engine's thread"))?;
        let (stores, sync_observers, ready) = (BTreeMap::new(), Vec::new(), watch::channel(false).0);
        let node = Self {
            options,
            me,
            identity,
            dir,
            log,
            write_behind: SharedWriteBehind::new(write_behind),
            engine_events,
            placement: GroupPlacement::on_current_thread(Vec::new()),
            handles,
            clock,
            transport,
            stores,
            sync_observers,
            #[cfg(feature = "serve")]
            frontends: Frontends::default(),
            ready,
            run_fn: |node, stop| Box::pin(node.run_on_current_thread(stop)),
        };
        Ok((node, unstarted))
    }
}

impl Node<Kv> {
    /// Opens a node whose groups are key-value stores.
    pub fn open_store(options: NodeOptions, quota_bytes: u64, transport: PeerTransport) -> Result<Self, NodeError> {
        Self::open_store_on_threads(options, quota_bytes, transport, 1)
    }

    /// Like [`open_store`](Self::open_store), but spreads the groups over up to `threads_max` threads, including this one, and at most one
    /// thread per group.
    ///
    /// All threads share the log, the engine and the links, so the number may differ between restarts and between members.
    pub fn open_store_on_threads(
        options: NodeOptions,
        quota_bytes: u64,
        transport: PeerTransport,
        threads_max: usize,
    ) -> Result<Self, NodeError> {
        let make_machine = move |group: &GroupOptions| {
            let ordering = match group.order {
                Ordering::Total => concur_kv::Ordering::Total,
                Ordering::Partial => concur_kv::Ordering::PerKey,
            };
            Kv::new(concur_kv::Config { ordering, quota_bytes, ..concur_kv::Config::default() })
        };
        #[cfg(feature = "serve")]
        let mut frontends = Frontends::for_stores(&options)?;
        let (mut node, unstarted) = Self::open_directory(options, transport)?;
        let mut group_starters = Vec::new();
        for unstarted in unstarted {
            let (group, context) = (&unstarted.group, unstarted.context.clone());
            let (store, serving_state, watches) = StoreHandle::new(node.handles[&group.name].clone(), node.options.store_limits());
            let counts = Arc::<WatchStats>::default();
            #[cfg(feature = "serve")]
            node.sync_observers.push(frontends.add_store(&node.options, group, node.identity, &store, counts.clone()));
            node.stores.insert(group.name.clone(), store);
            group_starters.push(move || {
                let mut group = unstarted.start(&make_machine)?;
                group.local.replica.set_loader(super::loader::background_loader);
                serving_state.set_leader(0, group.local.replica.term());
                serving_state.set_identity(group.local.identity());
                group.tasks =
                    Some(Box::new(store_tasks(quota_bytes, &context, group.local.replica.machine(), serving_state, watches, counts)));
                Ok(group)
            });
        }
        node.placement = start_on_threads(group_starters, threads_max, &node.write_behind, node.clock)?;
        #[cfg(feature = "serve")]
        let node = Self { frontends, ..node };
        Ok(node)
    }
}

/// The startup inputs shared by all groups.
struct GroupContext {
    options: NodeOptions,
    clock: Clock,
    me: LocalIdentity,
    last_alive_ms: u64,
    state_file: PathBuf,
}

/// The startup inputs of one group. Unlike a replica, this can be sent to another thread.
struct UnstartedGroup<M> {
    group: GroupOptions,
    settings: Settings,
    recovered: RecoveredState,
    stored: RedbStoredState,
    requests: mpsc::Receiver<GroupRequest<M>>,
    context: Arc<GroupContext>,
}

impl<M: StateMachine> UnstartedGroup<M> {
    /// Starts the group's replica, without background tasks.
    fn start(self, make_machine: &dyn Fn(&GroupOptions) -> M) -> Result<Group<M>, NodeError> {
        let Self { group, settings, recovered, stored, requests, context } = self;
        let (options, clock, machine) = (&context.options, context.clock, make_machine(&group));
        let recovered_bytes = recovered.records.iter().map(|record| record.len() as u64).sum();
        let is_new_group = recovered.state_entries.is_empty() && !settings.joined_existing;
        let mut out = Output::default();
        let rng = Rng::new(random());
        let start =
            || Replica::start_from(settings, recovered, Some(Arc::new(stored)), machine, clock.now(), clock.wall_ms(), rng, &mut out);
        let started = engine::catch_state_lost(start)?;
        let replica = started.map_err(|error| NodeError::Corrupt { group: group.name.clone(), error })?;
        if is_new_group {
            // Store the initial membership, because recovery from this node alone needs it.
            out.write_batch.get_or_insert_with(|| full_state_batch(&replica));
        }
        let mut group = Group::new(&group, context.me.cluster, options.dynamic, replica, out, requests);
        group.recovered_bytes = recovered_bytes;
        // The configuration may omit this node's client URLs, so take them from the node itself.
        group.local.attributes.insert(context.me.node, context.me.attributes());
        Ok(group)
    }
}

fn public_identity(me: &LocalIdentity, configuration: &Configuration) -> Identity {
    let cluster = public_cluster_id(me.cluster, configuration);
    let member =
        configuration.member_by_name(&me.name).map_or_else(|| member_id(cluster, &me.name), |member| public_member_id(cluster, member));
    Identity { cluster, member }
}

fn store_tasks(
    quota_bytes: u64,
    context: &GroupContext,
    kv: &Kv,
    serving_state: Arc<ServingState>,
    watches: WatchRequests,
    counts: Arc<WatchStats>,
) -> StoreTasks {
    let options = &context.options;
    match kv.started_from_index() {
        Ok(true) => tracing::info!("started from the stored index"),
        Ok(false) => {}
        Err(reason) => tracing::info!("scanned all values, because the stored index cannot be used: {reason}"),
    }
    // This must precede the first request, which would otherwise see auth as disabled and be admitted.
    serving_state.auth().observe(kv.auth());
    // Streams that need a leader end after three election timeouts without one, as in etcd.
    let leaderless_time_max = options.election * 3;
    let limits = HubLimits { notify_interval: options.notify_interval, leaderless_time_max, ..HubLimits::default() };
    let hub = Hub::new(limits, serving_state.clone(), counts, kv.revision());
    StoreTasks::new(StoreTasksOptions {
        watches,
        serving_state,
        hub,
        retention: options.retention,
        quota_bytes,
        state_file: context.state_file.clone(),
        last_alive_ms: context.last_alive_ms,
    })
}
