//! `Search` chooses a node of a scope: for each administrative call, and for a client whose member has failed.
//!
//! It probes one candidate at a time, beginning with the endpoints and following the directory. Nodes that have failed recently come last.
//! A paused node still accepts connections, so once a probe is late, it probes all others together. It tries each candidate once, so a
//! cluster that is down fails an operation at once. Probes carry no credentials.
//!
//! The nodes behind a load balancer become candidates once a probe is late, or only failed candidates are left. Silence does not show that
//! an endpoint is a load balancer, so it costs only one more connection, and further ones at doubling intervals, until a node responds.

use crate::Options;
use crate::connection::cluster_check::ClusterCheck;
use crate::connection::pool::SharedConnection;
use crate::connection::scope::{Probe, Scope, locate, probe_default_quorum};
use crate::retry::failures::{failure_of, timeout_failure};
use concur_directory::PRIMARY_ALIAS;
use concur_proto::concur::v1::MemberLocation;
use concur_tls::ConnectFailure;
use futures_util::future::maybe_done;
use futures_util::stream::{BoxStream, StreamExt};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// How long a probe may take before the other candidates are probed too.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// How long a probe may take, at an unknown distance, before a second connection tests whether a load balancer has chosen a hung node.
const DISCOVERY_DELAY_MAX: Duration = Duration::from_millis(1500);
/// How long silent candidates may delay a result that is already known, unless they have failed before.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(1500);
/// Stands for the discovery among the pending candidates.
const DISCOVERY: &str = "";

pub(crate) struct Search<'a> {
    scope: &'a Scope,
    options: &'a Options,
    check: &'a Arc<ClusterCheck>,
    queue: VecDeque<String>,
    /// The node that the caller has [put back](Self::put_back).
    returned: Option<Node>,
    probed: BTreeSet<String>,
    /// The candidates whose probe is in flight.
    pending: BTreeSet<String>,
    probes: JoinSet<(String, Result<Finding, ConnectFailure>)>,
    /// The nodes that have responded, but were passed over.
    deferred: VecDeque<Node>,
    /// Whether a node has reported that it has no quorum.
    has_seen_outage: bool,
    has_started_discovery: bool,
    /// The addresses of the voters, if a directory has named them.
    pub(crate) voters: Vec<String>,
    /// The candidates that have failed.
    pub(crate) failures: BTreeMap<String, ConnectFailure>,
    /// The response of a node outside the scope.
    pub(crate) rejection: Option<Status>,
}

/// A node within the scope.
#[cfg_attr(not(feature = "admin"), allow(dead_code))]
pub(crate) struct Node {
    pub(crate) endpoint: String,
    pub(crate) channel: Channel,
    /// False for an observer, a diverged member, and a member without a quorum.
    pub(crate) is_preferred: bool,
    /// See [`Probe::is_disputed`].
    pub(crate) is_disputed: bool,
    /// Keeps the connection in the pool until a client has taken it.
    _connection: Arc<SharedConnection>,
}

enum Finding {
    Inside(Arc<SharedConnection>, Channel, Probe),
    Outside(Status, Vec<MemberLocation>),
    /// The next node behind a load balancer, if there is one, and the rest.
    Discovered(Option<String>, BoxStream<'static, String>),
}

impl<'a> Search<'a> {
    /// A search that begins with the endpoints of `options`.
    #[cfg(feature = "admin")]
    pub(crate) fn new(scope: &'a Scope, options: &'a Options, check: &'a Arc<ClusterCheck>) -> Self {
        let mut search = Self::among(Vec::new(), scope, options, check);
        search.extend(options.endpoints.iter().cloned());
        search
    }

    /// A search that begins with these addresses.
    pub(crate) fn among(addresses: Vec<String>, scope: &'a Scope, options: &'a Options, check: &'a Arc<ClusterCheck>) -> Self {
        Self {
            scope,
            options,
            check,
            queue: addresses.into(),
            returned: None,
            probed: BTreeSet::new(),
            pending: BTreeSet::new(),
            probes: JoinSet::new(),
            deferred: VecDeque::new(),
            has_seen_outage: false,
            has_started_discovery: false,
            voters: Vec::new(),
            failures: BTreeMap::new(),
            rejection: None,
        }
    }

    #[cfg(feature = "admin")]
    pub(crate) fn extend(&mut self, urls: impl Iterator<Item = String>) {
        self.queue.extend(urls.map(|url| concur_tls::address(&url)));
    }

    /// The next node. Voters with a quorum come first.
    pub(crate) async fn next(&mut self) -> Option<Node> {
        while let Some(node) = self.next_responding().await {
            // A node that rejects calls may still answer probes, and sooner than a healthy one.
            let is_overtaking = self.has_failed(&node.endpoint) && !self.pending.iter().all(|address| self.has_failed(address));
            match (node.is_preferred, is_overtaking) {
                (true, false) => return Some(node),
                (true, true) => self.deferred.push_front(node),
                (false, _) => self.deferred.push_back(node),
            }
        }
        self.take_deferred()
    }

    /// The first node that [`next`](Self::next) has passed over.
    pub(crate) fn take_deferred(&mut self) -> Option<Node> {
        self.deferred.pop_front()
    }

    /// Makes a node the next one again, without another probe.
    #[cfg(feature = "admin")]
    pub(crate) fn put_back(&mut self, node: Node) {
        self.returned = Some(node);
    }

    /// The next node, whatever its role and its state are.
    pub(crate) async fn next_responding(&mut self) -> Option<Node> {
        if let Some(node) = self.returned.take() {
            return Some(node);
        }
        loop {
            let (endpoint, finding) = self.next_finding().await?;
            self.pending.remove(&endpoint);
            match finding {
                Ok(Finding::Discovered(None, _)) => {}
                Ok(Finding::Discovered(Some(address), rest)) => {
                    self.queue.push_back(address);
                    self.continue_discovery(rest);
                }
                Ok(Finding::Inside(connection, channel, probe)) => {
                    self.add_voters(&probe.members);
                    self.has_seen_outage |= probe.has_quorum == Some(false);
                    let is_preferred = self.is_preferred(&endpoint, &probe);
                    return Some(Node { endpoint, channel, is_preferred, is_disputed: probe.is_disputed, _connection: connection });
                }
                Ok(Finding::Outside(status, members)) => {
                    self.add_voters(&members);
                    self.rejection = Some(status);
                }
                Err(failure) => {
                    self.failures.insert(endpoint, failure);
                }
            }
        }
    }

    /// The most telling failure of a voter, or else of any candidate.
    #[cfg(feature = "admin")]
    pub(crate) fn clearest_failure(&self) -> Option<&ConnectFailure> {
        let clearest = self.failures.iter().max_by_key(|(address, failure)| (self.voters.contains(address), failure.cause));
        clearest.map(|(_, failure)| failure)
    }

    /// Whether a node has denied that the namespace exists, and none has named its voters.
    pub(crate) fn is_unknown_namespace(&self) -> bool {
        self.voters.is_empty() && self.rejection.as_ref().is_some_and(|status| status.code() == Code::NotFound)
    }

    /// Starts a probe, and returns the first that ends.
    async fn next_finding(&mut self) -> Option<(String, Result<Finding, ConnectFailure>)> {
        self.start_probe();
        if self.pending.iter().all(|address| self.has_failed(address)) {
            self.start_discovery();
        }
        if let Ok(result) = timeout(HEDGE_DELAY, self.probes.join_next()).await {
            return result?.ok();
        }
        while self.start_probe() {}
        if let Ok(result) = timeout(self.discovery_delay().saturating_sub(HEDGE_DELAY), self.probes.join_next()).await {
            return result?.ok();
        }
        self.start_discovery();

        let has_result = !self.deferred.is_empty() || self.is_unknown_namespace();
        let have_all_failed = self.pending.iter().all(|address| self.has_failed(address));
        let patience = match (has_result, have_all_failed) {
            (false, _) => Duration::MAX,
            (true, false) => STRAGGLER_TIMEOUT,
            (true, true) => HEDGE_DELAY,
        };
        let Ok(result) = timeout(self.check.distance.stretch(patience), self.probes.join_next()).await else {
            self.pending.iter().filter(|address| *address != DISCOVERY).for_each(|address| self.check.failures.record(address));
            return None;
        };
        result?.ok()
    }

    /// How long all probes may be silent before the discovery starts.
    fn discovery_delay(&self) -> Duration {
        if self.has_started_discovery || self.check.balancers().is_empty() {
            Duration::ZERO
        } else if self.check.has_connected() {
            self.check.distance.stretch(HEDGE_DELAY).min(DISCOVERY_DELAY_MAX)
        } else {
            DISCOVERY_DELAY_MAX
        }
    }

    /// Lists the nodes behind the load balancers among the endpoints, once.
    fn start_discovery(&mut self) {
        if std::mem::replace(&mut self.has_started_discovery, true) || self.check.balancers().is_empty() {
            return;
        }
        let endpoints: Vec<_> = self.options.endpoints.iter().map(|endpoint| concur_tls::address(endpoint)).collect();
        self.continue_discovery(self.check.discover(&endpoints, self.check.distance.timeout(self.options)));
    }

    fn continue_discovery(&mut self, mut addresses: BoxStream<'static, String>) {
        self.pending.insert(DISCOVERY.into());
        self.probes.spawn(async move { (DISCOVERY.into(), Ok(Finding::Discovered(addresses.next().await, addresses))) });
    }

    fn has_failed(&self, address: &str) -> bool {
        self.check.failures.failed_at(address).is_some()
    }

    fn is_preferred(&self, endpoint: &str, probe: &Probe) -> bool {
        // A node that cannot tell is no better than a member that reports the outage.
        let has_quorum = probe.has_quorum.unwrap_or(!self.has_seen_outage);
        // The caller of etcd's API may have chosen an observer of the primary namespace for its local reads.
        let is_observer = self.scope.namespace().is_some()
            && probe.members.iter().any(|member| !member.is_voter && self.check.address_of(&member.name, &member.client_url) == endpoint);
        has_quorum && !is_observer && !probe.is_diverged
    }

    fn add_voters(&mut self, members: &[MemberLocation]) {
        for member in members.iter().filter(|member| member.is_voter && self.options.may_dial(&member.client_url)) {
            let address = self.check.address_of(&member.name, &member.client_url);
            if !self.voters.contains(&address) {
                self.voters.push(address.clone());
                self.queue.push_back(address);
            }
        }
    }

    /// Returns whether a candidate was left. Among those that have not failed, voters come first, and endpoints keep their order.
    fn start_probe(&mut self) -> bool {
        let candidates = self.queue.iter().filter(|address| !self.probed.contains(*address));
        let rank = |address: &&String| (self.check.failures.failed_at(address), !self.voters.contains(address));
        let Some(endpoint) = candidates.min_by_key(rank).cloned() else { return false };
        self.probed.insert(endpoint.clone());
        self.pending.insert(endpoint.clone());

        let prober = Prober { endpoint, scope: self.scope.clone(), check: self.check.clone(), options: self.options.clone() };
        self.probes.spawn(async move {
            let finding = prober.run().await;
            (prober.endpoint, finding)
        });
        true
    }
}

/// Probes one candidate.
struct Prober {
    endpoint: String,
    scope: Scope,
    check: Arc<ClusterCheck>,
    options: Options,
}

impl Prober {
    async fn run(&self) -> Result<Finding, ConnectFailure> {
        concur_tls::await_first_lookup(&self.endpoint).await;
        let started_at = Instant::now();
        let mut may_repeat = true;
        loop {
            let connection = self.check.connection(&self.endpoint, 0);
            let was_open = connection.if_open().is_some();
            let finding = self.probe(&connection, started_at).await;
            if finding.is_ok() {
                return finding;
            }

            // Only the connection may have failed, as after a NAT has forgotten it. The second probe opens another.
            connection.retire();
            let can_repeat = was_open && std::mem::take(&mut may_repeat) && !self.time_left(started_at).is_zero();
            if !can_repeat {
                return finding;
            }
        }
    }

    /// The limit grows once a connection has shown the distance.
    fn time_left(&self, started_at: Instant) -> Duration {
        self.check.distance.timeout(&self.options).saturating_sub(started_at.elapsed())
    }

    /// On a new connection, the probe travels together with the question for the node's identity.
    async fn probe(&self, connection: &Arc<SharedConnection>, started_at: Instant) -> Result<Finding, ConnectFailure> {
        let (preview, previewed_channel) = oneshot::channel();
        let mut early_probe = pin!(maybe_done(async { Some(self.examine(connection, previewed_channel.await.ok()?).await) }));
        let mut opening = pin!(connection.open(self.time_left(started_at), Some(preview)));
        let open = tokio::select! {
            open = &mut opening => open?,
            () = &mut early_probe => opening.await?,
        };

        let examination = async {
            if open.checked.is_direct {
                early_probe.as_mut().await;
                if let Some(finding) = early_probe.as_mut().take_output().flatten() {
                    return finding;
                }
            }
            self.examine(connection, open.checked.channel.clone()).await
        };
        timeout(self.time_left(started_at), examination).await.map_err(|_| timeout_failure())?
    }

    /// The primary namespace's quorum costs another request, so it is checked only if there is a choice of endpoints.
    async fn examine(&self, connection: &Arc<SharedConnection>, channel: Channel) -> Result<Finding, ConnectFailure> {
        let Self { endpoint, scope, check, options } = self;
        let has_choice = options.endpoints.len() > 1 || (check.has_connected() && !check.balancers().is_empty());
        let primary_quorum = async { if has_choice && scope.namespace().is_none() { probe_default_quorum(&channel).await } else { None } };
        let (probe, primary_quorum) = tokio::join!(scope.probe(&channel, endpoint), primary_quorum);

        let namespace = scope.namespace().unwrap_or(PRIMARY_ALIAS);
        match probe {
            Ok(mut probe) => {
                if probe.has_quorum == Some(false) || probe.is_diverged {
                    probe.members = locate(&channel, namespace).await.unwrap_or_default();
                }
                probe.has_quorum = probe.has_quorum.or(primary_quorum);
                Ok(Finding::Inside(connection.clone(), channel, probe))
            }
            Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::NotFound) => {
                Ok(Finding::Outside(status, locate(&channel, namespace).await.unwrap_or_default()))
            }
            Err(status) => Err(failure_of(&status)),
        }
    }
}
