//! Gives a `root` that refers to the operator's password a password of its own, for a cluster that lacks that operator.
//! A restored cluster without a snapshot of its primary namespace gets a new operator with that password.

use super::OfflineError;
use bytes::Bytes;
use concur_core::Ordering;
use concur_kv::{AuthRevision, Kv, PortableAuth, PortableEntry};
use concur_kv_service::auth::reproducible_hash;
use concur_kv_service::{ROOT, ROOT_REFERENCE};
use concur_node::GroupOptions;
use concur_replica::{machine_key, stored_key};
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead};

/// How much of a password's line is read. A longer line is too long in any case.
const LINE_BYTES_MAX: u64 = 1024;

/// The new password of every `root` that has the operator's password by reference.
#[derive(Clone, PartialEq, Eq)]
pub struct RootPassword(String);

impl RootPassword {
    /// Wraps a password of 1 to 72 bytes, so that debug output omits it.
    pub fn new(password: impl Into<String>) -> Self {
        Self(password.into())
    }

    /// Members that are restored separately need the same hash, so its salt comes from `seed`.
    pub(crate) fn hash(&self, seed: u64) -> Result<Bytes, OfflineError> {
        let hash = reproducible_hash(&self.0, seed).filter(|_| !self.0.is_empty());
        hash.ok_or_else(|| refusal("the password of `root` must have 1 to 72 bytes".into()))
    }
}

impl fmt::Debug for RootPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RootPassword(..)")
    }
}

/// Reads a password: the first line, without its byte-order mark. CR and LF both end it, and spaces belong to it.
#[doc(hidden)]
pub fn read_password_line(input: impl BufRead) -> io::Result<String> {
    let mut text = String::new();
    input.take(LINE_BYTES_MAX).read_line(&mut text)?;
    if text.contains('\0') {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it contains a NUL byte; pass it as UTF-8"));
    }
    Ok(text.trim_start_matches('\u{feff}').split(['\r', '\n']).next().unwrap_or_default().to_owned())
}

/// What a store's entries say about its `root`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RootState {
    pub(super) is_auth_enabled: bool,
    is_reference: bool,
}

impl RootState {
    pub(crate) fn observe(&mut self, key: &Bytes, value: &Bytes) {
        match auth_entry(key, value) {
            Some(PortableAuth::Summary { enabled, .. }) => self.is_auth_enabled = enabled,
            Some(PortableAuth::User { name, password, .. }) if name == ROOT => self.is_reference = password == ROOT_REFERENCE,
            _ => {}
        }
    }

    /// Whether its `root` can log in only if the cluster has an operator.
    pub(crate) fn needs_operator(self) -> bool {
        self.is_auth_enabled && self.is_reference
    }

    /// Whether its `root` is an operator if it is the primary namespace.
    pub(crate) fn provides_operator(self) -> bool {
        self.is_auth_enabled && !self.is_reference
    }

    /// A warning if a [`RootPassword`] does not become the password that protects this store.
    pub(crate) fn unused_password_warning(self, name: &str) -> Option<String> {
        if !self.is_auth_enabled {
            return Some(format!("{name} has authentication off, so the new password of `root` does not protect it"));
        }
        let remedy = format!("run `concur user passwd root -n {name}`");
        (!self.is_reference).then(|| format!("`root` of {name} keeps its saved password, which may be the old operator's: {remedy}"))
    }
}

/// The value of a stored entry, with `hash` in place of a reference.
pub(crate) fn replace_reference(key: &Bytes, value: Bytes, hash: Option<&Bytes>) -> Bytes {
    match hash.and_then(|hash| Some((hash, auth_entry(key, &value)?))) {
        Some((hash, PortableAuth::User { name, password, no_password, roles })) if name == ROOT && password == ROOT_REFERENCE => {
            let user = PortableAuth::User { name, password: hash.clone(), no_password, roles };
            PortableEntry::Auth(user).to_entry().map_or(value, |(_, value)| value)
        }
        _ => value,
    }
}

/// Fails unless no namespace needs a new password.
pub(crate) fn check_no_references(namespaces: &[String], remedy: &str) -> Result<(), OfflineError> {
    if namespaces.is_empty() {
        return Ok(());
    }
    Err(refusal(format!(
        "`root` of {} has the operator's password by reference, but the new cluster would have no protected primary namespace with that \
         password. {remedy}",
        namespaces.join(", ")
    )))
}

pub(super) fn open_cluster_error() -> OfflineError {
    let reason = "the cluster was protected, but its primary namespace has no snapshot, so anybody could administer the new one. Restore \
                  every member with the same new password for the operator `root`, in --root-password or --root-password-stdin";
    refusal(reason.into())
}

/// The entries of an empty store with auth enabled, whose only user is `root`.
pub(super) fn protected_store(group: &GroupOptions, hash: &Bytes) -> impl Iterator<Item = (Bytes, Bytes)> {
    let ordering = if group.order == Ordering::Total { concur_kv::Ordering::Total } else { concur_kv::Ordering::PerKey };
    let mut state: BTreeMap<Bytes, Bytes> = Kv::new(concur_kv::Config { ordering, ..Default::default() }).image().collect();
    let auth = [
        PortableAuth::Summary { enabled: true, revision: AuthRevision(2) },
        PortableAuth::Role { name: ROOT.into(), role: Default::default() },
        PortableAuth::User { name: ROOT.into(), password: hash.clone(), no_password: false, roles: [ROOT.into()].into() },
    ];
    state.extend(auth.into_iter().flat_map(|entry| PortableEntry::Auth(entry).to_entry()));
    state.into_iter().map(|(key, value)| (stored_key(&key), value))
}

fn auth_entry(key: &Bytes, value: &Bytes) -> Option<PortableAuth> {
    // Only these keys hold users, and decoding the others would take long.
    match PortableEntry::read(&machine_key(key).filter(|key| key.starts_with(b"a"))?, value) {
        Ok(PortableEntry::Auth(entry)) => Some(entry),
        _ => None,
    }
}

pub(super) fn refusal(reason: String) -> OfflineError {
    concur_node::io("nothing was changed")(std::io::Error::new(std::io::ErrorKind::InvalidInput, reason)).into()
}
