//! The requests that a browser sends for a page of another site.

use crate::cluster;
use concur_testkit::{free_address, http};

#[test]
fn web_page_is_refused_on_every_port() {
    const PAGE: &str = "Origin: http://page.test\r\n";
    let metrics_address = free_address();
    let metrics_url = format!("http://{metrics_address}");
    let cluster = cluster("web-pages", 1).with_args(&["--cors", "http://app.test", "--listen-metrics-urls", &metrics_url]).start_all();
    let cli = cluster.cli();
    cli.retry("put key value");
    let own_address = free_address();
    cli.retry(&format!("namespace create orders --replicas 1 --etcd-port {}", own_address.rsplit(':').next().unwrap()));
    cluster.wait_for("the namespace's port", || http::try_request(&own_address, "GET /livez", "").contains(" 200 ").then_some(()));

    let client_address = cluster.client_address(0);
    let key = r#"{"key":"a2V5"}"#;
    let as_grpc = format!("{PAGE}Content-Type: application/grpc\r\n");
    for address in [client_address, &own_address, &metrics_address, cluster.peer_address(0)] {
        for (path, headers) in [("/v3/kv/deleterange", PAGE), ("/etcdserverpb.KV/DeleteRange", &as_grpc)] {
            let response = http::post_with_headers(address, path, headers, key);
            assert!(response.contains(" 403 "), "{address}{path}: {response}");
        }
    }
    for address in [client_address, &own_address, &metrics_address] {
        let rebound = http::get_with_headers(address, "/metrics", "Host: page.test\r\nAccept-Language: en\r\n");
        assert!(rebound.contains(" 403 "), "{address}: {rebound}");
        assert!(http::get_with_headers(address, "/metrics", "Host: sidecar.test\r\n").contains(" 200 "), "{address}");
    }

    let response = http::post_with_headers(client_address, "/v3/kv/range", "Origin: http://app.test\r\n", key);
    assert!(response.contains("dmFsdWU=") && response.contains("allow-origin: http://app.test"), "{response}");
}
