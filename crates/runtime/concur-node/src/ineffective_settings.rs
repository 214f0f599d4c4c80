//! An *ineffective setting* is a security setting that does not protect the node as it suggests, such as a CA on a plaintext address.
//!
//! A node refuses such a setting unless its last start had it too. So a mistake fails at once, but an upgrade or a plain restart never
//! stops a node that has served. That node reports an error in its status instead.
//!
//! Whether a password for `root` has an effect depends on the cluster, so it is checked once the node has loaded its state.

use crate::config::IneffectiveSetting;
use crate::directory::DirectoryHandle;
use crate::error::NodeError;
use crate::handle::{GroupStatus, MemberState};
use crate::records::files::SECURITY_SETTINGS;
#[cfg(feature = "serve")]
use concur_directory::finding::{Cause, Finding};
use concur_peers::SAFE_DEFAULTS_LEVEL;
use concur_store::dir::DataDir;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

const ROOT_PASSWORD_ID: &str = "root password";
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl IneffectiveSetting {
    /// Checks that the node in `data_dir` may start with this setting.
    ///
    /// # Errors
    ///
    /// Fails if the node has no data, or if its last start lacked the setting.
    pub fn refuse_if_new(&self, data_dir: &Path) -> Result<(), NodeError> {
        if self.is_new(data_dir) { Err(self.refusal()) } else { Ok(()) }
    }

    /// A password for `root` in an open cluster.
    pub(crate) fn root_password() -> Self {
        Self {
            id: ROOT_PASSWORD_ID.into(),
            message: "the cluster is open to all clients, because --root-password-file takes effect only at a bootstrap".into(),
            advice: "start without that flag, or first add the user root with the role root, and run `concur auth enable`".into(),
        }
    }

    pub(crate) fn refusal(&self) -> NodeError {
        NodeError::IneffectiveSetting { why: format!("{}; {}", self.message, self.advice) }
    }

    fn is_new(&self, data_dir: &Path) -> bool {
        ids_of_last_start(data_dir).is_some_and(|ids| !ids.contains(&self.id))
    }
}

/// Records the settings of this start for the next one.
///
/// # Errors
///
/// Fails if the node has been given a password for `root` since its last start, and its cluster is open.
pub(crate) async fn record_start(handle: DirectoryHandle) -> Result<(), NodeError> {
    let config = &handle.0.node.config;
    let mut ids = BTreeSet::from_iter(config.ineffective_settings.iter().map(|setting| setting.id.clone()));

    if let Some(listing) = config.listing.as_ref().filter(|listing| listing.has_root_password) {
        // An empty node has founded its cluster with the password, or has asked a member before it joined.
        let password = IneffectiveSetting::root_password();
        if !listing.was_empty && password.is_new(&config.data_dir) && !is_protected(&handle).await {
            return Err(password.refusal());
        }
        // It is recorded even in a protected cluster, so that the node restarts after `auth disable`.
        ids.insert(password.id);
    }

    // A restart must succeed on a full disk.
    if ids_of_last_start(&config.data_dir).as_ref() != Some(&ids)
        && let Err(error) = SECURITY_SETTINGS.write(&config.data_dir, &ids)
    {
        tracing::warn!("{error}");
    }
    Ok(())
}

/// The errors of a running node. `primary` is its replica of the primary namespace.
#[cfg(feature = "serve")]
pub(crate) fn findings(handle: &DirectoryHandle, primary: Option<&GroupStatus>) -> Vec<Finding> {
    let config = &handle.0.node.config;
    let has_root_password = config.listing.as_ref().is_some_and(|listing| listing.has_root_password);
    let is_open = primary.is_some_and(|primary| has_loaded_users(primary) && !primary.is_auth_enabled);
    let password = (has_root_password && is_open).then(IneffectiveSetting::root_password);

    let settings = config.ineffective_settings.iter().cloned().chain(password);
    let findings = settings.map(|setting| Finding::new(Cause::SettingIneffective, setting.message).with_advice(setting.advice));
    findings.chain(grace_period_finding(handle)).collect()
}

/// The error of a node whose flag suggests a shorter grace period than the cluster has.
#[cfg(feature = "serve")]
fn grace_period_finding(handle: &DirectoryHandle) -> Option<Finding> {
    let requested_s = handle.0.node.config.listing.as_ref()?.grace?.as_secs();
    let actual_s = handle.strict_access_grace().as_secs();
    if requested_s >= actual_s {
        return None;
    }
    let message = format!("the grace period is {actual_s} s, because --strict-access takes effect only at a bootstrap");
    let advice = format!("run `concur auth strict on --grace {requested_s}s`, or start without that flag");
    Some(Finding::new(Cause::SettingIneffective, message).with_advice(advice))
}

/// `None` if they are unknown: the record is damaged, or a release that kept none has created the directory.
fn ids_of_last_start(data_dir: &Path) -> Option<BTreeSet<String>> {
    if SECURITY_SETTINGS.exists(data_dir) {
        return SECURITY_SETTINGS.read(data_dir);
    }
    match DataDir::peek_identity(data_dir).ok()? {
        Some(identity) if identity.feature_level < SAFE_DEFAULTS_LEVEL => None,
        _ => Some(BTreeSet::new()),
    }
}

/// Whether the primary namespace has auth enabled. This node may have missed that, so only a quorum can say that it has not.
async fn is_protected(handle: &DirectoryHandle) -> bool {
    loop {
        if let Some(primary) = handle.primary_entry() {
            let has_caught_up = primary.any_handle().probe_quorum(QUORUM_TIMEOUT).await.is_ok();
            if let Ok(status) = primary.any_handle().status().await
                && (status.is_auth_enabled || (has_caught_up && has_loaded_users(&status)))
            {
                return status.is_auth_enabled;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn has_loaded_users(status: &GroupStatus) -> bool {
    matches!(status.state, MemberState::Voter | MemberState::Observer | MemberState::ChangingEpoch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_store::dir::Owner;
    use concur_testkit::TempDir;

    #[test]
    fn setting_is_refused_unless_the_last_start_may_have_had_it() {
        let setting = IneffectiveSetting::root_password();
        let root = TempDir::new("ineffective-settings");
        let create = |name: &str, feature_level| {
            let owner = Owner { cluster: 1, node: 2, name: "n1".into(), incarnation: 3, salt: 4, feature_level };
            DataDir::open(root.join(name), &owner).unwrap().root().to_owned()
        };
        assert!(setting.refuse_if_new(&root.join("empty")).is_err());
        assert!(setting.refuse_if_new(&create("current", SAFE_DEFAULTS_LEVEL)).is_err());

        let upgraded = create("upgraded", SAFE_DEFAULTS_LEVEL - 1);
        assert!(setting.refuse_if_new(&upgraded).is_ok(), "the last start is unknown");

        SECURITY_SETTINGS.write(&upgraded, &BTreeSet::from([setting.id.clone()])).unwrap();
        assert!(setting.refuse_if_new(&upgraded).is_ok(), "the last start had it");

        SECURITY_SETTINGS.write(&upgraded, &BTreeSet::new()).unwrap();
        assert!(setting.refuse_if_new(&upgraded).is_err(), "it was corrected, and has returned");

        std::fs::write(SECURITY_SETTINGS.path(&upgraded), "damaged").unwrap();
        assert!(setting.refuse_if_new(&upgraded).is_ok(), "a damaged record stops no node");
    }
}
