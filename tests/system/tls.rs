//! TLS between processes, with OpenSSL certificates like those of etcd deployments (`certificates/make.sh`).

use crate::{cluster, etcd_cluster};
use concur_client::{Login, Options, Store};
use concur_testkit::{CERTIFICATES, Cli, Cluster, CommandExt, Process, free_address, http, text};
use concur_tls::{Dialer, TlsOptions};

const CLIENT_CERT_AUTH: [&str; 3] = ["--trusted-ca-file", "ca.pem", "--client-cert-auth"];

/// Members whose clients and peers all present one self-signed certificate.
fn self_signed_cluster(label: &str, size: usize) -> Cluster {
    let client_args = ["--cert-file", "tls.crt", "--key-file", "tls.key", "--trusted-ca-file", "tls.crt", "--client-cert-auth"];
    let peer_args = ["--peer-cert-file", "tls.crt", "--peer-key-file", "tls.key", "--peer-trusted-ca-file", "tls.crt"];
    let cluster = etcd_cluster(label, size).with_client_tls().with_peer_tls().with_client_certificate("tls.crt", "tls.key");
    cluster.with_args(&client_args).with_args(&peer_args)
}

fn self_signed_client(cluster: &Cluster, i: usize) -> Cli<'_> {
    cluster.cli_at(&[i]).with_certificate("tls", "tls.crt")
}

#[test]
fn one_self_signed_certificate_serves_peers_and_clients() {
    let cluster = self_signed_cluster("one-certificate", 2).with_args(&["--peer-client-cert-auth"]).start_all();
    self_signed_client(&cluster, 0).run("put a 1");
    assert!(self_signed_client(&cluster, 1).run("get a").contains('1'));

    for (url, scheme) in [("127.0.0.1:2", "https"), ("http://127.0.0.1:2", "http")] {
        let plan = self_signed_client(&cluster, 0).run(&format!("node add n2 {url} --dry-run"));
        let urls = [format!("n2={scheme}://127.0.0.1:2 "), "--listen-client-urls https://127.0.0.1:1 ".into()];
        assert!(urls.iter().all(|url| plan.contains(url)), "{plan}");
    }
}

#[test]
fn backup_is_saved_and_restored_over_tls() {
    let mut cluster = self_signed_cluster("tls-backup", 1).start_all();
    for line in ["namespace create orders --replicas 1", "put key value --namespace orders", "backup save backup"] {
        self_signed_client(&cluster, 0).run(line);
    }

    cluster.lose_disk(0);
    cluster.restore(0, "backup restore backup");
    cluster.start_and_wait([0]);
    let client = self_signed_client(&cluster, 0);
    assert!(client.run("get key --namespace orders").contains("value"));
    client.run("restore orders --from backup --as copy");
    assert!(client.run("get key --namespace copy").contains("value"));
}

/// `etcdctl endpoint health` treats "permission denied" as healthy and "user name is empty" as unhealthy.
#[test]
fn unprivileged_client_can_check_health() {
    let mut cluster = etcd_cluster("limited", 1).with_client_tls().with_args(&["--cert-file", "nobody.crt", "--key-file", "nobody.key"]);
    let (plaintext_address, metrics) = (free_address(), free_address());
    let urls = format!("{},http://{plaintext_address}", cluster.client_url(0));
    cluster.set_args(0, &["--listen-client-urls", &urls, "--advertise-client-urls", &urls]);
    cluster.set_args(0, &["--listen-metrics-urls", &format!("http://{metrics}")]);
    cluster.start_with(0, &CLIENT_CERT_AUTH);
    cluster.wait_until_ready([0]);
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
        let output = cluster.cli().with_certificate(identity, "ca.pem").command("get health").output().unwrap();
        assert!(text(&output.stderr).contains("permission denied"), "{identity}: {}", text(&output.stderr));
    }
    for path in ["/health", "/readyz", "/livez"] {
        assert!(http::get(&metrics, path).contains(" 200 OK"), "{path}");
    }
}

#[test]
fn tls_and_plaintext_listeners_coexist() {
    let peer_args = ["--peer-client-cert-auth", "--peer-cert-allowed-cn", "server"];
    let mut cluster = cluster("tls", 3).with_tls().with_args(&CLIENT_CERT_AUTH).with_args(&peer_args);
    let plaintext_addresses = [(); 3].map(|()| free_address());
    for (i, address) in plaintext_addresses.iter().enumerate() {
        cluster.start_with(i, &["--insecure", "--listen-client-urls", &format!("{},http://{address}", cluster.client_url(i))]);
    }
    cluster.wait_until_ready(0..3);

    let client = cluster.cli_at(&[0]).with_certificate("client", "ca.pem");
    client.run("put a 1");
    for url in [cluster.client_url(1), cluster.client_url(2), format!("http://{}", plaintext_addresses[0])] {
        assert!(client.run(&format!("get a --endpoints {url}")).contains('1'), "{url}");
    }
    client.run(&format!("put b 2 -n default --endpoints {}", cluster.client_url(1)));
    assert!(client.run("members").contains(&cluster.client_url(0)));

    cluster.cli_at(&[0]).command("get a --timeout 20s").assert_fails_with(2, &[]);
    client.command("get a --timeout 20s --cacert").arg(format!("{CERTIFICATES}/client.crt")).assert_fails_with(2, &[]);
}

#[test]
fn auto_tls_encrypts_with_generated_certificates() {
    let cluster = etcd_cluster("auto-tls", 1).with_client_tls().with_peer_tls().with_args(&["--auto-tls", "--peer-auto-tls"]).start_all();
    cluster.cli().run("put a 1 --insecure-skip-tls-verify");
    assert!(cluster.cli().run("get a --cacert n0/tls/clients/cert.pem").contains('1'));
}

#[test]
fn certificate_identifies_an_operator_until_its_removal() {
    let cluster = etcd_cluster("tls-operator", 1).with_tls().with_args(&CLIENT_CERT_AUTH).with_args(&["--bcrypt-cost", "4"]).start_all();
    let [admin, app] = ["client", "app"].map(|identity| cluster.cli().with_certificate(identity, "ca.pem"));
    let protect = ["operator add client --role admin --no-password", "user add root:secret", "user grant-role root root", "auth enable"];
    let administer = ["namespace create acme --replicas 1 --root-password own", "put key value -n acme", "erase key --yes -n acme"];
    for line in protect.iter().chain(&administer) {
        admin.run(line);
    }

    app.command("backup save backup").assert_fails_with(1, &[]);
    admin.run("operator add app --role backup --no-password");
    app.run("backup save backup");
    app.command("put key value -n acme").assert_fails_with(3, &[]);

    admin.run("operator set app --role admin");
    let revision = admin.json("put key visible -n acme")["revision"].clone();
    let mut command = app.command(&format!("watch key -n acme --revision {revision}"));
    let mut watch = Process::start_with_output(&mut command, &cluster.dir().join("watch.log"));
    watch.wait_for_log("visible");
    admin.run("operator remove app");
    admin.run("put key hidden -n acme");
    assert!(!watch.wait_for_exit().success() && !watch.log().contains("hidden"), "{}", watch.log());
}

#[tokio::test]
async fn password_outranks_the_certificate_once_auth_is_enabled() {
    let cluster = etcd_cluster("tls-login", 1).with_tls().with_args(&CLIENT_CERT_AUTH).with_args(&["--bcrypt-cost", "4"]).start_all();
    let [cert_file, key_file, trusted_ca_file] = ["app.crt", "app.key", "ca.pem"].map(|name| format!("{CERTIFICATES}/{name}").into());
    let dialer = Dialer::new(TlsOptions { cert_file, key_file, trusted_ca_file, ..Default::default() }, Default::default(), false).unwrap();
    let (login, timeout) = (Some(Login::new("guest", "secret")), concur_testkit::TIMEOUT);
    let store = Store::open(Options { login, dialer, timeout, ..Options::new([cluster.client_url(0)]) }).unwrap();
    store.put("key", "open").await.unwrap();

    let app = cluster.cli().with_certificate("app", "ca.pem");
    let users = ["add guest:secret", "add root:secret", "add app --no-password", "grant-role root root", "grant-role app root"];
    for line in users {
        app.run(&format!("user {line}"));
    }
    app.run("auth enable");
    app.run("put key protected");
    assert!(store.put("key", "guest").await.unwrap_err().is_permission_denied());
}
