//! The key-value API of in-process members.

mod ttl;
mod watch;

use crate::RunningMember;
use bytes::Bytes;
use concur_base::{Confirmation, Epoch, ErrorCause, GroupId, HistoryMismatch, Level, ReadOptions, ReadToken, Wire};
use concur_kv::keyspace::WatchCursor;
use concur_kv::{Account, Answer, Command, Kv, LeaseId, Put, Query, Reply, Revision};
use concur_kv_api::backend::{Batches, SingleStore, at_level, decode_answer, decode_reply};
use concur_kv_api::{ClientError, Failure, KeyValueStore, Stamp, Stamped, Watch};
use concur_kv_service::StoreHandle;
use concur_node::handle::{self, Handle, Refused, TokenRefused, TokenRequest};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// A key-value store, accessed through one member in this process. Clones share the read token.
///
/// It has the calls of every [`KeyValueStore`], so a program keeps them when it grows to a client or a keyspace. It calls the member
/// directly, does not retry, and must be opened again after that member has restarted. For leases, locks, elections and recipes, open a
/// `concur_client::Store` on `RunningMember::endpoint`.
///
/// It logs in as no user. Once the namespace has authentication enabled, it still reads every key, but cannot write.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use concur::kv::{Compare, Put, Txn};
/// use concur::watch::Watch;
/// use concur::{ClientError, KeyValueStore, System};
///
/// /// Works on a client's store and on a keyspace too.
/// async fn claim(store: &impl KeyValueStore, job: &str, worker: &str) -> Result<bool, ClientError> {
///     let result = store.txn(Txn::when([Compare::absent(job)]).then([Put::new(job, worker)])).await?;
///     Ok(result.succeeded)
/// }
///
/// let cluster = System::in_regions(["ireland", "tokyo", "virginia"]).concur().await?;
/// let store = cluster.store_at("tokyo")?;
/// let jobs = store.get_prefix("job/").await?;
/// assert!(claim(&store, "job/1", "ada").await?);
/// assert!(!claim(&store, "job/1", "eve").await?);
/// assert_eq!(store.get("job/1").await?.ok_or("no such job")?.value, "ada");
///
/// let mut changes = store.watch(Watch::prefix("job/").after(&jobs)).await?;
/// let change = changes.next().await.ok_or("the watch has ended")??;
/// assert_eq!(change.key, "job/1");
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Store {
    inner: Arc<StoreInner>,
}

#[derive(Debug)]
struct StoreInner {
    namespace: Arc<str>,
    group: GroupId,
    member_name: String,
    region: String,
    handle: Handle<Kv>,
    service: StoreHandle,
    default_read_level: Level,
    position: Mutex<Position>,
}

#[derive(Debug, Default)]
struct Position {
    token: ReadToken,
    /// The history of the latest response, as a cursor records it.
    history: Option<Epoch>,
}

impl RunningMember {
    /// Returns the store of a namespace, if this member votes in it. A growth's new shard has none until it has opened.
    pub fn store(&self, namespace: &str) -> Option<Store> {
        let group = self.group(namespace)?;
        let service = group.service::<StoreHandle>()?.clone();
        // Before its first import, such a store would itself accept requests.
        let is_child = || self.directory_handle().local_copy().is_some_and(|directory| directory.is_growth_child(&group.name));
        if service.serving_state().may_be_closed() && is_child() {
            return None;
        }

        let region = self.view(namespace).and_then(|view| Some(view.configuration.member_by_name(&self.name)?.region.clone()));
        let inner = StoreInner {
            namespace: group.name.as_str().into(),
            group: group.id,
            member_name: self.name.clone(),
            region: region.unwrap_or_default(),
            handle: group.handle()?,
            service,
            default_read_level: self.own_read_level(namespace).or(self.default_read_levels.get(namespace).copied()).unwrap_or_default(),
            position: Mutex::default(),
        };
        Some(Store { inner: Arc::new(inner) })
    }
}

impl Store {
    concur_kv_api::store_calls!(pub);

    /// Applies any command of the store's state machine, and returns its whole reply. A lease grant without an ID gets a random one.
    ///
    /// # Errors
    ///
    /// - [`ClientError::NotDone`] if the member is overloaded, or the request has timed out without an effect.
    /// - [`ClientError::Unknown`] if the command may have been applied, or may still be.
    /// - [`ClientError::Store`] if the store rejects the command, and [`ClientError::Refused`] if the member has stopped.
    pub async fn execute(&self, command: impl Into<Command>) -> Result<Stamped<Reply>, ClientError> {
        Ok(self.run_command(command.into()).await?.0)
    }

    /// Like [`execute`](Self::execute), and also returns which members have not applied the command. The [`Confirmation`] is `None` unless
    /// the namespace's execution is [`Everywhere`](crate::Execution::Everywhere).
    ///
    /// # Errors
    ///
    /// The same as for [`execute`](Self::execute). A missing confirmation is not an error.
    pub async fn execute_confirmed(&self, command: impl Into<Command>) -> Result<(Stamped<Reply>, Option<Confirmation>), ClientError> {
        self.run_command(command.into()).await
    }

    /// Runs any query of the store's state machine, such as a range with filters or the TTL of a lease.
    ///
    /// # Errors
    ///
    /// The same as for [`execute`](Self::execute), except that a read is never [`ClientError::Unknown`].
    pub async fn query(&self, level: Level, query: Query) -> Result<Stamped<Answer>, ClientError> {
        self.run_query(at_level(level), query).await
    }

    /// The positions that this store and its clones have read and written. Another member's store continues from there once it has
    /// [merged](Self::merge_token) the token.
    pub fn token(&self) -> ReadToken {
        self.position().token.clone()
    }

    /// Merges a read token, so that later reads at the levels that use one see at least its positions. Its writes count as this store's
    /// own, because a program that moves to another member is still the same client.
    ///
    /// # Errors
    ///
    /// [`HistoryMismatch`] if the token belongs to a different cluster or history than this store's.
    pub fn merge_token(&self, token: &ReadToken) -> Result<(), HistoryMismatch> {
        let mut position = self.position();
        position.token.join(token)?;
        position.token.merge_response(token)
    }

    fn position(&self) -> MutexGuard<'_, Position> {
        self.inner.position.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Proposes an encoded command after everything that the token covers.
    async fn write(&self, body: Bytes) -> Result<(Stamped<Bytes>, Option<Confirmation>), ClientError> {
        let send = |token| {
            let request = TokenRequest::Write { session: None, body: body.clone() };
            self.inner.handle.with_token_confirmed(token, request, REQUEST_TIMEOUT)
        };
        let result = match send(self.token()).await {
            // As in a client, a token from another history fails only the reads that depend on it.
            Err(TokenRefused::OtherHistory(_)) => send(ReadToken::default()).await,
            result => result,
        };
        let (reply, token, confirmation) = result.map_err(|refusal| match refusal {
            TokenRefused::Refused(Refused::Busy) if self.inner.service.lacks_space_for(&body) => {
                let message = "the disk is full or has failed, on this member or on too many voters";
                ClientError::NotDone(Failure::new(ErrorCause::NoSpace, message))
            }
            refusal => request_error(refusal, true),
        })?;
        Ok((self.record_response(reply, &token, Level::Strong), confirmation))
    }

    fn record_response(&self, reply: handle::Reply, token: &ReadToken, level: Level) -> Stamped<Bytes> {
        let StoreInner { namespace, group, member_name, region, service, .. } = &*self.inner;
        let mut position = self.position();
        // A shard's name is never reused, and its cursor must equal that of its keyspace.
        let is_shard = concur_directory::keyspace_of_shard(namespace).is_some();
        position.history = if is_shard { token.history_of(*group) } else { token.unique_history_of(*group) };
        // A token from another history is left unchanged, so that the levels that use it keep rejecting it.
        let _ = position.token.merge_response(token);
        drop(position);

        let stamp = Stamp {
            level,
            namespace: namespace.to_string(),
            epoch: reply.stamp.epoch.0,
            position: reply.stamp.position,
            node: service.serving_state().identity().map_or(0, |identity| identity.member),
            name: member_name.clone(),
            region: region.clone(),
        };
        Stamped { value: reply.body, stamp }
    }
}

impl KeyValueStore for Store {}

impl SingleStore for Store {
    fn namespace_name(&self) -> &str {
        &self.inner.namespace
    }

    fn latest_history(&self) -> Option<Epoch> {
        self.position().history
    }

    async fn run_command(&self, mut command: Command) -> Result<(Stamped<Reply>, Option<Confirmation>), ClientError> {
        if let Command::LeaseGrant { id: id @ LeaseId::NONE, .. } = &mut command {
            // A collision between random 63-bit IDs is negligible.
            *id = LeaseId(concur_node::random::random_id().cast_signed());
        }
        let (Stamped { value, stamp }, confirmation) = self.write(command.to_bytes()).await?;
        Ok((Stamped { value: decode_reply(&value)?, stamp }, confirmation))
    }

    async fn run_query(&self, options: ReadOptions, query: Query) -> Result<Stamped<Answer>, ClientError> {
        let StoreInner { handle, default_read_level, .. } = &*self.inner;
        let query = match query {
            Query::As { .. } => query,
            query => Query::As { asker: Account::Node, query: Box::new(query) },
        };
        let uses_token = options.level.unwrap_or(*default_read_level).uses_token();
        let token = if uses_token { self.token() } else { ReadToken::default() };

        let (level, result) = handle.read(token, options, *default_read_level, query.to_bytes(), REQUEST_TIMEOUT).await;
        let (reply, token) = result.map_err(|refusal| request_error(refusal, false))?;
        let Stamped { value, stamp } = self.record_response(reply, &token, level);
        Ok(Stamped { value: decode_answer(&value)?, stamp })
    }

    async fn run_put_with_ttl(&self, put: Put, ttl_s: i64) -> Result<Revision, ClientError> {
        ttl::put(self, put, ttl_s).await
    }

    async fn run_watch(&self, watch: Watch) -> Result<(Batches, WatchCursor), ClientError> {
        watch::open(self, watch).await
    }
}

/// States the outcome of a request that the member has not served.
fn request_error(refusal: TokenRefused, is_write: bool) -> ClientError {
    let no_reply =
        |cause| Failure::new(cause, "the member did not reply in time. `RunningMember::observe` shows whether the namespace has a quorum");
    let failure = |cause, remedy| Failure::new(cause, format!("{refusal}{remedy}"));
    match refusal {
        TokenRefused::Refused(Refused::Busy) => ClientError::NotDone(failure(ErrorCause::Overloaded, "")),
        TokenRefused::Refused(Refused::Unknown) if is_write => ClientError::Unknown(no_reply(ErrorCause::OutcomeUnknown)),
        TokenRefused::Refused(Refused::Expired | Refused::Unknown) => ClientError::NotDone(no_reply(ErrorCause::TimedOut)),
        // The cause `Unavailable` would promise that a later attempt may succeed, and make a leader's loop repeat it for ever.
        TokenRefused::Refused(Refused::Stopping) => {
            ClientError::Refused(failure(ErrorCause::Other, ". Open the store again, at a running member"))
        }
        TokenRefused::OtherHistory(_) => ClientError::Refused(failure(ErrorCause::HistoryMismatch, ". Open the store again")),
        _ => ClientError::Refused(failure(ErrorCause::Other, "")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_without_a_reply_has_an_unknown_outcome() {
        let error = request_error(Refused::Unknown.into(), true);
        assert!(matches!(error, ClientError::Unknown(_)));
        assert!(error.to_string().ends_with("`RunningMember::observe` shows whether the namespace has a quorum"), "{error}");

        assert!(matches!(request_error(Refused::Unknown.into(), false), ClientError::NotDone(_)));
        assert!(matches!(request_error(Refused::Expired.into(), true), ClientError::NotDone(_)));
    }
}
