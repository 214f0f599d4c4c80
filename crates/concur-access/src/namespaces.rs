//! `Namespaces` finds a namespace on this node, or the nodes that have it. Its results follow the groups as they start, stop and move.

use crate::metadata::rejection;
use concur_core::GroupId;
use concur_directory::proto::url_of;
use concur_directory::{Directory, Holder, Lifecycle, Namespace, PRIMARY_ALIAS, RegionRule};
use concur_node::{DirectoryHandle, GroupEntry, Groups, NodeConfig};
use concur_proto::concur::admin::v1::rejection::Reason;
use concur_proto::concur::admin::v1::{LocateResponse, MemberLocation};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Instant;
use tokio::sync::watch;
use tonic::Status;

/// The namespaces of a cluster, as one node sees them.
#[derive(Debug)]
pub struct Namespaces {
    /// The groups on this node.
    pub groups: Groups,
    /// The cluster's directory.
    pub directory: DirectoryHandle,
    primary: NamespaceCache<Option<Arc<GroupEntry>>>,
    /// The voters of each namespace in the node's configuration, which the directory supersedes.
    configured_voters: BTreeMap<String, String>,
    configured_locations: Vec<LocateResponse>,
    configured_primary: Option<String>,
    /// The regions of each namespace that has a jurisdiction in the node's configuration.
    configured_regions: BTreeMap<GroupId, Vec<String>>,
    /// Whether the primary namespace was open when this node last asked its members, and when that was.
    pub(crate) last_openness: Mutex<Option<(bool, Instant)>>,
}

impl Namespaces {
    /// Creates the view of the node with this configuration.
    pub fn new(config: &NodeConfig, groups: Groups, directory: DirectoryHandle) -> Self {
        let configured_primary = config.groups.iter().find(|group| group.id == config.primary_group).map(|group| group.name.clone());
        let primary = NamespaceCache::new(&groups, &directory);
        let regions_of = |jurisdiction: &str| {
            let regions = config.jurisdictions.iter().filter(|(_, jurisdictions)| jurisdictions.contains(&jurisdiction.to_lowercase()));
            regions.map(|(name, _)| name.clone()).collect()
        };
        let configured_regions = config.namespace_jurisdictions.iter().map(|(id, jurisdiction)| (*id, regions_of(jurisdiction))).collect();
        let configured_locations = configured_locations(config);
        Self {
            groups,
            directory,
            primary,
            configured_voters: config.voter_names(),
            configured_locations,
            configured_primary,
            configured_regions,
            last_openness: Mutex::default(),
        }
    }

    /// The regions that the node's configuration allows for a namespace; `None` if it allows any.
    pub(crate) fn configured_regions(&self, group: GroupId) -> Option<&Vec<String>> {
        self.configured_regions.get(&group)
    }

    /// The primary namespace, if it runs on this node.
    pub fn primary(&self) -> Option<Arc<GroupEntry>> {
        self.primary.get(|| self.directory.primary_entry())
    }

    /// The primary namespace, if this node is a [listed holder](Self::is_listed_holder). Only such a replica's users can be operators.
    pub(crate) fn listed_primary(&self) -> Option<Arc<GroupEntry>> {
        self.primary().filter(|primary| self.is_listed_holder(primary.id))
    }

    /// Whether this is the primary namespace's group.
    pub fn is_primary(&self, group: GroupId) -> bool {
        self.primary().is_some_and(|primary| primary.id == group)
    }

    /// Whether this node holds a namespace, unless the directory denies it. A former member that restarts with an empty disk and its original
    /// flags bootstraps an empty copy, which has no users.
    pub fn is_listed_holder(&self, group: GroupId) -> bool {
        let copy = self.directory.local_copy();
        let namespace = copy.as_ref().and_then(|directory| directory.namespaces.get(&group));
        namespace.is_none_or(|namespace| namespace.holders.contains_key(self.directory.node_name()))
    }

    /// Whether a namespace has a residency rule, or this node cannot tell.
    pub(crate) fn may_be_restricted(&self, group: GroupId) -> bool {
        let copy = self.directory.local_copy();
        copy.as_ref().and_then(|directory| directory.namespaces.get(&group)).is_none_or(|namespace| {
            let awaits_rule = !namespace.has_adopted_placement && self.configured_regions.contains_key(&group);
            awaits_rule || namespace.spec.regions != RegionRule::Anywhere
        })
    }

    /// The members of a namespace, as a list for a message; `None` if there is no such namespace.
    pub fn members_of(&self, name: &str) -> Option<String> {
        match self.directory.local_copy() {
            Some(directory) => directory.namespace(name).map(|(_, namespace)| holder_names(&directory, namespace)),
            None => self.configured_voters.get(name).cloned(),
        }
    }

    /// The members of a namespace that serves clients, voters first: from a copy of the directory, or else from the node's configuration.
    pub fn locate(&self, directory: Option<&Directory>, name: &str) -> Option<LocateResponse> {
        let Some(directory) = directory else {
            let name = if name == PRIMARY_ALIAS { self.configured_primary.as_deref()? } else { name };
            return self.configured_locations.iter().find(|location| location.namespace == name).cloned();
        };
        let (id, namespace) = if name == PRIMARY_ALIAS { directory.primary_namespace() } else { directory.namespace(name) }?;
        location_of(directory, id, namespace)
    }

    /// The rejection that sends a client to a namespace's members.
    pub fn redirection(&self, name: &str, message: impl ToString) -> Status {
        let members = self.locate(self.directory.local_copy().as_deref(), name).unwrap_or_default().members;
        let urls: Vec<String> = members.into_iter().map(|member| member.client_url).filter(|url| !url.is_empty()).collect();
        let mut status = rejection(Reason::NotMember, message);
        if let Ok(urls) = urls.join(",").parse() {
            status.metadata_mut().insert(concur_proto::metadata::MEMBERS, urls);
        }
        status
    }

    /// Like [`redirection`](Self::redirection), for the primary namespace.
    pub fn primary_redirection(&self, message: impl ToString) -> Status {
        self.redirection(PRIMARY_ALIAS, message)
    }

    /// Why this node cannot serve a namespace that it does not run; `None` if there is no such namespace.
    pub fn absence_message(&self, name: &str) -> Option<String> {
        if self.directory.local_copy().is_some_and(|directory| directory.succession(name).is_some()) {
            return Some(format!("namespace `{name}` is being recovered or restored; retry later"));
        }
        let data_loss = self.directory.local_copy().and_then(|directory| directory.data_loss(directory.namespace(name)?.1));
        match data_loss {
            Some(outage) => Some(outage.message),
            None => Some(format!("namespace `{name}` is not on this node; use one of {}", self.members_of(name)?)),
        }
    }

    /// The members of the primary namespace, as a list for a message.
    pub fn primary_members(&self) -> String {
        let members = match self.directory.local_copy() {
            Some(directory) => directory.primary_namespace().map(|(_, namespace)| holder_names(&directory, namespace)),
            None => self.configured_primary.as_ref().and_then(|name| self.configured_voters.get(name).cloned()),
        };
        members.unwrap_or_else(|| "its members".into())
    }
}

/// Why a request may not change the members of a namespace that the planner places.
pub fn planned_members_message(name: &str) -> String {
    format!(
        "the planner chooses the members of `{name}`: use `concur node drain`, or pin them with `concur namespace set {name} --members`"
    )
}

pub(crate) fn location_of(directory: &Directory, id: GroupId, namespace: &Namespace) -> Option<LocateResponse> {
    let members = namespace.configuration.members.iter().filter_map(|member| {
        let (node, is_voter) = (directory.nodes.get(&member.name)?, member.role.votes());
        Some(MemberLocation { name: member.name.clone(), region: node.region.clone(), client_url: url_of(&node.client), is_voter })
    });
    let mut members: Vec<_> = members.collect();
    members.sort_by_key(|member| !member.is_voter);
    (namespace.lifecycle == Lifecycle::Ready).then(|| LocateResponse { namespace: namespace.name.clone(), namespace_id: id.0, members })
}

fn configured_locations(config: &NodeConfig) -> Vec<LocateResponse> {
    let locations = config.groups.iter().map(|group| {
        let voters = group.quorums.voters.iter().filter_map(|id| config.members.get(usize::from(id.0)));
        let members = voters.map(|voter| MemberLocation {
            name: voter.name.clone(),
            region: voter.region.clone(),
            client_url: url_of(&voter.client),
            is_voter: true,
        });
        LocateResponse { namespace: group.name.clone(), namespace_id: group.id.0, members: members.collect() }
    });
    locations.collect()
}

/// The members that may have a copy.
fn holder_names(directory: &Directory, namespace: &Namespace) -> String {
    let has_disk = |name: &&str| !namespace.configuration.member_by_name(name).is_some_and(|member| directory.has_lost_disk(member));
    let members = namespace.holders.iter().filter(|(_, holder)| matches!(holder, Holder::Founder | Holder::Member));
    members.map(|(name, _)| name.as_str()).filter(has_disk).collect::<Vec<_>>().join(", ")
}

/// A value that is computed again once the node's groups or its copy of the directory have changed.
#[derive(Debug)]
pub struct NamespaceCache<T>(RwLock<CacheState<T>>);

#[derive(Debug)]
struct CacheState<T> {
    group_changes: watch::Receiver<()>,
    directory_changes: watch::Receiver<Option<Arc<Directory>>>,
    value: Option<T>,
}

impl<T: Clone> NamespaceCache<T> {
    /// Starts empty.
    pub fn new(groups: &Groups, directory: &DirectoryHandle) -> Self {
        Self(RwLock::new(CacheState { group_changes: groups.subscribe(), directory_changes: directory.subscribe(), value: None }))
    }

    /// Returns the cached value, or the result of `compute` if that is outdated.
    pub fn get(&self, compute: impl FnOnce() -> T) -> T {
        let state = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let is_outdated = state.group_changes.has_changed().unwrap_or(false) || state.directory_changes.has_changed().unwrap_or(false);
        if let Some(value) = state.value.as_ref().filter(|_| !is_outdated) {
            return value.clone();
        }
        drop(state);
        let mut state = self.0.write().unwrap_or_else(PoisonError::into_inner);
        state.group_changes.mark_unchanged();
        state.directory_changes.mark_unchanged();
        state.value.insert(compute()).clone()
    }
}
