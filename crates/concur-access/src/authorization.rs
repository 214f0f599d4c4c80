//! Authorises the calls that no store checks itself. [`AdminScope::rule`] says what each needs.
//!
//! Anybody can administer an open cluster, and so could move, copy or remove any of its namespaces. Another namespace can therefore be
//! protected only while the cluster is ([`AccessControl::authorize_auth_switch`]). An earlier release, a restore or an embedding program
//! can still leave a protected namespace in an open cluster. Its `root` then stands in for the operator. So does the *superuser* of a
//! namespace of another kind, such as a tree.

use crate::access_control::{AccessControl, is_auth_enabled};
use crate::identification::VerifiedOperator;
use crate::protection::{PROTECTION_QUERY_TIMEOUT, Protection, QuorumCheck};
use crate::status::{auth_status, kv_error_status};
use crate::user_store::UserStore;
use concur_directory::OperatorRole;
use concur_kv::{Auth, KvError};
use concur_kv_service::auth::{AuthError, Credentials, SignedToken};
use concur_node::GroupEntry;
use concur_node::handle::Level;
use concur_proto::cause::ErrorCause;
use std::time::Instant;
use tonic::{Code, Status};

/// The most namespaces that an error names. A status travels in a header.
const LISTED_NAMES_MAX: usize = 10;

/// What an administrative call affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdminScope {
    /// It reads the cluster's state, without keys or values.
    View,
    /// It copies a namespace.
    Backup,
    /// A namespace's data, users or quota.
    Data,
    /// A namespace's consensus among its present members.
    Consensus,
    /// The disks and peer links, which all namespaces share.
    Node,
    /// It shows the result of a change of the directory.
    DryRun,
    /// The directory.
    Cluster,
    /// A group that has lost its quorum. The primary namespace may have none either, so an open cluster needs only one member's word.
    Recovery,
    /// It recovers or restores the primary namespace, which may have no quorum to confirm that the cluster is open.
    PrimaryRecovery,
}

/// What a call needs.
struct Rule {
    /// The lowest role with which an operator may make it.
    role: OperatorRole,
    /// Whether the namespace's own `root` may make it.
    admits_namespace_root: bool,
    /// How the node confirms that the cluster is open. After a brief check it does not insist, so that reads work in an outage.
    check: QuorumCheck,
}

impl AdminScope {
    fn rule(self) -> Rule {
        let (role, admits_namespace_root, check) = match self {
            Self::View => (OperatorRole::Viewer, false, QuorumCheck::Brief),
            Self::Backup => (OperatorRole::Backup, true, QuorumCheck::Brief),
            Self::Data | Self::Consensus => (OperatorRole::Admin, true, QuorumCheck::WithDirectory),
            Self::Node => (OperatorRole::Admin, false, QuorumCheck::WithDirectory),
            Self::Recovery | Self::PrimaryRecovery => (OperatorRole::Admin, false, QuorumCheck::Brief),
            Self::DryRun | Self::Cluster => (OperatorRole::Admin, false, QuorumCheck::Always),
        };
        Rule { role, admits_namespace_root, check }
    }

    fn serves_outage(self) -> bool {
        self.rule().check == QuorumCheck::Brief
    }
}

/// The capacity in which a client makes an authorised call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// An operator of a protected cluster.
    Operator(VerifiedOperator),
    /// The namespace's own `root` or superuser.
    NamespaceRoot,
    /// A client of an open cluster.
    Anonymous,
}

impl Caller {
    /// Its name in the audit log, which must not learn the names of a namespace's users.
    pub fn audit_name(&self) -> &str {
        match self {
            Self::Operator(operator) => &operator.name,
            Self::NamespaceRoot => "namespace root",
            Self::Anonymous => "anonymous",
        }
    }
}

impl AccessControl {
    /// Authorises a call that concerns the whole cluster.
    pub async fn authorize_cluster(&self, credentials: &Credentials, scope: AdminScope) -> Result<Caller, Status> {
        let caller = match self.authorize_operator(credentials, scope).await? {
            Some(operator) => Caller::Operator(operator),
            None => self.authorize_by_primary(None, credentials, scope).await?,
        };
        self.check_lease_for(&caller, scope).await.map(|()| caller)
    }

    /// Authorises an administrative call to a namespace.
    pub async fn authorize_admin(&self, group: &GroupEntry, credentials: &Credentials, scope: AdminScope) -> Result<Caller, Status> {
        let caller = match self.authorize_operator(credentials, scope).await? {
            Some(operator) => Caller::Operator(operator),
            None => match self.authorize_by_namespace(group, credentials, scope).await {
                // The certificate names an operator whose role is too low, and no user.
                Err(status) if ErrorCause::attached_to(&status) == Some(ErrorCause::UnknownUser) && self.is_operator(credentials).await => {
                    return Err(kv_error_status(KvError::PermissionDenied));
                }
                result => result?,
            },
        };
        self.check_lease_for(&caller, scope).await?;
        if let Caller::Operator(operator) = &caller {
            concur_node::requests::annotate(|record| record.set_user(&operator.name));
        }
        if let (Caller::Operator(operator), AdminScope::Data) = (&caller, scope) {
            self.access_log.record(&self.namespaces, group, &operator.name).await;
        }
        Ok(caller)
    }

    /// Authorises a call that any user of a namespace may make. It does not wait for startup: a starting node still reports its status.
    pub async fn authorize_user(&self, group: &GroupEntry, credentials: &Credentials) -> Result<(), Status> {
        if is_auth_enabled(group) && self.authorize_operator(credentials, AdminScope::Data).await?.is_none() {
            self.check_user(group, credentials, Auth::check_user).await?;
        }
        Ok(())
    }

    /// Whether the client acts as the `root` of a tenant, and so may erase its keys and see its entry in the directory.
    pub async fn is_tenant_root(&self, group: &GroupEntry, credentials: &Credentials) -> bool {
        self.mirrored_version().is_enabled
            && !self.namespaces.is_primary(group.id)
            && self.is_namespace_root(group, credentials).await
            && !self.is_operator(credentials).await
    }

    /// Whether the client is an `admin`, who bypasses the access rules of a namespace that is not a store. Its access is recorded.
    pub async fn admit_as_superuser(&self, group: &GroupEntry, credentials: &Credentials) -> Result<bool, Status> {
        let mut operator = self.identify_operator(credentials).await?;
        if operator.is_none()
            && self.namespaces.listed_primary().is_some()
            && let Protection::Local(primary) = self.protection(QuorumCheck::Skip).await
        {
            self.store_with_auth(&primary).await;
            match self.confirm_primary_root(&primary, credentials, false).await {
                // Without a token, the certificate may be meant for this namespace alone.
                Err(status) if status.code() == Code::PermissionDenied || credentials.token.is_none() => {}
                result => operator = Some(result?),
            }
        }
        let Some(admin) = operator.filter(|operator| operator.role == OperatorRole::Admin) else { return Ok(false) };
        self.access_log.record(&self.namespaces, group, &admin.name).await;
        Ok(true)
    }

    /// Authorises enabling or disabling auth in a namespace, so that the primary namespace is the first to be protected and the last to be
    /// opened. The call must also be authorised for [`AdminScope::Data`].
    pub async fn authorize_auth_switch(&self, group: &GroupEntry, credentials: &Credentials, enables: bool) -> Result<(), Status> {
        if !enables && self.is_strict() && is_auth_enabled(group) {
            return Err(Status::permission_denied("permission denied: access is strict; run `concur auth strict off` first"));
        }
        let is_primary = self.namespaces.is_primary(group.id);
        if !is_primary && (!enables || is_auth_enabled(group)) {
            return Ok(());
        }
        // The primary namespace may have been switched a moment ago, through another member.
        if let Some(primary) = self.namespaces.primary() {
            let _ = primary.any_handle().probe_quorum(PROTECTION_QUERY_TIMEOUT).await;
        }
        if !is_primary {
            return match self.protection(QuorumCheck::Skip).await {
                Protection::Open | Protection::Unconfirmed => Err(Status::permission_denied(format!(
                    "the primary namespace is open, so any client could move or remove `{}`; enable auth in the primary namespace first",
                    group.name
                ))),
                _ => self.authorize_admin(group, credentials, AdminScope::Data).await.map(drop),
            };
        }
        match (is_auth_enabled(group), enables) {
            // The caller would become the operator.
            (false, true) => self.authorize_stand_in(credentials).await,
            (true, false) => {
                self.authorize_admin(group, credentials, AdminScope::Data).await?;
                self.check_other_namespaces_are_open().await
            }
            (false, false) | (true, true) => Ok(()),
        }
    }

    /// A cut-off node still lets an `admin` save a backup. That role can recover the directory anyway, and should save the data first.
    async fn check_lease_for(&self, caller: &Caller, scope: AdminScope) -> Result<(), Status> {
        match (scope, caller) {
            (AdminScope::Backup, Caller::Operator(operator)) if operator.role == OperatorRole::Admin => Ok(()),
            (AdminScope::Backup | AdminScope::Data, _) => self.check_access_lease().await,
            _ => Ok(()),
        }
    }

    /// Step 1 admits an operator from the directory, without asking any other node.
    async fn authorize_operator(&self, credentials: &Credentials, scope: AdminScope) -> Result<Option<VerifiedOperator>, Status> {
        match self.identify_operator(credentials).await? {
            Some(operator) if operator.role >= scope.rule().role => Ok(Some(operator)),
            Some(_) if credentials.token.is_some() => Err(kv_error_status(KvError::PermissionDenied)),
            // A certificate also names a user in each namespace.
            _ => Ok(None),
        }
    }

    /// Step 2 admits the namespace's own `root`.
    async fn authorize_by_namespace(&self, group: &GroupEntry, credentials: &Credentials, scope: AdminScope) -> Result<Caller, Status> {
        let protected_store = self.store_with_auth(group).await;
        if protected_store.is_some() && self.namespaces.is_primary(group.id) {
            return self.confirm_primary_root(group, credentials, scope.serves_outage()).await.map(Caller::Operator);
        }
        // A token of the primary namespace does not open the data of another protected one.
        if let Some(store) = protected_store.filter(|_| matches!(scope, AdminScope::Backup | AdminScope::Data)) {
            self.confirm_users(UserStore { group, store }, Instant::now() + self.timeout).await?;
            return self.check_user(group, credentials, Auth::check_root).await.map(|_| Caller::NamespaceRoot);
        }
        if scope.rule().admits_namespace_root && self.is_namespace_root(group, credentials).await {
            return Ok(Caller::NamespaceRoot);
        }
        self.authorize_by_primary(Some(group), credentials, scope).await
    }

    /// Step 3 admits the primary namespace's `root`, or any client if the cluster is open.
    async fn authorize_by_primary(
        &self,
        group: Option<&GroupEntry>,
        credentials: &Credentials,
        scope: AdminScope,
    ) -> Result<Caller, Status> {
        let (primary, check) = (self.namespaces.primary(), scope.rule().check);
        if let Some(primary) = &primary {
            self.store_with_auth(primary).await;
        }
        match self.protection(check).await {
            Protection::Local(_) | Protection::Remote if self.is_tenant_token(credentials).await => {
                Err(kv_error_status(KvError::PermissionDenied))
            }
            Protection::Local(primary) if self.namespaces.is_listed_holder(primary.id) => {
                let result = self.confirm_primary_root(&primary, credentials, scope.serves_outage()).await;
                // The certificate of an operator whose role is too low need not name a user.
                if result.as_ref().is_err_and(|status| ErrorCause::attached_to(status) == Some(ErrorCause::UnknownUser))
                    && self.is_operator(credentials).await
                {
                    return Err(kv_error_status(KvError::PermissionDenied));
                }
                result.map(Caller::Operator)
            }
            Protection::Local(_) | Protection::Remote => Err(self.unidentified_status(credentials).await),
            Protection::Open => self.authorize_in_open_cluster(group, credentials, scope).await,
            // Without any member of the primary namespace, the others must still be saved, and the primary one restored.
            Protection::Unknown if check == QuorumCheck::Brief && self.is_open_without_primary(scope).await => {
                self.authorize_in_open_cluster(group, credentials, scope).await
            }
            Protection::Unconfirmed if self.directory_confirms_openness(scope).await => {
                self.authorize_in_open_cluster(group, credentials, scope).await
            }
            Protection::Unconfirmed if scope == AdminScope::PrimaryRecovery => Err(Status::unavailable(
                "cannot verify the caller: neither the primary namespace nor the directory has a quorum; recover the directory first",
            )),
            Protection::Unconfirmed if scope == AdminScope::View && primary.is_none() => Err(self.referral_status()),
            Protection::Unconfirmed if check == QuorumCheck::Brief => self.authorize_in_open_cluster(group, credentials, scope).await,
            Protection::Unconfirmed => Err(Status::unavailable(
                "cannot verify the caller: the primary namespace has no quorum to confirm that the cluster is open; start its voters",
            )),
            Protection::Unknown => Err(ErrorCause::UnverifiableCaller.attach(Status::failed_precondition(format!(
                "this node cannot verify the caller, because it is not a member of the primary namespace, and none of those has responded; \
                 use one of {}",
                self.namespaces.primary_members()
            )))),
        }
    }

    /// Until the directory is recovered, this node's copy stands in for it, as one member's word does for the primary namespace.
    async fn is_open_without_primary(&self, scope: AdminScope) -> bool {
        let directory = &self.namespaces.directory;
        directory.confirms_openness().await || (scope != AdminScope::PrimaryRecovery && directory.was_open_before_outage().await)
    }

    /// For the recovery of the primary namespace, and for following it, a quorum of the directory confirms that the cluster is open.
    async fn directory_confirms_openness(&self, scope: AdminScope) -> bool {
        let directory = &self.namespaces.directory;
        let was_primary_replaced = |copy: std::sync::Arc<concur_directory::Directory>| {
            let has_new_group = |primary: &concur_directory::Namespace| primary.first_configuration.is_some();
            copy.primary_namespace().is_some_and(|(_, primary)| copy.succession(&primary.name).is_some() || has_new_group(primary))
        };
        (scope == AdminScope::PrimaryRecovery || scope == AdminScope::View && directory.local_copy().is_some_and(was_primary_replaced))
            && directory.confirms_openness().await
    }

    async fn authorize_in_open_cluster(
        &self,
        group: Option<&GroupEntry>,
        credentials: &Credentials,
        scope: AdminScope,
    ) -> Result<Caller, Status> {
        if let Some(group) = group.filter(|group| (self.is_superuser)(group, credentials) == Some(false)) {
            return Err(superuser_required(&group.name));
        }
        if matches!(scope, AdminScope::Node | AdminScope::Cluster | AdminScope::Recovery | AdminScope::PrimaryRecovery) {
            self.authorize_stand_in(credentials).await?;
        }
        if let Some(group) = group {
            self.check_user(group, credentials, Auth::check_root).await?;
        }
        Ok(Caller::Anonymous)
    }

    /// Why a node without the primary namespace's users refuses a caller of a protected cluster.
    pub async fn unidentified_status(&self, credentials: &Credentials) -> Status {
        match credentials.token.as_deref() {
            _ if !self.mirrored_version().is_enabled => self.referral_status(),
            Some(token) if token.starts_with(SignedToken::PREFIX) => auth_status(AuthError::InvalidToken),
            None if credentials.common_name.is_none() => kv_error_status(KvError::UserEmpty),
            None if self.is_operator(credentials).await => kv_error_status(KvError::PermissionDenied),
            _ => self.referral_status(),
        }
    }

    /// Whether the client has a valid token of a tenant, so that another login would not help it.
    async fn is_tenant_token(&self, credentials: &Credentials) -> bool {
        let Some(token) = credentials.token.as_deref().filter(|_| self.mirrored_version().is_enabled) else { return false };
        let groups = self.namespaces.groups.all();
        match SignedToken::parse(token).and_then(|token| groups.iter().find(|group| token.claims.group == Some(group.id))) {
            Some(group) => self.is_namespace_root(group, credentials).await,
            None => groups.iter().any(|group| !self.namespaces.is_primary(group.id) && self.recognizes(group, credentials)),
        }
    }

    /// Authorises a call that would need the operator if the cluster were protected. It needs `root` of every protected namespace, and
    /// normally there is none. It also needs the superuser of every namespace for which this node knows one.
    async fn authorize_stand_in(&self, credentials: &Credentials) -> Result<(), Status> {
        if let Some(group) = self.namespaces.groups.all().iter().find(|group| (self.is_superuser)(group, credentials) == Some(false)) {
            return Err(superuser_required(&group.name));
        }
        self.authorize_configured_superusers(credentials)?;
        for name in self.namespaces.directory.survey_protection(Level::Eventual, PROTECTION_QUERY_TIMEOUT).await.protected {
            let rule =
                format!("the namespace `{name}` is protected but the primary namespace is open, so this call needs `root` of `{name}`");
            let Some(group) = self.namespaces.groups.get(&name).filter(|group| is_auth_enabled(group)) else {
                let members = self.namespaces.members_of(&name).unwrap_or_else(|| "its members".into());
                let message = format!("this node cannot verify the caller: {rule}; use one of {members}");
                return Err(ErrorCause::UnverifiableCaller.attach(Status::failed_precondition(message)));
            };
            self.store_with_auth(&group).await;
            self.check_user(&group, credentials, Auth::check_root).await.map_err(|status| {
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
}

fn superuser_required(namespace: &str) -> Status {
    let message = format!("this call needs the super user of the namespace `{namespace}`; pass --digest USER:PASSWORD");
    ErrorCause::PermissionDenied.attach(Status::permission_denied(message))
}

fn name_list<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let omitted_count = names.len().saturating_sub(LISTED_NAMES_MAX);
    let listed = names.take(LISTED_NAMES_MAX).map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
    if omitted_count == 0 { listed } else { format!("{listed} and {omitted_count} more") }
}
