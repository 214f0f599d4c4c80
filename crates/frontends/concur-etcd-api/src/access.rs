//! The permission that each call requires.
//!
//! The store checks most calls, against the users and roles at the time that it applies the command or serves the read. Calls that bypass
//! the store (membership, leadership, disk maintenance) are checked here against this node's applied state, as in etcd. The match is
//! exhaustive, so a new call must be classified, and a handler cannot reach the store without a [`RequestContext`].
//!
//! Administrative calls also follow the cluster's rules, which may demand an operator ([`AdminScope`]).

use concur_access::{AdminScope, Caller, StoreAccess};
use concur_http::scheduling::admit_in_order;
use concur_kv_grpc::{auth_status, denial_status};
use std::future::Future;
use std::pin::pin;
use std::time::Instant;

use concur_kv::Account;
use tonic::{Request, Status};

use super::{Etcd, RequestContext, full_read_footprint, kv_error_status};
use crate::metrics::Call;
use concur_kv_service::auth::Credentials;
use concur_node::handle::Level;

/// The permission that a call requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Requirement {
    /// No credentials: the call logs a user in, or reveals nothing about the cluster.
    Public,
    /// The store checks the permission.
    CheckedByStore,
    /// Any authenticated user.
    User,
    /// A user with the role `root`.
    Root,
}

fn requirement_of(call: Call) -> Requirement {
    match call {
        Call::Authenticate | Call::HealthCheck | Call::HealthWatch => Requirement::Public,
        // This call is open to all, but a token must be valid if one is sent.
        Call::AuthStatus => Requirement::CheckedByStore,
        Call::Range | Call::RangeStream | Call::Put | Call::DeleteRange | Call::Txn | Call::Compact | Call::Watch => {
            Requirement::CheckedByStore
        }
        Call::LeaseGrant | Call::LeaseRevoke | Call::LeaseKeepAlive | Call::LeaseTimeToLive | Call::LeaseLeases => {
            Requirement::CheckedByStore
        }
        Call::Alarm | Call::Status | Call::Hash | Call::HashKv => Requirement::CheckedByStore,
        Call::UserGet | Call::RoleGet => Requirement::CheckedByStore,
        // The store checks each step of these calls.
        Call::Lock | Call::Unlock => Requirement::CheckedByStore,
        Call::Campaign | Call::Proclaim | Call::Leader | Call::Observe | Call::Resign => Requirement::CheckedByStore,
        Call::MemberList => Requirement::User,
        Call::MemberAdd | Call::MemberRemove | Call::MemberUpdate | Call::MemberPromote => Requirement::Root,
        Call::MoveLeader | Call::Defragment | Call::Snapshot | Call::Downgrade => Requirement::Root,
        // The store checks these too. Checking here keeps other users from making the node hash passwords.
        Call::AuthEnable | Call::AuthDisable => Requirement::Root,
        Call::UserAdd | Call::UserList | Call::UserDelete | Call::UserChangePassword => Requirement::Root,
        Call::UserGrantRole | Call::UserRevokeRole => Requirement::Root,
        Call::RoleAdd | Call::RoleList | Call::RoleDelete | Call::RoleGrantPermission | Call::RoleRevokePermission => Requirement::Root,
    }
}

/// What a call affects, if it is administrative.
fn admin_scope_of(call: Call) -> Option<AdminScope> {
    match call {
        Call::MemberAdd | Call::MemberRemove | Call::MemberUpdate | Call::MemberPromote | Call::Defragment => Some(AdminScope::Node),
        Call::MoveLeader => Some(AdminScope::Consensus),
        Call::Snapshot => Some(AdminScope::Backup),
        // These change nothing, so an open namespace serves them to all clients.
        Call::UserList | Call::RoleList | Call::Downgrade => None,
        call => (requirement_of(call) == Requirement::Root).then_some(AdminScope::Data),
    }
}

fn needs_open_store(call: Call) -> bool {
    let is_report = matches!(call, Call::HealthCheck | Call::HealthWatch | Call::Status | Call::MemberList | Call::Alarm);
    !is_report && !matches!(admin_scope_of(call), Some(AdminScope::Node | AdminScope::Consensus))
}

fn store_access_of(call: Call) -> StoreAccess {
    match call {
        Call::Status | Call::MemberList | Call::AuthStatus => StoreAccess::Status,
        Call::Put | Call::DeleteRange => StoreAccess::Linearizable,
        Call::Lock | Call::Unlock | Call::Campaign | Call::Proclaim | Call::Resign => StoreAccess::Linearizable,
        _ => StoreAccess::Data,
    }
}

impl Etcd {
    /// Identifies the client's user, and checks the call's requirement.
    pub(super) fn authorize_request<R>(
        &self,
        call: Call,
        request: &Request<R>,
    ) -> impl Future<Output = Result<RequestContext, Status>> + Send {
        // This precedes the look at auth, which a child gets when it opens.
        let deadline = self.check_open(call).and_then(|()| self.deadline(request.metadata()));
        // While auth is disabled, credentials are neither parsed nor copied.
        let needs_auth = requirement_of(call) != Requirement::Public && self.needs_credentials();
        let admin_scope = admin_scope_of(call).filter(|_| self.hosting.is_some());
        let credentials =
            (needs_auth || admin_scope.is_some()).then(|| concur_kv_grpc::credentials_from(request.metadata(), request.extensions()));
        async move {
            let deadline = deadline?;
            match credentials {
                None => Ok(RequestContext::new(deadline, Account::Nobody)),
                // Boxed, so that the future of every call stays small.
                Some(credentials) => Box::pin(self.authorize_with_scope(call, admin_scope, &credentials, deadline)).await,
            }
        }
    }

    /// Like [`authorize_request`](Self::authorize_request), for a write that must not overtake the connection's earlier ones.
    pub(super) async fn authorize_in_order<R>(&self, call: Call, request: &Request<R>) -> Result<RequestContext, Status> {
        admit_in_order(pin!(self.authorize_request(call, request)), || Some(self.write_queue_id())).await
    }

    /// Like [`authorize_request`](Self::authorize_request), and returns the caller for the audit log.
    pub(super) async fn authorize_snapshot<R: Sync>(&self, request: &Request<R>) -> Result<Caller, Status> {
        let Some(hosting) = &self.hosting else { return self.authorize_request(Call::Snapshot, request).await.map(|_| Caller::Anonymous) };
        self.deadline(request.metadata())?;
        let credentials = concur_kv_grpc::credentials_from(request.metadata(), request.extensions());
        hosting.access.authorize_admin(&hosting.group, &credentials, AdminScope::Backup).await.map_err(denial_status)
    }

    async fn authorize_with_scope(
        &self,
        call: Call,
        admin_scope: Option<AdminScope>,
        credentials: &Credentials,
        deadline: Instant,
    ) -> Result<RequestContext, Status> {
        if let Some(hosting) = self.hosting.as_ref().filter(|_| matches!(call, Call::AuthEnable | Call::AuthDisable)) {
            hosting.access.authorize_auth_switch(&hosting.group, credentials, call == Call::AuthEnable).await.map_err(denial_status)?;
        }
        match (admin_scope, &self.hosting) {
            // The store checks the user of an auth command again.
            (Some(AdminScope::Data), _) if self.store.serving_state().auth().is_enabled() => {
                self.authorize(call, credentials, deadline).await
            }
            (Some(scope), Some(hosting)) => {
                hosting.access.authorize_admin(&hosting.group, credentials, scope).await.map_err(denial_status)?;
                Ok(RequestContext::new(deadline, Account::Nobody))
            }
            _ => self.authorize(call, credentials, deadline).await,
        }
    }

    /// Identifies the client's user again, for the next message of a stream.
    pub(super) async fn reauthenticate(&self, call: Call, credentials: &Credentials) -> Result<RequestContext, Status> {
        self.check_open(call)?;
        let deadline = Instant::now() + self.limits.request_timeout;
        if !self.needs_credentials() {
            return Ok(RequestContext::new(deadline, Account::Nobody));
        }
        self.authorize(call, credentials, deadline).await
    }

    /// Refuses a call to a shard that its growth has not opened yet, unless the call only concerns the group or the node.
    pub(super) fn check_open(&self, call: Call) -> Result<(), Status> {
        match self.hosting.as_ref().filter(|_| self.store.serving_state().may_be_closed() && needs_open_store(call)) {
            Some(hosting) => hosting.access.namespaces.check_open(&hosting.group).map_err(denial_status),
            None => Ok(()),
        }
    }

    fn needs_credentials(&self) -> bool {
        self.store.serving_state().auth().is_enabled() || self.is_strict()
    }

    pub(super) fn is_strict(&self) -> bool {
        self.hosting.as_ref().is_some_and(|hosting| hosting.access.is_strict())
    }

    async fn authorize(&self, call: Call, credentials: &Credentials, deadline: Instant) -> Result<RequestContext, Status> {
        let account = match &self.hosting {
            Some(hosting) => hosting
                .access
                .identify_in_store(&hosting.group, &self.store, credentials, store_access_of(call), deadline)
                .await
                .map_err(denial_status)?,
            None => self.authenticator.identify(&self.store, self.token_scope(), credentials, deadline).await.map_err(auth_status)?,
        };
        let context = RequestContext::new(deadline, account);
        let user = context.account.clone();
        match requirement_of(call) {
            Requirement::Public | Requirement::CheckedByStore => return Ok(context),
            Requirement::User => self.read(Level::Eventual, full_read_footprint(), &context, move |kv| kv.auth().check_user(&user)).await?,
            Requirement::Root => self.read(Level::Eventual, full_read_footprint(), &context, move |kv| kv.auth().check_root(&user)).await?,
        }
        .map_err(kv_error_status)?;
        Ok(context)
    }
}
