//! `PinnedCut` drives a [`Cut`]: one member of each store keeps a state in which every transaction is whole or absent.

use crate::admin::connection::connector::Connector;
use crate::admin::connection::{Connection, RequestKind, client};
use crate::admin::error::{Error, Result};
use crate::admin::handle::PARALLEL_CALLS_MAX;
use crate::connection::scope::Scope;
use crate::directory::NamespaceView;
use crate::retry::random_nonzero;
use concur_kv::cross_txn::{CrossCommand, CrossError, CrossReply, CrossStatus, Cut, CutError, CutStep};
use concur_proto::concur::admin::v1::CutBackupRequest;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::cut_backup_request::Step;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// A cut outwaits a crashed client's locks, even if the timeout of a request is short.
const CUT_TIME_MIN: Duration = Duration::from_secs(15);

/// The id of a consistent cut of a transaction scope. Its text can be passed to other machines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CutId {
    /// The scope.
    pub scope: String,
    nonce: u64,
    attempt: u32,
}

pub(in crate::admin) struct PinnedCut {
    pub(in crate::admin) id: CutId,
    members: Vec<Member>,
}

/// The member through which a store takes part.
#[derive(Clone)]
struct Member {
    namespace: String,
    namespace_id: u64,
    connector: Connector,
    connection: Connection,
    /// The error of the latest reservation or pin.
    error: Option<Error>,
}

impl PinnedCut {
    /// Cuts some or all stores of a scope. Each comes with a connector that reaches its voters.
    pub(in crate::admin) async fn make(scope: &str, stores: Vec<&(NamespaceView, Connector)>, ttl: Duration) -> Result<Self> {
        let connections = Vec::from_iter(stores.into_iter().map(|(namespace, connector)| Member::connect(namespace, connector)));
        let members: Vec<Member> = stream::iter(connections).buffered(PARALLEL_CALLS_MAX).try_collect().await?;
        let timeout = members.iter().map(|member| member.connection.timeout).fold(CUT_TIME_MIN, Duration::max);
        let mut pinned = Self { id: CutId { scope: scope.into(), nonce: random_nonzero(), attempt: 0 }, members };

        let (mut cut, started_at, mut replies) =
            (Cut::new(pinned.members.len(), pinned.id.nonce.into(), timeout), Instant::now(), Vec::new());
        loop {
            match cut.advance(std::mem::take(&mut replies), started_at.elapsed()) {
                CutStep::Send(commands) => {
                    let is_release = matches!(commands.first(), Some((_, CrossCommand::Release { .. })));
                    replies = pinned.send(if is_release { Step::Release } else { Step::Reserve }, ttl).await;
                }
                CutStep::Sleep(delay) => tokio::time::sleep(delay).await,
                CutStep::Pin => {
                    pinned.id.attempt += 1;
                    replies = pinned.send(Step::Pin, ttl).await;
                }
                CutStep::Done(Ok(())) => return Ok(pinned),
                CutStep::Done(Err(cause)) => {
                    pinned.renew(Duration::ZERO).await;
                    let member = pinned.members.swap_remove(cause.store());
                    let error = member.error.filter(|_| !matches!(cause, CutError::Busy(_)));
                    return Err(error.unwrap_or_else(|| Error::failed(cause.to_string())).with_context(&member.namespace));
                }
            }
        }
    }

    /// Asks the members to keep their states for `ttl` from now. A failure shows when the state is saved.
    pub(in crate::admin) async fn renew(&mut self, ttl: Duration) {
        self.send(Step::Renew, ttl).await;
    }

    /// Renews the cut, and returns the namespaces whose members no longer have it, or do not respond.
    pub(in crate::admin) async fn find_lost(&mut self, ttl: Duration) -> Vec<String> {
        let replies = self.send(Step::Renew, ttl).await;
        let lost = self.members.iter().zip(replies).filter(|(_, reply)| !matches!(reply, Some(CrossReply::Status(_))));
        lost.map(|(member, _)| member.namespace.clone()).collect()
    }

    async fn send(&mut self, step: Step, ttl: Duration) -> Vec<Option<CrossReply>> {
        let (mut calls, ttl_s) = (JoinSet::new(), u32::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(u32::MAX));
        for (index, mut member) in self.members.clone().into_iter().enumerate() {
            let (namespace, namespace_id) = (member.namespace.clone(), Some(member.namespace_id));
            let request =
                CutBackupRequest { namespace, namespace_id, step: step.into(), id: self.id.nonce, attempt: self.id.attempt, ttl_s };
            calls.spawn(async move { (index, (member.call(request).await, member)) });
        }
        let mut results = calls.join_all().await;
        results.sort_by_key(|(index, _)| *index);
        let replies;
        (replies, self.members) = results.into_iter().map(|(_, result)| result).unzip();
        replies
    }
}

impl Member {
    async fn connect(namespace: &NamespaceView, connector: &Connector) -> Result<Self> {
        let connector = connector.for_backup(Scope::of(&namespace.name));
        let connection = connector.connect().await.map_err(|error| error.with_context(&namespace.name))?;
        Ok(Self { namespace: namespace.name.clone(), namespace_id: namespace.id.0, connector, connection, error: None })
    }

    async fn call(&mut self, request: CutBackupRequest) -> Option<CrossReply> {
        let step = request.step();
        if step == Step::Reserve && self.error.is_some() {
            self.connection = self.connector.connect().await.ok()?;
        }
        let connection = &self.connection;
        let send = || async { connection.call(RequestKind::Read, client!(AdminClient, connection).cut_backup(request.clone())).await };
        let result = connection.with_login(send).await;
        if matches!(step, Step::Reserve | Step::Pin) {
            self.error = result.as_ref().err().cloned();
        }
        match result {
            Ok(response) if response.is_blocked => Some(CrossReply::Conflict),
            Ok(response) => {
                Some(CrossReply::Status(CrossStatus { version: response.version, part_count: response.part_count, ..Default::default() }))
            }
            // The recorded error replaces the reason.
            Err(error) => (!error.is_transient()).then_some(CrossReply::Refused(CrossError::NotInScope)),
        }
    }
}

impl CutId {
    /// The metadata that selects it in a request for a snapshot.
    pub(in crate::admin) fn metadata(&self) -> String {
        format!("{:016x}-{:x}", self.nonce, self.attempt)
    }
}

impl fmt::Display for CutId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.scope, self.metadata())
    }
}

impl FromStr for CutId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let parse = || {
            let (scope, numbers) = text.split_once(':')?;
            let (nonce, attempt) = numbers.split_once('-')?;
            Some(Self { scope: scope.into(), nonce: u64::from_str_radix(nonce, 16).ok()?, attempt: u32::from_str_radix(attempt, 16).ok()? })
        };
        parse().ok_or_else(|| Error::invalid("expected the id that `concur backup cut` printed"))
    }
}
