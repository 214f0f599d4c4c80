//! [`RequestStream`] merges the calls that the members of a namespace or a keyspace serve. No node forwards them, so it has a
//! `subscription` at each member, and polls the list of members.

mod subscription;

pub use subscription::{GapKind, RequestEvent, RequestGap};

use crate::admin::connection::connector::{Connector, Purpose};
use crate::admin::connection::{RequestKind, client};
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::admin::keyspace::KeyspaceAdmin;
use crate::connection::scope::Scope;
use bytes::Bytes;
use concur_base::helpers::pluralise;
use concur_directory::PRIMARY_ALIAS;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::{LocateKeyspaceRequest, LocateRequest, RequestsRequest};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use subscription::{Member, Subscription};
use tokio_stream::StreamMap;

const LISTING_INTERVAL: Duration = Duration::from_secs(2);
/// Each subscription begins with a login, and a node verifies only two passwords at a time.
const CONCURRENT_LOGINS_MAX: usize = 16;

/// Live calls, in order for each member. Dropping it ends its subscriptions.
pub struct RequestStream {
    connector: Connector,
    source: Source,
    filter: RequestsRequest,
    subscriptions: StreamMap<Member, BoxStream<'static, Result<RequestEvent>>>,
    next_listing: Option<BoxFuture<'static, Result<BTreeSet<Member>>>>,
    listed_at: Instant,
    started_at: Instant,
    is_redacted: bool,
}

#[derive(Clone)]
enum Source {
    Namespace(String),
    /// The prefix may be another jurisdiction's key, so only the routes that overlap it receive it.
    Keyspace {
        name: String,
        prefix: Bytes,
    },
}

impl Admin {
    /// Subscribes to the calls that pass a filter, at every member of its namespace. An empty namespace means the primary one.
    ///
    /// # Errors
    ///
    /// Fails if no member accepts the subscription, or the user is neither an operator nor the namespace's `root`.
    pub async fn requests(&self, filter: RequestsRequest) -> Result<RequestStream> {
        let name = if filter.namespace.is_empty() { PRIMARY_ALIAS } else { &filter.namespace };
        RequestStream::open(self.connector.within(Scope::of(name), Purpose::Data), Source::Namespace(name.into()), filter).await
    }
}

impl KeyspaceAdmin {
    /// Like [`Admin::requests`], for the present and future shards. It ignores the filter's namespace.
    ///
    /// # Errors
    ///
    /// As for [`Admin::requests`], and if no route has the prefix.
    pub async fn requests(&self, filter: RequestsRequest) -> Result<RequestStream> {
        let source = Source::Keyspace { name: self.name.clone(), prefix: filter.prefix.clone() };
        RequestStream::open(self.admin.connector.clone(), source, filter).await
    }
}

impl RequestStream {
    /// Waits for the next event. Dropping the future loses none.
    ///
    /// # Errors
    ///
    /// Fails if the user has lost its rights, or the namespace is removed. An outage is a gap instead.
    pub async fn next(&mut self) -> Result<RequestEvent> {
        loop {
            let next_listing = self.next_listing.get_or_insert_with(|| {
                // The namespace may outlive all the endpoints.
                let connector = self.connector.preferring(self.subscriptions.keys().map(|member| member.address.clone()));
                let listing = self.source.clone().list_members(connector);
                Box::pin(async {
                    tokio::time::sleep(LISTING_INTERVAL).await;
                    listing.await
                })
            });
            let listing = tokio::select! {
                Some((_, event)) = self.subscriptions.next() => return event,
                listing = next_listing => listing,
            };

            self.next_listing = None;
            match listing {
                Ok(members) => self.follow(members),
                Err(error) if error.is_transient() => {}
                // The primary namespace cannot be removed, so a restore is replacing it.
                Err(error) if self.connector.scope == Scope::Primary && error.error_cause() == crate::ErrorCause::UnknownNamespace => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether the records lack keys and users, as a `viewer`'s do.
    pub fn is_redacted(&self) -> bool {
        self.is_redacted
    }

    /// The time for which the members have been recording.
    pub fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    async fn open(connector: Connector, source: Source, filter: RequestsRequest) -> Result<Self> {
        let members = source.clone().list_members(connector.clone()).await?;
        let listed_at = Instant::now();
        let attempts = Vec::from_iter(members.into_iter().map(|member| Subscription::new(&connector, member, &filter).start()));
        let mut attempts = stream::iter(attempts).buffer_unordered(CONCURRENT_LOGINS_MAX);

        let (mut subscriptions, mut start_times, mut is_redacted) = (StreamMap::new(), Vec::new(), false);
        let mut failure = Error::unreachable("no member has started yet; see `concur status`");
        while let Some(subscription) = attempts.next().await.transpose()? {
            match &subscription.failure {
                Some(error) => failure = error.clone(),
                None => start_times.push(Instant::now()),
            }
            is_redacted |= subscription.is_redacted;
            subscriptions.insert(subscription.member.clone(), subscription.into_events());
        }

        let started_at = *start_times.get(start_times.len() / 2).ok_or(failure)?;
        connector.note(&format!("subscribed at {} of {}", start_times.len(), pluralise(subscriptions.len(), "member")));
        Ok(Self { connector, source, filter, subscriptions, next_listing: None, listed_at, started_at, is_redacted })
    }

    fn follow(&mut self, members: BTreeSet<Member>) {
        let known = BTreeSet::from_iter(self.subscriptions.keys().cloned());
        // The node that responded may not have learned an address that is known here.
        let members = BTreeSet::from_iter(members.into_iter().map(|listed| {
            let is_same = |member: &&Member| (&member.namespace, &member.name) == (&listed.namespace, &listed.name);
            if listed.address.is_empty() { known.iter().find(is_same).cloned().unwrap_or(listed) } else { listed }
        }));

        for member in known.difference(&members) {
            // Its last records may be unread.
            let gap = member.gap(GapKind::Began("it is no longer a member, or has a new address".into()));
            self.subscriptions.insert(member.clone(), Box::pin(stream::iter([Ok(gap)])));
        }

        for member in members.difference(&known) {
            let mut subscription = Subscription::new(&self.connector, member.clone(), &self.filter);
            subscription.gap_start = Some(self.listed_at);
            self.subscriptions.insert(member.clone(), subscription.into_events());
        }
        self.listed_at = Instant::now();
    }
}

impl Source {
    async fn list_members(self, connector: Connector) -> Result<BTreeSet<Member>> {
        let connection = connector.anonymous().connect().await?;
        let mut client = client!(AdminClient, connection);
        let locations = match self {
            Self::Namespace(namespace) => vec![connection.call(RequestKind::Read, client.locate(LocateRequest { namespace })).await?],
            Self::Keyspace { name, prefix } => {
                let call = client.locate_keyspace(LocateKeyspaceRequest { keyspace: name.clone() });
                let mut routes = connection.call(RequestKind::Read, call).await?.routes;
                routes.retain(|route| route.prefix.starts_with(&prefix) || prefix.starts_with(&route.prefix));
                if routes.is_empty() {
                    return Err(Error::invalid(format!("no route has these keys; see `concur keyspace show {name}`")));
                }
                routes.into_iter().flat_map(|route| route.shards).collect()
            }
        };

        let mut members = BTreeSet::new();
        for location in locations {
            for member in &location.members {
                let address = connector.check.address_of(&member.name, &member.client_url);
                let shares_url = location.members.iter().any(|other| other != member && other.client_url == member.client_url);
                members.insert(Member { namespace: location.namespace.clone(), name: member.name.clone(), address, shares_url });
            }
        }
        Ok(members)
    }
}
