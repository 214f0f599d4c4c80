//! `Versions` is the replicated record of the versions that a group's members run.
//!
//! Each member logs an [`Announcement`]. The *active* version is the highest that all members have supported at once, and never decreases.
//! It changes at one position of the log, so all members reject the same commands.

use crate::encoding::{Encoded, Rejection, encode_versioned, split_version};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The version field of an encoded announcement. No command has it.
pub(crate) const ANNOUNCEMENT_MARKER: u32 = 0;
/// No MessagePack value starts with this byte, so it distinguishes Concur's own requests and keys from announcements and the application's.
pub(crate) const INTERNAL_MARKER: u8 = 0xc1;

/// A member's statement of its version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The member's name.
    pub member: String,
    /// Its machine's version.
    pub version: u32,
    /// The names of all members.
    pub members: Vec<String>,
    /// The sample keys of each map, by its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_order: Option<Encoded>,
}

impl Announcement {
    /// Encodes the announcement as a command.
    pub fn to_command(&self) -> Bytes {
        encode_versioned(ANNOUNCEMENT_MARKER, self)
    }

    /// Whether a command is an announcement, which only members may send.
    pub fn matches(command: &[u8]) -> bool {
        matches!(split_version(command), Ok((ANNOUNCEMENT_MARKER, payload)) if payload.first() != Some(&INTERNAL_MARKER))
    }
}

/// The active version, and each member's announced version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    pub(crate) active: u32,
    pub(crate) announced: BTreeMap<String, u32>,
    /// The last active version that has announced its key order, and that order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_order: Option<(u32, Encoded)>,
}

impl Versions {
    /// The versions after an announcement.
    #[must_use]
    pub fn after(&self, Announcement { member, version, members, key_order }: &Announcement) -> Self {
        let mut announced = self.announced.clone();
        announced.insert(member.clone(), *version);
        announced.retain(|name, _| members.contains(name));
        let common_version = members.iter().map(|name| announced.get(name).copied().unwrap_or(0)).min();

        let mut next = Self { active: self.active.max(common_version.unwrap_or(0)), announced, key_order: self.key_order.clone() };
        if let Some(key_order) = key_order.as_ref().filter(|_| next.lacks_key_order(*version)) {
            next.key_order = Some((*version, key_order.clone()));
        }
        next
    }

    pub(crate) fn lacks_key_order(&self, version: u32) -> bool {
        version == self.active && self.key_order.as_ref().is_none_or(|(recorded_version, _)| *recorded_version < version)
    }

    /// The version that a member has announced.
    pub fn announced_by(&self, member: &str) -> Option<u32> {
        self.announced.get(member).copied()
    }

    /// Checks that a version is active.
    pub(crate) fn require(&self, required: u32) -> Result<(), Rejection> {
        if required <= self.active {
            return Ok(());
        }
        let outdated_members = self.announced.iter().filter(|(_, version)| **version < required).map(|(name, _)| name.clone()).collect();
        Err(Rejection::InactiveVersion { required, active: self.active, outdated_members })
    }
}
