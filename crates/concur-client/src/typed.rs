//! [`TypedClient`] sends the commands and queries of a typed state machine, and [`TypedKeyspace`] routes them among many.
//!
//! The module also has the items that define a [`Machine`], so that a client program need not depend on the `concur` crate.

mod delivery;
mod error;
mod subscription;

use crate::error::ClientError;
use crate::keyspace::Keyspace;
use crate::keyspace::router::{Router, try_join_all};
use crate::options::Options;
use crate::retry::attempt::QueryCost;
use crate::{Client, ReadOptions, Stamped};
use bytes::Bytes;
pub use concur_base::Footprint;
use concur_base::{Level, Wire};
use concur_kv::RangeQuery;
use concur_kv::keyspace::{KeyspaceMap, ShardRange};
use concur_kv::{Answer, Reply};
use concur_kv_api::backend::MISMATCHED_REPLY;
#[doc(hidden)]
pub use concur_typed::StateField;
pub use concur_typed::{ClientMachineState as MachineState, MachineState};
use concur_typed::{CollectionQuery, Encoded, encode_command, encode_query, has_lossy_option};
pub use concur_typed::{Context, Cursor, EffectId, Events, Machine, Map, Maps, Outbox, Rejection, Timers};
pub use delivery::Effect;
pub use error::{TypedError, Undecodable, ValueKind};
use serde::de::{DeserializeOwned, IgnoredAny};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, Instant};
pub use subscription::Subscription;

const ANNOUNCEMENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A client of a namespace that runs the machine `M`, over the network or [in a member's process](Options::in_process).
pub struct TypedClient<M> {
    client: Client,
    machine: PhantomData<fn() -> M>,
}

impl<M: Machine> TypedClient<M> {
    /// Creates a client, which connects on its first request. Must be called on a tokio runtime.
    ///
    /// # Errors
    ///
    /// As for [`Client::open`].
    pub fn open(options: Options) -> Result<Self, ClientError> {
        Ok(Self { client: Client::open(options)?, machine: PhantomData })
    }

    /// The underlying client, which has the read token.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Applies a command exactly once, even if the client has to resend it. In a new cluster, a command of a version above 1 waits up to
    /// half the timeout for the members to announce their versions.
    ///
    /// # Errors
    ///
    /// A [`Rejection`], or any error of [`Client::execute`]. After [`Undecodable`], the command was applied.
    pub async fn execute(&self, command: &M::Command) -> Result<Stamped<M::Reply>, TypedError> {
        self.execute_encoded(checked_command::<M>(command)?).await
    }

    async fn execute_encoded<T: DeserializeOwned>(&self, command: Bytes) -> Result<Stamped<T>, TypedError> {
        let deadline = self.client.deadline();
        let wait_until = deadline - self.client.inner.options.timeout / 2;
        loop {
            let (Stamped { value, stamp }, _) = self.client.execute_until(command.clone(), deadline).await?;
            match decode_response(&value, ValueKind::Reply) {
                Err(TypedError::Rejected(Rejection::InactiveVersion { outdated_members, .. }))
                    if outdated_members.is_empty() && Instant::now() < wait_until => {}
                result => return Ok(Stamped { value: result?, stamp }),
            }
            tokio::time::sleep(ANNOUNCEMENT_POLL_INTERVAL).await;
        }
    }

    /// Evaluates a query at a [`Level`].
    ///
    /// # Errors
    ///
    /// A [`Rejection`], [`Undecodable`], or any error of [`Client::read`].
    pub async fn query(&self, level: Level, query: &M::Query) -> Result<Stamped<M::Answer>, TypedError> {
        decode_answer(self.client.read(level, checked_query::<M>(query)?).await?)
    }
}

impl<M> Clone for TypedClient<M> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), machine: PhantomData }
    }
}

impl<M> std::fmt::Debug for TypedClient<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TypedClient").field(&self.client).finish()
    }
}

/// A client of a [keyspace](crate::Keyspace) whose shards each run the machine `M`. A *routing key* selects a request's shard, and is not
/// sent. The shards are independent, so no command spans two.
pub struct TypedKeyspace<M> {
    router: Arc<Router>,
    machine: PhantomData<fn() -> M>,
}

impl<M: Machine> TypedKeyspace<M> {
    /// Creates a client, like [`Keyspace::open`].
    ///
    /// # Errors
    ///
    /// As for [`Client::open`].
    pub fn open(name: &str, options: Options) -> Result<Self, ClientError> {
        Ok(Self { router: Keyspace::open(name, options)?.router, machine: PhantomData })
    }

    /// Applies a command in the shard of `key`.
    ///
    /// # Errors
    ///
    /// As for [`Keyspace::shard`] and [`TypedClient::execute`].
    pub async fn execute(&self, key: impl Into<Bytes>, command: &M::Command) -> Result<Stamped<M::Reply>, TypedError> {
        let execute = |client| async move {
            match (TypedClient { client, machine: self.machine }).execute(command).await {
                Err(TypedError::Client(error)) => Err(error),
                result => Ok(result),
            }
        };
        self.router.with_shard(&key.into(), execute).await?
    }

    /// Evaluates a query in the shard of `key`.
    ///
    /// # Errors
    ///
    /// As for [`Keyspace::shard`] and [`TypedClient::query`].
    pub async fn query(&self, key: impl Into<Bytes>, level: Level, query: &M::Query) -> Result<Stamped<M::Answer>, TypedError> {
        let (level, query) = (level, &checked_query::<M>(query)?);
        decode_answer(self.router.with_shard(&key.into(), |client| async move { client.read(level, query.clone()).await }).await?)
    }

    /// Evaluates a query in every shard that may have a routing key with this prefix. Each shard answers at its own instant.
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query), in any shard.
    pub async fn query_all(&self, prefix: impl Into<Bytes>, level: Level, query: &M::Query) -> Result<Vec<Stamped<M::Answer>>, TypedError> {
        let (range, level, query) = (&RangeQuery::prefix(prefix.into()), level, &checked_query::<M>(query)?);
        let read_all = |map: Arc<KeyspaceMap>| {
            let read = |share: ShardRange| {
                let (client, query) = (self.router.client(&share.shard), query.clone());
                async move { client?.read(level, query).await }
            };
            try_join_all(map.split(&range.key, &range.range_end).into_iter().map(read).collect())
        };
        self.router.with_map(&[(&range.key, &range.range_end)], read_all).await?.into_iter().map(decode_answer).collect()
    }
}

impl<M> Clone for TypedKeyspace<M> {
    fn clone(&self) -> Self {
        Self { router: self.router.clone(), machine: PhantomData }
    }
}

impl<M> std::fmt::Debug for TypedKeyspace<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TypedKeyspace").field(&self.router).finish()
    }
}

fn checked_command<M: Machine>(command: &M::Command) -> Result<Bytes, Rejection> {
    if has_lossy_option(command) { Err(Rejection::LossyOption) } else { Ok(encode_command::<M>(command)) }
}

fn checked_query<M: Machine>(query: &M::Query) -> Result<Bytes, Rejection> {
    if has_lossy_option(query) { Err(Rejection::LossyOption) } else { Ok(encode_query::<M>(query)) }
}

async fn query_collection<T: DeserializeOwned>(client: &Client, query: CollectionQuery) -> Result<T, TypedError> {
    let options = ReadOptions { level: Some(Level::Strong), degrade: false };
    let answer = client.read_until(options, query.to_query(), QueryCost::Bounded, client.deadline()).await?;
    Ok(decode_answer(answer)?.value)
}

fn decode_answer<T: DeserializeOwned>(Stamped { value, stamp }: Stamped<Bytes>) -> Result<Stamped<T>, TypedError> {
    Ok(Stamped { value: decode_response(&value, ValueKind::Answer)?, stamp })
}

/// Decodes a reply or an answer. The error tells a value that this program does not know from the response of another kind of namespace.
fn decode_response<T: DeserializeOwned>(response: &Bytes, kind: ValueKind) -> Result<T, TypedError> {
    let reason = match Encoded(response.clone()).try_decode::<Result<T, Rejection>>() {
        Ok(result) => return Ok(result?),
        Err(reason) => reason,
    };
    if let Some(refusal) = store_refusal(response) {
        return Err(refusal.into());
    }

    Err(match Encoded(response.clone()).decode::<Result<IgnoredAny, IgnoredAny>>() {
        Some(Ok(_)) => Undecodable { kind, reason }.into(),
        Some(Err(_)) => {
            ClientError::Refused(format!("this program does not know the machine's reason ({reason}); upgrade it").into()).into()
        }
        None if kind == ValueKind::Reply => ClientError::Unknown("the reply does not have the type `Machine::Reply`".into()).into(),
        None => MISMATCHED_REPLY.into(),
    })
}

/// Recognises the reply of a store, which a client reaches if it names no namespace.
fn store_refusal(reply: &Bytes) -> Option<ClientError> {
    let is_refusal = matches!(Reply::from_bytes(reply), Ok(Reply::Refused(_) | Reply::Read(Answer::Refused(_))));
    is_refusal.then(|| ClientError::Refused("the namespace is a key-value store: set `Options::namespace` to the machine's".into()))
}
