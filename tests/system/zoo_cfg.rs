//! Servers that start from `zoo.cfg`, and the commands that reach their tree natively.

mod ensembles;

use crate::zookeeper_client::{Client, four_letter_word};
use crate::{cluster, concur, files_contain};
use concur_client::tree::Identity;
use concur_testkit::{CERTIFICATES, Cluster, CommandExt, StartMode, TempDir, free_address, text, wait_until};
use concur_zookeeper::codec::{ReconfigRequest, Request, code};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const SUPER: &str = "super:s3cret";
const ALL_WORDS: &str = "4lw.commands.whitelist=*\n";

/// Servers whose files list them all, and end with `lines`. None is started.
fn ensemble(size: usize, lines: &str) -> Cluster {
    let super_digest = Identity::digest(SUPER).id;
    let mut cluster = cluster("zoo-cfg", size).with_start_mode(StartMode::ZooCfg);
    cluster.set_config(&format!("concur.electionTimeout=500\nDigestAuthenticationProvider.superDigest={super_digest}\n{lines}"));
    cluster
}

/// Starts a server whose file has no `server` line.
fn start_standalone(mut cluster: Cluster) -> Cluster {
    cluster.set_initial_members([]);
    cluster.start_and_wait([0]);
    cluster
}

async fn wait_for_answer(cluster: &Cluster, i: usize, word: &str, fragment: &str) {
    wait_until!(cluster, cluster.log(i).contains("listening for ZooKeeper clients"));
    let mut answer = String::new();
    let poll = async {
        while !answer.contains(fragment) {
            tokio::time::sleep(Duration::from_millis(20)).await;
            answer = four_letter_word(cluster.zookeeper_address(i), word).await;
        }
    };
    let result = tokio::time::timeout(concur_testkit::TIMEOUT, poll).await;
    assert!(result.is_ok(), "{word} lacks {fragment:?}: {answer}");
}

#[test]
fn tree_commands_create_list_and_delete_nodes() {
    let cluster = start_standalone(ensemble(1, ""));
    let cli = cluster.cli_at(&[0]);
    assert_eq!(cli.run("tree create /app/jobs/job- 007 --sequential --parents"), "/app/jobs/job-0000000000\n");
    cli.run("tree create /app/cache --hidden");
    cli.run("tree create /app/cache/1e3");
    assert_eq!((cli.run("ls /app/"), cli.run("ls /app --all")), ("jobs\n".into(), "cache\njobs\n".into()));
    assert_eq!(cli.run("ls -R /app"), "/app/jobs\n/app/jobs/job-0000000000\n");
    assert_eq!(cli.json("ls /app/cache")["nodes"][0]["name"], "1e3");
    assert_eq!(cli.json("ls /app --all --limit 1")["more"], true);
    assert_eq!(cli.run("tree get /app/jobs/job-0000000000"), "007");
    cli.command("tree set /app x --if-version 3").assert_fails_with(1, &["/app: the node has another version"]);
    cli.command("tree create /t --ttl 5").assert_fails_with(1, &["extendedTypesEnabled"]);
    std::fs::write(cluster.dir().join("w"), r#"[{"op": "set", "path": "/app", "data": "x"}, {"op": "rm", "path": "/app/jobs"}]"#).unwrap();
    cli.command("tree multi w").assert_fails_with(1, &["nothing was applied: write 2, /app/jobs: the node has children"]);
    assert_eq!(cli.json("tree stat /app")["stat"]["version"], 0);
    assert_eq!(cli.run("tree rm -R /app"), "deleted 5\n");
    cli.command("tree rm -R /zookeeper").assert_fails_with(3, &["reserved"]);
    cli.command("get k -n zookeeper").assert_fails_with(3, &["is a tree"]);
    cli.command("ls -n default").assert_fails_with(3, &["not a tree"]);
    cli.command("watch /app -n zookeeper").assert_fails_with(3, &["is a tree"]);
}

#[test]
fn status_warns_before_the_quota_rejects_writes() {
    let cluster = start_standalone(ensemble(1, "concur.quotaBytes=100000\n"));
    let cli = cluster.cli_at(&[0]);
    cli.run(&format!("tree create /a {}", "x".repeat(70_000)));
    assert!(!cli.run("status").contains("quota"));
    cli.run(&format!("tree create /b {}", "x".repeat(20_000)));
    assert!(cli.run("status").contains("warning in namespace zookeeper: the tree uses over 80% of its quota of 100000 bytes"));
    cli.command(&format!("tree create /c {}", "x".repeat(20_000))).assert_fails_with(1, &["quota"]);
    cli.run("tree rm /a");
    assert!(!cli.run("status").contains("quota"));
}

#[test]
fn administration_needs_the_super_user() {
    let cluster = start_standalone(ensemble(1, ""));
    let cli = cluster.cli_at(&[0]);
    cli.run("tree create /private x --acl auth::cdrwa --digest ann:pw");
    cli.run("tree create /private/a/b x --parents --digest ann:pw");
    for path in ["/private/a", "/private/a/b"] {
        cli.command(&format!("tree get {path}")).assert_fails_with(1, &["ACL does not permit"]);
    }
    cli.command("tree get /private --digest ann:wrong").assert_fails_with(1, &["ACL does not permit"]);
    assert_eq!(cli.run(&format!("tree get /private --digest {SUPER}")), "x");
    cli.run("user add root:pw");
    cli.run("user grant-role root root");
    // Whoever enabled auth would become the operator, and so the tree's super user.
    for words in [
        "snapshot save s -n zookeeper",
        "member weigh 1 2 -n zookeeper --allow tolerance:zookeeper",
        "member add 2 127.0.0.1:1",
        "namespace create n",
        "erase /private --yes -n zookeeper",
        "auth enable",
    ] {
        for credential in ["ann:pw", "super:wrong"] {
            cli.command(&format!("{words} --digest {credential}")).assert_fails_with(1, &["needs the super user"]);
        }
    }
    cli.run(&format!("backup save b --digest {SUPER}"));
    cli.run(&format!("auth enable --digest {SUPER}"));
    cli.command("tree get /private").assert_fails_with(3, &["user name is empty"]);
    assert_eq!(cli.run("tree get /private --user root:pw"), "x");
    cli.run("backup save as-root --user root:pw");
    cli.run(&format!("backup save as-both --user root:pw --digest {SUPER}"));
}

#[test]
fn erased_subtree_is_in_no_file_and_no_export() {
    let cluster = ensemble(1, "").start_all();
    let cli = cluster.cli();
    cli.run("tree create /u/secret-name/card secret-data --parents --acl auth::cdrwa --digest ann:pw");
    cli.run("tree create /u/other kept-data --digest ann:pw");
    assert!(files_contain(cluster.dir(), "secret-"));
    let erase = |words: &str| cli.command(&format!("erase {words} --yes -n zookeeper --digest {SUPER}"));
    for (words, reason) in [("/u", "has children"), ("/ --prefix", "built-in"), ("/u --range-end /w", "no ranges")] {
        erase(words).assert_fails_with(3, &[reason]);
    }
    assert_eq!(erase("/u --prefix --dry-run").json_output()["deleted"], 4);
    assert!(erase("/u/secret-name --prefix").assert_success().contains("2 nodes of zookeeper"));

    cli.run(&format!("snapshot save tree -n zookeeper --digest {SUPER}"));
    cli.run(&format!("snapshot save store --digest {SUPER}"));
    let export = |file: &str| cli.command(&format!("export zookeeper {file} --out out"));
    export("store").assert_fails_with(3, &["not a tree"]);
    assert_eq!(export("tree").json_output()["nodes"], 6);
    export("tree").assert_fails_with(3, &["not empty"]);
    assert!(files_contain(&cluster.dir().join("out"), "kept-data") && !files_contain(cluster.dir(), "secret-"));

    // The failed command has written the path to the log again, and does not wait for the scrub that it has ordered.
    erase("/u/secret-name --prefix").assert_fails_with(1, &["no key matches in zookeeper"]);
    cluster.wait_for("the second scrub", || (!files_contain(cluster.dir(), "secret-")).then_some(()));
}

#[tokio::test]
async fn status_mntr_and_advice_cover_the_tree() {
    let mut cluster = ensemble(1, &format!("standaloneEnabled=false\n{ALL_WORDS}")).start_all();
    for line in ["zk_pending_syncs\t0", "zk_open_file_descriptor_count\t", "zk_max_file_descriptor_count\t"] {
        wait_for_answer(&cluster, 0, "mntr", line).await;
    }
    cluster.wait_until_ready([0]);
    let cli = cluster.cli();
    assert!(cli.run("status").lines().any(|line| line.split_whitespace().take(3).eq(["zookeeper", "1", "raft"])));
    let (mut client, started_at) = (Client::connect(cluster.zookeeper_address(0), None).await, Instant::now());
    client.create("/a", "x", 0).await;
    while !cli.run("advise -n zookeeper").contains("use a watch") {
        assert!(started_at.elapsed() < concur_testkit::TIMEOUT, "{}", cli.run("advise -n zookeeper"));
        for _ in 0..20 {
            client.get("/a").await.unwrap();
        }
    }
}

#[test]
fn certificate_subject_is_an_identity() {
    let (dir, read) = (TempDir::new("zoo-cfg-tls"), |name: &str| std::fs::read(format!("{CERTIFICATES}/{name}")).unwrap());
    std::fs::write(dir.join("store.pem"), [read("server.key"), read("server.crt")].concat()).unwrap();
    let stores = format!("ssl.keyStore.location={}\nssl.trustStore.location={CERTIFICATES}/ca.pem\n", dir.file("store.pem"));
    let cluster = start_standalone(ensemble(1, &(stores + "enforce.auth.enabled=true\nenforce.auth.schemes=x509")).with_client_tls());
    let [client, app] = ["client", "app"].map(|identity| cluster.cli_at(&[0]).with_certificate(identity, "ca.pem"));
    client.run("tree create /app x --acl x509:CN=app:r");
    client.command("tree get /app").assert_fails_with(1, &["ACL does not permit"]);
    assert_eq!(app.run("tree get /app"), "x");
}

#[test]
fn ensemble_admits_its_observer_and_can_be_administered() {
    let mut cluster = ensemble(3, "");
    cluster.set_observer(2);
    let cluster = cluster.start_all();
    cluster.cli_at(&[2]).run("tree create /a x");
    cluster.cli_at(&[0]).retry(&format!("strategy switch multi-paxos -n zookeeper --digest {SUPER}"));
    assert_eq!(cluster.cli_at(&[1]).run("tree get /a"), "x");
    let members = cluster.cli_at(&[0]).json("members -n zookeeper");
    assert_eq!([0, 1, 2].map(|index| members[index]["role"].as_str().unwrap()), ["voter", "voter", "observer"]);
    cluster.cli_at(&[0]).retry("status");
}

#[tokio::test]
async fn voter_and_observer_report_a_hung_quorum() {
    check_words_follow_the_quorum("raft").await;
}

#[tokio::test]
#[ignore = "takes seconds per strategy; `cargo xtask full zookeeper` runs it"]
async fn other_strategies_report_a_hung_quorum() {
    for strategy in ["zab", "epaxos", "mencius"] {
        check_words_follow_the_quorum(strategy).await;
    }
}

async fn check_words_follow_the_quorum(strategy: &str) {
    let [hung, voter, observer] = [0, 1, 2];
    let mut cluster = ensemble(3, &format!("{ALL_WORDS}concur.strategy={strategy}"));
    cluster.set_observer(observer);
    let mut cluster = cluster.start_all();
    wait_for_answer(&cluster, observer, "srvr", "Mode: observer").await;
    wait_for_answer(&cluster, voter, "isro", "rw").await;
    cluster.pause(hung);
    tokio::join!(wait_for_answer(&cluster, voter, "isro", "null"), wait_for_answer(&cluster, observer, "mntr", "not currently serving"));
    assert_eq!(four_letter_word(cluster.zookeeper_address(voter), "ruok").await, "imok");
    cluster.resume(hung);
    tokio::join!(wait_for_answer(&cluster, voter, "isro", "rw"), wait_for_answer(&cluster, observer, "isro", "rw"));
}

#[tokio::test]
#[ignore = "waits seconds for a member to count as absent; `cargo xtask full zookeeper` runs it"]
async fn leader_counts_only_live_observers() {
    let [leader, observer] = [0, 1];
    let mut cluster = ensemble(2, ALL_WORDS);
    cluster.set_observer(observer);
    let mut cluster = cluster.start_all();
    wait_for_answer(&cluster, leader, "mntr", "zk_learners\t1\nzk_synced_followers\t0\nzk_synced_observers\t1\n").await;
    cluster.kill(observer);
    wait_for_answer(&cluster, leader, "mntr", "zk_learners\t0\nzk_synced_followers\t0\nzk_synced_observers\t0\n").await;
}

#[tokio::test]
#[ignore = "waits five election timeouts; `cargo xtask full zookeeper` runs it"]
async fn server_without_a_leader_turns_clients_away_until_it_has_one() {
    let (mut cluster, [first, second]) = (ensemble(2, ""), [0, 1]);
    cluster.start(first);
    wait_for_answer(&cluster, first, "srvr", "not currently serving").await;
    cluster.start(second);
    let client = Client::connect(cluster.zookeeper_address(first), None).await;
    let (session, log_bytes) = (client.connection.session.clone(), cluster.log(first).len());
    cluster.pause(second);
    client.assert_closed().await;
    assert!(!cluster.log(first)[log_bytes..].contains("the client was silent"));
    cluster.resume(second);
    assert_eq!(Client::connect(cluster.zookeeper_address(first), Some(&session)).await.connection.session.session, session.session);
}

#[tokio::test]
async fn closed_connections_are_logged_with_their_reasons() {
    let mut cluster = ensemble(1, "").start_all();
    wait_for_answer(&cluster, 0, "srvr", "Mode: standalone").await;
    for (bytes, reason) in [
        (&b"\0\x20\0\0"[..], "2097152 bytes, but the limit is 1048575; send less data, or raise jute.maxbuffer"),
        (b"\0\0\0\x01x", "malformed frame"),
        (b"\0\0\0\x08\0\0\0\x01\0\0\0\x63", "unsupported operation 99"),
        (&Request::Auth { scheme: "none".into(), credential: "x".into() }.encode(1), "authentication failed"),
    ] {
        let mut client = Client::connect(cluster.zookeeper_address(0), None).await;
        client.send(bytes).await;
        cluster.process(0).wait_for_log(reason);
    }
    let first = Client::connect(cluster.zookeeper_address(0), None).await;
    drop(Client::connect(cluster.zookeeper_address(0), Some(&first.connection.session)).await);
    cluster.process(0).wait_for_log("the session has moved");
    cluster.process(0).wait_for_log("disconnected without closing its session");
    for prefix in [b"\x16\x03\x01\x02", b"gtmk"] {
        let mut stream = TcpStream::connect(cluster.zookeeper_address(0)).unwrap();
        stream.write_all(prefix).unwrap();
        cluster.process(0).wait_for_log(&format!("client={}", stream.local_addr().unwrap()));
        assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    }
}

#[tokio::test]
async fn only_one_reconfig_of_a_version_succeeds() {
    let cluster = ensemble(2, &format!("reconfigEnabled=true\nskipACL=yes\n{ALL_WORDS}")).start_all();
    wait_for_answer(&cluster, 0, "conf", "version=").await;
    let (mut first, mut second) =
        tokio::join!(Client::connect(cluster.zookeeper_address(0), None), Client::connect(cluster.zookeeper_address(1), None));
    for id in [10, 20] {
        let text = second.get("/zookeeper/config").await.unwrap();
        let from_version = i64::from_str_radix(str::from_utf8(&text).unwrap().rsplit_once("version=").unwrap().1, 16).unwrap();
        let server_line = |id| format!("server.{id}={}:{}:observer\n", free_address(), free_address().replace("127.0.0.1:", ""));
        let add = |id| Request::Reconfig(ReconfigRequest { joining: Some(server_line(id)), from_version, ..Default::default() });
        let replies = tokio::join!(first.call(add(id)), second.call(add(id + 1)));
        let mut errors = [replies.0.0.error, replies.1.0.error];
        errors.sort();
        assert_eq!(errors, [code::BAD_VERSION, code::OK]);
    }
}

#[test]
fn status_names_an_endpoint_of_another_ensemble() {
    let (mut minority, standalone) = (ensemble(3, ""), start_standalone(ensemble(1, "")));
    minority.start(0);
    let status = format!("status --timeout 5s --endpoints {},{}", minority.client_address(0), standalone.client_address(0));
    let warning = format!("{} is not a member of the cluster that is shown", standalone.client_address(0));
    minority.cli().retry_until(&status, |output| text(&output.stderr).contains(&warning));
}

#[test]
#[ignore = "takes seconds of CPU time; `cargo xtask full zookeeper` runs it"]
fn zookeeper_demo_passes_its_checks() {
    // A demo removes the stale directories of other demos, which another test examines.
    let dir = TempDir::new("zoo-demo");
    assert!(concur().env("TMPDIR", &*dir).args(["demo", "--zookeeper", "--once"]).assert_success().contains("still owns /lock"));
}
