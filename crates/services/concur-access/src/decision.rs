//! `decide` has the access rules for every kind of namespace. It is pure: it reads only the action and the evidence.
//!
//! A rule reads the evidence in the order in which a node should gather it, and `?` ends the rule at the first missing answer. The caller
//! supplies that answer and decides again. So evidence that cannot change the decision is never gathered, which keeps quorum reads lazy.
//!
//! Anybody can administer an open cluster, and so could move, copy or remove any of its namespaces. Another namespace can therefore be
//! protected only while the cluster is. An earlier release, a restore or an embedding program can still leave a protected namespace in an
//! open cluster. Its `root` then stands in for the operator. So does the *superuser* of a tree.
//!
//! `decision/rules.txt` states the same rules as a table, and a test compares the two for every sequence of answers.

#[cfg(test)]
mod tests;

use crate::action::{Action, AdminScope, QuorumCheck, StoreAccess, Target};
use crate::evidence::{Check, Evidence, Fact, Lookup, ProtectionState, Question};
use concur_directory::OperatorRole;

/// The result of [`decide`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Allow(Capacity),
    Deny(Cause),
    /// The decision depends on this answer.
    Need(Question),
}

/// The capacity in which a caller is admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capacity {
    Operator(OperatorRole),
    /// The namespace's own `root` or superuser.
    NamespaceRoot,
    /// A user that the evidence has identified.
    User,
    /// The caller has only the rights that the state machine finds for its credentials: a store's permissions, or a tree's ACLs.
    Delegated,
    /// The call needs no identity.
    Anonymous,
}

/// Why a call is denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The caller is known, and lacks the right.
    PermissionDenied,
    /// The call needs a user, and has none.
    MissingUser,
    /// The last check has failed, for a reason of its own.
    FailedCheck,
    /// The cluster is protected, and this node does not recognise the caller.
    Unidentified,
    /// Only a member of the primary namespace can verify the caller.
    Referral,
    PrimaryUnreachable,
    OpennessUnconfirmed,
    NoQuorumForRecovery,
    SuperuserRequired,
    NotSetOpen,
    PrimaryIsOpen,
    /// The namespace is closed, and its user store has auth off.
    OpenStore,
    UserStoreNotServed {
        has_replica: bool,
    },
    TreeNeedsLogin,
}

/// Decides whether a caller may perform an action, or names the next piece of evidence that the decision needs.
pub(crate) fn decide(action: Action, evidence: &Evidence) -> Decision {
    let result = match action {
        Action::Administer(target, scope) => administer(target, scope, evidence),
        Action::EnableAuth => enable_auth(evidence),
        Action::DisableAuth => disable_auth(evidence),
        Action::Inspect => inspect(evidence),
        Action::UseStore(access) => use_store(access, evidence),
        Action::CommandMachine => command_machine(evidence),
        Action::QueryMachine => use_machine(evidence),
        Action::UseUntypedMachine => use_untyped_machine(evidence),
        Action::BypassAcls => bypass_acls(evidence),
        Action::UseTree => use_tree(evidence),
        Action::ConnectToTree => connect_to_tree(evidence),
    };
    match result {
        Ok(capacity) => Decision::Allow(capacity),
        Err(Stop::Deny(cause)) => Decision::Deny(cause),
        Err(Stop::Need(question)) => Decision::Need(question),
    }
}

const ADMIN: Capacity = Capacity::Operator(OperatorRole::Admin);

/// Why a rule ends without admitting the caller.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    Deny(Cause),
    Need(Question),
}

impl From<Question> for Stop {
    fn from(question: Question) -> Self {
        Self::Need(question)
    }
}

fn administer(target: Target, scope: AdminScope, evidence: &Evidence) -> Result<Capacity, Stop> {
    let capacity = match sufficient_operator(scope, evidence)? {
        Some(role) => Capacity::Operator(role),
        None => administer_as_root(target, scope, evidence)?,
    };

    // A cut-off node still lets an `admin` save a backup. That role can recover the directory anyway, and should save the data first.
    let needs_lease = scope == AdminScope::Data || (scope == AdminScope::Backup && capacity != ADMIN);
    if needs_lease {
        require_lease(evidence)?;
    }
    if target == Target::Namespace && scope == AdminScope::Data && matches!(capacity, Capacity::Operator(_)) {
        require(Check::AuditEntry, evidence)?;
    }
    Ok(capacity)
}

/// Step 1 admits an operator from the directory, without asking any other node.
fn sufficient_operator(scope: AdminScope, evidence: &Evidence) -> Result<Option<OperatorRole>, Stop> {
    match evidence.operator()? {
        Some(role) if role >= scope.rule().role => Ok(Some(role)),
        Some(_) if evidence.fact(Fact::HasToken)? => Err(Stop::Deny(Cause::PermissionDenied)),
        _ => Ok(None),
    }
}

fn administer_as_root(target: Target, scope: AdminScope, evidence: &Evidence) -> Result<Capacity, Stop> {
    let result = match target {
        Target::Namespace => administer_by_namespace(scope, evidence),
        Target::WholeCluster => administer_by_primary(target, scope, evidence),
    };

    // The certificate of an operator whose role is too low need not name a user.
    let has_failed = result == Err(Stop::Deny(Cause::FailedCheck));
    if has_failed && evidence.fact(Fact::FailedForUnknownUser)? && evidence.lookup(Lookup::IsOperator)? {
        return Err(Stop::Deny(Cause::PermissionDenied));
    }
    result
}

/// Step 2 admits the namespace's own `root`.
fn administer_by_namespace(scope: AdminScope, evidence: &Evidence) -> Result<Capacity, Stop> {
    if evidence.lookup(Lookup::IsProtectedStore)? {
        if evidence.fact(Fact::IsPrimary)? {
            return admit_primary_root(scope, evidence);
        }
        // A token of the primary namespace does not open the data of another protected one.
        if matches!(scope, AdminScope::Backup | AdminScope::Data) {
            require(Check::RecentUsers, evidence)?;
            require(Check::Root, evidence)?;
            return Ok(Capacity::NamespaceRoot);
        }
    }
    if scope.rule().admits_namespace_root && evidence.lookup(Lookup::IsNamespaceRoot)? {
        return Ok(Capacity::NamespaceRoot);
    }
    administer_by_primary(Target::Namespace, scope, evidence)
}

/// Step 3 admits the primary namespace's `root`, or any client if the cluster is open.
fn administer_by_primary(target: Target, scope: AdminScope, evidence: &Evidence) -> Result<Capacity, Stop> {
    let is_remote_view = scope == AdminScope::View && !evidence.fact(Fact::HostsPrimary)?;

    match evidence.protection(scope.rule().check)? {
        ProtectionState::Local | ProtectionState::Remote if evidence.lookup(Lookup::HasTenantToken)? => {
            return Err(Stop::Deny(Cause::PermissionDenied));
        }
        ProtectionState::Local if evidence.fact(Fact::HoldsListedPrimary)? => return admit_primary_root(scope, evidence),
        ProtectionState::Local | ProtectionState::Remote => return Err(Stop::Deny(Cause::Unidentified)),
        ProtectionState::Unconfirmed => accept_unconfirmed_openness(scope, is_remote_view, evidence)?,
        ProtectionState::Unknown => accept_unknown_protection(scope, evidence)?,
        ProtectionState::Open => {}
    }
    administer_open_cluster(target, scope, evidence)
}

fn admit_primary_root(scope: AdminScope, evidence: &Evidence) -> Result<Capacity, Stop> {
    let check = if scope.rule().check == QuorumCheck::Brief { Check::PrimaryRootInOutage } else { Check::PrimaryRoot };
    require(check, evidence)?;
    Ok(ADMIN)
}

/// One member of the primary namespace calls the cluster open, and may have missed the enabling of auth.
fn accept_unconfirmed_openness(scope: AdminScope, is_remote_view: bool, evidence: &Evidence) -> Result<(), Stop> {
    // For the recovery of the primary namespace, and for following it, a quorum of the directory confirms that the cluster is open.
    let concerns_recovery =
        scope == AdminScope::PrimaryRecovery || (scope == AdminScope::View && evidence.fact(Fact::PrimaryWasReplaced)?);
    if concerns_recovery && evidence.lookup(Lookup::DirectoryConfirmsOpenness)? {
        return Ok(());
    }

    if scope == AdminScope::PrimaryRecovery {
        return Err(Stop::Deny(Cause::NoQuorumForRecovery));
    }
    if is_remote_view {
        return Err(Stop::Deny(Cause::Referral));
    }
    if scope.rule().check != QuorumCheck::Brief {
        return Err(Stop::Deny(Cause::OpennessUnconfirmed));
    }
    Ok(())
}

/// Without any member of the primary namespace, the others must still be saved, and the primary one restored.
fn accept_unknown_protection(scope: AdminScope, evidence: &Evidence) -> Result<(), Stop> {
    if scope.rule().check == QuorumCheck::Brief {
        if evidence.lookup(Lookup::DirectoryConfirmsOpenness)? {
            return Ok(());
        }
        // Until the directory is recovered, this node's copy stands in for it, as one member's word does for the primary namespace.
        if scope != AdminScope::PrimaryRecovery && evidence.lookup(Lookup::WasOpenBeforeOutage)? {
            return Ok(());
        }
    }
    Err(Stop::Deny(Cause::PrimaryUnreachable))
}

fn administer_open_cluster(target: Target, scope: AdminScope, evidence: &Evidence) -> Result<Capacity, Stop> {
    if target == Target::Namespace && evidence.fact(Fact::LacksSuperuser)? {
        return Err(Stop::Deny(Cause::SuperuserRequired));
    }
    if matches!(scope, AdminScope::Node | AdminScope::Cluster | AdminScope::Recovery | AdminScope::PrimaryRecovery) {
        require(Check::StandIn, evidence)?;
    }
    if target == Target::Namespace {
        require(Check::Root, evidence)?;
    }
    Ok(Capacity::Anonymous)
}

/// The primary namespace is the first to be protected.
fn enable_auth(evidence: &Evidence) -> Result<Capacity, Stop> {
    if evidence.fact(Fact::IsPrimary)? {
        // The caller would become the operator.
        if !evidence.lookup(Lookup::AuthEnabledAfterProbe)? {
            require(Check::StandIn, evidence)?;
        }
        return Ok(Capacity::Anonymous);
    }

    if evidence.fact(Fact::AuthEnabled)? {
        return Ok(Capacity::Anonymous);
    }
    if evidence.lookup(Lookup::ClusterIsOpenAfterProbe)? {
        return Err(Stop::Deny(Cause::PrimaryIsOpen));
    }
    administer(Target::Namespace, AdminScope::Data, evidence)
}

/// The primary namespace is the last to be opened. Until then, a tenant's `root` needs an operator's consent.
fn disable_auth(evidence: &Evidence) -> Result<Capacity, Stop> {
    if !evidence.fact(Fact::IsPrimary)? {
        let needs_consent = evidence.fact(Fact::IsStrict)? && evidence.fact(Fact::AuthEnabled)?;
        if needs_consent && !evidence.fact(Fact::IsSetOpen)? {
            return Err(Stop::Deny(Cause::NotSetOpen));
        }
        return Ok(Capacity::Anonymous);
    }
    if !evidence.lookup(Lookup::AuthEnabledAfterProbe)? {
        return Ok(Capacity::Anonymous);
    }

    let capacity = administer(Target::Namespace, AdminScope::Data, evidence)?;
    require(Check::OtherNamespacesAreOpen, evidence)?;
    Ok(capacity)
}

fn inspect(evidence: &Evidence) -> Result<Capacity, Stop> {
    if !evidence.fact(Fact::AuthEnabled)? {
        return Ok(Capacity::Anonymous);
    }
    if let Some(role) = sufficient_operator(AdminScope::Data, evidence)? {
        return Ok(Capacity::Operator(role));
    }
    require(Check::User, evidence)?;
    Ok(Capacity::User)
}

/// For an ordinary user this needs only facts, except that strict access needs recent users for a request that the store does not order.
fn use_store(access: StoreAccess, evidence: &Evidence) -> Result<Capacity, Stop> {
    let is_strict = access != StoreAccess::Status && evidence.fact(Fact::IsStrict)?;
    if is_strict {
        require_lease(evidence)?;
    }
    if !evidence.fact(Fact::AuthEnabled)? {
        if !is_strict || !is_closed(evidence)? {
            return Ok(Capacity::Anonymous);
        }
        admit_to_open_store(evidence)?;
        if !evidence.fact(Fact::AuthEnabledAfterAdmission)? {
            return Ok(Capacity::Anonymous);
        }
    }

    if evidence.fact(Fact::MayBeOperator)? {
        let scope = if access == StoreAccess::Status { AdminScope::View } else { AdminScope::Data };
        if let Some(role) = sufficient_operator(scope, evidence)? {
            if scope == AdminScope::Data {
                require(Check::AuditEntry, evidence)?;
            }
            return Ok(Capacity::Operator(role));
        }
    }
    if evidence.fact(Fact::IsRescuer)? {
        return Ok(Capacity::User);
    }

    if is_strict && access == StoreAccess::Data {
        require(Check::RecentUsers, evidence)?;
    }
    if is_strict && evidence.fact(Fact::HasUnqualifiedCertificate)? {
        require(Check::NoUnqualifiedUser, evidence)?;
    }
    Ok(Capacity::Delegated)
}

/// A closed store with auth off admits only an `admin`, and its `root`, which can enable auth. This also succeeds if auth
/// turns out to be enabled.
fn admit_to_open_store(evidence: &Evidence) -> Result<(), Stop> {
    if evidence.lookup(Lookup::IsNamespaceRoot)? || (evidence.lookup(Lookup::IsOperator)? && admit_admin(evidence)?) {
        return Ok(());
    }
    // An operator whose token has ended must log in again.
    require(Check::CurrentToken, evidence)?;
    if !evidence.lookup(Lookup::QuorumReportsAuth)? {
        return Err(Stop::Deny(Cause::OpenStore));
    }
    Ok(())
}

fn command_machine(evidence: &Evidence) -> Result<Capacity, Stop> {
    let capacity = use_machine(evidence)?;
    if capacity == Capacity::User {
        require(Check::CallerResidency, evidence)?;
    }
    Ok(capacity)
}

fn use_machine(evidence: &Evidence) -> Result<Capacity, Stop> {
    require_lease(evidence)?;
    if !evidence.lookup(Lookup::HasTrustedUserStore)? {
        return use_machine_without_users(evidence);
    }
    if !evidence.fact(Fact::UserStoreHasAuth)? {
        if !is_closed(evidence)? {
            return Ok(Capacity::Anonymous);
        }
        return if admit_admin(evidence)? { Ok(ADMIN) } else { Err(Stop::Deny(Cause::OpenStore)) };
    }

    if evidence.lookup(Lookup::IsOperator)? {
        if admit_admin(evidence)? {
            return Ok(ADMIN);
        }
        if evidence.fact(Fact::HasToken)? {
            return Err(Stop::Deny(Cause::PermissionDenied));
        }
    }
    Ok(if admit_user(Check::User, evidence)? { Capacity::User } else { Capacity::Anonymous })
}

/// Without a usable replica of the users, a protected cluster admits only an `admin`.
fn use_machine_without_users(evidence: &Evidence) -> Result<Capacity, Stop> {
    let names_user_store = evidence.lookup(Lookup::NamesUserStore)?;
    let has_replica = evidence.fact(Fact::HasUserStoreReplica)?;
    if !names_user_store && !has_replica && evidence.lookup(Lookup::RemotePrimaryIsOpen)? {
        return Ok(Capacity::Anonymous);
    }
    if admit_admin(evidence)? { Ok(ADMIN) } else { Err(Stop::Deny(Cause::UserStoreNotServed { has_replica })) }
}

/// A machine that names no permissions admits all clients, unless it is closed.
fn use_untyped_machine(evidence: &Evidence) -> Result<Capacity, Stop> {
    require_lease(evidence)?;
    if !is_closed(evidence)? {
        return Ok(Capacity::Anonymous);
    }
    if admit_admin(evidence)? { Ok(ADMIN) } else { connect(evidence) }
}

/// An `admin` of a protected cluster is the superuser of every tree.
fn bypass_acls(evidence: &Evidence) -> Result<Capacity, Stop> {
    let may_be_operator = evidence.fact(Fact::HasCredentials)? && !evidence.fact(Fact::HasLogin)?;
    Ok(if may_be_operator && admit_admin(evidence)? { ADMIN } else { Capacity::Delegated })
}

fn use_tree(evidence: &Evidence) -> Result<Capacity, Stop> {
    require_lease(evidence)?;
    let capacity = if is_closed(evidence)? { connect_to_tree(evidence)? } else { Capacity::Delegated };
    if !evidence.fact(Fact::HasRequiredScheme)? {
        return Err(Stop::Deny(Cause::TreeNeedsLogin));
    }
    Ok(capacity)
}

/// A closed tree admits the users in the node's options, and those of the primary namespace. Anybody can invent a digest.
fn connect_to_tree(evidence: &Evidence) -> Result<Capacity, Stop> {
    require_lease(evidence)?;
    if evidence.fact(Fact::IsConfiguredTreeUser)? { Ok(Capacity::Delegated) } else { connect(evidence) }
}

/// Admits a user to a namespace that names no permissions. A login replaces the credentials.
fn connect(evidence: &Evidence) -> Result<Capacity, Stop> {
    let has_users = evidence.lookup(Lookup::HasTrustedUserStore)? && evidence.fact(Fact::UserStoreHasAuth)?;
    if !has_users {
        return Err(Stop::Deny(Cause::Referral));
    }
    let has_login = evidence.fact(Fact::HasLogin)?;
    if !has_login && evidence.fact(Fact::HasToken)? && evidence.operator()?.is_some() {
        return Err(Stop::Deny(Cause::PermissionDenied));
    }

    let identification = if has_login { Check::Password } else { Check::User };
    if !admit_user(identification, evidence)? {
        return Err(Stop::Deny(Cause::MissingUser));
    }
    if evidence.lookup(Lookup::IsMirroredOperator)? {
        require(Check::AuditEntry, evidence)?;
    }
    Ok(Capacity::User)
}

/// Admits a user of the user store that has the request's permissions. Returns `false` if that store has been opened meanwhile.
fn admit_user(identification: Check, evidence: &Evidence) -> Result<bool, Stop> {
    require(Check::RecentUsers, evidence)?;
    require(identification, evidence)?;

    // The permissions may run an application's code, so only a user gets that far.
    let is_user = evidence.fact(Fact::IsUser)?;
    if is_user {
        require(Check::Permissions, evidence)?;
    }
    Ok(is_user)
}

/// Whether the caller is an `admin`, who needs no user in a namespace. Its access is recorded.
fn admit_admin(evidence: &Evidence) -> Result<bool, Stop> {
    let is_admin = evidence.lookup(Lookup::IsAdmin)?;
    if is_admin {
        require(Check::AuditEntry, evidence)?;
    }
    Ok(is_admin)
}

/// Whether the namespace needs a login, whatever its own authentication says.
fn is_closed(evidence: &Evidence) -> Result<bool, Stop> {
    Ok(evidence.fact(Fact::IsStrict)? && !evidence.fact(Fact::IsOpen)?)
}

fn require_lease(evidence: &Evidence) -> Result<(), Stop> {
    if evidence.fact(Fact::IsCutOff)? {
        require(Check::Lease, evidence)?;
    }
    Ok(())
}

fn require(check: Check, evidence: &Evidence) -> Result<(), Stop> {
    if evidence.check(check)? { Ok(()) } else { Err(Stop::Deny(Cause::FailedCheck)) }
}
