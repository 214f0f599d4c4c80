//! `Residency` keeps a restricted group's *payloads*, the messages that may contain keys or values, inside its allowed regions.
//!
//! The configuration lists the region that an operator gave for each member. That may be wrong, so two checks use the region in a node's own
//! identity instead. Either is enough to keep the data off a disk outside the rule:
//!
//! - The sender withholds payloads from a node that has declared another region in its handshake.
//! - The receiver takes no first state, as a founder or from a snapshot, if its own region is not allowed. Without a state it ignores all
//!   other payloads.
//!
//! A member outside the rule that already has the data is a *violator*. It votes and receives as before until it is replaced. The exemption
//! belongs to its disk: it survives a restart or a demotion, and an empty disk is not filled again.

use crate::api::{PeerIdentity, RegionFault, Settings};
use crate::context::Context;
use concur_base::{ReplicaId, ReplicaSet};
use concur_peers::{Configuration, Member, is_region_allowed};
use std::collections::BTreeMap;

/// What a replica knows of its peers' regions and disks.
#[derive(Debug, Default)]
pub(crate) struct Residency {
    /// Each node's last handshake, by name. A node may connect before it is a member.
    identities: BTreeMap<String, PeerIdentity>,
    disks: BTreeMap<ReplicaId, ReportedDisk>,
}

/// A member's latest disk, as its replica reports it.
#[derive(Debug, Default)]
struct ReportedDisk {
    incarnation: u64,
    has_data: bool,
}

impl Residency {
    pub(crate) fn record_identity(&mut self, name: String, identity: PeerIdentity) {
        self.identities.insert(name, identity);
    }

    /// Forgets the disks of former members, whose ids are reused.
    pub(crate) fn retain_members(&mut self, members: ReplicaSet) {
        self.disks.retain(|id, _| members.contains(*id));
    }
}

impl Settings {
    /// The regions in which the group's data may be; `None` allows any.
    pub fn allowed_regions(&self) -> Option<&[String]> {
        self.configuration.effective_regions(self.configured_regions.as_deref())
    }

    /// The receiver's check: whether this node may begin to store the group, by the rule of `configuration` or of its own, if that is later.
    pub(crate) fn may_store(&self, configuration: &Configuration) -> bool {
        let latest = if configuration.epoch >= self.configuration.epoch { configuration } else { &self.configuration };
        is_region_allowed(latest.effective_regions(self.configured_regions.as_deref()), &self.region)
    }
}

impl Context {
    /// Records a member's report of whether its disk has any of the group's data.
    pub(crate) fn record_disk(&mut self, id: ReplicaId, incarnation: u64, has_data: bool) {
        if self.settings.configuration.member(id).is_none() {
            return;
        }
        let disk = self.residency.disks.entry(id).or_default();
        if incarnation >= disk.incarnation {
            // Reports may be reordered, and a disk that verifies its state reports none.
            *disk = ReportedDisk { incarnation, has_data: has_data || (incarnation == disk.incarnation && disk.has_data) };
        }
    }

    /// Those of `peers` that may be sent a payload now. A node that is disconnected may return with another disk or region.
    pub(crate) fn payload_recipients(&self, peers: ReplicaSet) -> ReplicaSet {
        if self.settings.allowed_regions().is_none() { peers } else { self.admitted_members(peers.minus(self.disconnected_members)) }
    }

    /// Those of `peers` that the rule does not exclude.
    pub(crate) fn admitted_members(&self, peers: ReplicaSet) -> ReplicaSet {
        let Some(allowed_regions) = self.settings.allowed_regions() else { return peers };
        let members = self.settings.configuration.members.iter().filter(|member| peers.contains(member.id));
        members.filter(|member| self.is_admitted(member, allowed_regions)).map(|member| member.id).collect()
    }

    /// The sender's check.
    fn is_admitted(&self, member: &Member, allowed_regions: &[String]) -> bool {
        let Some(identity) = self.residency.identities.get(&member.name) else { return false };
        let is_inside = is_region_allowed(Some(allowed_regions), identity.region.as_ref().unwrap_or(&member.region));
        is_inside || self.is_violator(member, identity, allowed_regions)
    }

    /// Whether a member outside the rule had the data before the rule excluded it. No change adds a member that is listed outside, and a
    /// member that gets no payloads cannot catch up and become a voter.
    fn is_violator(&self, member: &Member, identity: &PeerIdentity, allowed_regions: &[String]) -> bool {
        let is_listed_outside = !is_region_allowed(Some(allowed_regions), &member.region);
        let has_data = self.reported_disk(member.id, identity).is_some_and(|disk| disk.has_data);
        match member.role.votes() {
            true => has_data || (is_listed_outside && self.settings.configuration.may_vote(member.id, identity.incarnation)),
            false => has_data && is_listed_outside,
        }
    }

    fn reported_disk(&self, id: ReplicaId, identity: &PeerIdentity) -> Option<&ReportedDisk> {
        self.residency.disks.get(&id).filter(|disk| disk.incarnation == identity.incarnation)
    }

    /// Whether this replica has no state, and may take none.
    pub(crate) fn refuses_data(&self) -> bool {
        self.lifecycle.is_empty() && !self.settings.may_store(&self.settings.configuration)
    }

    /// The members outside the allowed regions, possibly including this one.
    pub(crate) fn region_faults(&self) -> Vec<RegionFault> {
        let Some(allowed_regions) = self.settings.allowed_regions() else { return Vec::new() };
        let fault = |member: &Member| {
            let (region, is_refused) = match self.residency.identities.get(&member.name) {
                _ if member.id == self.me() => (&self.settings.region, self.refuses_data()),
                Some(identity) => {
                    // A violator may not have reported its disk yet.
                    let is_mislabelled = !member.role.votes() && is_region_allowed(Some(allowed_regions), &member.region);
                    let is_certain = is_mislabelled || self.reported_disk(member.id, identity).is_some();
                    (identity.region.as_ref().unwrap_or(&member.region), is_certain && !self.is_admitted(member, allowed_regions))
                }
                None => (&member.region, false),
            };
            let is_outside = !is_region_allowed(Some(allowed_regions), region);
            is_outside.then(|| RegionFault { member: member.id, region: region.clone(), is_refused })
        };
        self.settings.configuration.members.iter().filter_map(fault).collect()
    }
}
