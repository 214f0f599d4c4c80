//! Confirms on real processes that three winners of the gallery beat the best system with plain Raft.

use super::{cluster, median_read_latency, median_write_latency, round_trip, start_recommended_system, wait_until_serving};
use crate::repository_path;
use concur::{DecisionMaking, Scenario, System};
use concur_client::Level;
use concur_lab::Search;

/// The share of the predicted gain that real processes must deliver.
const DELIVERED_GAIN_MIN: f64 = 0.75;

#[derive(Clone, Copy)]
enum Operation {
    Write,
    StrongRead,
}

/// The regions' median latencies, weighted by their shares of the clients.
#[derive(Debug, Default)]
struct Latency {
    predicted_ms: f64,
    measured_ms: f64,
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn direct_votes_beat_plain_raft() {
    check_gain("direct-votes", Operation::Write).await;
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn flexible_quorums_beat_plain_raft() {
    check_gain("flexible-quorums", Operation::StrongRead).await;
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn optimistic_commits_beat_plain_raft() {
    check_gain("optimistic-commits", Operation::Write).await;
}

async fn check_gain(name: &str, operation: Operation) {
    let text = std::fs::read_to_string(repository_path(&format!("examples/gallery/{name}.toml"))).unwrap();
    let mut scenario = Scenario::from_toml(&text).unwrap();
    let winner = measure(Search::new(&scenario).unwrap(), operation).await;
    scenario.candidates.strategies = vec![DecisionMaking::RAFT];
    let plain = measure(Search::new(&scenario).unwrap().keep_quorums(), operation).await;
    println!("{name}: the winner has {winner:.0?}, and plain Raft has {plain:.0?}");

    let predicted_gain_ms = plain.predicted_ms - winner.predicted_ms;
    assert!(predicted_gain_ms > 0.0);
    assert!(plain.measured_ms - winner.measured_ms >= DELIVERED_GAIN_MIN * predicted_gain_ms);
}

/// Runs the system that a search recommends, with one client in each region.
async fn measure(search: Search<'_>, operation: Operation) -> Latency {
    let result = search.seeds(2).crossovers(false).run().unwrap().result();
    let system = System::from_toml(&result.system_toml).unwrap();
    let recommendation = &result.recommendations[0];
    let mut cluster = cluster(9);
    start_recommended_system(&mut cluster, system.clone());
    wait_until_serving(&cluster, &system, &serde_json::to_value(recommendation).unwrap()).await;

    let clients = recommendation.by_region.iter().map(|region| {
        let member = system.members.iter().position(|member| member.region == region.nearest_replica).unwrap();
        let address = cluster.client_address(member).to_owned();
        let namespace = recommendation.namespace.clone();
        let client_round_trip = round_trip(&system, &region.region, &region.nearest_replica);
        async move {
            let (predicted, measured) = match operation {
                Operation::Write => {
                    (region.writes, median_write_latency(address, namespace, false, region.region.clone(), client_round_trip).await)
                }
                Operation::StrongRead => (region.reads, median_read_latency(&address, namespace, "k".into(), Level::Strong).await),
            };
            Latency {
                predicted_ms: region.share * predicted.unwrap().median_ms,
                measured_ms: region.share * (measured + client_round_trip).as_secs_f64() * 1e3,
            }
        }
    });

    let mut total = Latency::default();
    for latency in futures_util::future::join_all(clients).await {
        total.predicted_ms += latency.predicted_ms;
        total.measured_ms += latency.measured_ms;
    }
    total
}
