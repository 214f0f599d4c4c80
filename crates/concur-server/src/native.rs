//! The native API: commands with sessions, reads at a level and watches, for any namespace and state machine.
//!
//! Commands and queries are bytes in the encoding of the namespace's state machine. A namespace in which this node does not vote
//! is refused with the names of those that do.
//!
//! A status says what its caller must know to try again: `ResourceExhausted` and `Unavailable` that nothing was done, `DeadlineExceeded`
//! that it may be done yet, `Aborted` that the session is not known and nothing was done, `FailedPrecondition` that another node is to be
//! asked. Any other status means that every node would refuse the request.
//!
//! In a store with auth on, a request carries a token obtained through etcd's API, and a command or query runs with that user's
//! permissions. Changes and snapshots need the role `root`; everything else needs a user. Namespaces share a node's links and
//! disk, so while auth is on in etcd's namespace, administering any other needs that `root` too.
//!
//! A read names its level, and a token where the level rests on one ([`ReadToken`]). The stamp says at which level it was served, which is a
//! weaker one only if the request allows that, and has the token that covers the answer too.
//!
//! On the wire a level that is left out is `STRONG`. So a read that leaves its level to the namespace says so in its metadata, `concur-level:
//! namespace`, and finds the level served under the same name in the answer's. A member that ignores this serves it strongly.

mod guard;
mod namespace;
mod range;
mod snapshot;
pub(crate) mod watch;

pub(crate) use namespace::Namespace;
pub(crate) use range::stream_range;

use guard::Who;

use crate::auth::Authority;
use crate::etcd::alarm_name;
use crate::etcd::errors::token_refused;
use crate::handle::store::StoreHandle;
use crate::handle::{GroupStatus, MemberStatus, ReadOptions, Tokened};
use crate::identity::Identity;
use bytes::Bytes;
use concur_core::{Freshness, ReadToken, SessionId, Wire};
use concur_peers::{Change, Outcome};
use concur_proto::concur::v1 as pb;
use concur_proto::concur::v1::concur_server::Concur;
use concur_replica::{InSession, Refused, Stamp as ReplicaStamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// The metadata by which a read leaves its level to the namespace.
const LEVEL: &str = "concur-level";

/// How long a node tries to catch up before it sends a snapshot of the state that it has.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);

/// The native API of one node.
#[derive(Clone)]
pub struct Native {
    shared: Arc<Shared>,
}

/// What is served, and who serves it.
pub(crate) struct Served {
    /// The ids at the start.
    pub(crate) identity: Identity,
    /// The namespace that etcd's API serves, if it is on this node.
    pub(crate) etcd_namespace: Option<String>,
    /// The member's name, and its region, which may be empty.
    pub(crate) name: String,
    pub(crate) region: String,
    pub(crate) request_time_max: Duration,
    pub(crate) request_bytes_max: usize,
    pub(crate) namespaces: BTreeMap<String, Arc<dyn Namespace>>,
    /// By namespace, the level of reads that name none; `strong` where it is missing.
    pub(crate) reads: BTreeMap<String, Freshness>,
    /// The namespaces that any member may hold.
    pub(crate) unrestricted: BTreeSet<String>,
    /// Where watches of a namespace are asked for, if it has any.
    pub(crate) stores: BTreeMap<String, StoreHandle>,
    /// Who votes in the namespaces that are not here.
    pub(crate) elsewhere: BTreeMap<String, String>,
}

struct Shared {
    served: Served,
    /// Authenticates callers.
    authority: Arc<Authority>,
    /// A snapshot is a copy of the state: there is one at a time.
    snapshots: Arc<Semaphore>,
}

impl std::ops::Deref for Shared {
    type Target = Served;

    fn deref(&self) -> &Served {
        &self.served
    }
}

impl std::fmt::Debug for Native {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Native({})", self.shared.name)
    }
}

impl Native {
    pub(crate) fn new(served: Served, authority: Arc<Authority>) -> Self {
        Self { shared: Arc::new(Shared { served, authority, snapshots: Arc::new(Semaphore::new(1)) }) }
    }

    #[allow(clippy::result_large_err)]
    fn namespace(&self, name: &str) -> Result<(&str, &Arc<dyn Namespace>), Status> {
        let name = if name.is_empty() { "default" } else { name };
        match self.shared.namespaces.get_key_value(name) {
            Some((name, namespace)) => Ok((name, namespace)),
            None => Err(match self.shared.elsewhere.get(name) {
                Some(voters) => Status::failed_precondition(format!("namespace `{name}` is not on this node; ask one of {voters}")),
                None => Status::not_found(format!("there is no namespace `{name}`")),
            }),
        }
    }

    fn identity(&self) -> Identity {
        let store = self.shared.etcd_namespace.as_ref().and_then(|name| self.shared.stores.get(name));
        store.and_then(|store| store.pulse().identity()).unwrap_or(self.shared.identity)
    }

    fn timeout(&self, deadline_ms: u32) -> Duration {
        let own = Duration::from_millis(u64::from(deadline_ms));
        if own.is_zero() { self.shared.request_time_max } else { own.min(self.shared.request_time_max) }
    }

    fn stamp(&self, namespace: &str, stamp: ReplicaStamp, level: Freshness, token: &ReadToken) -> Option<pb::Stamp> {
        let level = match level {
            Freshness::Strong => pb::Level::Strong,
            Freshness::Bounded(_) => pb::Level::Bounded,
            Freshness::Causal => pb::Level::Causal,
            Freshness::Monotonic => pb::Level::Monotonic,
            Freshness::ReadYourWrites => pb::Level::ReadYourWrites,
            Freshness::Eventual => pb::Level::Eventual,
        };
        Some(pb::Stamp {
            level: level as i32,
            namespace: namespace.to_owned(),
            epoch: stamp.epoch.0,
            position: stamp.position,
            node: self.identity().member,
            region: self.shared.region.clone(),
            name: self.shared.name.clone(),
            token: if token.is_empty() { Bytes::new() } else { token.to_bytes() },
        })
    }
}

impl Native {
    /// The stamp of an answer that every member gives.
    fn strong(&self, namespace: &str, stamp: ReplicaStamp) -> Option<pb::Stamp> {
        self.stamp(namespace, stamp, Freshness::Strong, &ReadToken::default())
    }
}

#[tonic::async_trait]
impl Concur for Native {
    type WatchStream = ReceiverStream<Result<pb::WatchReply, Status>>;
    type SnapshotStream = ReceiverStream<Result<pb::SnapshotPart, Status>>;

    async fn change(&self, request: Request<pb::ChangeRequest>) -> Result<Response<pb::ChangeReply>, Status> {
        let shown = guard::shown(&request);
        let request = request.into_inner();
        let (name, namespace) = self.namespace(&request.namespace)?;
        self.permit_administration(name, &shown).await?;
        let change = Change::from_bytes(&request.change).map_err(|_| Status::invalid_argument("this change cannot be read"))?;
        let reply = namespace.change(change, self.timeout(request.deadline_ms)).await.map_err(refused)?;
        let outcome = match Outcome::from_bytes(&reply.body) {
            Ok(Outcome::Done(configuration)) => Outcome::Done(configuration.for_clients()).to_bytes(),
            _ => reply.body,
        };
        Ok(Response::new(pb::ChangeReply { outcome, stamp: self.strong(name, reply.stamp) }))
    }

    async fn snapshot(&self, request: Request<pb::SnapshotRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        let shown = guard::shown(&request);
        let request = request.into_inner();
        let (name, namespace) = self.namespace(&request.namespace)?;
        // A namespace with users of its own decides who reads all of it.
        match self.is_protected(name) {
            true => self.permit(name, &shown, Who::Root).await?,
            false => self.permit_administration(name, &shown).await?,
        }
        let status = namespace.status().await.map_err(refused)?;
        let taken =
            || Status::resource_exhausted("this node sends another snapshot just now: try again when it is through, or ask another member");
        let permit = self.shared.snapshots.clone().try_acquire_owned().map_err(|_| taken())?;
        let kept = namespace.kept(CATCH_UP_MAX).await.map_err(refused)?;
        let from = snapshot::From { cluster: self.identity().cluster, node: self.identity().member, group: status.group };
        Ok(Response::new(snapshot::stream(from, kept, permit)))
    }

    async fn open_session(&self, request: Request<pb::OpenSessionRequest>) -> Result<Response<pb::OpenSessionReply>, Status> {
        let shown = guard::shown(&request);
        let request = request.into_inner();
        let (name, namespace) = self.namespace(&request.namespace)?;
        self.permit(name, &shown, Who::User).await?;
        if request.session == 0 {
            return Err(Status::invalid_argument("a session has a number that is not 0"));
        }
        let timeout = self.timeout(request.deadline_ms);
        let reply = namespace.open_session(SessionId(request.session), timeout).await.map_err(refused)?;
        Ok(Response::new(pb::OpenSessionReply { stamp: self.strong(name, reply.stamp) }))
    }

    async fn execute(&self, request: Request<pb::ExecuteRequest>) -> Result<Response<pb::ExecuteReply>, Status> {
        let shown = guard::shown(&request);
        let request = request.into_inner();
        let (name, namespace) = self.namespace(&request.namespace)?;
        if request.command.len() > self.shared.request_bytes_max {
            return Err(Status::invalid_argument(format!("a command has at most {} bytes", self.shared.request_bytes_max)));
        }
        let (number, received_below) = (request.number, request.received_below);
        if number > InSession::NUMBER_MAX {
            return Err(Status::invalid_argument(format!("a command's number in its session is at most {}", InSession::NUMBER_MAX)));
        }
        if received_below > number {
            return Err(Status::invalid_argument("the reply to this command was received already"));
        }
        let session = SessionId(request.session);
        let place = (request.session != 0).then_some(InSession { session, number, received_below });
        let command = self.command(name, &shown, request.command).await?;
        let what = Tokened::Write { session: place, body: command };
        let answer = namespace.with_token(token(&request.token)?, what, self.timeout(request.deadline_ms)).await;
        let is_full = self.shared.stores.get(name).is_some_and(|store| store.pulse().is_full());
        let (reply, token) = answer.map_err(|why| {
            token_refused(why, |why| match why {
                Refused::Busy if is_full => {
                    Status::resource_exhausted("this member's disk is full or too slow: it refuses writes that need space")
                }
                why => refused(why),
            })
        })?;
        Ok(Response::new(pb::ExecuteReply { reply: reply.body, stamp: self.stamp(name, reply.stamp, Freshness::Strong, &token) }))
    }

    async fn read(&self, request: Request<pb::ReadRequest>) -> Result<Response<pb::ReadReply>, Status> {
        let is_unnamed =
            request.get_ref().level == pb::Level::Strong as i32 && request.metadata().get(LEVEL).is_some_and(|level| level == "namespace");
        let shown = guard::shown(&request);
        let request = request.into_inner();
        let (name, namespace) = self.namespace(&request.namespace)?;
        let level = match pb::Level::try_from(request.level) {
            Ok(pb::Level::Strong) => Freshness::Strong,
            Ok(pb::Level::Bounded) => Freshness::Bounded(Duration::from_millis(request.staleness_ms_max.into())),
            Ok(pb::Level::Causal) => Freshness::Causal,
            Ok(pb::Level::Monotonic) => Freshness::Monotonic,
            Ok(pb::Level::ReadYourWrites) => Freshness::ReadYourWrites,
            Ok(pb::Level::Eventual) => Freshness::Eventual,
            Err(_) => return Err(Status::invalid_argument("an unknown level")),
        };
        let (body, seen) = (self.query(name, &shown, request.query).await?, token(&request.token)?);
        let timeout = self.timeout(request.deadline_ms);
        let options = ReadOptions { level: (!is_unnamed).then_some(level), degrade: request.degrade };
        let default = self.shared.reads.get(name).copied().unwrap_or_default();
        let (served, answer) = namespace.read(seen, options, default, body.clone(), timeout).await;
        let (reply, token) = answer.map_err(|why| token_refused(why, refused))?;
        let mut response = Response::new(pb::ReadReply::default());
        match range::oversized_range(self.shared.stores.get(name), &body, &reply.body, timeout).await? {
            None => *response.get_mut() = pb::ReadReply { answer: reply.body, stamp: self.stamp(name, reply.stamp, served, &token) },
            Some(range) => {
                let covered = namespace.with_token(token, Tokened::Covered { wrote: false }, timeout).await;
                let (reply, token) = covered.map_err(|why| token_refused(why, refused))?;
                let reply = pb::ReadReply { answer: Bytes::new(), stamp: self.stamp(name, reply.stamp, served, &token) };
                response.extensions_mut().insert(range::StreamedRange { range, reply });
            }
        }
        if is_unnamed && let Ok(text) = served.to_string().replace('µ', "u").parse() {
            response.metadata_mut().insert(LEVEL, text);
        }
        Ok(response)
    }

    async fn watch(&self, request: Request<Streaming<pb::WatchRequest>>) -> Result<Response<Self::WatchStream>, Status> {
        let shown = guard::shown(&request);
        Ok(Response::new(watch::serve(self.clone(), shown, request.into_inner())))
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Result<Response<pb::StatusReply>, Status> {
        let shown = guard::shown(&request);
        let protector = self.shared.etcd_namespace.as_ref().filter(|name| self.is_protected(name));
        for name in self.shared.namespaces.keys().filter(|name| protector.is_none_or(|protector| protector == *name)) {
            self.permit(name, &shown, Who::User).await?;
        }
        let mut groups = Vec::new();
        for namespace in self.shared.namespaces.values() {
            groups.push(namespace.status().await.map_err(refused)?);
        }
        unify_member_ids(&mut groups, self.shared.etcd_namespace.as_deref());
        let groups = groups.into_iter().map(|group| wire_group(group, &self.shared.unrestricted)).collect();
        Ok(Response::new(pb::StatusReply {
            cluster: self.identity().cluster,
            node: self.identity().member,
            name: self.shared.name.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            groups,
        }))
    }
}

/// A node that was added to several namespaces has an id in each. Shows the one from etcd's namespace, or else from the first that has it.
fn unify_member_ids(groups: &mut [GroupStatus], etcd_namespace: Option<&str>) {
    let mut by_name = BTreeMap::new();
    for group in groups.iter().filter(|group| Some(group.namespace.as_str()) == etcd_namespace).chain(groups.iter()) {
        for status in &group.members {
            by_name.entry(status.member.name.clone()).or_insert(status.node);
        }
    }
    for group in groups {
        let unified: BTreeMap<u64, u64> = group.members.iter().map(|status| (status.node, by_name[&status.member.name])).collect();
        let members = group.members.iter_mut().map(|status| &mut status.node);
        for id in members.chain(&mut group.voters).chain([&mut group.leader, &mut group.follows, &mut group.node]) {
            *id = unified.get(id).copied().unwrap_or(*id);
        }
    }
}

fn wire_group(group: GroupStatus, unrestricted: &BTreeSet<String>) -> pb::GroupStatus {
    // Clients name members as they are shown.
    let mut configuration = group.configuration.for_clients();
    for member in &mut configuration.members {
        if let Some(status) = group.members.iter().find(|status| status.member.id == member.id) {
            status.name().clone_into(&mut member.name);
        }
    }
    pb::GroupStatus {
        unrestricted: unrestricted.contains(&group.namespace),
        alarms: group.alarms.into_iter().map(|kind| alarm_name(kind).into()).collect(),
        namespace: group.namespace,
        strategy: group.strategy.into(),
        epoch: group.epoch,
        leader: group.leader,
        term: group.term,
        decided: group.executed + group.behind,
        executed: group.executed,
        revision: group.revision,
        voters: group.voters,
        observers: group.members.iter().filter(|member| !member.member.role.votes()).map(|member| member.node).collect(),
        feature_level: group.configuration.level,
        removed: group.configuration.removed.iter().map(|(name, _)| name.clone()).collect(),
        configuration: configuration.to_bytes(),
        role: group.seat.into(),
        change: group.change.unwrap_or_default(),
        lead_waits: group.lead_waits.unwrap_or_default(),
        passage_us: group.passage.map_or(0, |passage| u64::try_from(passage.as_micros()).unwrap_or(u64::MAX)),
        follows: group.follows,
        members: group.members.into_iter().map(wire_member).collect(),
    }
}

fn wire_member(status: MemberStatus) -> pb::MemberStatus {
    let name = status.name().to_owned();
    let member = status.member;
    pb::MemberStatus {
        node: status.node,
        role: member.role.word().into(),
        name,
        peer: member.peer,
        client: member.client,
        region: member.region,
        weight: member.weight,
        heard: status.heard,
        epoch: status.epoch,
        lag: status.lag,
    }
}

/// The token of a request; empty if it has none.
#[allow(clippy::result_large_err)]
fn token(bytes: &Bytes) -> Result<ReadToken, Status> {
    if bytes.is_empty() {
        return Ok(ReadToken::default());
    }
    ReadToken::from_bytes(bytes).map_err(|_| Status::invalid_argument("the token is damaged: it has to come back as it was given"))
}

/// What a client reads when the replica refuses.
fn refused(refused: Refused) -> Status {
    let why = refused.to_string();
    match refused {
        Refused::Busy => Status::resource_exhausted(why),
        Refused::Expired | Refused::Stopping => Status::unavailable(why),
        Refused::Unknown => Status::deadline_exceeded(why),
        Refused::NoSession => Status::aborted(why),
        Refused::NeedsQuery | Refused::TooLarge => Status::invalid_argument(why),
    }
}
