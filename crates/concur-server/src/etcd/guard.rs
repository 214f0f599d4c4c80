//! The permission that each call needs.
//!
//! The store checks most calls, with the users and roles as they are when the command is applied or the read is answered. What the store
//! does not see (members, the leader, the disk) is checked here, against what this node has applied, as in etcd. The match names every
//! call: one that is added must be given a line, and without a [`Caller`] it reaches nothing.

use std::future::Future;
use std::time::Instant;

use concur_kv::Asker;
use tonic::{Request, Status};

use super::{Caller, Etcd, kv_error, reads_all};
use crate::auth::Credentials;
use crate::handle::Level;
use crate::metrics::Call;

/// What a call needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// Nothing: the call logs a user in, or reveals nothing of the cluster.
    Nothing,
    /// The store checks the permission.
    Judged,
    /// A user.
    User,
    /// Somebody with the role `root`.
    Root,
}

fn need(call: Call) -> Need {
    match call {
        Call::Authenticate | Call::HealthCheck | Call::HealthWatch => Need::Nothing,
        // Anybody may call this, but a token, if sent, must be valid.
        Call::AuthStatus => Need::Judged,
        Call::Range | Call::RangeStream | Call::Put | Call::DeleteRange | Call::Txn | Call::Compact | Call::Watch => Need::Judged,
        Call::LeaseGrant | Call::LeaseRevoke | Call::LeaseKeepAlive | Call::LeaseTimeToLive | Call::LeaseLeases => Need::Judged,
        Call::Alarm | Call::Status | Call::Hash | Call::HashKv => Need::Judged,
        Call::UserGet | Call::RoleGet => Need::Judged,
        // The store checks each step of these calls.
        Call::Lock | Call::Unlock => Need::Judged,
        Call::Campaign | Call::Proclaim | Call::Leader | Call::Observe | Call::Resign => Need::Judged,
        Call::MemberList => Need::User,
        Call::MemberAdd | Call::MemberRemove | Call::MemberUpdate | Call::MemberPromote => Need::Root,
        Call::MoveLeader | Call::Defragment | Call::Snapshot | Call::Downgrade => Need::Root,
        // The store checks these too. Checking here keeps other users from making the node hash passwords.
        Call::AuthEnable | Call::AuthDisable => Need::Root,
        Call::UserAdd | Call::UserList | Call::UserDelete | Call::UserChangePassword => Need::Root,
        Call::UserGrantRole | Call::UserRevokeRole => Need::Root,
        Call::RoleAdd | Call::RoleList | Call::RoleDelete | Call::RoleGrantPermission | Call::RoleRevokePermission => Need::Root,
    }
}

impl Etcd {
    /// Identifies the caller, and checks what the call needs.
    pub(super) fn caller<R>(&self, call: Call, request: &Request<R>) -> impl Future<Output = Result<Caller, Status>> + Send {
        // While auth is off nothing is read, and nothing kept.
        let guarded = need(call) != Need::Nothing && self.store.pulse().auth().is_enabled();
        let shown = guarded.then(|| Credentials::of(request.metadata(), request.extensions()));
        let deadline = self.deadline(request.metadata());
        async move {
            let deadline = deadline?;
            match shown {
                None => Ok(Caller { deadline, asker: Asker::Nobody }),
                // Boxed, so that the future of every call stays small.
                Some(shown) => Box::pin(self.admit(call, &shown, deadline)).await,
            }
        }
    }

    /// The caller again, for the next message of a stream.
    pub(super) async fn caller_again(&self, call: Call, shown: &Credentials) -> Result<Caller, Status> {
        let deadline = Instant::now() + self.limits.request_time_max;
        if !self.store.pulse().auth().is_enabled() {
            return Ok(Caller { deadline, asker: Asker::Nobody });
        }
        self.admit(call, shown, deadline).await
    }

    async fn admit(&self, call: Call, shown: &Credentials, deadline: Instant) -> Result<Caller, Status> {
        let asker = self.authority.asker(&self.store, shown, deadline).await?;
        let caller = Caller { deadline, asker };
        let judged = caller.asker.clone();
        match need(call) {
            Need::Nothing | Need::Judged => return Ok(caller),
            Need::User => self.read(Level::Eventual, reads_all(), &caller, move |kv| kv.auth().check_user(&judged)).await?,
            Need::Root => self.read(Level::Eventual, reads_all(), &caller, move |kv| kv.auth().check_root(&judged)).await?,
        }
        .map_err(kv_error)?;
        Ok(caller)
    }
}
