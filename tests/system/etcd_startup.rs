//! The `etcd` binary, started with the flags, files and environment that etcd deployments use.

use crate::{concur, etcd};
use concur_testkit::{Process, TempDir, free_address, http, text};
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::process::{Output, Stdio};

#[test]
fn starts_with_etcd_flags() {
    let dir = TempDir::new("etcd");
    let (client, peer, metrics, log) = (free_address(), free_address(), free_address(), dir.join("log"));
    let (client_url, peer_url) = (format!("http://{client}"), format!("http://{peer}"));
    let mut command = etcd();
    command.args(["-name", "m1", "--data-dir"]).arg(dir.join("m1.etcd"));
    command.args(["--listen-client-urls", &client_url, "-advertise-client-urls", &client_url]);
    command.args(["--listen-peer-urls", &peer_url, &format!("--initial-advertise-peer-urls={peer_url}")]);
    command.args(["--initial-cluster", &format!("m1={peer_url}"), "--initial-cluster-state", "new"]);
    command.args(["--initial-cluster-token", "tests", "--snapshot-count", "10000", "--pre-vote", "--logger=zap"]);
    command.args(["--listen-metrics-urls", &format!("http://{metrics}")]).env("ETCD_QUOTA_BACKEND_BYTES", "1073741824");
    let mut node = Process::start(&mut command, &log);
    node.wait_for_log("\"msg\":\"ready to serve client requests\"");
    for line in node.log().lines() {
        let line: serde_json::Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        assert!(line["level"].is_string() && line["ts"].is_string() && line["caller"].is_string(), "{line}");
    }
    assert!(node.log().contains("ignored: --pre-vote, --snapshot-count"), "{}", node.log());
    let put = http::post(&client, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#);
    assert!(put.contains("\"revision\":\"2\""), "{put}");
    let get_response = concur().args(["get", "foo", "--endpoints", &client]).output().unwrap();
    assert!(text(&get_response.stdout).contains("bar"), "{}", text(&get_response.stdout));
    assert!(http::get(&client, "/version").contains("\"etcdserver\":\"3.7."));
    assert!(http::get(&metrics, "/metrics").contains("etcd_server_quota_backend_bytes 1073741824"));
    assert!(http::get(&metrics, "/health").contains("\"health\":\"true\""));
    assert!(http::post(&metrics, "/v3/kv/range", r#"{"key":"Zm9v"}"#).contains("404"), "the metrics port does not serve the KV API");
    node.terminate();
}

#[test]
#[cfg(target_os = "linux")]
fn templated_config_file_overrides_flags_and_systemd_is_notified() {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let dir = TempDir::new("etcd-file");
    let (client, peer, log) = (free_address(), free_address(), dir.join("log"));
    let file = dir.join("etcd.yaml");
    let yaml = format!(
        "name: y1\ndata-dir: {0}/y1\nlisten-client-urls: http://{client}\nadvertise-client-urls: http://{client}\n\
         listen-peer-urls: http://{peer}\ninitial-advertise-peer-urls: http://{peer}\ninitial-cluster: y1=http://{peer}\nlog-outputs: [stderr]\n\
         quota-backend-bytes: 4.294967296e+09\nclient-transport-security:\n  client-cert-auth: no\n  auto-tls: off\ninitial-cluster-token: 20240101\n",
        dir.display()
    );
    std::fs::write(&file, yaml).unwrap();
    let name = format!("concur-notify-{}", std::process::id());
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    socket.set_read_timeout(Some(concur_testkit::TIMEOUT)).unwrap();
    let mut command = etcd();
    command.args(["--name", "ignored"]).arg("--config-file").arg(&file).env("NOTIFY_SOCKET", format!("@{name}"));
    let _node = Process::start(&mut command, &log);
    let mut notification = [0; 64];
    let length = socket.recv(&mut notification).unwrap();
    assert_eq!(&notification[..length], b"READY=1");
    let members = http::post(&client, "/v3/cluster/member/list", "{}");
    assert!(members.contains("\"name\":\"y1\""), "{members}");
    assert!(http::get(&client, "/metrics").contains("etcd_server_quota_backend_bytes 4294967296"));
}

#[test]
fn bootstrap_flags_may_change_and_non_utf8_variables_are_ignored() {
    let dir = TempDir::new("etcd-again");
    let (client, peer, other_peer, log) = (free_address(), free_address(), free_address(), dir.join("log"));
    let socket = dir.join("socket");
    let start = |extra_args: &[&str]| {
        let mut command = etcd();
        command.env("TEAM", std::ffi::OsStr::from_bytes(b"Z\xfcrich")).env("ETCD_VERSION", "3.7.0");
        // Use a name as long as a host name.
        command.args(["--name", &"n".repeat(100), "--data-dir"]).arg(dir.join("data"));
        command.arg(format!("--listen-client-urls=http://{client},unix://{}", socket.display()));
        command
            .args(["--listen-peer-urls", &format!("http://{peer}"), "--initial-advertise-peer-urls", &format!("http://{peer}")])
            .args(extra_args);
        let _ = std::fs::remove_file(&log);
        let mut node = Process::start(&mut command, &log);
        node.wait_for_log("\"msg\":\"ready to serve client requests\"");
        node
    };
    let node = start(&[]);
    let put = http::post(&client, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#);
    assert!(put.contains("\"revision\":\"2\""), "{put}");
    drop(node);
    let initial_cluster = format!("{}=http://{peer},n2=http://{other_peer}", "n".repeat(100));
    for extra_args in
        [["--initial-cluster", &initial_cluster], ["--initial-cluster-token", "another"], ["--initial-cluster", "n2=http://127.0.0.1:1"]]
    {
        let node = start(&extra_args);
        let get_response = http::post(&client, "/v3/kv/range", r#"{"key":"Zm9v"}"#);
        assert!(get_response.contains("\"value\":\"YmFy\""), "{extra_args:?}: {get_response}");
        assert_eq!(node.log().matches("differs from the data directory").count(), 1, "{extra_args:?}: {}", node.log());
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
