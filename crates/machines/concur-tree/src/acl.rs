//! Access control lists, and the identities that they name.

use crate::TreeError;
use base64::Engine;
use sha1::{Digest, Sha1};
use std::collections::BTreeSet;
use std::net::Ipv6Addr;

/// The maximum size of an ACL after its `auth` entries are expanded.
const ACL_BYTES_MAX: usize = 1 << 20;

/// The scheme of a further spelling of a client's `x509` identity. It matches `x509` entries, but an `auth` entry does not stand for it.
pub const X509_ALIAS_SCHEME: &str = "x509-alias";

/// An authenticated identity, or in an ACL a pattern of identities.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// `world`, `auth`, `digest`, `ip`, `x509`, `sasl` or `super`.
    pub scheme: String,
    /// The identity within the scheme.
    pub id: String,
}

/// A set of permissions, in ZooKeeper's bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permissions(pub u32);

impl Permissions {
    /// Read a node's data and list its children.
    pub const READ: Self = Self(1);
    /// Set a node's data.
    pub const WRITE: Self = Self(2);
    /// Create children.
    pub const CREATE: Self = Self(4);
    /// Delete children.
    pub const DELETE: Self = Self(8);
    /// Set the ACL.
    pub const ADMIN: Self = Self(16);
    /// All five permissions.
    pub const ALL: Self = Self(31);
}

/// One entry of an access control list.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// The granted permissions.
    pub permissions: Permissions,
    /// The identities that have them.
    pub identity: Identity,
}

impl Identity {
    /// Creates an identity.
    pub fn new(scheme: impl Into<String>, id: impl Into<String>) -> Self {
        Self { scheme: scheme.into(), id: id.into() }
    }

    /// The `digest` identity of `user:password`: the user, a colon, and the base64 SHA-1 hash of both.
    pub fn digest(credentials: &str) -> Self {
        let user = credentials.split_once(':').map_or(credentials, |(user, _)| user);
        let hash = base64::engine::general_purpose::STANDARD.encode(Sha1::digest(credentials));
        Self::new("digest", format!("{user}:{hash}"))
    }

    /// The identity that passes every ACL.
    pub fn superuser() -> Self {
        Self::new("super", "")
    }

    /// `world:anyone`, the pattern that matches every client.
    pub fn anyone() -> Self {
        Self::new("world", "anyone")
    }

    /// The approximate size of an entry that names it.
    fn entry_bytes(&self) -> usize {
        8 + self.scheme.len() + self.id.len()
    }

    fn is_anyone(&self) -> bool {
        self.scheme == "world" && self.id == "anyone"
    }

    /// Whether it proves who the client is, so that an `auth` entry stands for it. An address does not.
    fn is_authenticated(&self) -> bool {
        matches!(self.scheme.as_str(), "digest" | "sasl" | "x509")
    }

    fn is_valid_pattern(&self) -> bool {
        match self.scheme.as_str() {
            "world" => self.is_anyone(),
            "digest" => self.id.trim_end_matches(':').split(':').count() == 2,
            "ip" => Network::parse(&self.id).is_some(),
            "sasl" => self.id.split_once('@').is_none_or(|(name, realm)| name.matches('/').count() <= 1 && !realm.contains(['/', '@'])),
            "x509" => self.id.is_empty() || self.id.find('=').is_some_and(|position| position > 0),
            _ => false,
        }
    }

    fn matches(&self, pattern: &Self) -> bool {
        let scheme = if self.scheme == X509_ALIAS_SCHEME { "x509" } else { &self.scheme };
        scheme == pattern.scheme
            && match scheme {
                "digest" | "x509" => self.id == pattern.id,
                "sasl" => self.id == pattern.id || self.id == "super",
                "ip" => Network::parse(&pattern.id).is_some_and(|network| network.contains(&self.id)),
                _ => false,
            }
    }
}

impl Acl {
    /// The ACL that permits everything to everybody.
    pub fn open() -> Vec<Acl> {
        vec![Acl { permissions: Permissions::ALL, identity: Identity::anyone() }]
    }

    fn is_auth(&self) -> bool {
        self.identity.scheme == "auth"
    }

    fn applies_to(&self, identities: &[Identity]) -> bool {
        self.identity.is_anyone() || identities.iter().any(|identity| identity.matches(&self.identity))
    }
}

pub(crate) fn is_open(acl: &[Acl]) -> bool {
    matches!(acl, [entry] if entry.permissions == Permissions::ALL && entry.identity.is_anyone())
}

/// The size of an ACL, as limits count it. The open ACL is not stored, so it is free.
pub(crate) fn acl_bytes(acl: &[Acl]) -> usize {
    if is_open(acl) { 0 } else { acl.iter().map(|entry| entry.identity.entry_bytes()).sum() }
}

/// Whether the ACL grants one of the `needed` permissions to one of the identities.
pub(crate) fn grants(acl: &[Acl], needed: Permissions, identities: &[Identity]) -> bool {
    acl.is_empty()
        || acl.iter().any(|entry| entry.permissions.0 & needed.0 != 0 && entry.applies_to(identities))
        || identities.iter().any(|identity| identity.scheme == "super")
}

/// All permissions that the ACL grants to the identities. It may be a [validated](validate) ACL whose `auth` entries are not expanded yet.
pub(crate) fn granted_permissions(acl: &[Acl], identities: &[Identity], is_expanded: bool) -> Permissions {
    if acl.is_empty() || identities.iter().any(|identity| identity.scheme == "super") {
        return Permissions::ALL;
    }
    let applies = |entry: &&Acl| (!is_expanded && entry.is_auth()) || entry.applies_to(identities);
    Permissions(acl.iter().filter(applies).fold(0, |granted, entry| granted | entry.permissions.0))
}

/// The estimated time of checking an ACL against the identities, in nanoseconds.
pub(crate) fn check_cost_ns(acl: &[Acl], identities: &[Identity]) -> usize {
    acl.len() * (64 + 4 * identities.len()) + acl_bytes(acl)
}

/// The number of entries and the [size](acl_bytes) of a requested ACL after its expansion.
pub(crate) fn expanded_size(requested: &[Acl], identities: &[Identity]) -> (usize, usize) {
    if is_open(requested) {
        return (1, 0);
    }
    expanded_entries(requested, identities).fold((0, 0), |(count, bytes), (_, identity)| (count + 1, bytes + identity.entry_bytes()))
}

/// Validates a requested ACL and removes repeated entries, without expanding it. Returns its size after the expansion.
pub(crate) fn validate(requested: &mut Vec<Acl>, identities: &[Identity]) -> Result<usize, TreeError> {
    if requested.len() > 1 {
        let mut seen = BTreeSet::new();
        requested.retain(|entry| seen.insert(entry.clone()));
    }
    let is_valid =
        |entry: &Acl| if entry.is_auth() { identities.iter().any(Identity::is_authenticated) } else { entry.identity.is_valid_pattern() };
    let (count, bytes) = expanded_size(requested, identities);
    if count > 0 && bytes <= ACL_BYTES_MAX && requested.iter().all(is_valid) { Ok(bytes) } else { Err(TreeError::InvalidAcl) }
}

/// Replaces each `auth` entry with the client's authenticated identities. As in ZooKeeper, duplicates that this creates remain.
pub(crate) fn expand(validated: Vec<Acl>, identities: &[Identity]) -> Vec<Acl> {
    if !validated.iter().any(Acl::is_auth) {
        return validated;
    }
    expanded_entries(&validated, identities).map(|(permissions, identity)| Acl { permissions, identity: identity.clone() }).collect()
}

fn expanded_entries<'a>(requested: &'a [Acl], identities: &'a [Identity]) -> impl Iterator<Item = (Permissions, &'a Identity)> {
    requested.iter().flat_map(move |entry| {
        let candidates = if entry.is_auth() { identities } else { std::slice::from_ref(&entry.identity) };
        candidates.iter().filter(|identity| !entry.is_auth() || identity.is_authenticated()).map(|identity| (entry.permissions, identity))
    })
}

/// The ACL without password hashes, for clients that lack ADMIN.
pub(crate) fn mask_digests(acl: &[Acl]) -> Vec<Acl> {
    let mask = |entry: &Acl| match entry.identity.id.split_once(':') {
        Some((user, _)) if entry.identity.scheme == "digest" => Acl { identity: Identity::new("digest", format!("{user}:x")), ..*entry },
        _ => entry.clone(),
    };
    acl.iter().map(mask).collect()
}

/// Whether [`mask_digests`] has removed a hash from the ACL.
pub(crate) fn has_masked_digest(acl: &[Acl]) -> bool {
    acl.iter().any(|entry| entry.identity.scheme == "digest" && entry.identity.id.ends_with(":x"))
}

/// An IP address with a prefix length.
struct Network {
    address: u128,
    address_bits: u32,
    prefix_bits: u32,
}

impl Network {
    fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = text.split_once('/').map_or((text, None), |(address, prefix)| (address, Some(prefix)));
        let (address, address_bits) = parse_address(address)?;
        let prefix_bits = prefix.map_or(Some(address_bits), |prefix| prefix.parse().ok())?;
        (prefix_bits <= address_bits).then_some(Self { address, address_bits, prefix_bits })
    }

    fn contains(&self, address: &str) -> bool {
        parse_address(address).is_some_and(|(address, bits)| {
            bits == self.address_bits && (address ^ self.address).checked_shr(bits - self.prefix_bits).unwrap_or(0) == 0
        })
    }
}

/// An address and its width in bits. Like ZooKeeper, it accepts leading zeros in IPv4, and no dotted part in IPv6.
fn parse_address(text: &str) -> Option<(u128, u32)> {
    if text.contains(':') {
        return text.parse::<Ipv6Addr>().ok().filter(|_| !text.contains('.')).map(|address| (address.to_bits(), 128));
    }
    if text.split('.').count() != 4 {
        return None;
    }
    text.split('.').try_fold(0, |address, part| Some(address << 8 | u128::from(part.parse::<u8>().ok()?))).map(|address| (address, 32))
}
