//! `Agent` makes this node host what the directory says, and starts the duties of the groups that it leads.

use super::leader_duties::{self, LeaderView};
use super::{AdminError, DirectoryContext, HostedGroups, HostedRecord, directory_id};
use crate::control::{GroupError, LocalGroup, NodeSnapshot};
use crate::ids::member_id;
use concur_core::{Epoch, GroupId};
use concur_directory::{
    Availability, Command, DIRECTORY_NAME, Directory, HostingAction, Lifecycle, LocalCopy, Namespace, Placement, hosting_action,
};
use concur_peers::{Configuration, Newcomer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// The longest and the shortest time between two passes.
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(1);
const PASS_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// The backoff after a step has failed.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// A node that has been unreachable for this long is replaced.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(600);

/// A step that runs in the background. At most one of each is in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Register,
    Host(GroupId),
    Lead(GroupId),
}

pub(crate) struct Agent {
    context: Arc<DirectoryContext>,
    /// The host's signal that a configuration, a leader or a connection has changed.
    changes: Arc<Notify>,
    hosted: HostedGroups,
    jobs: JoinSet<(Job, Result<(), String>)>,
    running_jobs: BTreeSet<Job>,
    /// The last error of each job, which is logged only once.
    errors: BTreeMap<Job, String>,
    unreachable_since: BTreeMap<String, Instant>,
    /// Each local group's voters, and when they last changed.
    voters: BTreeMap<GroupId, (Vec<String>, Option<Instant>)>,
}

impl Agent {
    pub(crate) fn new(context: Arc<DirectoryContext>, changes: Arc<Notify>, hosted: HostedGroups) -> Self {
        let (jobs, running_jobs, errors, unreachable_since, voters) = Default::default();
        Self { context, changes, hosted, jobs, running_jobs, errors, unreachable_since, voters }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        let mut local_copy = self.context.local_copy.clone();
        while let Ok(snapshot) = self.context.control.snapshot().await {
            let directory = local_copy.borrow_and_update().clone();
            let result = match &directory {
                Some(directory) => self.run_pass(directory, &snapshot).await,
                None => self.start_directory(&snapshot).await,
            };
            let needs_timer = directory.is_some() || result.is_err();
            self.record_result(Job::Host(directory_id()), result);
            tokio::time::sleep(PASS_INTERVAL_MIN).await;
            let finished_job = tokio::select! {
                () = self.changes.notified() => None,
                Ok(()) = local_copy.changed() => None,
                () = tokio::time::sleep(PASS_INTERVAL_MAX), if needs_timer => None,
                Some(finished_job) = self.jobs.join_next() => Some(finished_job),
            };
            let finished_jobs: Vec<_> =
                finished_job.into_iter().chain(std::iter::from_fn(|| self.jobs.try_join_next())).flatten().collect();
            for (job, result) in finished_jobs {
                self.running_jobs.remove(&job);
                self.record_result(job, result);
            }
        }
    }

    fn record_result(&mut self, job: Job, result: Result<(), String>) {
        match result {
            Ok(()) => drop(self.errors.remove(&job)),
            Err(error) if self.errors.get(&job) != Some(&error) => {
                tracing::info!("{error}; retrying");
                self.errors.insert(job, error);
            }
            Err(_) => {}
        }
    }

    /// Starts this node's replica of the directory: as a founder if the primary group names this disk, or once its members list the node.
    async fn start_directory(&mut self, snapshot: &NodeSnapshot) -> Result<(), String> {
        let (id, name, incarnation) = (directory_id(), self.context.name(), self.context.node.local_identity.disk.incarnation);
        let names_this_disk = |first: &Configuration| first.member_by_name(name).is_some_and(|member| member.incarnation == incarnation);
        let is_learner = |current: &Configuration| current.member_by_name(name).is_some_and(|member| !member.role.votes());
        let founded = snapshot.groups.values().find_map(|group| group.configuration.founded_directory()).filter(names_this_disk);
        let has_joined = founded.is_none();
        let configuration = founded.or_else(|| snapshot.discovered_directory.clone().filter(is_learner));
        let Some(configuration) = configuration.filter(|_| !snapshot.groups.contains_key(&id)) else { return Ok(()) };
        let mut hosted = self.hosted.clone();
        hosted.groups.entry(id).or_insert(HostedRecord { name: DIRECTORY_NAME.into(), is_per_key: false, configuration, has_joined });
        self.store(hosted).await?;
        self.context.control.start_hosted_group(id).await.map_err(|error| format!("cannot start the directory: {error}"))
    }

    async fn run_pass(&mut self, directory: &Arc<Directory>, snapshot: &NodeSnapshot) -> Result<(), String> {
        let (now, mut hosted) = (Instant::now(), self.hosted.clone());
        let availability = self.update_availability(directory, snapshot, now);
        let reachable: Arc<BTreeSet<String>> =
            Arc::new(directory.nodes.keys().filter(|name| !availability.unreachable.contains(*name)).cloned().collect());
        self.register_if_needed(directory, snapshot);
        let mut actions = Vec::new();
        for (&id, namespace) in &directory.namespaces {
            if !self.running_jobs.contains(&Job::Host(id)) {
                actions.extend(self.record_hosting(id, namespace, snapshot, &mut hosted).map(|action| (id, namespace, action)));
            }
        }
        self.store(hosted).await?;
        actions.into_iter().for_each(|(id, namespace, action)| self.start_hosting_job(id, namespace, &action));
        self.voters.retain(|id, _| snapshot.groups.contains_key(id));
        for (&id, group) in &snapshot.groups {
            let namespace = directory.namespaces.get(&id);
            if let Some(namespace) = namespace {
                self.apply_settings(namespace, group).await;
            }
            let voters_changed_at = self.track_voters(id, group, now);
            let view =
                LeaderView { group: group.clone(), availability: availability.clone(), reachable: reachable.clone(), voters_changed_at };
            if group.is_leader && !self.running_jobs.contains(&Job::Lead(id)) && leader_duties::has_work(directory, &view) {
                self.start_job(Job::Lead(id), leader_duties::run_step(self.context.clone(), view));
            }
        }
        Ok(())
    }

    /// Decides the next step for a namespace, and records in `hosted` what must be durable before it.
    fn record_hosting<'a>(
        &self,
        id: GroupId,
        namespace: &'a Namespace,
        snapshot: &NodeSnapshot,
        hosted: &mut HostedGroups,
    ) -> Option<HostingAction<'a>> {
        let local_group = snapshot.groups.get(&id);
        let copy =
            LocalCopy { configuration: local_group.map(|group| &*group.configuration), tombstone: hosted.tombstones.get(&id).copied() };
        let action = hosting_action(namespace, self.context.name(), self.context.node.local_identity.disk.incarnation, copy);
        match &action {
            Some(HostingAction::Erase(epoch)) => {
                hosted.tombstones.insert(id, *epoch);
                hosted.groups.remove(&id);
                hosted.settings.remove(&id);
                hosted.hidden.remove(&id);
                return action;
            }
            // A removed namespace of the same name is erased first.
            Some(HostingAction::Found(_) | HostingAction::Join(_))
                if snapshot.groups.values().any(|group| group.entry.name == namespace.name) =>
            {
                return None;
            }
            Some(HostingAction::Found(configuration) | HostingAction::Join(configuration)) => {
                let (name, has_joined) = (namespace.name.clone(), matches!(action, Some(HostingAction::Join(_))));
                let record = HostedRecord { name, is_per_key: namespace.is_per_key, configuration: (*configuration).clone(), has_joined };
                hosted.groups.entry(id).or_insert(record);
                hosted.hidden.insert(id);
            }
            Some(HostingAction::ConfirmOnly(_)) | None if local_group.is_some() => {}
            Some(HostingAction::ConfirmOnly(_)) | None => return action,
        }
        if namespace.lifecycle == Lifecycle::Ready {
            hosted.hidden.remove(&id);
        }
        if hosted.settings.get(&id).map_or(0, |(generation, _)| *generation) < namespace.generation {
            hosted.settings.insert(id, (namespace.generation, namespace.spec.settings.clone()));
        }
        action
    }

    fn start_hosting_job(&mut self, id: GroupId, namespace: &Namespace, action: &HostingAction<'_>) {
        let (context, name) = (self.context.clone(), namespace.name.clone());
        match *action {
            HostingAction::Found(_) | HostingAction::Join(_) => self.start_job(Job::Host(id), async move {
                context.control.start_hosted_group(id).await.map_err(|error| format!("cannot start the namespace {name}: {error}"))
            }),
            HostingAction::Erase(epoch) => self.start_job(Job::Host(id), async move {
                erase(&context, id, &name).await.map_err(|error| format!("cannot erase the namespace {name}: {error}"))?;
                confirm_erase(&context, id, epoch).await
            }),
            HostingAction::ConfirmOnly(epoch) => self.start_job(Job::Host(id), async move { confirm_erase(&context, id, epoch).await }),
        }
    }

    async fn apply_settings(&self, namespace: &Namespace, LocalGroup { entry, .. }: &LocalGroup) {
        entry.set_planned(namespace.spec.placement != Placement::Pinned);
        if let Some((_, settings)) = self.hosted.settings.get(&entry.id) {
            let settings = settings.or(&self.context.node.config.configured_settings(entry.id));
            if settings != entry.settings() {
                // This fails only while the node stops.
                let _ = self.context.control.configure_group(entry.id, settings).await;
            }
        }
        if !self.hosted.hidden.contains(&entry.id) {
            self.context.groups.reveal(entry);
        }
    }

    /// Tells the directory this node's disk, client address and groups, unless it knows them.
    fn register_if_needed(&mut self, directory: &Directory, snapshot: &NodeSnapshot) {
        let (context, incarnation) = (self.context.clone(), self.context.node.local_identity.disk.incarnation);
        let namespaces = snapshot.groups.values().filter(|group| group.entry.id != directory_id() && !group.is_removed);
        let unlisted_groups = namespaces.filter(|group| !directory.namespaces.contains_key(&group.entry.id));
        let groups: Vec<_> = unlisted_groups.map(LocalGroup::report).filter(|group| directory.is_unknown(group)).collect();
        let node = own_node(&context, snapshot);
        let is_outdated = directory.nodes.get(&node.name).is_some_and(|known| {
            known.incarnation != incarnation || !known.has_disk() || (known.client != node.client && !node.client.is_empty())
        });
        if is_outdated || !groups.is_empty() {
            let mut commands = self.hosted.adoption_commands(&groups);
            commands.push(Command::Register { node, incarnation, groups, regions: context.node.config.jurisdictions.clone() });
            self.start_job(Job::Register, async move {
                for command in commands {
                    context.execute(command, None).await.map_err(|error| describe("register this node", &error))?;
                }
                Ok(())
            });
        }
    }

    fn update_availability(&mut self, directory: &Directory, snapshot: &NodeSnapshot, now: Instant) -> Arc<Availability> {
        let unreachable = unreachable_nodes(&self.context, directory, snapshot);
        self.unreachable_since.retain(|name, _| unreachable.contains(name));
        let is_absent = |name: &&String| now - *self.unreachable_since.entry((*name).clone()).or_insert(now) >= ABSENCE_TIMEOUT;
        let availability = Availability { absent: unreachable.iter().filter(is_absent).cloned().collect(), unreachable };
        self.context.availability.send_replace(availability.clone());
        Arc::new(availability)
    }

    /// When a group's voters last changed while this node ran it.
    fn track_voters(&mut self, id: GroupId, group: &LocalGroup, now: Instant) -> Option<Instant> {
        let voters: Vec<_> =
            group.configuration.members.iter().filter(|member| member.role.votes()).map(|member| member.name.clone()).collect();
        let (known_voters, changed_at) = self.voters.entry(id).or_insert_with(|| (voters.clone(), None));
        if *known_voters != voters {
            (*known_voters, *changed_at) = (voters, Some(now));
        }
        *changed_at
    }

    fn start_job(&mut self, job: Job, step: impl Future<Output = Result<(), String>> + Send + 'static) {
        if self.running_jobs.insert(job) {
            self.jobs.spawn(async move {
                let result = step.await;
                if result.is_err() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                (job, result)
            });
        }
    }

    /// Makes a new version of the file durable.
    async fn store(&mut self, hosted: HostedGroups) -> Result<(), String> {
        if hosted != self.hosted {
            let data_dir = self.context.node.config.data_dir.clone();
            let write = tokio::task::spawn_blocking(move || hosted.write(&data_dir).map(|()| hosted));
            self.hosted = write.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

/// This node, as it describes itself.
pub(super) fn own_node(context: &DirectoryContext, snapshot: &NodeSnapshot) -> Newcomer {
    let (name, peer) = (context.name().to_owned(), context.node.local_identity.peer_address.clone());
    Newcomer { name, peer, client: snapshot.client_address.clone(), region: context.node.config.region().to_owned() }
}

/// The other nodes to which this one has no connection.
pub(super) fn unreachable_nodes(context: &DirectoryContext, directory: &Directory, snapshot: &NodeSnapshot) -> BTreeSet<String> {
    let is_connected = |name: &str| snapshot.connected_nodes.contains(&member_id(context.node.local_identity.link_cluster_id, name));
    directory.nodes.keys().filter(|name| *name != context.name() && !is_connected(name)).cloned().collect()
}

pub(super) fn describe(step: &str, error: &AdminError) -> String {
    format!("cannot {step} in the directory: {error}")
}

async fn erase(context: &DirectoryContext, id: GroupId, name: &str) -> Result<(), GroupError> {
    context.control.stop_group_by_id(id).await?;
    context.control.erase_group(id).await?;
    tracing::info!(namespace = name, "erased this node's copy");
    Ok(())
}

async fn confirm_erase(context: &DirectoryContext, id: GroupId, epoch: Epoch) -> Result<(), String> {
    let command = Command::ConfirmErase { id, node: context.name().to_owned(), epoch };
    context.execute(command, None).await.map_err(|error| describe("confirm an erasure", &error))
}
