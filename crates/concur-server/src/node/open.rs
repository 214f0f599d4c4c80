//! Opening a node: its data directory, its log and engine, and a replica of each of its groups.

use super::driver::{Behind, Clock, Group, SharedBehind, Spread, StoreTasks, StoreTasksOptions, spread, whole};
use super::error::io;
use super::ids::{member_id, shown_cluster_id, shown_member_id};
use super::peers::Me;
use super::{GroupOptions, Node, NodeError, NodeOptions, Wires, engine, files, memberships, refuse_etcd};
use crate::Identity;
#[cfg(feature = "serve")]
use crate::fronts::Fronts;
use crate::handle::store::{StoreHandle, WatchRequests, urls};
use crate::handle::{Ask, Handle, Pulse};
use crate::random::{random, random_run};
use crate::watch::{Counts, Hub, HubLimits};
use concur_core::{Ordering, Rng, StateMachine};
use concur_kv::Kv;
use concur_peers::{Configuration, DiskStart, FEATURE_LEVEL, IDENTITY_LEVEL};
use concur_replica::{Output, Recovered, Replica, Settings};
use concur_store::dir::{DataDir, Owner};
use concur_store::engine::EngineImage;
use concur_store::log::{Log, LogOptions};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

impl<M: StateMachine> Node<M> {
    /// Opens a node whose groups run state machines of any kind.
    pub fn open(options: NodeOptions, wires: Wires, make: impl Fn(&GroupOptions) -> M) -> Result<Self, NodeError> {
        let (mut node, unstarted) = Self::open_directory(options, wires)?;
        let groups = unstarted.into_iter().map(|group| group.start(&make));
        node.spread = Spread::here(groups.collect::<Result<_, _>>()?);
        Ok(node)
    }

    /// Opens everything but the replicas, and returns what each of them starts with.
    fn open_directory(options: NodeOptions, wires: Wires) -> Result<(Self, Vec<Unstarted<M>>), NodeError> {
        refuse_etcd(&options.data_dir)?;
        files::check_restored(&options.data_dir)?;
        let clock = Clock::start();
        let last_alive_ms = files::last_alive_ms(&options.data_dir).unwrap_or_else(|| clock.wall_ms());
        #[cfg(feature = "serve")]
        let is_restart = DataDir::identity_of(&options.data_dir)?.is_some();
        let place = options.place()?;
        let node = member_id(place.cluster, &place.name);
        let owner = Owner {
            cluster: place.cluster,
            node,
            name: place.name.clone(),
            incarnation: clock.wall_ms(),
            salt: random(),
            level: FEATURE_LEVEL,
        };
        // Record the join before the disk gets its identity: otherwise it could pass for a founder's disk and vote.
        let first = |root: &std::path::Path| place.joined.as_ref().map_or(Ok(()), |joined| joined.write(root));
        let mut dir = DataDir::open_after(&options.data_dir, &owner, first)?;
        files::check_joined(&mut dir, place.joined.is_some())?;
        // Opening the log writes to it, and the leases count from before.
        files::note_last_alive(&dir, last_alive_ms)?;
        let log_options = LogOptions { segment_bytes: options.segment_bytes, ..dir.log_options() };
        let disk = dir.log_disk()?;
        let disk = if options.log_dsync { disk.with_dsync().map_err(super::error::io("cannot open the log"))? } else { disk };
        let (log, mut recovered) = Log::open(disk, log_options)?;
        dir.note_log()?;
        if let Some(path) = dir.exposed_file() {
            tracing::warn!(file = %path.display(), "other users can read the data: run `chmod -R go-rwx {}`", dir.root().display());
        }
        if let Some(torn) = &recovered.torn {
            tracing::warn!(
                segment = torn.segment,
                offset = torn.offset,
                "a crash left an incomplete record at the end of the log: it is removed, and nothing acknowledged is lost"
            );
        }
        files::check_state(&dir, recovered.shortened)?;
        dir.keep_reserve(options.reserve_bytes)?;
        let engine = engine::open_engine(&dir, recovered.groups.values().any(|records| !records.is_empty()))?;
        let client_urls = urls(&options.members[usize::from(options.me.0)].client);
        let (incarnation, boot) = (dir.identity().incarnation, dir.identity().boots);
        let start = DiskStart { incarnation, boot, run: random_run(), log_end: Some(recovered.end.0) };
        let token = options.cluster_token.clone();
        let peer = options.members[usize::from(options.me.0)].peer.clone();
        let name = &options.members[usize::from(options.me.0)].name;
        let started_as = if *name == place.name { String::new() } else { name.clone() };
        let (cluster, name, level) = (place.cluster, place.name.clone(), FEATURE_LEVEL);
        let me = Me { cluster, token, name, node, start, client_urls, peer, level, started_as };
        let (mut opening, mut images, mut moved) = (Vec::new(), BTreeMap::new(), false);
        let mut stored_cluster_id = None;
        let memberships = memberships::stored(&options, &place, &engine)?;
        #[cfg(feature = "serve")]
        let added = match wires {
            Wires::Streams(_) if is_restart => memberships::added(&options, &place, &engine, &memberships)?,
            _ => Vec::new(),
        };
        #[cfg(feature = "serve")]
        let memberships = memberships.into_iter().chain(added);
        for mut membership in memberships {
            if !membership.joins {
                // A group founded by a release without feature levels keeps its level until its members raise it.
                membership.configuration.level = dir.identity().level;
            }
            let stored = engine.image(membership.group.id, options.value_cache_bytes)?;
            let corrupt = |error| NodeError::Corrupt { group: membership.group.name.clone(), error };
            let image = concur_replica::own_entries(&stored).map_err(corrupt)?;
            images.insert(membership.group.id, stored.clone());
            let known = concur_replica::configuration_of(&image).map_err(corrupt)?;
            if let Some(known) = &known {
                membership.configuration.level = known.level;
                membership.configuration.cluster_id = known.cluster_id;
                stored_cluster_id.get_or_insert(known.cluster_id);
            }
            let founded_otherwise = |known: &Configuration| {
                let strategy = &membership.configuration.strategy;
                options.described_once && known.strategy == *strategy && !known.is_founding(&membership.configuration)
            };
            if let Some(known) = known.filter(|known| known.epoch.0 > 0 || founded_otherwise(known)) {
                if known.is_founding(&membership.configuration) {
                    // The description supplies the members' addresses as long as no reconfiguration did more than raise the feature level.
                    membership.configuration = known.reached_as(&membership.configuration);
                } else {
                    moved = true;
                    // The description may differ from the stored membership, and number the members differently.
                    membership.me = known.named(&place.name).map_or_else(|| known.number_of_a_stranger(), |member| member.id);
                    if known.epoch.0 == 0 {
                        membership.group.quorums = known.quorums(&membership.group.strategy);
                        membership.configuration = known;
                    }
                }
            }
            let records = recovered.groups.remove(&membership.group.id).unwrap_or_default();
            opening.push((membership, Recovered { records, image }, stored));
        }
        // Check before opening any group: another system's data would look like corruption.
        if place.joined.is_none() {
            files::check_system(&mut dir, &options, moved)?;
        }
        // A new namespace belongs to the cluster that the node has stored, whatever the description says by now.
        let new_cluster_id = stored_cluster_id.unwrap_or_else(|| options.with_addresses(place.cluster));
        for (membership, ..) in opening.iter_mut().filter(|(membership, recovered, _)| recovered.image.is_empty() && !membership.joins) {
            membership.configuration.cluster_id = if membership.configuration.level >= IDENTITY_LEVEL { new_cluster_id } else { 0 };
        }
        let primary = opening.iter().map(|(membership, ..)| membership).min_by_key(|membership| membership.group.id != options.etcd_group);
        let identity = primary.map_or(Identity { cluster, member: node }, |membership| shown_identity(&me, &membership.configuration));
        let basics = Arc::new(Basics { options: options.clone(), clock, me: me.clone(), last_alive_ms, state_file: dir.state_file() });
        let (mut unstarted, mut handles) = (Vec::new(), BTreeMap::new());
        for (membership, recovered, stored) in opening {
            let settings = options.settings(&membership, &me);
            let (handle, asks) = Handle::new(options.pending_commands_max);
            handles.insert(membership.group.name.clone(), handle);
            unstarted.push(Unstarted { group: membership.group, settings, recovered, stored, asks, basics: basics.clone() });
        }
        let (behind, engine_events) = Behind::start(engine, images).map_err(io("cannot start the thread of the state engine"))?;
        let (stores, synced, ready) = (BTreeMap::new(), Vec::new(), watch::channel(false).0);
        let node = Self {
            options,
            me,
            identity,
            dir,
            log,
            behind: SharedBehind::new(behind),
            engine_events,
            spread: Spread::here(Vec::new()),
            handles,
            clock,
            wires,
            stores,
            synced,
            #[cfg(feature = "serve")]
            fronts: Fronts::default(),
            ready,
            runs: |node, stop| Box::pin(node.run_here(stop)),
        };
        Ok((node, unstarted))
    }
}

impl Node<Kv> {
    /// Opens a node whose groups are key-value stores.
    pub fn open_store(options: NodeOptions, quota_bytes: u64, wires: Wires) -> Result<Self, NodeError> {
        Self::open_store_on_threads(options, quota_bytes, wires, 1)
    }

    /// The same, with the groups spread over `threads_max` threads, this one counted; never over more than there are groups.
    ///
    /// The log, the engine and the links stay one each, so the number may differ between starts and between members.
    pub fn open_store_on_threads(options: NodeOptions, quota_bytes: u64, wires: Wires, threads_max: usize) -> Result<Self, NodeError> {
        let make = move |group: &GroupOptions| {
            let ordering = match group.order {
                Ordering::Total => concur_kv::Ordering::Total,
                Ordering::Partial => concur_kv::Ordering::PerKey,
            };
            Kv::new(concur_kv::Config { ordering, quota_bytes, ..concur_kv::Config::default() })
        };
        #[cfg(feature = "serve")]
        let mut fronts = Fronts::of_stores(&options)?;
        let (mut node, unstarted) = Self::open_directory(options, wires)?;
        let mut starts = Vec::new();
        for unstarted in unstarted {
            let (group, basics) = (&unstarted.group, unstarted.basics.clone());
            let (store, pulse, watches) = StoreHandle::new(node.handles[&group.name].clone(), node.options.store_limits());
            let counts = Arc::<Counts>::default();
            #[cfg(feature = "serve")]
            node.synced.push(fronts.add(&node.options, group, node.identity, &store, counts.clone()));
            node.stores.insert(group.name.clone(), store);
            starts.push(move || {
                let mut group = unstarted.start(&make)?;
                group.local.replica.load_with(super::loader::on_thread);
                pulse.set_leader(0, group.local.replica.term());
                pulse.set_identity(group.local.identity());
                group.tasks = Some(Box::new(store_tasks(quota_bytes, &basics, group.local.replica.machine(), pulse, watches, counts)));
                Ok(group)
            });
        }
        node.spread = spread(starts, threads_max, &node.behind, node.clock)?;
        #[cfg(feature = "serve")]
        let node = Self { fronts, ..node };
        Ok(node)
    }
}

/// What all groups need to start.
struct Basics {
    options: NodeOptions,
    clock: Clock,
    me: Me,
    last_alive_ms: u64,
    state_file: PathBuf,
}

/// What one group starts with. Unlike its replica, this can go to another thread.
struct Unstarted<M> {
    group: GroupOptions,
    settings: Settings,
    recovered: Recovered,
    stored: EngineImage,
    asks: mpsc::Receiver<Ask<M>>,
    basics: Arc<Basics>,
}

impl<M: StateMachine> Unstarted<M> {
    /// Starts the group's replica, without background tasks.
    fn start(self, make: &dyn Fn(&GroupOptions) -> M) -> Result<Group<M>, NodeError> {
        let Self { group, settings, recovered, stored, asks, basics } = self;
        let (options, clock, machine) = (&basics.options, basics.clock, make(&group));
        let recovered_bytes = recovered.records.iter().map(|record| record.len() as u64).sum();
        let begins = recovered.image.is_empty() && !settings.joins;
        let mut out = Output::default();
        let rng = Rng::new(random());
        let start =
            || Replica::start_from(settings, recovered, Some(Arc::new(stored)), machine, clock.now(), clock.wall_ms(), rng, &mut out);
        let started = engine::unless_state_lost(start)?;
        let replica = started.map_err(|error| NodeError::Corrupt { group: group.name.clone(), error })?;
        if begins {
            // Store the membership from the start: recovery from this node alone needs it.
            out.bulk.get_or_insert_with(|| whole(&replica));
        }
        let mut group = Group::new(&group, basics.me.cluster, options.dynamic, replica, out, asks);
        group.recovered_bytes = recovered_bytes;
        // The configuration need not say where clients reach this node; it knows.
        group.local.attributes.insert(basics.me.node, basics.me.attributes());
        Ok(group)
    }
}

fn shown_identity(me: &Me, configuration: &Configuration) -> Identity {
    let cluster = shown_cluster_id(me.cluster, configuration);
    let member = configuration.named(&me.name).map_or_else(|| member_id(cluster, &me.name), |member| shown_member_id(cluster, member));
    Identity { cluster, member }
}

fn store_tasks(quota_bytes: u64, basics: &Basics, kv: &Kv, pulse: Arc<Pulse>, watches: WatchRequests, counts: Arc<Counts>) -> StoreTasks {
    let options = &basics.options;
    match kv.started_from_index() {
        Ok(true) => tracing::info!("started from the stored index"),
        Ok(false) => {}
        Err(why) => tracing::info!("read every value, because the stored index cannot be used: {why}"),
    }
    // This must precede the first request, which would otherwise find auth off and be admitted.
    pulse.auth().observe(kv.auth());
    // Streams that need a leader end after three election timeouts without one, as in etcd.
    let leaderless_time_max = options.election * 3;
    let limits = HubLimits { notify_interval: options.notify_interval, leaderless_time_max, ..HubLimits::default() };
    let hub = Hub::new(limits, pulse.clone(), counts, kv.revision());
    StoreTasks::new(StoreTasksOptions {
        watches,
        pulse,
        hub,
        retention: options.retention,
        quota_bytes,
        state_file: basics.state_file.clone(),
        last_alive_ms: basics.last_alive_ms,
    })
}
