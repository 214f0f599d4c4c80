//! Authorises the callers of an application's state machine, which has no users of its own, by the rule of the `user_store` module.

use crate::access_control::{AccessControl, applied_version};
use crate::protection::{Protection, QuorumCheck};
use crate::status::kv_error_status;
use crate::strict_access::open_store_refusal;
use crate::user_store::Permissions;
use bytes::Bytes;
use concur_kv::KvError;
use concur_kv_service::ROOT;
use concur_kv_service::auth::Credentials;
use concur_node::{GroupEntry, MachineService};
use concur_proto::cause::ErrorCause;
use std::sync::PoisonError;
use std::time::{Duration, Instant};
use tonic::Status;

/// How long a node without the primary namespace relies on its members' word that the cluster is open, and how long it waits for that.
const OPENNESS_CACHE_TIME: Duration = Duration::from_secs(1);
const OPENNESS_QUERY_TIMEOUT: Duration = Duration::from_millis(750);

/// A client's request to a machine.
#[derive(Debug, Clone, Copy)]
pub enum MachineRequest<'a> {
    /// Opening a session, which every user may do.
    OpenSession,
    /// A command.
    Command(&'a [u8]),
    /// A query.
    Query(&'a [u8]),
}

impl AccessControl {
    /// Authorises a client's command for a group that is neither a store nor a tree, and adds its caller.
    pub async fn admit_machine_command(&self, group: &GroupEntry, credentials: &Credentials, command: &Bytes) -> Result<Bytes, Status> {
        let Some(machine) = group.machine_service() else {
            return self.authorize_untyped(group, credentials).await.map(|()| command.clone());
        };
        if machine.is_reserved(command) {
            return Err(Status::invalid_argument("a client's command must not announce a version or name its caller"));
        }
        match self.authorize_machine(group, credentials, MachineRequest::Command(command)).await? {
            Some(caller) => machine.with_caller(&caller, command).map_err(Status::invalid_argument),
            None => Ok(command.clone()),
        }
    }

    /// Authorises a request, and returns its caller; `None` if the group is open, or has no [`MachineService`].
    pub async fn authorize_machine(
        &self,
        group: &GroupEntry,
        credentials: &Credentials,
        request: MachineRequest<'_>,
    ) -> Result<Option<String>, Status> {
        let Some(machine) = group.machine_service() else { return self.authorize_untyped(group, credentials).await.map(|()| None) };
        self.check_access_lease().await?;
        let entry = self.user_store_of(group);
        let Some(users) = self.trusted_user_store(entry.as_deref()).await else {
            return self.authorize_without_users(group, machine, credentials).await;
        };
        if !applied_version(users.store).is_enabled {
            return match self.is_strict() {
                true if self.admit_as_superuser(group, credentials).await? => Ok(Some(ROOT.into())),
                true => Err(open_store_refusal(&users.group.name)),
                false => Ok(None),
            };
        }
        if self.is_operator(credentials).await {
            if self.admit_as_superuser(group, credentials).await? {
                return Ok(Some(ROOT.into()));
            }
            // A certificate may also name a user of the store, but an operator's token cannot.
            if credentials.token.is_some() {
                return Err(kv_error_status(KvError::PermissionDenied));
            }
        }

        let permissions = || match request {
            MachineRequest::OpenSession => Ok(Permissions::Write(Vec::new())),
            MachineRequest::Command(command) => machine.command_permissions(command).map(Permissions::Write),
            MachineRequest::Query(query) => machine.query_permission(query).map(Permissions::Read),
        };
        let caller = self.authorize_by_user_store(group, users, credentials, None, permissions).await?;
        if caller.is_some() && matches!(request, MachineRequest::Command(_)) {
            self.check_caller_residency(group, users.group)?;
        }
        Ok(caller)
    }

    /// A machine that names no permissions is open, unless access is strict.
    async fn authorize_untyped(&self, group: &GroupEntry, credentials: &Credentials) -> Result<(), Status> {
        self.check_access_lease().await?;
        if !self.is_strict() || self.admit_as_superuser(group, credentials).await? {
            return Ok(());
        }
        self.authorize_connection(group, credentials, None).await
    }

    /// Without a usable replica of the users, a protected cluster admits only an `admin`.
    async fn authorize_without_users(
        &self,
        group: &GroupEntry,
        machine: &dyn MachineService,
        credentials: &Credentials,
    ) -> Result<Option<String>, Status> {
        let (store_name, has_replica) = (machine.user_store().map_err(Status::invalid_argument)?, self.user_store_of(group).is_some());
        if store_name.is_none() && !has_replica && self.is_remote_primary_open().await {
            return Ok(None);
        }
        if self.admit_as_superuser(group, credentials).await? {
            return Ok(Some(ROOT.into()));
        }

        let store = store_name.map_or("the primary namespace".into(), |name| format!("the store `{name}`"));
        let message =
            format!("this node cannot verify the caller, because it does not serve {store}; use a member of `{}` that does", group.name);
        Err(ErrorCause::UnverifiableCaller.attach(if has_replica {
            Status::unavailable(message)
        } else {
            Status::failed_precondition(message)
        }))
    }

    async fn is_remote_primary_open(&self) -> bool {
        if self.mirrored_version().is_enabled || self.is_strict() {
            return false;
        }
        let directory = &self.namespaces.directory;
        let last_openness = || self.namespaces.last_openness.lock().unwrap_or_else(PoisonError::into_inner);
        let was_just_open = last_openness().is_some_and(|(is_open, time)| is_open && time.elapsed() < OPENNESS_CACHE_TIME);
        // The primary namespace has the default kind, and only a store has users.
        if was_just_open || directory.default_kind() != concur_directory::STORE_KIND {
            return true;
        }

        let asked_at = Instant::now();
        let is_open = match tokio::time::timeout(OPENNESS_QUERY_TIMEOUT, self.protection(QuorumCheck::Skip)).await {
            Ok(Protection::Open | Protection::Unconfirmed) => true,
            Ok(Protection::Local(_) | Protection::Remote) => false,
            // The machine outlasts an outage of the primary namespace, on the directory's word.
            Ok(Protection::Unknown) | Err(_) => directory.local_copy().is_some() && last_openness().is_none_or(|(is_open, _)| is_open),
        };
        record_openness(&mut last_openness(), is_open, asked_at)
    }

    /// The machine's log has the names of its callers, so it must stay within the regions of their store.
    fn check_caller_residency(&self, group: &GroupEntry, users: &GroupEntry) -> Result<(), Status> {
        let allowed_regions = |group: &GroupEntry| {
            let configuration = group.views()?.borrow().configuration.clone();
            configuration.effective_regions(self.namespaces.configured_regions(group.id).map(Vec::as_slice)).map(<[String]>::to_vec)
        };
        let Some(limit) = allowed_regions(users) else { return Ok(()) };
        if allowed_regions(group).is_some_and(|regions| regions.iter().all(|region| limit.contains(region))) {
            return Ok(());
        }
        let (machine, store) = (&group.name, &users.name);
        Err(Status::permission_denied(format!("`{machine}` would log the users of `{store}`: restrict it to the regions of that store")))
    }
}

/// Records the response to a query, and returns whether the namespace counts as open. A slow response must not undo a newer protection.
fn record_openness(last_openness: &mut Option<(bool, Instant)>, is_open: bool, asked_at: Instant) -> bool {
    if last_openness.is_some_and(|(was_open, time)| !was_open && time >= asked_at) {
        return false;
    }
    *last_openness = Some((is_open, Instant::now()));
    is_open
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_response_does_not_reopen_a_protected_machine() {
        let (mut openness, asked_at) = (None, Instant::now());
        assert!(!record_openness(&mut openness, false, asked_at));
        assert!(!record_openness(&mut openness, true, asked_at));
        assert!(record_openness(&mut openness, true, Instant::now() + OPENNESS_CACHE_TIME));
    }
}
