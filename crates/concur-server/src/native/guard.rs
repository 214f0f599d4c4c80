//! Authentication and permissions for the native API.
//!
//! A store checks its calls once auth is on there; other state machines admit everybody. A request cannot claim an account itself: it runs
//! as the user that its token names.

use std::time::Instant;

use bytes::Bytes;
use concur_core::Wire;
use concur_kv::{Asker, Command, KvError};
use tonic::{Request, Status};

use super::Native;
use crate::auth::Credentials;
use crate::etcd::{kv_error, reads_all, refused};
use crate::handle::Level;
use crate::handle::store::StoreHandle;

/// Who may make a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Who {
    /// Any user.
    User,
    /// A user with the role `root`.
    Root,
}

/// A request's credentials.
pub(super) fn shown<R>(request: &Request<R>) -> Credentials {
    Credentials::of(request.metadata(), request.extensions())
}

impl Native {
    /// Identifies the caller in a namespace.
    pub(super) async fn asker(&self, namespace: &str, shown: &Credentials) -> Result<Asker, Status> {
        match self.guarded(namespace).await {
            Some(store) => self.shared.authority.asker(store, shown, self.guard_deadline()).await,
            None => Ok(Asker::Nobody),
        }
    }

    /// Checks the permission for a call that the store does not check itself.
    pub(super) async fn permit(&self, namespace: &str, shown: &Credentials, who: Who) -> Result<(), Status> {
        let guarded = match who {
            // A node reports its status even while it starts.
            Who::User => self.shared.stores.get(namespace).filter(|store| store.pulse().auth().is_enabled()),
            Who::Root => self.guarded(namespace).await,
        };
        let Some(store) = guarded else { return Ok(()) };
        let asker = self.shared.authority.asker(store, shown, self.guard_deadline()).await?;
        judged(store, asker, who, self.guard_deadline()).await
    }

    /// Checks a call that can affect the whole node: it needs the `root` of etcd's namespace if auth is on there, or else the namespace's own.
    pub(super) async fn permit_administration(&self, namespace: &str, shown: &Credentials) -> Result<(), Status> {
        match &self.shared.etcd_namespace {
            Some(etcd) if self.guarded(etcd).await.is_some() => self.permit(etcd, shown, Who::Root).await,
            _ => self.permit(namespace, shown, Who::Root).await,
        }
    }

    pub(super) fn is_protected(&self, namespace: &str) -> bool {
        self.shared.stores.get(namespace).is_some_and(|store| store.pulse().auth().is_enabled())
    }

    /// Attaches the caller's account to a client's command.
    pub(super) async fn command(&self, namespace: &str, shown: &Credentials, command: Bytes) -> Result<Bytes, Status> {
        if !self.shared.stores.contains_key(namespace) {
            return Ok(command);
        }
        let is_open = self.shared.etcd_namespace.as_ref().is_some_and(|etcd| etcd != namespace && self.is_protected(etcd))
            && !self.is_protected(namespace);
        if is_open && matches!(Command::from_bytes(&command), Ok(Command::Auth(_) | Command::SetQuota { .. })) {
            self.permit_administration(namespace, shown).await?;
        }
        concur_kv::command_as(&self.asker(namespace, shown).await?, &command).ok_or_else(claims_an_account)
    }

    /// Attaches the caller's account to a client's query.
    pub(super) async fn query(&self, namespace: &str, shown: &Credentials, query: Bytes) -> Result<Bytes, Status> {
        if !self.shared.stores.contains_key(namespace) {
            return Ok(query);
        }
        concur_kv::query_as(&self.asker(namespace, shown).await?, &query).ok_or_else(claims_an_account)
    }

    /// The store of a namespace in which auth is on. A node that has just started may not have applied the command that turned auth on.
    async fn guarded(&self, namespace: &str) -> Option<&StoreHandle> {
        let store = self.shared.stores.get(namespace)?;
        let _ = tokio::time::timeout(self.shared.request_time_max, store.pulse().served()).await;
        store.pulse().auth().is_enabled().then_some(store)
    }

    fn guard_deadline(&self) -> Instant {
        Instant::now() + self.shared.request_time_max
    }
}

async fn judged(store: &StoreHandle, asker: Asker, who: Who, deadline: Instant) -> Result<(), Status> {
    let judge = move |kv: &concur_kv::Kv| match who {
        Who::User => kv.auth().check_user(&asker),
        Who::Root => kv.auth().check_root(&asker),
    };
    let verdict: Result<(), KvError> = store.read(Level::Eventual, reads_all(), deadline, judge).await.map_err(refused)?;
    verdict.map_err(kv_error)
}

fn claims_an_account() -> Status {
    Status::invalid_argument("a command or query from outside says nothing of who asks: show a token instead")
}
