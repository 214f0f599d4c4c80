//! `Subscription` follows a machine's events with queries that wait, so it fails over like any read and leaves no state at a member.

use super::{TypedClient, TypedError, Undecodable, ValueKind, query_collection};
use crate::client::Client;
use concur_typed::{CollectionQuery, Cursor, EventPage, Machine};
use serde::de::DeserializeOwned;
use std::marker::PhantomData;

/// A machine's events in order, without gaps or repeats. See [`TypedClient::subscribe`].
#[derive(Debug)]
pub struct Subscription<E> {
    client: Client,
    name: String,
    page: EventPage,
    event_type: PhantomData<fn() -> E>,
}

impl<M: Machine> TypedClient<M> {
    /// Subscribes to the [`Events`](super::Events) with this name, from a cursor or else from now. Only `next` checks a cursor.
    ///
    /// # Errors
    ///
    /// As for [`Subscription::next`]. An unknown name is [malformed](super::Rejection::Malformed).
    pub async fn subscribe<E: DeserializeOwned>(&self, name: &str, cursor: Option<Cursor>) -> Result<Subscription<E>, TypedError> {
        let page = match cursor {
            Some(cursor) => EventPage { cursor, events: Default::default() },
            None => query_collection(&self.client, CollectionQuery::Events(name.into(), None)).await?,
        };
        Ok(Subscription { client: self.client.clone(), name: name.into(), page, event_type: PhantomData })
    }
}

impl<E: DeserializeOwned> Subscription<E> {
    /// Waits for the next event. Neither an error nor dropping the future loses one.
    ///
    /// # Errors
    ///
    /// - [`Compacted`](super::Rejection::Compacted) or [`HistoryMismatch`](super::Rejection::HistoryMismatch) if it cannot continue.
    /// - [`Undecodable`] for an event that is not an `E`, and again in every later call, until you [`skip`](Self::skip) it.
    /// - Any error of [`Client::read`], such as when no member has a quorum. After a transient one, call it again.
    pub async fn next(&mut self) -> Result<E, TypedError> {
        while self.page.events.is_empty() {
            self.page = query_collection(&self.client, CollectionQuery::Events(self.name.clone(), Some(self.cursor()))).await?;
        }
        let event = self.page.events[0].try_decode().map_err(|reason| Undecodable { kind: ValueKind::Event, reason })?;
        self.page.next();
        Ok(event)
    }

    /// Passes the event that [`next`](Self::next) cannot decode, and returns whether there was one. It never passes an `E`.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use concur_client::typed::{Subscription, TypedError, ValueKind};
    ///
    /// async fn print_known_events(mut events: Subscription<String>) -> Result<(), TypedError> {
    ///     loop {
    ///         match events.next().await {
    ///             Err(TypedError::Undecodable(value)) if value.kind == ValueKind::Event => _ = events.skip(),
    ///             event => println!("{}", event?),
    ///         }
    ///     }
    /// }
    /// ```
    pub fn skip(&mut self) -> bool {
        let is_undecodable = self.page.events.front().is_some_and(|event| event.decode::<E>().is_none());
        if is_undecodable {
            self.page.next();
        }
        is_undecodable
    }

    /// The cursor after the last event that [`next`](Self::next) has returned, or that was [skipped](Self::skip).
    pub fn cursor(&self) -> Cursor {
        self.page.cursor
    }
}
