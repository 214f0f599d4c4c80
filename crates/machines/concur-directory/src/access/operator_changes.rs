//! The commands that change the directory's operators.

use crate::access::operators::ROOT;
use crate::{
    AccessExemptions, AuditEvent, AuthVersion, Author, Credential, Directory, DirectoryError, OPERATOR_NAME_BYTES_MAX, OPERATORS_MAX,
    Operator, OperatorRole, Origin, RootHash,
};
use DirectoryError::{AlreadyExists, Conflict, Impossible, Invalid, NotFound, NotReady};
use concur_base::{GroupId, wire_enum};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The first feature level with strict access.
pub const STRICT_ACCESS_LEVEL: u32 = 6;
/// The first feature level at which a protected cluster is always closed.
pub const CLOSURE_LEVEL: u32 = concur_peers::SAFE_DEFAULTS_LEVEL;
/// The default grace period, which is also the longest. With a shorter one, a lost quorum of the directory would soon stop healthy
/// namespaces.
pub const DEFAULT_GRACE: Duration = Duration::from_secs(24 * 3600);
/// The audit log records the grace period as an operator of this name, because earlier releases cannot read a log with a new kind of event.
const STRICT_ACCESS_NAME: &str = "(strict access)";
/// The number of `root`'s hashes whose copies are recognised. Only the earliest can have any, because new namespaces get a reference.
const ROOT_DIGESTS_MAX: usize = 16;
/// The names that the audit log gives to callers who are not operators.
const RESERVED_NAMES: [&str; 3] = ["anonymous", "embedding program", "namespace root"];

/// A change of the operators. It needs [`OPERATOR_LEVEL`](crate::OPERATOR_LEVEL).
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum OperatorChange {
    /// Adds an operator.
    Add { name: String, role: OperatorRole, credential: Credential },
    /// Changes an added operator's role or credential.
    Update { name: String, role: Option<OperatorRole>, credential: Option<Credential> },
    /// Removes an added operator.
    Remove { name: String },
    /// The primary namespace had these users with the `root` role at this version.
    Mirror { version: AuthVersion, users: BTreeMap<String, Credential> },
    /// Sets the grace period, and ends the exemptions. Until the cluster is closed, 0 turns strict access off. An adoption never replaces a
    /// setting. It needs [`STRICT_ACCESS_LEVEL`].
    SetStrictAccess { grace_s: u32, is_adoption: bool },
    /// Like `Mirror`, for a version with auth enabled, and closes the cluster. The grace period and the exemptions are the proposer's; they
    /// count only if the directory knows no better. It needs [`CLOSURE_LEVEL`].
    MirrorAndClose { version: AuthVersion, users: BTreeMap<String, Credential>, grace_s: u32, exemptions: AccessExemptions },
}

/// A grace period in seconds.
///
/// # Errors
///
/// Fails if it is so short that an election would end it, or longer than a day.
pub fn checked_grace_s(grace: Duration) -> Result<u32, DirectoryError> {
    match grace.as_secs() {
        grace_s @ 5..=86_400 => Ok(grace_s as u32),
        _ => Err(Invalid(format!("the grace period is {grace:?}, and must be from 5 seconds to 24 hours").into())),
    }
}

/// The refusal to turn strict access off in a closed cluster.
pub fn always_strict() -> DirectoryError {
    Invalid(
        "a protected cluster is always closed; to open one namespace, run `concur namespace set NAME --open true --allow open:NAME`".into(),
    )
}

impl Directory {
    /// The names of all operators that it has ever had. A restore leaves these alone, so that a revoked one stays revoked.
    pub fn past_and_present_operators(&self) -> BTreeSet<String> {
        let name_of = |event| if let AuditEvent::OperatorSet { name, .. } = event { Some(name) } else { None };
        self.audit.entries_from(0).filter_map(|entry| name_of(entry.event)).collect()
    }

    /// Whether a namespace's `root` has a copy of a present or former password hash of the operator `root`.
    pub fn has_copied_root_hash(&self, id: GroupId, hash: Option<RootHash>) -> bool {
        let operators = &self.operators;
        let is_copy = |hash: RootHash| {
            operators.root_digests.contains(&hash.digest) || (hash.is_initial && operators.created_with_copy.contains(&id))
        };
        operators.primary.is_enabled && hash.is_some_and(is_copy) && self.primary_namespace().is_none_or(|(primary, _)| primary != id)
    }

    pub(crate) fn change_operators(&mut self, change: OperatorChange, author: &Author) -> Result<(), DirectoryError> {
        let next_version = self.version + 1;
        match change {
            OperatorChange::Add { name, role, credential } => {
                self.check_new_operator(&name)?;
                self.set_operator(name, Operator { role, credential, version: next_version, is_mirrored: false }, author);
            }
            OperatorChange::Update { name, role, credential } => {
                let mut operator = self.require_added_operator(&name)?.clone();
                operator.role = role.unwrap_or(operator.role);
                if let Some(credential) = credential {
                    (operator.credential, operator.version) = (credential, next_version);
                }
                self.set_operator(name, operator, author);
            }
            OperatorChange::Remove { name } => {
                self.require_added_operator(&name)?;
                self.remove_operator(name, author);
            }
            // A member that lags must not bring an old password back.
            OperatorChange::Mirror { version, .. } | OperatorChange::MirrorAndClose { version, .. } if version < self.operators.primary => {
                return Err(Conflict);
            }
            // The operators stay, because a namespace's `root` may still refer to the last password.
            OperatorChange::Mirror { version, .. } if !version.is_enabled => {
                self.operators.primary = version;
                // An open cluster has nobody whom strict access could admit.
                self.access_exemptions = None;
                if self.strict_access_grace_s.is_some() {
                    self.set_strict_access(0, author)?;
                }
            }
            OperatorChange::Mirror { version, users } => self.mirror_users(version, users, author),
            OperatorChange::MirrorAndClose { version, .. } if !version.is_enabled => return Err(Conflict),
            OperatorChange::MirrorAndClose { version, users, grace_s, exemptions } => {
                // This must see whether the directory has listed the cluster as protected before.
                self.access_exemptions = self.access_exemptions.take().or_else(|| Some(self.first_exemptions(exemptions)));
                self.mirror_users(version, users, author);
                if self.strict_access_grace_s.unwrap_or(0) == 0 {
                    self.set_strict_access(if grace_s > 0 { grace_s } else { DEFAULT_GRACE.as_secs() as u32 }, author)?;
                }
            }
            OperatorChange::SetStrictAccess { is_adoption: true, .. } if self.strict_access_grace_s.is_some() => return Err(Conflict),
            OperatorChange::SetStrictAccess { grace_s: 0, .. } if self.access_exemptions.is_some() => return Err(always_strict()),
            OperatorChange::SetStrictAccess { grace_s, .. } => {
                self.set_strict_access(grace_s, author)?;
                if let Some(exemptions) = &mut self.access_exemptions {
                    *exemptions = AccessExemptions::default();
                }
            }
        }
        self.operators.change_count += 1;
        Ok(())
    }

    fn set_strict_access(&mut self, grace_s: u32, author: &Author) -> Result<(), DirectoryError> {
        let name = STRICT_ACCESS_NAME.into();
        let event = match grace_s {
            0 => AuditEvent::OperatorRemoved { name },
            _ if self.operators.primary.is_enabled => AuditEvent::OperatorSet { name, role: format!("grace {grace_s}s") },
            _ => return Err(NotReady("the directory does not list the cluster's `root` yet; retry".into())),
        };
        if self.strict_access_grace_s.replace(grace_s).unwrap_or(0) != grace_s {
            self.record(author, GroupId(0), "", event);
        }
        Ok(())
    }

    fn mirror_users(&mut self, version: AuthVersion, users: BTreeMap<String, Credential>, author: &Author) {
        let previous = std::mem::replace(&mut self.operators.primary, version);
        if previous == AuthVersion::default() {
            let creations =
                self.audit.entries_from(0).filter(|entry| entry.event == AuditEvent::NamespaceAdded { origin: Origin::Created });
            let by_operators = creations.filter(|entry| !RESERVED_NAMES.contains(&entry.operator.as_str()));
            self.operators.created_with_copy =
                by_operators.map(|entry| GroupId(entry.namespace_id)).filter(|id| self.namespaces.contains_key(id)).collect();
        }
        if let Some(root) = users.get(ROOT).filter(|_| self.operators.root_digests.len() < ROOT_DIGESTS_MAX) {
            self.operators.root_digests.insert(RootHash::new(&root.password_hash.0, false).digest);
        }
        let revoked = self.operators.by_name.iter().filter(|(name, operator)| operator.is_mirrored && !users.contains_key(*name));
        for name in revoked.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.remove_operator(name, author);
        }
        for (name, credential) in users {
            // An unchanged password keeps its tokens, unless auth was disabled meanwhile.
            let is_current = |operator: &Operator| previous.is_enabled && operator.credential.password_hash == credential.password_hash;
            if self.operators.by_name.get(&name).is_none_or(|operator| operator.is_mirrored && !is_current(operator)) {
                self.set_operator(
                    name,
                    Operator { role: OperatorRole::Admin, credential, version: self.version + 1, is_mirrored: true },
                    author,
                );
            }
        }
    }

    fn set_operator(&mut self, name: String, operator: Operator, author: &Author) {
        self.record(author, GroupId(0), "", AuditEvent::OperatorSet { name: name.clone(), role: operator.role.to_string() });
        self.operators.by_name.insert(name, operator);
    }

    fn remove_operator(&mut self, name: String, author: &Author) {
        self.operators.by_name.remove(&name);
        self.record(author, GroupId(0), "", AuditEvent::OperatorRemoved { name });
    }

    fn check_new_operator(&self, name: &str) -> Result<(), DirectoryError> {
        if self.find_added_operator(name)?.is_some() {
            return Err(AlreadyExists(format!("the operator `{name}` already exists").into()));
        }
        if RESERVED_NAMES.contains(&name) {
            return Err(Invalid(format!("the audit log uses the name `{name}` for other callers; choose another").into()));
        }
        if self.operators.by_name.values().filter(|operator| !operator.is_mirrored).count() >= OPERATORS_MAX {
            return Err(Impossible(format!("the cluster has reached its limit of {OPERATORS_MAX} operators").into()));
        }
        Ok(())
    }

    fn require_added_operator(&self, name: &str) -> Result<&Operator, DirectoryError> {
        self.find_added_operator(name)?
            .ok_or_else(|| NotFound(format!("there is no operator `{name}`; `concur operator list` lists them").into()))
    }

    fn find_added_operator(&self, name: &str) -> Result<Option<&Operator>, DirectoryError> {
        if !(1..=OPERATOR_NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
            return Err(Invalid(
                format!("an operator's name must have 1 to {OPERATOR_NAME_BYTES_MAX} bytes, and no control characters").into(),
            ));
        }
        if name == ROOT || self.operators.active(name).is_some_and(|operator| operator.is_mirrored) {
            return Err(Invalid(format!("`{name}` is a user of the primary namespace; manage it with `concur user`").into()));
        }
        Ok(self.operators.by_name.get(name).filter(|operator| !operator.is_mirrored))
    }
}

wire_enum!(OperatorChange {
    0 => Add { name, role, credential },
    1 => Update { name, role, credential },
    2 => Remove { name },
    3 => Mirror { version, users },
    4 => SetStrictAccess { grace_s, is_adoption },
    5 => MirrorAndClose { version, users, grace_s, exemptions },
});
