//! `AccessControl` authorises the calls that no store checks itself.
//!
//! Each namespace has its own users. A cluster is *protected* while auth is enabled in its primary namespace, and the `root` of that
//! namespace is then the cluster's *operator*. Only members of the primary namespace can verify the operator. Any other node asks them
//! whether the cluster is protected, and unless they deny it, refuses the calls that need the operator.
//!
//! Anybody can administer an open cluster, and so could move, copy or remove any of its namespaces. Another namespace can therefore be
//! protected only while the cluster is ([`AccessControl::authorize_auth_switch`]). An earlier release, a restore or an embedding program
//! can still leave a protected namespace in an open cluster. Its `root` then stands in for the operator
//! ([`AccessControl::authorize_in_open_cluster`]). So does the *superuser* of a namespace of another kind, such as a tree.

use crate::namespaces::Namespaces;
use crate::status::{auth_status, kv_error_status, rejection_status};
use concur_kv::{Account, Kv};
use concur_kv_service::auth::{Authenticator, Credentials, TokenScope};
use concur_kv_service::{StoreHandle, full_read_footprint};
use concur_node::GroupEntry;
use concur_node::handle::Level;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Status;

/// How long a node waits to learn from other nodes whether the cluster, or a namespace, is protected.
const PROTECTION_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The most namespaces that an error names. A status travels in a header.
const LISTED_NAMES_MAX: usize = 10;

/// The permission that a call requires in a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requirement {
    /// Any authenticated user.
    User,
    /// A user with the role `root`.
    Root,
}

/// What an administrative call affects. In an open cluster every such call needs the namespace's own `root`, if its auth is enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdminScope {
    /// The namespace's data, users or quota. Its own `root` may make the call, and the operator only while the namespace is open.
    Data,
    /// The namespace's consensus among its present members. Its own `root` or the operator may make the call.
    Consensus,
    /// The disks and peer links, which all namespaces share. Only the operator may make the call.
    Node,
}

/// Whether the cluster is protected, as far as this node can tell.
#[derive(Debug, Clone)]
pub enum Protection {
    /// Auth is disabled in the primary namespace.
    Open,
    /// The cluster is protected, and this node has the primary namespace.
    Local(Arc<GroupEntry>),
    /// The cluster is protected, and only other nodes can verify the operator.
    Remote,
    /// No member of the primary namespace has responded.
    Unknown,
}

/// The superusers that a node's options name, which also guard the namespaces that the node does not host.
pub trait ConfiguredSuperusers: std::fmt::Debug + Send + Sync {
    /// Whether the current client is the superuser of a namespace; `None` if the options name none for it.
    fn is_superuser(&self, kind: &str, namespace: &str, credentials: &Credentials) -> Option<bool>;
}

/// The access rules of one node, shared by its frontends.
#[derive(Debug)]
pub struct AccessControl {
    /// The namespaces.
    pub namespaces: Namespaces,
    /// Identifies users.
    pub authenticator: Arc<Authenticator>,
    /// The timeout of each check.
    pub timeout: Duration,
    /// Whether the current client is a group's superuser; `None` if the group has none.
    pub is_superuser: fn(&GroupEntry, &Credentials) -> Option<bool>,
    /// The superusers of the namespaces that only the directory lists.
    pub configured_superusers: Option<Box<dyn ConfiguredSuperusers>>,
}

/// Whether a group is a store with auth enabled, as of this node's applied state.
pub fn is_auth_enabled(group: &GroupEntry) -> bool {
    group.service::<StoreHandle>().is_some_and(|store| store.serving_state().auth().is_enabled())
}

impl AccessControl {
    /// Identifies the client's user in a namespace.
    pub async fn identify(&self, group: &GroupEntry, credentials: &Credentials) -> Result<Account, Status> {
        match self.store_with_auth(group).await {
            Some(store) => self.identify_in(store, group, credentials).await,
            None => Ok(Account::Nobody),
        }
    }

    /// Whether the credentials identify a user of a protected namespace, without asking other members.
    pub fn recognizes(&self, group: &GroupEntry, credentials: &Credentials) -> bool {
        let store = group.service::<StoreHandle>().filter(|_| is_auth_enabled(group));
        let account = store.and_then(|store| self.authenticator.identify_locally(store, self.token_scope(group), credentials));
        account.is_some_and(|account| account != Account::Nobody)
    }

    /// Checks a requirement in one namespace. An open namespace admits all clients.
    pub async fn authorize(&self, group: &GroupEntry, credentials: &Credentials, requirement: Requirement) -> Result<(), Status> {
        let protected_store = match requirement {
            // Do not wait for startup: a starting node still reports its status.
            Requirement::User => group.service().filter(|_| is_auth_enabled(group)),
            Requirement::Root => self.store_with_auth(group).await,
        };
        let Some(store) = protected_store else { return Ok(()) };
        let account = self.identify_in(store, group, credentials).await?;
        let check = move |kv: &Kv| match requirement {
            Requirement::User => kv.auth().check_user(&account),
            Requirement::Root => kv.auth().check_root(&account),
        };
        let result = store.read(Level::Eventual, full_read_footprint(), Instant::now() + self.timeout, check).await;
        result.map_err(rejection_status)?.map_err(kv_error_status)
    }

    /// Authorises an administrative call to a namespace.
    pub async fn authorize_admin(&self, group: &GroupEntry, credentials: &Credentials, scope: AdminScope) -> Result<(), Status> {
        let is_superuser = (self.is_superuser)(group, credentials);
        if is_superuser == Some(true) && scope != AdminScope::Node {
            return Ok(());
        }
        let primary = self.namespaces.primary();
        let authorize_own_root = || self.authorize(group, credentials, Requirement::Root);
        if self.store_with_auth(group).await.is_some() {
            if scope == AdminScope::Data || primary.as_ref().is_some_and(|primary| primary.id == group.id) {
                return authorize_own_root().await;
            }
            // Looking the operator's token up in this namespace would wait for a quorum, which the call may be meant to restore.
            let is_token_of_primary = credentials.token.is_some() && primary.is_some_and(|primary| self.recognizes(&primary, credentials));
            if scope == AdminScope::Consensus && !is_token_of_primary && authorize_own_root().await.is_ok() {
                return Ok(());
            }
        }
        if let Some(primary) = self.namespaces.primary() {
            self.store_with_auth(&primary).await;
        }
        let problem = match self.protection().await {
            Protection::Open if is_superuser == Some(false) => return Err(superuser_required(&group.name)),
            Protection::Open => {
                if scope == AdminScope::Node {
                    self.authorize_in_open_cluster(credentials).await?;
                }
                return authorize_own_root().await;
            }
            Protection::Local(primary) => return self.authorize(&primary, credentials, Requirement::Root).await,
            Protection::Remote => "it is not a member of the primary namespace",
            Protection::Unknown => "it is not a member of the primary namespace, and none of those has responded",
        };
        let members = self.namespaces.primary_members();
        Err(Status::failed_precondition(format!("this node cannot verify the caller, because {problem}; use one of {members}")))
    }

    /// Authorises a call that would need the operator if the cluster were protected. It needs `root` of every protected namespace, and
    /// normally there is none. It also needs the superuser of every namespace for which this node knows one.
    pub async fn authorize_in_open_cluster(&self, credentials: &Credentials) -> Result<(), Status> {
        if let Some(group) = self.namespaces.groups.all().iter().find(|group| (self.is_superuser)(group, credentials) == Some(false)) {
            return Err(superuser_required(&group.name));
        }
        self.authorize_configured_superusers(credentials)?;
        for name in self.namespaces.directory.survey_protection(Level::Eventual, PROTECTION_QUERY_TIMEOUT).await.protected {
            let rule =
                format!("the namespace `{name}` is protected but the primary namespace is open, so this call needs `root` of `{name}`");
            let Some(group) = self.namespaces.groups.get(&name).filter(|group| is_auth_enabled(group)) else {
                let members = self.namespaces.members_of(&name).unwrap_or_else(|| "its members".into());
                return Err(Status::failed_precondition(format!("this node cannot verify the caller: {rule}; use one of {members}")));
            };
            self.authorize(&group, credentials, Requirement::Root).await.map_err(|status| {
                let remedy = "that user can protect the cluster with `concur auth enable`";
                Status::new(status.code(), format!("{rule} ({}); {remedy}", status.message()))
            })?;
        }
        Ok(())
    }

    /// Without this check, a client could move a namespace to a node of its own, through a node that does not host the namespace.
    fn authorize_configured_superusers(&self, credentials: &Credentials) -> Result<(), Status> {
        let (Some(superusers), Some(directory)) = (&self.configured_superusers, self.namespaces.directory.local_copy()) else {
            return Ok(());
        };
        for namespace in directory.namespaces.values() {
            if superusers.is_superuser(&namespace.configuration.kind, &namespace.name, credentials) == Some(false) {
                return Err(superuser_required(&namespace.name));
            }
        }
        Ok(())
    }

    /// Authorises enabling or disabling auth in a namespace, so that the primary namespace is the first to be protected and the last to be
    /// opened.
    pub async fn authorize_auth_switch(&self, group: &GroupEntry, credentials: &Credentials, enables: bool) -> Result<(), Status> {
        let is_primary = self.namespaces.is_primary(group.id);
        if !is_primary && (!enables || is_auth_enabled(group)) {
            return Ok(());
        }
        // The primary namespace may have been switched a moment ago, through another member.
        if let Some(primary) = self.namespaces.primary() {
            let _ = primary.any_handle().probe_quorum(PROTECTION_QUERY_TIMEOUT).await;
        }
        if !is_primary {
            return match self.protection().await {
                Protection::Open => Err(Status::permission_denied(format!(
                    "the primary namespace is open, so any client could move or remove `{}`; enable auth in the primary namespace first",
                    group.name
                ))),
                _ => self.authorize_admin(group, credentials, AdminScope::Data).await,
            };
        }
        match (is_auth_enabled(group), enables) {
            // The caller would become the operator.
            (false, true) => self.authorize_in_open_cluster(credentials).await,
            (true, false) => {
                self.authorize(group, credentials, Requirement::Root).await?;
                self.check_other_namespaces_are_open().await
            }
            (false, false) | (true, true) => Ok(()),
        }
    }

    async fn check_other_namespaces_are_open(&self) -> Result<(), Status> {
        let survey = self.namespaces.directory.survey_protection(Level::Strong, PROTECTION_QUERY_TIMEOUT).await;
        let rule = "the primary namespace must stay protected while another one is";
        if !survey.protected.is_empty() {
            return Err(Status::permission_denied(format!("{rule}; first disable auth in {}", name_list(survey.protected.iter()))));
        }
        if !survey.unverified.is_empty() {
            let names = name_list(survey.unverified.values());
            return Err(Status::permission_denied(format!(
                "{rule}, and no quorum has responded for {names}; repair or remove those first"
            )));
        }
        Ok(())
    }

    /// Finds out whether the cluster is protected.
    pub async fn protection(&self) -> Protection {
        if let Some(primary) = self.namespaces.primary() {
            match primary.service::<StoreHandle>().map(StoreHandle::serving_state) {
                // Other state machines have no users.
                None => return Protection::Open,
                Some(state) if state.is_removed() => {}
                Some(state) => match (state.is_member(), state.auth().is_enabled()) {
                    (_, true) => return Protection::Local(primary),
                    (true, false) => return Protection::Open,
                    (false, false) => {}
                },
            }
        }
        match self.namespaces.directory.query_protection(PROTECTION_QUERY_TIMEOUT).await {
            Some(false) => Protection::Open,
            Some(true) => Protection::Remote,
            None => Protection::Unknown,
        }
    }

    /// The scope of the tokens of a namespace.
    pub fn token_scope(&self, group: &GroupEntry) -> TokenScope {
        TokenScope { group: group.id, is_primary: self.namespaces.is_primary(group.id) }
    }

    async fn identify_in(&self, store: &StoreHandle, group: &GroupEntry, credentials: &Credentials) -> Result<Account, Status> {
        self.authenticator.identify(store, self.token_scope(group), credentials, Instant::now() + self.timeout).await.map_err(auth_status)
    }

    /// Returns a namespace's store if it has auth enabled. Waits for startup first, because a starting node may not yet have applied the
    /// command that enabled auth.
    async fn store_with_auth<'g>(&self, group: &'g GroupEntry) -> Option<&'g StoreHandle> {
        let store: &StoreHandle = group.service()?;
        if store.serving_state().is_holding_clients() {
            let _ = tokio::time::timeout(self.timeout, store.serving_state().wait_until_serving()).await;
        }
        store.serving_state().auth().is_enabled().then_some(store)
    }
}

fn superuser_required(namespace: &str) -> Status {
    Status::permission_denied(format!("this call needs the super user of the namespace `{namespace}`; pass --digest USER:PASSWORD"))
}

fn name_list<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let omitted_count = names.len().saturating_sub(LISTED_NAMES_MAX);
    let listed = names.take(LISTED_NAMES_MAX).map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
    if omitted_count == 0 { listed } else { format!("{listed} and {omitted_count} more") }
}
