//! TLS between processes, with OpenSSL certificates like those of etcd deployments (`certificates/make.sh`).

use crate::{concur, etcd};
use concur_testkit::{CommandExt, Process, TempDir, free_address, http, text};
use std::process::Output;

const CERTIFICATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/certificates");

/// Starts a node as `etcd`. Relative paths in `arguments` name certificates.
fn start_node(dir: &TempDir, name: &str, arguments: &[&str]) -> Process {
    let mut command = etcd();
    command.current_dir(CERTIFICATES).args(["--name", name, "--data-dir", &dir.file(name)]).args(arguments);
    Process::start(&mut command, &dir.join(format!("{name}.log")))
}

/// Runs a client command that presents a certificate.
fn run_with_certificate(endpoint: &str, ca_file: &str, identity: &str, arguments: &[&str]) -> Output {
    let (certificate, key) = (format!("{identity}.crt"), format!("{identity}.key"));
    let mut command = concur();
    command.args(arguments).args(["--endpoints", endpoint, "--timeout", "20s", "--cacert", ca_file]);
    command.args(["--cert", &certificate, "--key", &key]).current_dir(CERTIFICATES).output().unwrap()
}

#[test]
fn one_self_signed_certificate_serves_peers_and_clients() {
    let dir = TempDir::new("one-certificate");
    let (clients, peers) = ([free_address(), free_address()], [free_address(), free_address()].map(|peer| format!("https://{peer}")));
    let cluster = format!("n0={},n1={}", peers[0], peers[1]);
    let mut nodes = [0, 1].map(|i| {
        let client = format!("https://{}", clients[i]);
        let urls = ["--listen-client-urls", &client, "--advertise-client-urls", &client, "--listen-peer-urls", &peers[i]];
        let cluster = ["--initial-advertise-peer-urls", &peers[i], "--initial-cluster", &cluster];
        let client_tls_args = ["--cert-file", "tls.crt", "--key-file", "tls.key", "--trusted-ca-file", "tls.crt", "--client-cert-auth"];
        let peer_tls_args =
            ["--peer-cert-file", "tls.crt", "--peer-key-file", "tls.key", "--peer-trusted-ca-file", "tls.crt", "--peer-client-cert-auth"];
        start_node(&dir, &format!("n{i}"), &[&urls[..], &cluster, &client_tls_args, &peer_tls_args].concat())
    });
    nodes.iter_mut().for_each(Process::wait_until_ready);
    let put = run_with_certificate(&clients[0], "tls.crt", "tls", &["put", "a", "1"]);
    assert!(put.status.success(), "{}", text(&put.stderr));
    let get = run_with_certificate(&clients[1], "tls.crt", "tls", &["get", "a"]);
    assert!(text(&get.stdout).contains('1'), "{}", text(&get.stderr));

    for (url, scheme) in [("127.0.0.1:2", "https"), ("http://127.0.0.1:2", "http")] {
        let add = run_with_certificate(&clients[0], "tls.crt", "tls", &["node", "add", "n2", url, "--dry-run"]);
        let urls = [format!("n2={scheme}://127.0.0.1:2 "), "--listen-client-urls https://127.0.0.1:1 ".into()];
        assert!(urls.iter().all(|url| text(&add.stdout).contains(url)), "{add:?}");
    }
}

#[test]
fn backup_is_saved_and_restored_over_tls() {
    let dir = TempDir::new("tls-backup");
    let (client, peer, backup) = (format!("https://{}", free_address()), format!("https://{}", free_address()), dir.file("backup"));
    let members = format!("n={peer}");
    let urls = ["--listen-client-urls", &client, "--advertise-client-urls", &client, "--listen-peer-urls", &peer];
    let cluster = ["--initial-advertise-peer-urls", &peer, "--initial-cluster", &members];
    let client_tls_args = ["--cert-file", "tls.crt", "--key-file", "tls.key", "--trusted-ca-file", "tls.crt", "--client-cert-auth"];
    let peer_tls_args = ["--peer-cert-file", "tls.crt", "--peer-key-file", "tls.key", "--peer-trusted-ca-file", "tls.crt"];
    let start = |dir: &TempDir| {
        let mut node = start_node(dir, "n", &[&urls[..], &cluster, &client_tls_args, &peer_tls_args].concat());
        node.wait_until_ready();
        node
    };
    let run = |line: &str| {
        let output = run_with_certificate(&client, "tls.crt", "tls", &line.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {}", text(&output.stderr));
        text(&output.stdout)
    };
    let node = start(&dir);
    for line in ["namespace create orders --replicas 1", "put key value --namespace orders", &format!("backup save {backup}")] {
        run(line);
    }
    drop(node);

    let new_dir = TempDir::new("tls-restored");
    concur()
        .args(["backup", "restore", &backup, "--name", "n", "--initial-cluster", &members, "--data-dir", &new_dir.file("n")])
        .assert_success();
    let _node = start(&new_dir);
    assert!(run("get key --namespace orders").contains("value"));
    run(&format!("namespace restore orders --from {backup} --as copy"));
    assert!(run("get key --namespace copy").contains("value"));
}

/// `etcdctl endpoint health` treats "permission denied" as healthy and "user name is empty" as unhealthy.
#[test]
fn unprivileged_client_can_check_health() {
    let dir = TempDir::new("limited");
    let (client, plaintext_address, metrics, peer) = (free_address(), free_address(), free_address(), format!("http://{}", free_address()));
    let urls = format!("https://{client},http://{plaintext_address}");
    let mut node = start_node(
        &dir,
        "n",
        &[
            &["--listen-client-urls", &urls, "--advertise-client-urls", &urls, "--listen-metrics-urls", &format!("http://{metrics}")][..],
            &["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer, "--initial-cluster", &format!("n={peer}")],
            &["--cert-file", "nobody.crt", "--key-file", "nobody.key", "--trusted-ca-file", "ca.pem", "--client-cert-auth"],
        ]
        .concat(),
    );
    node.wait_until_ready();
    for (path, body) in [
        ("user/add", r#"{"name":"root","password":"x"}"#),
        ("user/grant", r#"{"user":"root","role":"root"}"#),
        ("user/add", r#"{"name":"app","password":"x"}"#),
        ("enable", "{}"),
    ] {
        let response = http::post(&plaintext_address, &format!("/v3/auth/{path}"), body);
        assert!(response.contains(" 200 OK"), "{path}: {response}");
    }
    for identity in ["app", "nobody"] {
        let output = run_with_certificate(&client, "ca.pem", identity, &["get", "health"]);
        assert!(text(&output.stderr).contains("permission denied"), "{identity}: {}", text(&output.stderr));
    }
    for path in ["/health", "/readyz", "/livez"] {
        assert!(http::get(&metrics, path).contains(" 200 OK"), "{path}");
    }
}

#[test]
fn tls_and_plaintext_listeners_coexist() {
    let dir = TempDir::new("tls");
    let file = |name: &str| format!("{CERTIFICATES}/{name}");
    let (clients, plaintext_address, peers): (Vec<_>, Vec<_>, Vec<_>) =
        ((0..3).map(|_| free_address()).collect(), (0..3).map(|_| free_address()).collect(), (0..3).map(|_| free_address()).collect());
    let cluster = peers.iter().enumerate().map(|(i, peer)| format!("n{i}=https://{peer}")).collect::<Vec<_>>().join(",");
    let mut nodes = Vec::new();
    for i in 0..3 {
        let mut command = concur();
        command.arg("serve").args(["--name", &format!("n{i}"), "--data-dir", &dir.file(&format!("n{i}")), "--log-segment-bytes", "1MiB"]);
        command.args(["--listen-client-urls", &format!("https://{},http://{}", clients[i], plaintext_address[i])]);
        command.args([
            "--advertise-client-urls",
            &format!("https://{}", clients[i]),
            "--listen-peer-urls",
            &format!("https://{}", peers[i]),
        ]);
        command.args(["--initial-cluster", &cluster, "--cert-file", &file("server.crt"), "--key-file", &file("server.key")]);
        command.args(["--trusted-ca-file", &file("ca.pem"), "--client-cert-auth", "--peer-client-cert-auth"]);
        command.args(["--peer-cert-file", &file("server.crt"), "--peer-key-file", &file("server.key")]);
        command.args(["--peer-trusted-ca-file", &file("ca.pem"), "--peer-cert-allowed-cn", "server"]);
        nodes.push(Process::start(&mut command, &dir.join(format!("log{i}"))));
    }
    nodes.iter_mut().for_each(Process::wait_until_ready);
    let run = |arguments: &[&str], endpoint: &str, extra_args: &[&str]| {
        concur().args(arguments).args(["--endpoints", endpoint, "--timeout", "20s"]).args(extra_args).output().unwrap()
    };
    let (ca, cert, key) = (file("ca.pem"), file("client.crt"), file("client.key"));
    let tls_args = ["--cacert", ca.as_str(), "--cert", cert.as_str(), "--key", key.as_str()];
    let put = run(&["put", "a", "1"], &clients[0], &tls_args);
    assert!(put.status.success(), "{}", text(&put.stderr));
    for endpoint in [&clients[1], &clients[2]] {
        let get = run(&["get", "a"], &format!("https://{endpoint}"), &tls_args);
        assert!(text(&get.stdout).contains('1'), "{}", text(&get.stderr));
    }
    let native_output = run(&["put", "b", "2", "-n", "default"], &format!("https://{}", clients[1]), &tls_args);
    assert!(native_output.status.success(), "{}", text(&native_output.stderr));
    let get = run(&["get", "a"], &plaintext_address[0], &[]);
    assert!(text(&get.stdout).contains('1'), "the plaintext listener also serves: {}", text(&get.stderr));
    let without_certificate = run(&["get", "a"], &format!("https://{}", clients[0]), &["--cacert", &ca]);
    assert_eq!(without_certificate.status.code(), Some(2), "{}", text(&without_certificate.stdout));
    let wrong_ca = run(&["get", "a"], &format!("https://{}", clients[0]), &["--cert", &cert, "--key", &key, "--cacert", &cert]);
    assert_eq!(wrong_ca.status.code(), Some(2), "{}", text(&wrong_ca.stdout));
    let members = run(&["members"], &clients[0], &tls_args);
    assert!(text(&members.stdout).contains(&format!("https://{}", clients[0])), "{}", text(&members.stdout));
}

#[test]
fn auto_tls_encrypts_with_generated_certificates() {
    let dir = TempDir::new("auto-tls");
    let (client, peer, log) = (free_address(), free_address(), dir.join("log"));
    let mut command = etcd();
    command.arg("--data-dir").arg(dir.join("data")).args(["--auto-tls", "--peer-auto-tls"]);
    command.args(["--listen-client-urls", &format!("https://{client}"), "--advertise-client-urls", &format!("https://{client}")]);
    command.args(["--listen-peer-urls", &format!("https://{peer}"), "--initial-advertise-peer-urls", &format!("https://{peer}")]);
    command.args(["--initial-cluster", &format!("default=https://{peer}")]);
    let mut node = Process::start(&mut command, &log);
    node.wait_until_ready();
    let put = concur().args(["put", "a", "1", "--insecure-skip-tls-verify", "--endpoints", &client]).output().unwrap();
    assert!(put.status.success(), "{}", text(&put.stderr));
    let generated_certificate = dir.join("data/tls/clients/cert.pem").display().to_string();
    let get = concur().args(["get", "a", "--cacert", &generated_certificate, "--endpoints", &client]).output().unwrap();
    assert!(text(&get.stdout).contains('1'), "{}", text(&get.stderr));
}

#[test]
fn certificate_identifies_an_operator() {
    let (dir, client, peer) = (TempDir::new("tls-operator"), format!("https://{}", free_address()), format!("http://{}", free_address()));
    let flags = format!(
        "--listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} \
         --initial-cluster n={peer} --cert-file server.crt --key-file server.key --trusted-ca-file ca.pem --client-cert-auth --bcrypt-cost 4"
    );
    let mut node = start_node(&dir, "n", &flags.split(' ').collect::<Vec<_>>());
    node.wait_until_ready();
    let expect = |identity: &str, line: &str, code: i32| {
        let output = run_with_certificate(&client, "ca.pem", identity, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(code), "{line} as {identity}: {}", text(&output.stderr));
    };
    let protect = ["operator add client --role admin --no-password", "user add root:secret", "user grant-role root root", "auth enable"];
    let administer = ["namespace create acme --replicas 1 --root-password own", "put key value -n acme", "erase key -n acme"];
    protect.iter().chain(&administer).for_each(|line| expect("client", line, 0));
    let backup = format!("backup save {}", dir.file("backup"));
    expect("app", &backup, 1);
    expect("client", "operator add app --role backup --no-password", 0);
    expect("app", &backup, 0);
    expect("app", "put key value -n acme", 3);
}
