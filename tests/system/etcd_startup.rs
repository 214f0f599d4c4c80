//! The `etcd` binary, started with the flags, files and environment that etcd deployments use.

use crate::{etcd, etcd_cluster};
use concur_testkit::{free_address, http, text};
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::process::{Output, Stdio};

#[test]
fn starts_with_etcd_flags() {
    let (mut cluster, metrics) = (etcd_cluster("etcd", 1).with_env("ETCD_QUOTA_BACKEND_BYTES", "1073741824"), free_address());
    let client = cluster.client_address(0).to_owned();
    cluster.set_args(0, &["--initial-cluster", &format!("m1={}", cluster.peer_url(0)), "--initial-cluster-state", "new"]);
    cluster.set_args(0, &["--initial-cluster-token", "tests", "--snapshot-count", "10000", "--pre-vote", "--logger=zap"]);
    cluster.start_with(0, &["-name", "m1", "--listen-metrics-urls", &format!("http://{metrics}")]);
    let node = cluster.process(0);
    node.wait_for_log("\"msg\":\"ready to serve client requests\"");
    for line in node.log().lines() {
        let line: serde_json::Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        assert!(line["level"].is_string() && line["ts"].is_string() && line["caller"].is_string(), "{line}");
    }
    assert!(node.log().contains("ignored: --pre-vote, --snapshot-count"), "{}", node.log());
    let put = http::post(&client, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#);
    assert!(put.contains("\"revision\":\"2\""), "{put}");
    assert!(cluster.cli().run("get foo").contains("bar"));
    assert!(http::get(&client, "/version").contains("\"etcdserver\":\"3.7."));
    assert!(http::get(&metrics, "/metrics").contains("etcd_server_quota_backend_bytes 1073741824"));
    assert!(http::get(&metrics, "/health").contains("\"health\":\"true\""));
    assert!(http::post(&metrics, "/v3/kv/range", r#"{"key":"Zm9v"}"#).contains("404"), "the metrics port does not serve the KV API");
    cluster.process(0).terminate();
}

#[test]
#[cfg(target_os = "linux")]
fn templated_config_file_overrides_flags_and_systemd_is_notified() {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let mut cluster = etcd_cluster("etcd-file", 1);
    let (client, peer, file) = (cluster.client_address(0).to_owned(), cluster.peer_address(0), cluster.dir().file("etcd.yaml"));
    let yaml = format!(
        "name: y1\ndata-dir: {0}/y1\nlisten-client-urls: http://{client}\nadvertise-client-urls: http://{client}\n\
         listen-peer-urls: http://{peer}\ninitial-advertise-peer-urls: http://{peer}\ninitial-cluster: y1=http://{peer}\nlog-outputs: [stderr]\n\
         quota-backend-bytes: 4.294967296e+09\nclient-transport-security:\n  client-cert-auth: no\n  auto-tls: off\ninitial-cluster-token: 20240101\n",
        cluster.dir().display()
    );
    std::fs::write(&file, yaml).unwrap();
    let name = format!("concur-notify-{}", std::process::id());
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    socket.set_read_timeout(Some(concur_testkit::TIMEOUT)).unwrap();
    cluster.set_env(0, "NOTIFY_SOCKET", format!("@{name}"));
    cluster.start_with(0, &["--name", "ignored", "--config-file", &file]);
    let mut notification = [0; 64];
    let length = socket.recv(&mut notification).unwrap();
    assert_eq!(&notification[..length], b"READY=1");
    let members = http::post(&client, "/v3/cluster/member/list", "{}");
    assert!(members.contains("\"name\":\"y1\""), "{members}");
    assert!(http::get(&client, "/metrics").contains("etcd_server_quota_backend_bytes 4294967296"));
    let for_any_page = http::post_with_headers(&client, "/v3/kv/range", "Origin: http://page.test\r\n", r#"{"key":"a2V5"}"#);
    assert!(for_any_page.contains(" 200 ") && for_any_page.contains("access-control-allow-origin: *"), "{for_any_page}");
}

#[test]
fn bootstrap_flags_may_change_and_non_utf8_variables_are_ignored() {
    let mut cluster = etcd_cluster("etcd-again", 1).with_env("ETCD_VERSION", "3.7.0");
    let (client, socket) = (cluster.client_address(0).to_owned(), cluster.dir().file("socket"));
    // Use a name as long as a host name.
    let name = "n".repeat(100);
    cluster.set_initial_members([]);
    cluster.set_env(0, "TEAM", std::ffi::OsStr::from_bytes(b"Z\xfcrich"));
    cluster.set_args(0, &["--name", &name, "--listen-client-urls", &format!("http://{client},unix://{socket}")]);
    cluster.start_and_wait([0]);
    let put = http::post(&client, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#);
    assert!(put.contains("\"revision\":\"2\""), "{put}");

    let initial_cluster = format!("{name}={},n2=http://{}", cluster.peer_url(0), free_address());
    for extra_args in
        [["--initial-cluster", &initial_cluster], ["--initial-cluster-token", "another"], ["--initial-cluster", "n2=http://127.0.0.1:1"]]
    {
        cluster.kill(0);
        cluster.clear_log(0);
        cluster.start_with(0, &extra_args);
        cluster.wait_until_ready([0]);
        let get_response = http::post(&client, "/v3/kv/range", r#"{"key":"Zm9v"}"#);
        assert!(get_response.contains("\"value\":\"YmFy\""), "{extra_args:?}: {get_response}");
        assert_eq!(cluster.log(0).matches("differs from the data directory").count(), 1, "{extra_args:?}: {}", cluster.log(0));
        let mut stream = UnixStream::connect(&socket).unwrap();
        stream.write_all(b"GET /health HTTP/1.0\r\n\r\n").unwrap();
        let mut health = String::new();
        stream.read_to_string(&mut health).unwrap();
        assert!(health.contains("\"true\""), "{health}");
    }
}

#[test]
fn invalid_flags_are_rejected_with_etcd_messages() {
    let run = |arguments: &[&str]| etcd().args(arguments).stdin(Stdio::null()).output().unwrap();
    let output_text = |output: &Output| text(&output.stderr) + &text(&output.stdout);
    let unknown_flag_output = run(&["--nmae", "x"]);
    assert_eq!(unknown_flag_output.status.code(), Some(2));
    assert!(output_text(&unknown_flag_output).contains("flag provided but not defined: -nmae"), "{}", output_text(&unknown_flag_output));
    let version_output = run(&["--version"]);
    assert!(
        version_output.status.success() && output_text(&version_output).starts_with("etcd Version: 3.7."),
        "{}",
        output_text(&version_output)
    );
    let unlisted_name_output = run(&["--name", "a", "--initial-cluster", "b=http://127.0.0.1:1"]);
    assert_eq!(unlisted_name_output.status.code(), Some(1));
    assert!(output_text(&unlisted_name_output).contains("couldn't find local name"), "{}", output_text(&unlisted_name_output));
    let missing_certificate_output =
        run(&["--cert-file", "/nowhere", "--key-file", "/nowhere", "--listen-client-urls", "https://127.0.0.1:1"]);
    assert!(
        missing_certificate_output.status.code() == Some(1) && output_text(&missing_certificate_output).contains("C065"),
        "{}",
        output_text(&missing_certificate_output)
    );
}
