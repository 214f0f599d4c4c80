//! `Evidence` is what a node has found out about one call: its caller, its namespace and the cluster's protection.
//!
//! Each question is asked at most once for a call. Where a rule needs a fresh answer after a wait, it has a second question.

use crate::action::QuorumCheck;
use concur_directory::OperatorRole;

/// A piece of evidence that a decision needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Question {
    /// The role of the operator that the credentials name in this node's copy of the directory.
    Operator,
    /// The cluster's protection.
    Protection(QuorumCheck),
    Fact(Fact),
    Lookup(Lookup),
    Check(Check),
}

/// The cluster's [`Protection`](crate::Protection), without the primary namespace's replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProtectionState {
    Open,
    Unconfirmed,
    Local,
    Remote,
    Unknown,
}

/// A yes-or-no question that this node answers from memory, without waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fact {
    /// The caller has a token or a certificate.
    HasCredentials,
    /// The caller has a token. A token names one identity, whereas a certificate also names a user in each namespace.
    HasToken,
    /// The caller has sent a user name and a password, as ZooKeeper's clients do.
    HasLogin,
    /// The credentials could be an operator's. This keeps the requests of ordinary users off the operators' path.
    MayBeOperator,
    /// The token is from a login to this node after the loss of its disk.
    IsRescuer,
    /// The certificate does not count in this store, because its name lacks the tenant's.
    HasUnqualifiedCertificate,
    /// The namespace has a superuser, and the caller is somebody else.
    LacksSuperuser,
    /// The node's options for the tree name the caller.
    IsConfiguredTreeUser,
    /// The caller has one of the schemes that the tree requires, if it requires any.
    HasRequiredScheme,
    /// [`Check::User`] or [`Check::Password`] has found a user. Neither does if auth was disabled meanwhile.
    IsUser,
    /// The last check has failed because the store has no such user.
    FailedForUnknownUser,
    /// The cluster is closed, so the rules of strict access hold.
    IsStrict,
    /// The namespace needs no login, by its own setting or by an exemption.
    IsOpen,
    /// The namespace is open by its own setting.
    IsSetOpen,
    /// Access is strict, and this node's lease from the directory has expired.
    IsCutOff,
    /// The namespace is the primary one.
    IsPrimary,
    /// The namespace is a store with auth enabled.
    AuthEnabled,
    /// The same, once the caller has been admitted to the open store.
    AuthEnabledAfterAdmission,
    /// The trusted user store has auth enabled.
    UserStoreHasAuth,
    /// This node is a member of the user store, whether or not it trusts its replica.
    HasUserStoreReplica,
    /// This node runs the primary namespace.
    HostsPrimary,
    /// The directory does not deny that this node holds the protected primary namespace.
    HoldsListedPrimary,
    /// The primary namespace is being recovered or restored, or has been.
    PrimaryWasReplaced,
}

/// A yes-or-no question whose answer may need a store's thread, another node or a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// The caller is an operator of any role, or a `root` user of the primary namespace.
    IsOperator,
    /// The caller is an `admin`, or a `root` user of the primary namespace.
    IsAdmin,
    /// The identified user is also an operator.
    IsMirroredOperator,
    /// The caller is the namespace's superuser, or has its `root` role.
    IsNamespaceRoot,
    /// The caller has a valid token of a tenant, so another login would not help it.
    HasTenantToken,
    /// The namespace is a store with auth enabled, once it has started.
    IsProtectedStore,
    /// A quorum of the store reports that auth is enabled.
    QuorumReportsAuth,
    /// The primary namespace has auth enabled, after a probe of its quorum.
    AuthEnabledAfterProbe,
    /// The cluster appears to be open, after a probe of the primary namespace's quorum.
    ClusterIsOpenAfterProbe,
    /// A quorum of the directory confirms that the cluster is open.
    DirectoryConfirmsOpenness,
    /// The directory has no quorum, and this node's copy says that the cluster was open.
    WasOpenBeforeOutage,
    /// The primary namespace, which other nodes run, is open.
    RemotePrimaryIsOpen,
    /// This node has a replica of the user store that it can trust.
    HasTrustedUserStore,
    /// The machine names a user store of its own.
    NamesUserStore,
}

/// A requirement that may wait like a [`Lookup`], and that has a [`Denial`](crate::Denial) of its own if it fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    /// The node has regained its lease from the directory.
    Lease,
    /// Under strict access, the user store has reached a quorum within the grace period.
    RecentUsers,
    /// The token is not an operator's that has ended.
    CurrentToken,
    /// The certificate that does not count in the store names none of its users.
    NoUnqualifiedUser,
    /// The caller is a user of the user store, or that store is open.
    User,
    /// The login has the password of a user of the user store.
    Password,
    /// The caller has the namespace's `root` role, or the namespace has no users.
    Root,
    /// The caller has the `root` role of the protected primary namespace.
    PrimaryRoot,
    /// The same, but under strict access it needs no recent users merely because the directory does not list it.
    PrimaryRootInOutage,
    /// The caller is the `root` of every protected namespace, and the superuser of every tree.
    StandIn,
    /// No other namespace is protected, as their quorums confirm.
    OtherNamespacesAreOpen,
    /// The user has the permissions that the request needs.
    Permissions,
    /// The machine stays within the regions of the store whose users it logs.
    CallerResidency,
    /// The access has been sent to the audit log.
    AuditEntry,
}

/// The answers so far. A missing answer is returned as its question.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Evidence {
    operator: Option<Option<OperatorRole>>,
    protection: Option<ProtectionState>,
    facts: Answers,
    lookups: Answers,
    checks: Answers,
}

impl Evidence {
    pub(crate) fn operator(&self) -> Result<Option<OperatorRole>, Question> {
        self.operator.ok_or(Question::Operator)
    }

    pub(crate) fn protection(&self, check: QuorumCheck) -> Result<ProtectionState, Question> {
        self.protection.ok_or(Question::Protection(check))
    }

    pub(crate) fn fact(&self, fact: Fact) -> Result<bool, Question> {
        self.facts.get(fact as u32).ok_or(Question::Fact(fact))
    }

    pub(crate) fn lookup(&self, lookup: Lookup) -> Result<bool, Question> {
        self.lookups.get(lookup as u32).ok_or(Question::Lookup(lookup))
    }

    pub(crate) fn check(&self, check: Check) -> Result<bool, Question> {
        self.checks.get(check as u32).ok_or(Question::Check(check))
    }

    pub(crate) fn set_operator(&mut self, role: Option<OperatorRole>) {
        self.operator = Some(role);
    }

    pub(crate) fn set_protection(&mut self, state: ProtectionState) {
        self.protection = Some(state);
    }

    pub(crate) fn set_fact(&mut self, fact: Fact, holds: bool) {
        self.facts.set(fact as u32, holds);
    }

    pub(crate) fn set_lookup(&mut self, lookup: Lookup, holds: bool) {
        self.lookups.set(lookup as u32, holds);
    }

    pub(crate) fn set_check(&mut self, check: Check, has_passed: bool) {
        self.checks.set(check as u32, has_passed);
    }
}

/// The answers to the variants of one enum, with a bit for each.
#[derive(Debug, Clone, Copy, Default)]
struct Answers {
    known: u32,
    affirmed: u32,
}

impl Answers {
    fn get(self, index: u32) -> Option<bool> {
        let bit = 1 << index;
        (self.known & bit != 0).then_some(self.affirmed & bit != 0)
    }

    fn set(&mut self, index: u32, answer: bool) {
        assert!(index < u32::BITS && self.get(index).is_none(), "each question has a bit, and is answered once");
        self.known |= 1 << index;
        self.affirmed |= u32::from(answer) << index;
    }
}
