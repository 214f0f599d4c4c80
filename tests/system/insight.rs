//! `concur usage` and `concur requests` against real nodes.

use crate::{SHORT_TIMEOUTS, cluster};
use concur_client::admin::Admin;
use concur_client::admin::etcd::Target;
use concur_client::{Login, Options};
use concur_proto::etcdserverpb::{self as pb, kv_client::KvClient, watch_client::WatchClient, watch_request::RequestUnion};
use concur_testkit::{Cluster, CommandExt, Process, Signal, http};
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use std::process::Stdio;

fn start(label: &str) -> Cluster {
    let cluster = cluster(label, 3).with_args(&SHORT_TIMEOUTS).with_args(&["--bcrypt-cost", "4"]).start_all();
    cluster.cli().run("status");
    cluster
}

fn subscribe(cluster: &Cluster, arguments: &str) -> Process {
    let log = cluster.dir().join("requests.log");
    std::fs::write(&log, "").unwrap();
    let mut process = Process::start_with_output(&mut cluster.cli_at(&[0]).command(arguments), &log);
    process.wait_for_log("subscribed at");
    process
}

fn key_counts(cluster: &Cluster, arguments: &str) -> Value {
    let usage = cluster.cli().json(arguments);
    usage["groups"].as_array().unwrap().iter().map(|group| json!([group["prefix"], group["key_count"]])).collect()
}

#[test]
fn usage_adds_up_to_the_used_bytes_when_full_and_without_a_quorum() {
    let mut cluster = start("usage");
    let cli = cluster.cli_at(&[0]);
    cli.run("namespace create tree --kind tree");
    cli.run("namespace create per-key --order per-key --strategy epaxos");
    for key in ["/a", "/a/1", "/a/2", "/a-b", "/a-b/1", "/c"] {
        cli.run(&format!("put {key} value"));
        cli.run(&format!("put {key} value -n per-key"));
        cli.run(&format!("tree create {key} value -n tree"));
    }
    for line in ["put /a/1 again", "del /c", "del /c -n per-key", "lease grant 600", "namespace set default --quota 1MiB"] {
        cli.run(line);
    }
    cli.retry_until(&format!("put /large/1 {}", "x".repeat(100_000)), |output| !output.status.success());
    assert!(cli.run("alarm list").contains("NOSPACE"));

    assert_eq!(key_counts(&cluster, "usage --limit 2"), json!([["/large/", 1], ["/a/", 2]]));
    assert_eq!(key_counts(&cluster, "usage /a/"), json!([["/a/1", 1], ["/a/2", 1]]));
    assert_eq!(key_counts(&cluster, "usage / --separator - -n per-key --limit 1"), json!([["/a-", 2]]));
    assert_eq!(key_counts(&cluster, "usage -n tree --limit 3"), json!([["/zookeeper", 3], ["/a", 3], ["/a-b", 2]]));
    assert_eq!(key_counts(&cluster, "usage /a/ -n tree"), json!([["/a/1", 1], ["/a/2", 1], ["/a", 1]]));
    cli.command("usage a -n tree").assert_fails_with(3, &["the path is invalid"]);

    cluster.kill(1);
    cluster.kill(2);
    for name in ["default", "per-key", "tree"] {
        let total_bytes = &cluster.cli().json(&format!("usage -n {name} --limit 1"))["total_bytes"];
        let (start, end) = (format!("concur_used_bytes{{namespace=\"{name}\""), format!(" {total_bytes}"));
        let is_equal = |line: &str| line.starts_with(&start) && line.ends_with(&end);
        cluster.wait_for(&format!("{start}{end}"), || http::get(cluster.client_address(0), "/metrics").lines().any(is_equal).then_some(()));
    }
}

#[test]
fn requests_follow_new_shards_and_report_outages() {
    let mut cluster = start("requests");
    cluster.cli().run("keyspace create app");
    cluster.cli().run("keyspace add-route app a/ --shards 2");
    let mut requests = subscribe(&cluster, "requests --keyspace app --writes");
    for key in ["a/1", "a/2", "a/4", "a/\x1b[2J\u{202e}"] {
        cluster.cli().run(&format!("put {key} value --keyspace app"));
    }
    requests.wait_for_log(r"a/\u{1b}[2J\u{202e}");
    assert_eq!(key_counts(&cluster, "usage --keyspace app"), json!([["a/", 4]]));

    // The command outlives its only endpoint.
    cluster.cli().run("keyspace add-route app b/ --shards 1");
    cluster.kill(0);
    requests.wait_for_log("gap at n0");
    cluster.cli().retry_until("put b/1 value --keyspace app", |_| requests.log().contains("b/1"));

    let mut top = Process::start_with_output(&mut cluster.cli().command("requests --top call --for 1h"), &cluster.dir().join("top.log"));
    top.wait_for_log("gap at n0");
    // A test that runs in the background inherits an ignored SIGINT.
    top.signal(Signal::TERM);
    assert!(top.wait_for_exit().success() && top.log().contains("PER SECOND"));

    cluster.start(0);
    cluster.wait_for("the gap's end", || requests.log().lines().find(|it| it.contains("at n0") && it.contains("subscribed now")).map(drop));
    // The directory may not have heard from n0 yet.
    cluster.cli().retry("keyspace remove-route app b/ --yes");
    requests.wait_for_log("no longer a member");

    let mut without_reader = cluster.cli().command("requests").stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    drop(without_reader.stdout.take());
    assert!(without_reader.wait().unwrap().success());
}

#[tokio::test]
async fn top_names_the_client_that_lists_everything_and_the_one_that_lags() {
    let cluster = start("top").with_auth_enabled();
    let (cli, mut channels) = (cluster.cli(), Vec::new());
    cli.run("role add app");
    cli.run("role grant-permission app readwrite /app/ --prefix");
    for number in 0..20 {
        cli.run(&format!("user add user{number}:secret"));
        cli.run(&format!("user grant-role user{number} app"));
        let login = Some(Login::new(format!("user{number}"), "secret"));
        let options = Options { login, timeout: concur_testkit::TIMEOUT, ..Options::new([cluster.client_url(number % 3)]) };
        channels.push(Admin::open(options).unwrap().connect(Target::Primary).await.unwrap().channel());
    }
    cli.run("usage /app/ --user user0:secret");
    cli.command("usage --user user0:secret").assert_fails_with(1, &["permission denied", "name a prefix"]);
    cli.command("requests --user user0:secret").assert_fails_with(1, &["permission denied", "need an operator"]);

    let everything = pb::RangeRequest { key: "/app/".into(), range_end: "/app0".into(), ..Default::default() };
    let creation = pb::WatchCreateRequest { key: "/app/".into(), range_end: "/app0".into(), ..Default::default() };
    let creations = stream::iter([pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(creation)) }]);
    let _unread_watch = WatchClient::new(channels[13].clone()).watch(creations.chain(stream::pending())).await.unwrap();

    let measure = async || {
        let mut top = subscribe(&cluster, "requests --top client --limit 1 --for 2s");
        while top.exit_status().is_none() {
            for (number, channel) in channels.iter().enumerate() {
                let put = pb::PutRequest { key: format!("/app/{number}").into(), value: vec![0; 128 << 10].into(), ..Default::default() };
                KvClient::new(channel.clone()).put(put).await.map_err(|status| status.to_string())?;
            }
            KvClient::new(channels[7].clone()).range(everything.clone()).await.map_err(|status| status.to_string())?;
        }

        let table = top.log();
        let rows =
            table.lines().filter(|line| line.starts_with("127.")).map(|line| Vec::from_iter(line.split_whitespace().skip(1).take(2)));
        if rows.eq([["user7", "range"], ["user13", "watch_progress"]]) { Ok(()) } else { Err(table) }
    };
    cluster.retry(measure).await;
}
