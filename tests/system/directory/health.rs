//! The health of nodes and of namespaces, in probes, metrics and `concur status`, on nodes without the primary namespace.

use super::Fleet;
use super::protection::{ROOT, enable_auth};
use concur_proto::grpc::health::v1::HealthCheckRequest;
use concur_proto::grpc::health::v1::health_check_response::ServingStatus;
use concur_proto::grpc::health::v1::health_client::HealthClient;
use concur_testkit::{grpc, http, text, wait_until};
use serde_json::Value;

/// `root:secret`
const BASIC_ROOT: &str = "Authorization: Basic cm9vdDpzZWNyZXQ=\r\n";

#[tokio::test]
async fn tenant_problems_are_reported_and_leave_the_node_ready() {
    let cluster = Fleet::in_regions("health", &["virginia", "frankfurt", "paris"], "").cluster;
    let mut fleet = Fleet::of(cluster.with_args(&["--bcrypt-cost", "4"]).start_all());
    fleet.run("namespace set default --members n0 --allow tolerance:default");
    for namespace in ["greedy --members n1 --quota 256KiB", "split --members n0,n1 --strategy epaxos", "forest --members n0 --kind tree"] {
        fleet.run(&format!("namespace create {namespace}"));
    }
    let put = format!("put key {} -n greedy", "v".repeat(100_000));
    wait_until!(fleet.cluster, text(&fleet.command(&put).output().unwrap().stderr).contains("space exceeded"));
    let address = fleet.cluster.client_address(1).to_owned();
    assert!(http::get(&address, "/metrics").contains("namespace=\"greedy\""), "an open cluster hides nothing");
    enable_auth(&fleet).await;

    let passes = |path: &str| http::get(&address, path).contains(" 200 OK");
    let full_metrics = || http::get_with_headers(&address, "/metrics", BASIC_ROOT);
    wait_until!(fleet.cluster, full_metrics().contains("concur_keys{namespace=\"greedy\""));
    wait_until!(fleet.cluster, ["/readyz", "/readyz/linearizable_read", "/livez/serializable_read"].into_iter().all(passes));
    assert!(!passes("/health") && !passes("/readyz?namespace=greedy"));
    let reply = HealthClient::new(grpc::channel(&address)).check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(reply.get_ref().status(), ServingStatus::Serving);
    for (path, headers) in [("/metrics", ""), ("/metrics", "Concur-Namespace: greedy\r\n"), ("/health", ""), ("/readyz?verbose", "")] {
        let page = http::get_with_headers(&address, path, headers);
        assert!(page.contains("id:") && !["greedy", "split", "_keys", "used_bytes"].iter().any(|word| page.contains(word)), "{page}");
    }
    assert!(http::get_with_headers(&address, "/metrics", "Authorization: Basic cm9vdDp4\r\n").contains(" 401 "));

    fleet.cluster.kill(0);
    let has_sample = |prefix: &str, value: &str| full_metrics().lines().any(|line| line.starts_with(prefix) && line.ends_with(value));
    wait_until!(fleet.cluster, has_sample("concur_has_quorum{namespace=\"split\"", " 0"));
    wait_until!(fleet.cluster, has_sample("concur_namespace_unreachable{namespace=\"forest\"", " 1") && passes("/readyz"));
    let output = fleet.command(&format!("status -o json {ROOT}")).output().unwrap();
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    let nodes: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!([&nodes[0]["region"], &nodes[0]["health"], &nodes[1]["health"]], ["virginia", "unreachable", "healthy"]);
    for (node, name, health, problem) in
        [(0, "forest", "no_quorum", "no_quorum"), (1, "split", "no_quorum", "no_quorum"), (1, "greedy", "full", "quota_exceeded")]
    {
        let namespace = nodes[node]["namespaces"].as_array().unwrap().iter().find(|namespace| namespace["name"] == name).unwrap();
        assert_eq!([&namespace["health"], &namespace["problems"][0]["kind"]], [health, problem], "{nodes:#}");
    }

    // Without the directory's quorum, n1 may itself be cut off.
    fleet.cluster.kill(2);
    wait_until!(fleet.cluster, !passes("/readyz") && passes("/livez"));
}

#[tokio::test]
async fn metrics_port_of_a_protected_cluster_shows_tenants_only_to_operators() {
    let address = concur_testkit::free_address();
    let url = format!("http://{address}");
    let cluster = crate::cluster("metrics-port", 1).with_args(&["--bcrypt-cost", "4", "--listen-metrics-urls", &url]).start_all();
    let cli = cluster.cli();
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        cli.retry(line);
    }
    let with_foreign_token = || http::get_with_headers(&address, "/metrics", "Authorization: Bearer foreign\r\n");
    assert!(with_foreign_token().contains(" 200 OK"), "without tenants, the credentials make no difference");

    cli.retry(&format!("namespace create orders --replicas 1 {ROOT}"));
    wait_until!(cluster, http::get_with_headers(&address, "/metrics", BASIC_ROOT).contains("concur_keys{namespace=\"orders\""));
    let page = http::get(&address, "/metrics");
    assert!(page.contains("concur_has_leader{namespace=\"id:") && !page.contains("orders"), "{page}");
    assert!(with_foreign_token().contains(" 401 "));
}

#[test]
fn node_with_an_empty_disk_is_not_ready_before_its_rebuild() {
    let mut fleet = Fleet::start("empty-disk-readiness", 4, [0, 1, 2]);
    fleet.add_node(3);
    fleet.retry("namespace create orders --members n1,n2,n3");
    fleet.cluster.lose_disk(3);
    let rebuild = || http::post(fleet.cluster.client_address(0), "/v3/concur/admin/node/rebuild", r#"{"name":"n3"}"#);
    fleet.cluster.wait_for("the order", || rebuild().contains("RUNNING").then_some(()));
    fleet.start_node(3);
    let address = fleet.cluster.client_address(3);
    let page = fleet.cluster.wait_for("readiness", || {
        std::net::TcpStream::connect(address).ok()?;
        Some(http::get(address, "/readyz?verbose")).filter(|page| page.contains(" 200 OK"))
    });
    assert!(page.contains("[+]orders ok"), "{page}");
}
