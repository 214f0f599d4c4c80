//! `Subscription` receives one member's records, subscribes again after a failure, and reports every loss as a gap.

use crate::admin::connection::connector::{Connector, Purpose};
use crate::admin::connection::{RequestKind, client};
use crate::admin::error::{Error, ErrorKind, Result};
use crate::connection::scope::Scope;
use crate::error::status_failure;
use crate::etcd_fallback::{describe_missing_service, lacks_admin_service};
use concur_base::helpers::pluralise;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::{RequestRecord, RequestsRequest, RequestsResponse};
use futures_util::stream::{self, BoxStream};
use std::collections::VecDeque;
use std::fmt;
use std::time::{Duration, Instant, SystemTime};
use tonic::{Code, Streaming};

/// The delay of a retry grows with the gap, because each costs the member a login.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
/// An idle member sends an empty response this often.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// An item of a [`RequestStream`](super::RequestStream).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum RequestEvent {
    /// Calls that one member has served.
    Records {
        /// Their namespace or shard.
        namespace: String,
        /// At least one record.
        records: Vec<RequestRecord>,
    },
    /// Records may be missing.
    Gap(RequestGap),
}

/// A loss of one member's records.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RequestGap {
    /// The namespace or shard.
    pub namespace: String,
    /// The member's name.
    pub member: String,
    /// When the client noticed it.
    pub time: SystemTime,
    /// What is missing.
    pub kind: GapKind,
}

/// The extent of a [`RequestGap`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum GapKind {
    /// The member dropped this many records, because the client read too slowly or keys were erased.
    Dropped(u64),
    /// The member sends no records from now on, for this reason.
    Began(String),
    /// A returned or new member sends records, but those of this period are missing.
    Ended(Duration),
}

impl fmt::Display for RequestGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "gap at {} in {}: ", self.member, self.namespace)?;
        match &self.kind {
            GapKind::Dropped(count) => write!(f, "it dropped {}", pluralise(*count as usize, "record")),
            GapKind::Began(reason) => write!(f, "its calls are missing from now on: {reason}"),
            GapKind::Ended(duration) => write!(f, "subscribed now, but its calls of the last {duration:.1?} are missing"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Member {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) address: String,
    /// Whether another member advertises the same URL, such as a loopback one.
    pub(super) shares_url: bool,
}

impl Member {
    pub(super) fn gap(&self, kind: GapKind) -> RequestEvent {
        RequestEvent::Gap(RequestGap { namespace: self.namespace.clone(), member: self.name.clone(), time: SystemTime::now(), kind })
    }
}

pub(super) struct Subscription {
    pub(super) member: Member,
    pub(super) is_redacted: bool,
    /// The start of the present gap, and the failure that was reported as its cause.
    pub(super) gap_start: Option<Instant>,
    pub(super) failure: Option<Error>,
    connector: Connector,
    filter: RequestsRequest,
    responses: Option<Streaming<RequestsResponse>>,
    next_number: u64,
    /// The events of the last response.
    events: VecDeque<RequestEvent>,
}

impl Subscription {
    pub(super) fn new(connector: &Connector, member: Member, filter: &RequestsRequest) -> Self {
        let connector = connector.within(Scope::of(&member.namespace), Purpose::Root);
        let filter = RequestsRequest { namespace: member.namespace.clone(), ..filter.clone() };
        let events = VecDeque::new();
        Self { member, is_redacted: false, gap_start: None, failure: None, connector, filter, responses: None, next_number: 0, events }
    }

    /// Makes the first attempt.
    pub(super) async fn start(mut self) -> Result<Self> {
        self.step().await.map(|()| self)
    }

    pub(super) fn into_events(self) -> BoxStream<'static, Result<RequestEvent>> {
        Box::pin(stream::unfold(self, |mut subscription| async move { Some((subscription.next().await, subscription)) }))
    }

    async fn next(&mut self) -> Result<RequestEvent> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            if let Some(gap_start) = self.gap_start {
                tokio::time::sleep((gap_start.elapsed() / 4).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX)).await;
            }
            self.step().await?;
        }
    }

    /// Turns one response or outage into events. It fails only if the member refuses the user or the filter.
    async fn step(&mut self) -> Result {
        let started_at = Instant::now();
        match self.receive().await {
            Ok(response) => self.handle_response(response),
            Err(error) if !error.is_transient() => return Err(error),
            Err(error) if self.failure.is_none() => {
                self.events.push_back(self.member.gap(GapKind::Began(error.to_string())));
                self.gap_start.get_or_insert(started_at);
                self.failure = Some(error);
            }
            Err(_) => {}
        }
        Ok(())
    }

    async fn receive(&mut self) -> Result<RequestsResponse> {
        let mut responses = match self.responses.take() {
            Some(responses) => responses,
            None => self.subscribe().await?,
        };

        let reason = match tokio::time::timeout(HEARTBEAT_INTERVAL + self.connector.timeout(), responses.message()).await {
            Ok(Ok(Some(response))) if self.member.shares_url && response.member != self.member.name => {
                format!("its advertised address leads to {}", response.member)
            }
            Ok(Ok(Some(response))) => {
                self.responses = Some(responses);
                return Ok(response);
            }
            Ok(Ok(None)) => "the member ended the stream".into(),
            Ok(Err(status)) if std::error::Error::source(&status).is_some() => "the connection closed".into(),
            Ok(Err(status)) => return Err(Error::unreachable(status_failure(&status))),
            Err(_) => "no response within --timeout".into(),
        };
        Err(Error::unreachable(reason))
    }

    async fn subscribe(&mut self) -> Result<Streaming<RequestsResponse>> {
        let Member { name, address, .. } = &self.member;
        if !self.connector.options.may_dial(address) {
            return Err(Error::unreachable(format!("{name} advertises no client address that this client may use")));
        }
        let connection = match self.connector.connect_to(address).await {
            // A busy member may accept the login later. A wrong password is invalid input.
            Err(error) if error.is(ErrorKind::Failed) => return Err(error.reclassified(ErrorKind::Unreachable)),
            result => result?,
        };

        self.next_number = 0;
        match connection.attempt(client!(AdminClient, connection).requests(self.filter.clone())).await {
            Ok(response) => Ok(response.into_inner()),
            Err(status) if lacks_admin_service(&status) => Err(Error::unreachable(describe_missing_service(name))),
            Err(status) if status.code() == Code::PermissionDenied => {
                Err(Error::failed(status_failure(&status)).with_context("requests need an operator or the namespace's root"))
            }
            Err(status) => {
                let error = connection.diagnose(RequestKind::Read, &status).await;
                Err(if error.is(ErrorKind::InvalidInput) { error } else { error.reclassified(ErrorKind::Unreachable) })
            }
        }
    }

    fn handle_response(&mut self, RequestsResponse { records, next_number, redacted, .. }: RequestsResponse) {
        (self.failure, self.is_redacted) = (None, redacted);
        if let Some(gap_start) = self.gap_start.take() {
            self.events.push_back(self.member.gap(GapKind::Ended(gap_start.elapsed())));
        }

        let dropped_count = next_number.saturating_sub(self.next_number).saturating_sub(records.len() as u64);
        self.next_number = next_number;
        if !records.is_empty() {
            self.events.push_back(RequestEvent::Records { namespace: self.member.namespace.clone(), records });
        }
        if dropped_count > 0 {
            self.events.push_back(self.member.gap(GapKind::Dropped(dropped_count)));
        }
    }
}
