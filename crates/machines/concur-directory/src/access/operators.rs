//! The *operators* administer a protected cluster. The directory lists them, so that every node can verify one without a quorum.
//!
//! An operator is either added directly, or *mirrored* from a user with the `root` role in the primary namespace.

use bytes::Bytes;
use concur_base::helpers::fnv1a;
use concur_base::{GroupId, wire_enum, wire_newtype, wire_struct};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

/// The first feature level at which the directory lists operators.
pub const OPERATOR_LEVEL: u32 = 5;
/// The maximum number of added operators, and of mirrored ones.
pub const OPERATORS_MAX: usize = 256;
/// The longest name of an operator.
pub const OPERATOR_NAME_BYTES_MAX: usize = 64;
/// The operator that every protected cluster has.
pub(crate) const ROOT: &str = "root";

/// What an operator may do. Each role includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum OperatorRole {
    /// Sees the status, measurements and the audit log, but no keys or values.
    Viewer,
    /// Saves snapshots of every namespace.
    Backup,
    /// May do everything.
    Admin,
}

/// The operators of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Operators {
    /// The operators. They count only while the cluster is protected.
    pub by_name: BTreeMap<String, Operator>,
    /// The state of the primary namespace that was last mirrored.
    pub primary: AuthVersion,
    /// The number of changes. From the first on, the operators are part of the stored state.
    pub(crate) change_count: u64,
    /// The [digests](RootHash::digest) of the hashes that `root` has had, which a namespace may have copied.
    pub(crate) root_digests: BTreeSet<u64>,
    /// The namespaces that were created in a protected cluster before it had operators. Each began with a copy of `root`'s hash.
    pub(crate) created_with_copy: BTreeSet<GroupId>,
}

/// An operator.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Operator {
    /// Its role.
    pub role: OperatorRole,
    /// Its credential.
    pub credential: Credential,
    /// The directory's version once the credential was set.
    pub version: u64,
    /// Whether it is a user of the primary namespace.
    pub is_mirrored: bool,
}

/// The secrets with which a node verifies an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credential {
    /// The hash of its password; empty if only a certificate identifies it.
    pub password_hash: Secret,
    /// The random key that signs its tokens.
    pub signing_key: Secret,
}

/// Bytes that debug output omits.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub Bytes);

/// A point in the history of a store's users. Later points compare greater: disabling auth raises the revision, and enabling it does not.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuthVersion {
    /// The auth revision.
    pub revision: u64,
    /// Whether auth is enabled.
    pub is_enabled: bool,
}

/// Describes the password hash of a store's `root`, without revealing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RootHash {
    /// A digest of the hash. It includes the salt, so only copies have the same one.
    pub(crate) digest: u64,
    pub(crate) is_initial: bool,
}

impl RootHash {
    /// `is_initial` is whether the store's first auth command has set the hash.
    pub fn new(hash: &[u8], is_initial: bool) -> Self {
        Self { digest: fnv1a(hash), is_initial }
    }
}

impl Operators {
    /// Whether this is a present or former password hash of the operator `root`.
    pub fn has_had_root_hash(&self, hash: RootHash) -> bool {
        self.root_digests.contains(&hash.digest)
    }

    /// The operator of this name, if the cluster is protected.
    pub fn active(&self, name: &str) -> Option<&Operator> {
        self.by_name.get(name).filter(|_| self.primary.is_enabled)
    }
}

impl Operator {
    /// Whether it has no password.
    pub fn is_certificate_only(&self) -> bool {
        self.credential.password_hash.0.is_empty()
    }
}

impl OperatorRole {
    /// The name in commands and listings.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Backup => "backup",
            Self::Admin => "admin",
        }
    }
}

impl FromStr for OperatorRole {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let role = [Self::Viewer, Self::Backup, Self::Admin].into_iter().find(|role| role.as_str() == name);
        role.ok_or_else(|| "an operator's role must be `admin`, `backup` or `viewer`".into())
    }
}

impl fmt::Display for OperatorRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

wire_enum!(OperatorRole { 0 => Viewer, 1 => Backup, 2 => Admin });
wire_struct!(Operators { by_name, primary, change_count, root_digests, created_with_copy });
wire_struct!(Operator { role, credential, version, is_mirrored });
wire_struct!(Credential { password_hash, signing_key });
wire_newtype!(Secret);
wire_struct!(AuthVersion { revision, is_enabled });
