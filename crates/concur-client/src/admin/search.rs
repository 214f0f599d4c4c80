//! `Search` finds the nodes of a scope that respond, beginning with the endpoints and following the directory.
//!
//! It probes one candidate at a time, in order. A paused node still accepts connections, so once a probe is late, it probes all others
//! together. It tries each candidate once, so a cluster that is down fails an operation at once.

use super::connector::{Connector, TIMEOUT_MESSAGE};
use super::error::{Error, ErrorKind, Result};
use crate::directory::DirectoryError;
use crate::error::root_cause_message;
use crate::scope::{Probe, locate};
use concur_directory::PRIMARY_ALIAS;
use concur_proto::concur::v1::MemberLocation;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// How long a probe may take before the other candidates are probed too.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// How long silent candidates may delay a result that is already known.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(1500);

pub(super) struct Search<'a> {
    connector: &'a Connector,
    queue: VecDeque<String>,
    probed: BTreeSet<String>,
    probes: JoinSet<(String, Result<Finding>)>,
    /// The observers, the diverged members, and those without a quorum.
    deferred: VecDeque<Node>,
    /// The addresses of the voters, if a directory has named them.
    pub(super) voters: Vec<String>,
    /// The last failure of a voter, or else of any candidate.
    failure: Option<Error>,
    /// The response of a node outside the scope.
    rejection: Option<Status>,
}

/// A node within the scope.
pub(super) struct Node {
    pub(super) endpoint: String,
    pub(super) channel: Channel,
    /// False for an observer, a diverged member, and a member without a quorum.
    pub(super) is_preferred: bool,
    /// See [`Probe::is_disputed`].
    pub(super) is_disputed: bool,
}

enum Finding {
    Inside(Channel, Probe),
    Outside(Status, Vec<MemberLocation>),
}

impl<'a> Search<'a> {
    pub(super) fn new(connector: &'a Connector) -> Self {
        let (probed, probes, deferred, voters) = Default::default();
        Self { connector, queue: connector.endpoints().into(), probed, probes, deferred, voters, failure: None, rejection: None }
    }

    pub(super) fn extend(&mut self, urls: impl Iterator<Item = String>) {
        self.queue.extend(urls.map(|url| concur_tls::address(&url)));
    }

    /// The next node. Voters with a quorum come first.
    pub(super) async fn next(&mut self) -> Option<Node> {
        while let Some(node) = self.next_responding().await {
            if node.is_preferred {
                return Some(node);
            }
            self.deferred.push_back(node);
        }
        self.deferred.pop_front()
    }

    /// The next node, whatever its role and its state are.
    pub(super) async fn next_responding(&mut self) -> Option<Node> {
        loop {
            self.start_probe();
            let result = match timeout(HEDGE_DELAY, self.probes.join_next()).await {
                Ok(result) => result,
                Err(_) => {
                    while self.start_probe() {}
                    let has_result = !self.deferred.is_empty() || self.is_unknown_namespace();
                    timeout(if has_result { STRAGGLER_TIMEOUT } else { Duration::MAX }, self.probes.join_next()).await.ok()?
                }
            };
            match result?.ok()? {
                (endpoint, Ok(Finding::Inside(channel, probe))) => {
                    self.add_voters(&probe.members);
                    let is_observer = |member: &MemberLocation| !member.is_voter && concur_tls::address(&member.client_url) == endpoint;
                    let is_preferred = probe.has_quorum.is_none_or(|has_quorum| has_quorum && !probe.members.iter().any(is_observer));
                    return Some(Node {
                        endpoint,
                        channel,
                        is_preferred: is_preferred && !probe.is_diverged,
                        is_disputed: probe.is_disputed,
                    });
                }
                (_, Ok(Finding::Outside(status, members))) => {
                    self.add_voters(&members);
                    self.rejection = Some(status);
                }
                (endpoint, Err(failure)) if self.failure.is_none() || self.voters.is_empty() || self.voters.contains(&endpoint) => {
                    self.failure = Some(failure);
                }
                (_, Err(_)) => {}
            }
        }
    }

    /// Why no node was found.
    pub(super) fn error(&self) -> Error {
        let (endpoints, name) = (self.connector.endpoints().join(", "), self.connector.namespace_label());
        let cause = self.failure.as_ref().map(Error::to_string).unwrap_or_default();
        match &self.rejection {
            None => {
                Error::unreachable(format!("cannot connect to {endpoints}: {cause}. Check that the cluster is running, or set --endpoints"))
            }
            Some(status) if self.is_unknown_namespace() => {
                Error::caused_by(ErrorKind::InvalidInput, DirectoryError::NotFound(status.message().into()))
            }
            Some(status) if cause.is_empty() => {
                let kind = if self.voters.is_empty() { self.connector.purpose.wrong_endpoint_kind() } else { ErrorKind::Unreachable };
                Error::new(kind, format!("no member of {name} was found through --endpoints: {}", status.message()))
            }
            Some(_) => {
                let addresses = if self.voters.is_empty() { endpoints } else { self.voters.join(", ") };
                Error::unreachable(format!("no member of {name} responds at {addresses}: {cause}. Check that its nodes are running"))
            }
        }
    }

    fn is_unknown_namespace(&self) -> bool {
        self.voters.is_empty() && self.rejection.as_ref().is_some_and(|status| status.code() == Code::NotFound)
    }

    /// Queues the voters first. Those that are endpoints keep their order.
    fn add_voters(&mut self, members: &[MemberLocation]) {
        let urls = members.iter().filter(|member| member.is_voter).map(|member| &member.client_url);
        for address in urls.filter(|url| self.connector.options.may_dial(url)).map(|url| concur_tls::address(url)) {
            if !self.voters.contains(&address) {
                self.voters.push(address.clone());
                self.queue.push_back(address);
            }
        }
        self.queue.make_contiguous().sort_by_key(|candidate| !self.voters.contains(candidate));
    }

    /// Returns whether a candidate was left.
    fn start_probe(&mut self) -> bool {
        let Some(endpoint) = std::iter::from_fn(|| self.queue.pop_front()).find(|endpoint| self.probed.insert(endpoint.clone())) else {
            return false;
        };
        let connector = self.connector.clone();
        self.probes.spawn(async move {
            let result = timeout(connector.options.timeout, examine(&connector, &endpoint)).await;
            (endpoint, result.unwrap_or_else(|_| Err(Error::unreachable(TIMEOUT_MESSAGE))))
        });
        true
    }
}

async fn examine(connector: &Connector, endpoint: &str) -> Result<Finding> {
    let (channel, namespace) = (connector.open_channel(endpoint).await?, connector.scope.namespace().unwrap_or(PRIMARY_ALIAS));
    match connector.scope.probe(&channel, endpoint).await {
        Ok(mut probe) => {
            if probe.has_quorum == Some(false) || probe.is_diverged {
                probe.members = locate(&channel, namespace).await.unwrap_or_default();
            }
            Ok(Finding::Inside(channel, probe))
        }
        Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::NotFound) => {
            Ok(Finding::Outside(status, locate(&channel, namespace).await.unwrap_or_default()))
        }
        Err(status) => Err(Error::unreachable(root_cause_message(&status))),
    }
}
