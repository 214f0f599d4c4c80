//! Closes a node while its cluster is protected, by keeping its [`AccessRules`] current.
//!
//! Any sign of protection closes the node: its replica of the primary namespace, its copy of the directory, or a member's word. A replica
//! that lags or starts empty has auth off too, so only a later version of the users, or a quorum, opens the node again.

use crate::action::QuorumCheck;
use crate::namespaces::Namespaces;
use crate::protection::Protection;
use crate::store_auth::{applied_version, is_auth_enabled};
use concur_directory::{AccessExemptions, AuthVersion, STORE_KIND};
use concur_kv_service::StoreHandle;
use concur_node::AccessRules;
use futures_util::future::OptionFuture;
use std::sync::PoisonError;
use std::time::Duration;
use tokio::time::sleep;

/// How often a node asks the primary namespace's members if it has no sign of its own, and tries again to store its rules.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// A node of an earlier release must learn that its cluster is open before anybody protects it, or it would grant exemptions.
const FIRST_QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// What a node knows of the cluster's protection.
#[derive(Debug, Clone, Copy, Default)]
struct ProtectionSigns<'a> {
    /// The version of the users in its replica of the primary namespace.
    applied: AuthVersion,
    /// The version in its copy of the directory, and that copy's exemptions.
    mirrored: AuthVersion,
    listed_exemptions: Option<&'a AccessExemptions>,
    /// The latest version at which this process has seen auth enabled.
    last_protected: Option<AuthVersion>,
    /// Whether a member says that the cluster is protected, or a quorum that it is not.
    reported: Option<bool>,
}

impl Namespaces {
    /// Keeps the node's rules current, and stores them. It never returns while the node runs.
    pub async fn maintain_access_rules(&self, mut stored_rules: AccessRules) {
        let mut copies = self.directory.subscribe();
        let mut group_changes = self.groups.subscribe();
        let mut reported = None;
        let mut has_asked = false;
        loop {
            let mut user_changes = self.primary_store().map(|store| store.serving_state().auth().subscribe_to_administrators());
            let rules = self.update_access_rules(reported.take());
            if rules != stored_rules && self.directory.store_access_rules(rules.clone()).await.is_ok() {
                stored_rules = rules.clone();
            }

            let ask_members = async {
                if std::mem::replace(&mut has_asked, true) {
                    sleep(if rules == AccessRules::EarlierRelease { FIRST_QUERY_INTERVAL } else { QUERY_INTERVAL }).await;
                }
                self.ask_for_protection(&rules).await
            };
            tokio::select! {
                Ok(()) = copies.changed() => {}
                Ok(()) = group_changes.changed() => {}
                Some(Ok(())) = OptionFuture::from(user_changes.as_mut().map(|changes| changes.changed())) => {}
                answer = ask_members, if self.needs_report(&rules) => reported = answer,
                () = sleep(QUERY_INTERVAL), if rules != stored_rules => {}
                else => return,
            }
        }
    }

    /// Derives the node's rules from what it knows now, applies them, and returns them.
    pub(crate) fn update_access_rules(&self, reported: Option<bool>) -> AccessRules {
        // The lock keeps an older derivation from replacing a newer one.
        let mut last_protected = self.last_protected.lock().unwrap_or_else(PoisonError::into_inner);
        let copy = self.directory.local_copy();
        let signs = ProtectionSigns {
            applied: self.applied_primary_version(),
            mirrored: copy.as_ref().map(|copy| copy.operators.primary).unwrap_or_default(),
            listed_exemptions: copy.as_ref().and_then(|copy| copy.access_exemptions.as_ref()),
            last_protected: *last_protected,
            reported,
        };
        if signs.newest().is_enabled {
            *last_protected = Some(signs.newest());
        }

        let mut rules = signs.next_rules(self.directory.access_rules(), || self.inherited_exemptions());
        if let AccessRules::Closed(exemptions) = &mut rules
            && signs.listed_exemptions.is_none()
        {
            for group in self.groups.all() {
                exemptions.prune(&group.name, group.settings().open, is_auth_enabled(&group));
            }
        }
        self.directory.set_access_rules(rules.clone());
        rules
    }

    /// This node's replica of the primary store, if it is a listed holder.
    pub(crate) fn primary_store(&self) -> Option<StoreHandle> {
        self.listed_primary()?.service().cloned()
    }

    /// Whether auth is enabled in the newest state of the primary namespace that this node knows.
    pub(crate) fn is_protected_here(&self) -> bool {
        self.applied_primary_version().max(self.mirrored_version()).is_enabled
    }

    fn applied_primary_version(&self) -> AuthVersion {
        self.primary_store().map(|store| applied_version(&store)).unwrap_or_default()
    }

    /// Whether the node's own signs neither confirm its rules, nor would tell it of a change.
    fn needs_report(&self, rules: &AccessRules) -> bool {
        if self.is_protected_here() {
            return false;
        }
        let follows_primary = match self.primary() {
            Some(primary) => primary.service::<StoreHandle>().is_none_or(|store| store.serving_state().is_member()),
            None => self.directory.default_kind() != STORE_KIND,
        };
        *rules != AccessRules::Open || !(follows_primary || self.directory.local_copy().is_some())
    }

    async fn ask_for_protection(&self, rules: &AccessRules) -> Option<bool> {
        let check = if *rules == AccessRules::Open { QuorumCheck::Skip } else { QuorumCheck::Always };
        match self.protection(check).await {
            Protection::Local(_) | Protection::Remote => Some(true),
            Protection::Open => Some(false),
            Protection::Unconfirmed | Protection::Unknown => None,
        }
    }

    /// The exemptions for the namespaces that this node knows, if an earlier release has protected its cluster.
    fn inherited_exemptions(&self) -> AccessExemptions {
        if self.directory.strict_access_grace_s() > 0 {
            return AccessExemptions::default();
        }
        let copy = self.directory.local_copy();
        let listed = copy.iter().flat_map(|copy| copy.live_namespaces()).map(|(_, namespace)| namespace.name.clone());
        let hosted = self.groups.all().into_iter().map(|group| group.name.clone());
        AccessExemptions::for_namespaces(listed.chain(hosted).chain(self.configured_names()))
    }
}

impl ProtectionSigns<'_> {
    fn newest(&self) -> AuthVersion {
        self.applied.max(self.mirrored)
    }

    fn next_rules(&self, present: AccessRules, inherited_exemptions: impl FnOnce() -> AccessExemptions) -> AccessRules {
        if self.newest().is_enabled && self.mirrored.is_enabled {
            return self.listed_exemptions.cloned().map_or(AccessRules::EarlierRelease, AccessRules::Closed);
        }
        if self.newest().is_enabled || self.reported == Some(true) {
            return match present {
                AccessRules::EarlierRelease => AccessRules::Closed(inherited_exemptions()),
                AccessRules::Open => AccessRules::Closed(AccessExemptions::default()),
                AccessRules::Closed(_) => present,
            };
        }

        let was_disabled_since = self.last_protected.is_some_and(|protected| self.newest() > protected);
        if was_disabled_since || self.reported == Some(false) { AccessRules::Open } else { present }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use AccessRules::{Closed, EarlierRelease, Open};

    const ENABLED: AuthVersion = AuthVersion { revision: 3, is_enabled: true };
    const DISABLED_LATER: AuthVersion = AuthVersion { revision: 4, is_enabled: false };

    fn inherited() -> AccessExemptions {
        AccessExemptions::for_namespaces(["orders".into()])
    }

    fn closed() -> AccessRules {
        Closed(AccessExemptions::default())
    }

    #[test]
    fn only_a_node_of_an_earlier_release_gets_exemptions() {
        let applied = ProtectionSigns { applied: ENABLED, ..Default::default() };
        let reported = ProtectionSigns { reported: Some(true), ..Default::default() };
        for signs in [applied, reported] {
            assert_eq!(signs.next_rules(Open, inherited), closed());
            assert_eq!(signs.next_rules(closed(), inherited), closed());
            assert_eq!(signs.next_rules(EarlierRelease, inherited), Closed(inherited()));
        }
    }

    #[test]
    fn directory_that_lists_the_protection_decides() {
        let before_upgrade = ProtectionSigns { mirrored: ENABLED, ..Default::default() };
        let exemptions = inherited();
        let after_upgrade = ProtectionSigns { listed_exemptions: Some(&exemptions), ..before_upgrade };
        for present in [Open, closed(), EarlierRelease] {
            assert_eq!(before_upgrade.next_rules(present.clone(), inherited), EarlierRelease);
            assert_eq!(after_upgrade.next_rules(present, inherited), Closed(inherited()));
        }
    }

    #[test]
    fn replica_that_lags_or_is_empty_does_not_open_the_node() {
        let empty = ProtectionSigns { last_protected: Some(ENABLED), ..Default::default() };
        let restarted = ProtectionSigns { applied: DISABLED_LATER, ..Default::default() };
        for signs in [empty, restarted] {
            assert_eq!(signs.next_rules(closed(), inherited), closed());
            assert_eq!(signs.next_rules(EarlierRelease, inherited), EarlierRelease);
        }
    }

    #[test]
    fn later_version_or_a_quorum_opens_the_node() {
        let disabled = ProtectionSigns { applied: DISABLED_LATER, mirrored: ENABLED, last_protected: Some(ENABLED), ..Default::default() };
        assert_eq!(disabled.next_rules(closed(), inherited), Open);

        let confirmed = ProtectionSigns { reported: Some(false), ..Default::default() };
        assert_eq!(confirmed.next_rules(closed(), inherited), Open);
        assert_eq!(ProtectionSigns { applied: ENABLED, ..confirmed }.next_rules(closed(), inherited), closed(), "the report is outdated");
    }
}
