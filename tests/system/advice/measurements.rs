//! The `Measure` call: what it counts, and who may call it.

use super::start_cluster;
use bytes::Bytes;
use concur_base::Wire;
use concur_client::{Level, Options, Store};
use concur_measure::{Merge, Survey, Traffic};
use concur_proto::concur::v1::MeasureRequest;
use concur_proto::concur::v1::measurements_client::MeasurementsClient;
use concur_testkit::{Cluster, grpc};
use tonic::{Code, Status};

const REGIONS: [&str; 3] = ["virginia", "ohio", "oregon"];
const ROUND_TRIPS_MS: [[u64; 3]; 3] = [[0, 10, 30], [10, 0, 20], [30, 20, 0]];

async fn measure(cluster: &Cluster, i: usize) -> Result<(Survey, Bytes), Status> {
    let reply = MeasurementsClient::new(grpc::channel(cluster.client_address(i))).measure(MeasureRequest::default()).await?.into_inner();
    Ok((<(u8, Survey)>::from_bytes(&reply.survey).unwrap().1, reply.survey))
}

fn traffic_of(survey: &Survey, namespace: &str) -> Traffic {
    let mut traffic = Traffic::default();
    let views = survey.nodes.iter().flat_map(|node| &node.namespaces).filter(|view| view.name == namespace);
    views.for_each(|view| traffic.merge(&view.traffic));
    traffic
}

#[tokio::test]
async fn survey_counts_both_apis_by_region_and_finds_conflicts_without_keys() {
    let mut cluster = start_cluster(REGIONS, ROUND_TRIPS_MS, "[[namespace]]\nname = \"own-keys\"\n");
    let open = |i, namespace: &str| {
        let options = Options::new([cluster.client_address(i)]);
        Store::open(Options { namespace: namespace.into(), region: "tokyo".into(), prefer_nearest: false, ..options }).unwrap()
    };
    let (shared, own) = ([0, 1].map(|i| open(i, "default")), [0, 1].map(|i| open(i, "own-keys")));
    let round = async || {
        let write = async |i: usize| {
            for _ in 0..5 {
                drop(tokio::join!(shared[i].put("secret-key", "secret-value"), own[i].put(format!("secret-{i}"), "")));
                drop(own[i].get("secret-setting").level(Level::Eventual).stamped().await);
            }
        };
        tokio::join!(write(0), write(1), cluster.put(2, "secret-key", "secret-value"));
        let (survey, bytes) = measure(&cluster, 0).await.map_err(|status| status.to_string())?;
        let (shared, own) = (traffic_of(&survey, "default"), traffic_of(&survey, "own-keys"));
        let has_round_trips = survey.nodes.iter().all(|node| node.round_trips.len() == 2 && !node.thread_busy_percent.is_empty());
        let has_samples = shared.counters.conflicting_writes >= 3 && own.counters.sampled_writes >= 5 && own.counters.repeated_reads >= 1;
        if has_round_trips && has_samples && shared.regions.len() == 2 {
            Ok((survey, bytes, shared, own))
        } else {
            Err(format!("{:?}, {:?}", shared.counters, own.counters))
        }
    };
    let (survey, bytes, shared, own) = cluster.retry(round).await;
    assert!(!bytes.windows(6).any(|window| window == b"secret"));
    assert_eq!((own.counters.conflicting_writes, own.counters.contended_writes), (0, 0));
    assert_eq!(shared.regions.iter().map(|row| row.region.as_str()).collect::<Vec<_>>(), ["tokyo", ""]);
    assert_eq!(shared.counters.value_bytes, shared.request_count() * "secret-value".len() as u64);
    assert_eq!(own.regions[0].reads_by_level, [0, 0, 0, 0, 0, own.regions[0].reads.count]);
    assert!(survey.nodes[0].round_trips["n2"].min_us >= 30_000 && own.regions[0].writes.mean_ms() >= 10.0);
    assert!(survey.nodes.iter().zip(REGIONS).all(|(node, region)| node.region == region && node.syncs.count > 0));

    cluster.kill(2);
    let (survey, _) = measure(&cluster, 1).await.unwrap();
    assert_eq!((survey.nodes.len(), survey.unreachable[0].name.as_str(), survey.unreachable[0].region.as_str()), (2, "n2", "oregon"));
}

#[tokio::test]
async fn protected_cluster_is_measured_only_by_root_at_a_member_of_the_primary_namespace() {
    let sections = "[etcd]\nnamespace = \"main\"\n[[namespace]]\nname = \"main\"\nmembers = [\"n0\"]\n";
    let cluster = start_cluster(REGIONS, ROUND_TRIPS_MS, sections);
    cluster.put(0, "ready", "").await;
    cluster.retry(async || measure(&cluster, 1).await).await;
    let cluster = cluster.with_auth_enabled();
    assert!(measure(&cluster, 0).await.unwrap_err().message().contains("user name is empty"));
    assert_eq!(measure(&cluster, 1).await.unwrap_err().code(), Code::FailedPrecondition);
}

#[tokio::test]
async fn bad_arguments_are_rejected_before_anything_is_applied() {
    let cluster = start_cluster(["virginia", "ohio"], [[0, 12], [12, 0]], "");
    cluster.put(0, "ready", "").await;
    let advise = |flag: &str, value: &str| cluster.cli_at(&[0]).command("advise --apply").args([flag, value]).output().unwrap();
    assert_eq!(advise("--namespace", "").status.code(), Some(64));
    let output = advise("--out", cluster.dir().join("missing/report.html").to_str().unwrap());
    assert!(output.stdout.is_empty() && String::from_utf8_lossy(&output.stderr).starts_with("error: cannot write"), "{output:?}");
}
