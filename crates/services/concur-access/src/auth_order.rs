//! The checks that span all namespaces, because the primary one should be the first to be protected and the last to be opened.

use crate::access_control::AccessControl;
use crate::denial::Denial;
use crate::protection::PROTECTION_QUERY_TIMEOUT;
use crate::store_auth::is_auth_enabled;
use crate::tree_identities::is_tree_superuser;
use concur_kv::Auth;
use concur_kv_service::auth::Credentials;
use concur_node::handle::Level;

impl AccessControl {
    /// Checks a call that would need the operator if the cluster were protected. It needs `root` of every protected namespace, and
    /// normally there is none. It also needs the superuser of every namespace for which this node knows one.
    pub(crate) async fn check_stand_in(&self, credentials: &Credentials) -> Result<(), Denial> {
        if let Some(group) = self.namespaces.groups.all().iter().find(|group| is_tree_superuser(group, credentials) == Some(false)) {
            return Err(Denial::SuperuserRequired { namespace: group.name.clone() });
        }
        self.check_configured_superusers(credentials)?;

        for namespace in self.namespaces.directory.survey_protection(Level::Eventual, PROTECTION_QUERY_TIMEOUT).await.protected {
            let Some(group) = self.namespaces.groups.get(&namespace).filter(|group| is_auth_enabled(group)) else {
                let members = self.namespaces.members_of(&namespace).unwrap_or_else(|| "its members".into());
                return Err(Denial::StandInElsewhere { namespace, members });
            };
            self.namespaces.store_with_auth(&group).await;
            if let Err(denial) = self.authenticator.check_user(&group, credentials, Auth::check_root).await {
                return Err(Denial::StandInRefused { namespace, cause: Box::new(denial) });
            }
        }
        Ok(())
    }

    pub(crate) async fn check_other_namespaces_are_open(&self) -> Result<(), Denial> {
        let survey = self.namespaces.directory.survey_protection(Level::Strong, PROTECTION_QUERY_TIMEOUT).await;
        if !survey.protected.is_empty() {
            return Err(Denial::ProtectedNamespaces(survey.protected.into_iter().collect()));
        }
        if !survey.unverified.is_empty() {
            return Err(Denial::UnverifiedNamespaces(survey.unverified.into_values().collect()));
        }
        Ok(())
    }

    /// Without this check, a client could move a namespace to a node of its own, through a node that does not host the namespace.
    fn check_configured_superusers(&self, credentials: &Credentials) -> Result<(), Denial> {
        let (Some(trees), Some(directory)) = (&self.configured_trees, self.namespaces.directory.local_copy()) else {
            return Ok(());
        };
        for namespace in directory.namespaces.values() {
            if trees.is_superuser(&namespace.configuration.kind, &namespace.name, credentials) == Some(false) {
                return Err(Denial::SuperuserRequired { namespace: namespace.name.clone() });
            }
        }
        Ok(())
    }
}
