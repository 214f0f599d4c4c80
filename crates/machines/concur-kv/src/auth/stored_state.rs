//! The stored form of users and roles.
//!
//! | key | value |
//! | --- | --- |
//! | `a`, `m` | the summary: whether auth is enabled, the auth revision, the revision at which auth was last disabled |
//! | `a`, `r`, name | a role's permissions |
//! | `a`, `u`, name | a user: password hash, roles, the revision from which tokens are valid |
//!
//! A store that never had a user or role has none of these entries.

use super::grants::IndexedRole;
use super::{Auth, AuthRevision, Role, User};
use crate::record::COUNTER_MAX;
use bytes::Bytes;
use concur_base::{Change, Corrupt, Wire, wire_struct};
use std::collections::BTreeSet;

/// The first byte of every auth key.
pub(crate) const AUTH_PREFIX: u8 = b'a';
const SUMMARY_TAG: u8 = b'm';
const ROLE_TAG: u8 = b'r';
const USER_TAG: u8 = b'u';

const FORMAT: u8 = 1;

/// Identifies an auth entry of the stored state.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EntryId {
    Summary,
    Role(String),
    User(String),
}

struct Summary {
    format: u8,
    enabled: bool,
    revision: AuthRevision,
    disabled_at: AuthRevision,
}

/// The stored fields of a user.
struct StoredUser {
    password: Bytes,
    no_password: bool,
    roles: BTreeSet<String>,
    tokens_valid_from: AuthRevision,
}

wire_struct!(Summary { format, enabled, revision, disabled_at });
wire_struct!(StoredUser { password, no_password, roles, tokens_valid_from });

impl EntryId {
    fn key(&self) -> Bytes {
        let (tag, name) = match self {
            Self::Summary => (SUMMARY_TAG, ""),
            Self::Role(name) => (ROLE_TAG, name.as_str()),
            Self::User(name) => (USER_TAG, name.as_str()),
        };
        [&[AUTH_PREFIX, tag], name.as_bytes()].concat().into()
    }
}

/// A decoded auth entry of the stored state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortableAuth {
    /// The auth summary.
    Summary {
        /// Whether auth is enabled.
        enabled: bool,
        /// The auth revision.
        revision: AuthRevision,
    },
    /// A role.
    Role {
        /// The role name.
        name: String,
        /// The role's permissions.
        role: Role,
    },
    /// A user.
    User {
        /// The user name.
        name: String,
        /// The password hash; empty if no password is accepted.
        password: Bytes,
        /// Whether the user authenticates only by certificate.
        no_password: bool,
        /// The roles.
        roles: BTreeSet<String>,
    },
}

impl PortableAuth {
    pub(crate) fn decode(key: &[u8], value: &Bytes) -> Result<Self, Corrupt> {
        Ok(match key {
            [AUTH_PREFIX, SUMMARY_TAG] => {
                let Summary { enabled, revision, .. } = Summary::decode(value)?;
                Self::Summary { enabled, revision }
            }
            [AUTH_PREFIX, ROLE_TAG, name_bytes @ ..] => Self::Role { name: decode_name(name_bytes)?, role: Role::from_bytes(value)? },
            [AUTH_PREFIX, USER_TAG, name_bytes @ ..] => {
                let StoredUser { password, no_password, roles, .. } = StoredUser::from_bytes(value)?;
                Self::User { name: decode_name(name_bytes)?, password, no_password, roles }
            }
            _ => return Err(Corrupt::new("stored state: unknown key prefix")),
        })
    }

    /// The entry of a summary at which no earlier token is valid.
    pub(crate) fn raised_summary(enabled: bool, revision: AuthRevision) -> (Bytes, Bytes) {
        (EntryId::Summary.key(), Summary { format: FORMAT, enabled, revision, disabled_at: revision }.to_bytes())
    }

    /// Encodes the entry. Tokens from another cluster mean nothing here, so the revisions that invalidate old tokens are 0.
    pub(crate) fn to_entry(&self) -> (Bytes, Bytes) {
        match self.clone() {
            Self::Summary { enabled, revision } => {
                (EntryId::Summary.key(), Summary { format: FORMAT, enabled, revision, disabled_at: AuthRevision(0) }.to_bytes())
            }
            Self::Role { name, role } => (EntryId::Role(name).key(), role.to_bytes()),
            Self::User { name, password, no_password, roles } => {
                (EntryId::User(name).key(), StoredUser { password, no_password, roles, tokens_valid_from: AuthRevision(0) }.to_bytes())
            }
        }
    }
}

impl Summary {
    fn decode(value: &Bytes) -> Result<Self, Corrupt> {
        let summary = Self::from_bytes(value)?;
        if summary.revision.0 > COUNTER_MAX as u64 {
            return Err(Corrupt::new("stored state: the auth revision is out of range"));
        }
        if summary.format == FORMAT { Ok(summary) } else { Err(Corrupt::new("stored state: unsupported auth format")) }
    }
}

fn decode_name(bytes: &[u8]) -> Result<String, Corrupt> {
    String::from_utf8(bytes.to_vec()).map_err(|_| Corrupt::new("stored state: a user or role name is not UTF-8"))
}

impl Auth {
    /// Returns the changes since the last call.
    pub(crate) fn take_changes(&mut self) -> impl Iterator<Item = Change> {
        let dirty_entries = std::mem::take(&mut self.dirty_entries);
        dirty_entries.into_iter().map(|entry| Change { key: entry.key(), value: self.encode_entry(&entry) })
    }

    /// All auth entries of the stored state, in key order.
    pub fn state_entries(&self) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        let summary = (self.revision > AuthRevision::FIRST).then_some(EntryId::Summary);
        let roles = self.roles.keys().map(|name| EntryId::Role(name.clone()));
        let users = self.users.keys().map(|name| EntryId::User(name.clone()));
        summary.into_iter().chain(roles).chain(users).filter_map(|entry| Some((entry.key(), self.encode_entry(&entry)?)))
    }

    /// Loads one auth entry of the stored state.
    pub(crate) fn load_entry(&mut self, key: &Bytes, value: &Bytes) -> Result<(), Corrupt> {
        match &key[..] {
            [AUTH_PREFIX, SUMMARY_TAG] => {
                let summary = Summary::decode(value)?;
                (self.is_enabled, self.revision, self.disabled_at_revision) = (summary.enabled, summary.revision, summary.disabled_at);
            }
            [AUTH_PREFIX, ROLE_TAG, name_bytes @ ..] => {
                self.roles.insert(decode_name(name_bytes)?, IndexedRole::new(Role::from_bytes(value)?));
            }
            [AUTH_PREFIX, USER_TAG, name_bytes @ ..] => {
                let StoredUser { password, no_password, roles, tokens_valid_from } = StoredUser::from_bytes(value)?;
                let name = decode_name(name_bytes)?;
                self.users.insert(name, User { password, no_password, roles, tokens_valid_from });
            }
            _ => return Err(Corrupt::new("stored state: unknown key prefix")),
        }
        Ok(())
    }

    /// Adds or replaces an entry of another store.
    pub(crate) fn import_entry(&mut self, key: &[u8], value: &[u8]) -> Result<(), Corrupt> {
        // The copies keep the users from holding a whole batch in memory.
        let key = Bytes::copy_from_slice(key);
        let value = Bytes::copy_from_slice(value);
        let entry = match PortableAuth::decode(&key, &value)? {
            PortableAuth::Summary { .. } => EntryId::Summary,
            PortableAuth::Role { name, .. } => EntryId::Role(name),
            PortableAuth::User { name, .. } => EntryId::User(name),
        };

        self.load_entry(&key, &value)?;
        self.record_replacement([entry]);
        Ok(())
    }

    /// Removes the users and roles that a closed child has imported.
    pub(crate) fn clear(&mut self) {
        let roles = std::mem::take(&mut self.roles).into_keys().map(EntryId::Role);
        let users = std::mem::take(&mut self.users).into_keys().map(EntryId::User);
        self.record_replacement(roles.chain(users));
    }

    fn record_replacement(&mut self, entries: impl IntoIterator<Item = EntryId>) {
        self.dirty_entries.extend(entries);
        self.size_bytes.take();
        self.changes += 1;
        self.revocations += 1;
    }

    fn encode_entry(&self, entry: &EntryId) -> Option<Bytes> {
        match entry {
            EntryId::Summary => {
                let (enabled, revision, disabled_at) = (self.is_enabled, self.revision, self.disabled_at_revision);
                Some(Summary { format: FORMAT, enabled, revision, disabled_at }.to_bytes())
            }
            EntryId::Role(name) => self.roles.get(name).map(|role| role.role().to_bytes()),
            EntryId::User(name) => self.users.get(name).map(|user| {
                let User { password, no_password, roles, tokens_valid_from } = user.clone();
                StoredUser { password, no_password, roles, tokens_valid_from }.to_bytes()
            }),
        }
    }
}
