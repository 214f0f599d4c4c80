//! [`ConsentCheck`] refuses an operator's request whose risks its sender has not allowed.

use super::DirectoryHandle;
use crate::groups::control::NodeSnapshot;
use concur_directory::apply::{Approval, Observation, request_risks};
use concur_directory::{AdminRequest, Command, Directory, DirectoryError, Environment};
use concur_peers::SAFE_DEFAULTS_LEVEL;
use std::collections::BTreeMap;

/// What the risks of a request are checked against.
#[derive(Debug, Clone)]
pub struct ConsentCheck {
    /// The risks that the sender allows.
    pub approval: Approval,
    /// The sizes of the namespaces. Only a request that [changes a quota](AdminRequest::changes_quota) needs them.
    pub used_bytes: BTreeMap<String, u64>,
}

impl DirectoryHandle {
    /// The sizes of the namespaces that run on this node.
    pub async fn local_used_bytes(&self) -> BTreeMap<String, u64> {
        let mut used_bytes = BTreeMap::new();
        for group in self.0.groups.all() {
            if let Ok(status) = group.any_handle().status().await {
                used_bytes.insert(group.name.clone(), status.storage_used_bytes);
            }
        }
        used_bytes
    }

    /// Checks the command that carries out `request` in this directory.
    pub(super) fn check_consent(
        &self,
        check: &ConsentCheck,
        (request, command): (&AdminRequest, &Command),
        directory: &Directory,
        snapshot: &NodeSnapshot,
        environment: &Environment,
    ) -> Result<(), DirectoryError> {
        // During an upgrade, the answer must not depend on the release of the node that gets the request.
        if check.approval == Approval::Reviewed || !request.may_need_consent() || environment.feature_level < SAFE_DEFAULTS_LEVEL {
            return Ok(());
        }
        let mut changed = directory.clone();
        changed.execute(command.clone())?;
        changed.check_region_survival(directory)?;

        let list = |directory: Directory| {
            let members = snapshot.directory().map(|group| (*group.configuration).clone()).unwrap_or_default();
            let mut reply = self.reply(request, directory, members, environment.availability.clone());
            reply.feature_level = environment.feature_level;
            reply.into_view()
        };
        let before = Observation { view: list(directory.clone()), used_bytes: check.used_bytes.clone() };
        check.approval.check(request_risks(&before, &list(changed), environment.find_strategy))
    }
}
