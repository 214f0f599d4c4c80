//! [`Store`]: typed commands and queries for a key-value namespace.

mod backend;
pub(crate) mod cache;
pub(crate) mod paging;
pub(crate) mod undelete;

use crate::client::Client;
use crate::connection::scope::Scope;
use crate::error::ClientError;
use crate::keyspace::router::Router;
use crate::lease::Lease;
use crate::options::Options;
use crate::retry::attempt::QueryCost;
use concur_base::{Confirmation, HistoryMismatch, Level, ReadOptions, ReadToken, Wire};
use concur_kv::{Answer, Command, Query, Reply};
use concur_kv_api::Stamped;
use concur_kv_api::backend::{SingleStore, at_level, decode_answer};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A client of a key-value namespace. Open it once, and clone it into your tasks.
///
/// It has the calls of every [`KeyValueStore`](crate::KeyValueStore), and repeats them safely at other members until [`Options::timeout`]. It adds
/// [leases](Self::lease), [locks](Self::lock), [transaction functions](Self::run), [caches](Self::cache) and the
/// [recipes](crate::recipes).
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use concur_client::kv::{Compare, Put, Txn};
/// use concur_client::{Level, Options, Store, Watch};
/// use std::time::Duration;
///
/// let store = Store::open(Options::new(["127.0.0.1:2379"]))?;
/// store.put("order/1", "book").await?;
/// store.put("session/7", "ada").ttl(Duration::from_mins(30)).await?;
///
/// let order = store.get("order/1").await?.ok_or("no such order")?;
/// let orders = store.get_prefix("order/").level(Level::Causal).await?;
///
/// // A compare-and-swap. For a new key, the condition is `Compare::absent`.
/// let swap = store.txn(Txn::when([Compare::unchanged(&order)]).then([Put::new("order/1", "lamp")])).await?;
/// assert!(swap.succeeded);
///
/// let mut changes = store.watch(Watch::prefix("order/").after(&orders)).await?;
/// while let Some(change) = changes.next().await {
///     let change = change?;
///     println!("{:?} is now {:?}", change.key, change.value);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Store {
    client: Client,
    /// The routes of the keyspace that has handed out this store as one of its shards.
    pub(crate) router: Option<Arc<Router>>,
}

impl Store {
    /// Creates a client, which connects on its first request. Must be called on a tokio runtime.
    ///
    /// # Errors
    ///
    /// As for [`Client::open`].
    pub fn open(options: Options) -> Result<Self, ClientError> {
        Ok(Self { client: Client::open(options)?, router: None })
    }

    /// The underlying client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn of(client: Client) -> Self {
        client.inner.needs_built_in_kind.store(true, Relaxed);
        Self { client, router: None }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.client.inner.options
    }

    /// See [`Client::bound`].
    pub(crate) fn bound(&self) -> Self {
        Self { client: self.client.bound(), router: None }
    }

    /// See [`Client::for_lock`].
    pub(crate) fn for_lock(&self, ttl: Duration) -> Self {
        Self { client: self.client.for_lock(ttl), router: None }
    }

    /// A client that shares only the auth token with this one.
    pub(crate) fn open_sibling(&self) -> Result<Self, ClientError> {
        let inner = &self.client.inner;
        let client = Client::open_in(
            Scope::of(&inner.options.namespace),
            inner.members.check.with_own_connections(),
            inner.options.clone(),
            inner.auth.clone(),
        )?;
        client.inner.needs_built_in_kind.store(inner.needs_built_in_kind.load(Relaxed), Relaxed);
        Ok(Self { client, router: self.router.clone() })
    }

    concur_kv_api::store_calls!(pub);

    /// Grants a lease and keeps it alive until the returned [`Lease`] is dropped. If the client dies, the lease expires after `ttl`, which
    /// should be several election timeouts. The TTL is rounded up to whole seconds.
    ///
    /// # Errors
    ///
    /// As for [`execute`](Self::execute).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
    /// use std::time::Duration;
    ///
    /// let lease = store.lease(Duration::from_secs(10)).await?;
    /// store.put("workers/1", "idle").lease(lease.id()).await?;
    /// // Revoking the lease deletes the key.
    /// lease.revoke().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, ClientError> {
        Lease::grant(self, ttl, None).await
    }

    /// Applies any command of the store's state machine, and returns its whole reply. A lease grant without an ID gets a random one.
    ///
    /// # Errors
    ///
    /// [`ClientError::Store`] if the store rejects the command, or any error of [`Client::execute`].
    pub async fn execute(&self, command: impl Into<Command>) -> Result<Stamped<Reply>, ClientError> {
        Ok(self.run_command(command.into()).await?.0)
    }

    /// Like [`execute`](Self::execute), and also returns which members have not applied the command. The [`Confirmation`] is `None` unless
    /// the namespace's execution is `everywhere`.
    ///
    /// # Errors
    ///
    /// As for [`execute`](Self::execute). A missing confirmation is not an error.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
    /// use concur_client::kv::DeleteRange;
    ///
    /// if let (_, Some(confirmation)) = store.execute_confirmed(DeleteRange::key("tokens/42")).await? {
    ///     println!("local reads may still see the token at {:?}", confirmation.unconfirmed);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn execute_confirmed(&self, command: impl Into<Command>) -> Result<(Stamped<Reply>, Option<Confirmation>), ClientError> {
        self.run_command(command.into()).await
    }

    /// Runs any query of the store's state machine, such as a range with filters or the TTL of a lease.
    ///
    /// # Errors
    ///
    /// [`ClientError::Store`] if the store rejects the query, or any error of [`Client::read_with`].
    pub async fn query(&self, level: Level, query: Query) -> Result<Stamped<Answer>, ClientError> {
        self.run_query(at_level(level), query).await
    }

    /// The positions that this store and its clones have read and written. It converts to and from text, so that another
    /// process can [merge](Self::merge_token) it.
    pub fn token(&self) -> ReadToken {
        self.client.token()
    }

    /// Merges a read token, so that later reads at the levels that use one see at least its positions, including its writes.
    ///
    /// # Errors
    ///
    /// As for [`Client::merge_token`].
    pub fn merge_token(&self, token: &ReadToken) -> Result<(), HistoryMismatch> {
        self.client.merge_token(token)
    }

    pub(crate) async fn query_within(
        &self,
        options: ReadOptions,
        query: Query,
        bytes_max: Option<usize>,
    ) -> Result<Stamped<Answer>, ClientError> {
        let (query, deadline) = (query.to_bytes(), self.client.deadline());
        let read = || async {
            let Stamped { value, stamp } = self.client.read_within(options, query.clone(), QueryCost::Bounded, bytes_max, deadline).await?;
            Ok(Stamped { value: decode_answer(&value)?, stamp })
        };
        self.client.inner.with_login(deadline, read).await
    }
}
