//! `NearestMember` finds a member that is clearly nearer than the one that the order of the endpoints selects (the *current* member).
//!
//! A request starts a round of measurements in the background if one is due, so no request waits for it and an idle client sends nothing.
//! A member responds to a *probe* only while it has a quorum and is caught up. If the current member is local, no other is contacted.
//!
//! Reads below `strong`, and all reads of a namespace with local reads, use the nearest member. Other requests need a quorum anyway, and
//! the nearest member may lie off the way to it. They use that member only if it is local, which bounds the detour.

use crate::connection::members::{MemberChannels, NodeChannel};
use crate::connection::scope::probe_request;
use crate::retry::attempt::with_timeout;
use crate::{Options, client::ClientInner};
use concur_proto::concur::v1 as pb;
use concur_proto::concur::v1::directory_client::DirectoryClient;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The metadata key of the member's region in the response to a probe.
const REGION_METADATA_KEY: &str = "concur-probe-bin";
/// A client that ends sooner than this measures nothing.
const FIRST_ROUND_DELAY: Duration = Duration::from_secs(1);
const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// The round trip is the minimum of this many probes.
const PROBE_COUNT: usize = 4;
/// A member within this round trip is *local*. It is also the least gain for which the client changes members, beside a fifth.
const LOCAL_ROUND_TRIP: Duration = Duration::from_millis(10);

/// What a request needs from the member that receives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    /// The member responds from its own state.
    Member,
    /// The member contacts a quorum or a leader.
    Quorum,
}

#[derive(Debug)]
pub(crate) struct NearestMember(Mutex<Selection>);

#[derive(Debug)]
struct Selection {
    chosen: Option<Measurement>,
    /// When the next round is due; `None` during a round.
    next_round_at: Option<Instant>,
    /// The address of the member that has failed since the last round began. The next round skips it.
    failed_address: Option<String>,
}

#[derive(Debug, Clone)]
struct Measurement {
    node: Arc<NodeChannel>,
    round_trip: Duration,
    region: Vec<u8>,
}

impl NearestMember {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Selection { chosen: None, next_round_at: Some(Instant::now() + FIRST_ROUND_DELAY), failed_address: None }))
    }

    /// The member for a request, unless that is the current one. Starts a round if one is due.
    pub(crate) fn choose(client: &Arc<ClientInner>, route: Route) -> Option<Arc<NodeChannel>> {
        if !client.options.prefer_nearest {
            return None;
        }
        let mut selection = client.nearest.lock();
        if selection.next_round_at.take_if(|due_at| *due_at <= Instant::now()).is_some() {
            let (client, chosen, failed_address) = (client.clone(), selection.chosen.clone(), selection.failed_address.take());
            tokio::spawn(async move {
                let chosen = run_round(&client.members, &client.options, chosen.map(|chosen| chosen.node), failed_address).await;
                let mut selection = client.nearest.lock();
                selection.chosen = chosen.filter(|chosen| selection.failed_address.as_ref() != Some(&chosen.node.address));
                selection.next_round_at = Some(Instant::now() + ROUND_INTERVAL);
            });
        }
        let chosen = selection.chosen.as_ref().filter(|chosen| route == Route::Member || chosen.round_trip <= LOCAL_ROUND_TRIP);
        chosen.map(|chosen| chosen.node.clone())
    }

    /// Stops using a member whose request has failed, until the round after the next.
    pub(crate) fn record_failure(&self, node: &NodeChannel) {
        let mut selection = self.lock();
        if let Some(failed) = selection.chosen.take_if(|chosen| chosen.node.address == node.address) {
            selection.failed_address = Some(failed.node.address.clone());
        }
    }

    fn lock(&self) -> MutexGuard<'_, Selection> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Measures the members, and returns the one to prefer to the current member.
async fn run_round(
    members: &MemberChannels,
    options: &Options,
    incumbent: Option<Arc<NodeChannel>>,
    failed_address: Option<String>,
) -> Option<Measurement> {
    let measure = |node| measure(node, options.namespace.clone(), options.attempt_time_max);
    let Some((current, locations)) = measure(members.current()).await else {
        // Requests that use the incumbent would not notice that the current member has failed.
        return Some(measure(incumbent?).await?.0);
    };
    if current.round_trip <= LOCAL_ROUND_TRIP {
        return None;
    }
    let mut nodes = members.with_located(&locations, incumbent.clone(), options);
    nodes.retain(|node| node.address != current.node.address && Some(&node.address) != failed_address.as_ref());
    let results = nodes.into_iter().map(measure).collect::<JoinSet<_>>().join_all().await;
    let others = results.into_iter().flatten().map(|(measurement, _)| measurement).collect();
    select(&current, incumbent.as_ref().map(|node| node.address.as_str()), others)
}

/// Measures the round trip to a member that serves the namespace. Also returns the members that it knows.
async fn measure(node: Arc<NodeChannel>, namespace: String, timeout: Duration) -> Option<(Measurement, Vec<pb::MemberLocation>)> {
    let (mut round_trip, mut last_response) = (Duration::MAX, None);
    let channel = node.anonymous_channel().await.ok()?;
    for _ in 0..PROBE_COUNT {
        let (mut client, request) = (DirectoryClient::new(channel.clone()), probe_request(&namespace));
        let sent_at = Instant::now();
        last_response = Some(with_timeout(timeout, client.locate(request)).await.ok()?);
        round_trip = round_trip.min(sent_at.elapsed());
    }
    let response = last_response?;
    let region = response.metadata().get_bin(REGION_METADATA_KEY)?.to_bytes().ok()?.to_vec();
    Some((Measurement { node, round_trip, region }, response.into_inner().members))
}

/// Chooses among the members in other regions than the current one's. The incumbent stays while it is nearer than the current member, and
/// no other is clearly nearer.
fn select(current: &Measurement, incumbent_address: Option<&str>, mut others: Vec<Measurement>) -> Option<Measurement> {
    others.retain(|other| other.region != current.region && other.round_trip < current.round_trip);
    let incumbent = others.iter().find(|other| Some(other.node.address.as_str()) == incumbent_address);
    let baseline = incumbent.unwrap_or(current).round_trip;
    let nearest = others.iter().min_by_key(|other| other.round_trip);
    nearest.filter(|nearest| baseline - nearest.round_trip >= LOCAL_ROUND_TRIP.max(baseline / 5)).or(incumbent).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The index of the selected member. Each is a round trip in ms and a region, and the first is the current one.
    fn selected(members: &[(u64, &str)], incumbent: Option<usize>) -> Option<usize> {
        let options = Options::new((1..=members.len()).map(|port| format!("127.0.0.1:{port}")));
        let nodes = MemberChannels::new(
            crate::connection::scope::Scope::Cluster,
            &options,
            Arc::default(),
            crate::connection::cluster_check::ClusterCheck::new(&options),
        )
        .unwrap()
        .candidates();
        let measurement = |(node, (ms, region)): (&Arc<NodeChannel>, &(u64, &str))| Measurement {
            node: node.clone(),
            round_trip: Duration::from_millis(*ms),
            region: region.as_bytes().to_vec(),
        };
        let mut others: Vec<_> = nodes.iter().zip(members).map(measurement).collect();
        let current = others.remove(0);
        let chosen = select(&current, incumbent.map(|index| nodes[index].address.as_str()), others)?;
        nodes.iter().position(|node| node.address == chosen.node.address)
    }

    #[tokio::test]
    async fn client_moves_only_to_a_clearly_nearer_member_in_another_region() {
        assert_eq!(selected(&[(100, "a"), (60, "b"), (2, "c")], None), Some(2));
        assert_eq!(selected(&[(100, "a"), (2, "a")], None), None);
        assert_eq!(selected(&[(100, "a"), (85, "b")], None), None);
        assert_eq!(selected(&[(12, "a"), (4, "b")], None), None);
    }

    #[tokio::test]
    async fn incumbent_stays_until_another_member_is_clearly_nearer() {
        assert_eq!(selected(&[(100, "a"), (85, "b"), (80, "c")], Some(1)), Some(1));
        assert_eq!(selected(&[(100, "a"), (85, "b"), (50, "c")], Some(1)), Some(2));
        assert_eq!(selected(&[(100, "a"), (110, "b")], Some(1)), None);
    }
}
