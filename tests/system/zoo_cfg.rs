//! Servers that start from `zoo.cfg`, and the commands that reach their tree natively.

mod ensembles;

use crate::zookeeper_client::{Client, four_letter_word};
use crate::{concur, repository_path};
use concur_client::tree::Identity;
use concur_testkit::{CommandExt, Process, Signal, TempDir, free_address, wait_for};
use concur_zookeeper::codec::{ReconfigRequest, Request, code};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const SUPER: &str = "super:s3cret";

/// One server with its own directory.
struct Server {
    process: Process,
    native_address: String,
    client_address: String,
    dir: TempDir,
}

impl Server {
    fn start(id: usize, config: &str, native_address: String) -> Self {
        Self::start_in(TempDir::new(&format!("zoo-cfg-{id}")), id, config, native_address)
    }

    fn start_in(dir: TempDir, id: usize, config: &str, native_address: String) -> Self {
        let client_port = port_of(&free_address());
        let client_address = format!("127.0.0.1:{client_port}");
        let super_digest = format!("DigestAuthenticationProvider.superDigest={}", Identity::digest(SUPER).id);
        let common =
            format!("dataDir=.\nclientPortAddress=127.0.0.1\nclientPort={client_port}\nconcur.electionTimeout=500\n{super_digest}\n");
        std::fs::write(dir.join("zoo.cfg"), common + config).unwrap();
        std::fs::write(dir.join("myid"), format!("{id}\n")).unwrap();
        let mut command = concur();
        command.current_dir(&*dir).args(["zookeeper", "zoo.cfg", "--until-stdin-ends", "--native-address", &native_address]);
        command.env_remove("JVMFLAGS").env_remove("SERVER_JVMFLAGS");
        Self { process: Process::start(&mut command, &dir.join("log")), native_address, client_address, dir }
    }

    /// A command from words that are separated by spaces.
    fn command(&self, words: &str) -> Command {
        let mut command = concur();
        command.current_dir(&*self.dir).args(words.split(' ')).args(["--endpoints", &self.native_address, "--timeout", "60"]);
        command
    }

    async fn wait_for_answer(&mut self, word: &str, fragment: &str) {
        self.process.wait_for_log("listening for ZooKeeper clients");
        let mut answer = String::new();
        let poll = async {
            while !answer.contains(fragment) {
                tokio::time::sleep(Duration::from_millis(20)).await;
                answer = four_letter_word(&self.client_address, word).await;
            }
        };
        let result = tokio::time::timeout(Duration::from_secs(120), poll).await;
        assert!(result.is_ok(), "{word} lacks {fragment:?}: {answer}");
    }

    #[track_caller]
    fn run(&self, words: &str) -> String {
        self.command(words).assert_success()
    }
}

fn server_line((id, role): (usize, &str)) -> String {
    format!("server.{id}={}:{}:{role}\n", free_address(), port_of(&free_address()))
}

fn port_of(address: &str) -> String {
    address.rsplit_once(':').unwrap().1.to_owned()
}

#[test]
fn tree_commands_create_list_and_delete_nodes() {
    let mut server = Server::start(1, "", free_address());
    server.process.wait_until_ready();
    assert_eq!(server.run("tree create /app/jobs/job- 007 --sequential --parents"), "/app/jobs/job-0000000000\n");
    server.run("tree create /app/cache --hidden");
    server.run("tree create /app/cache/1e3");
    assert_eq!((server.run("ls /app/"), server.run("ls /app --all")), ("jobs\n".into(), "cache\njobs\n".into()));
    assert_eq!(server.run("ls -R /app"), "/app/jobs\n/app/jobs/job-0000000000\n");
    assert_eq!(server.command("ls /app/cache").json_output()["nodes"][0]["name"], "1e3");
    assert_eq!(server.command("ls /app --all --limit 1").json_output()["more"], true);
    assert_eq!(server.run("tree get /app/jobs/job-0000000000"), "007");
    server.command("tree set /app x --if-version 3").assert_fails_with(1, &["/app: the node has another version"]);
    server.command("tree create /t --ttl 5").assert_fails_with(1, &["extendedTypesEnabled"]);
    std::fs::write(server.dir.join("w"), r#"[{"op": "set", "path": "/app", "data": "x"}, {"op": "rm", "path": "/app/jobs"}]"#).unwrap();
    server.command("tree multi w").assert_fails_with(1, &["nothing was applied: write 2, /app/jobs: the node has children"]);
    assert_eq!(server.command("tree stat /app").json_output()["stat"]["version"], 0);
    assert_eq!(server.run("tree rm -R /app"), "deleted 5\n");
    server.command("tree rm -R /zookeeper").assert_fails_with(3, &["reserved"]);
    server.command("get k -n zookeeper").assert_fails_with(3, &["is a tree"]);
    server.command("ls -n default").assert_fails_with(3, &["not a tree"]);
    server.command("watch /app -n zookeeper").assert_fails_with(3, &["is a tree"]);
}

#[test]
fn status_warns_before_the_quota_rejects_writes() {
    let mut server = Server::start(1, "concur.quotaBytes=100000\n", free_address());
    server.process.wait_until_ready();
    server.run(&format!("tree create /a {}", "x".repeat(70_000)));
    assert!(!server.run("status").contains("quota"));
    server.run(&format!("tree create /b {}", "x".repeat(20_000)));
    assert!(server.run("status").contains("warning in namespace zookeeper: the tree uses over 80% of its quota of 100000 bytes"));
    server.command(&format!("tree create /c {}", "x".repeat(20_000))).assert_fails_with(1, &["quota"]);
    server.run("tree rm /a");
    assert!(!server.run("status").contains("quota"));
}

#[test]
fn administration_needs_the_super_user() {
    let mut server = Server::start(1, "", free_address());
    server.process.wait_until_ready();
    server.run("tree create /private x --acl auth::cdrwa --digest ann:pw");
    server.command("tree get /private --digest ann:wrong").assert_fails_with(1, &["ACL does not permit"]);
    assert_eq!(server.run(&format!("tree get /private --digest {SUPER}")), "x");
    server.run("user add root:pw");
    server.run("user grant-role root root");
    // Whoever enabled auth would become the operator, and so the tree's super user.
    for words in [
        "snapshot save s -n zookeeper",
        "member weigh 1 2 -n zookeeper",
        "member add 2 127.0.0.1:1",
        "namespace create n",
        "erase /private -n zookeeper",
        "auth enable",
    ] {
        for credential in ["ann:pw", "super:wrong"] {
            server.command(&format!("{words} --digest {credential}")).assert_fails_with(1, &["needs the super user"]);
        }
    }
    server.run(&format!("backup save b --digest {SUPER}"));
    server.run(&format!("auth enable --digest {SUPER}"));
    server.command("tree get /private").assert_fails_with(1, &["ACL does not permit"]);
    assert_eq!(server.run("tree get /private --user root:pw"), "x");
    server.run("backup save as-root --user root:pw");
    server.run(&format!("backup save as-both --user root:pw --digest {SUPER}"));
}

fn files_contain(path: &Path, text: &str) -> bool {
    Command::new("grep").args(["-rqsF", text]).arg(path).status().unwrap().success()
}

#[test]
fn erased_subtree_is_in_no_file_and_no_export() {
    let mut server = Server::start(1, &server_line((1, "participant")), free_address());
    server.process.wait_until_ready();
    server.run("tree create /u/secret-name/card secret-data --parents --acl auth::cdrwa --digest ann:pw");
    server.run("tree create /u/other kept-data --digest ann:pw");
    assert!(files_contain(&server.dir, "secret-"));
    let erase = |words: &str| server.command(&format!("erase {words} -n zookeeper --digest {SUPER}"));
    for (words, reason) in [("/u", "has children"), ("/ --prefix", "built-in"), ("/u /w", "no ranges")] {
        erase(words).assert_fails_with(3, &[reason]);
    }
    assert_eq!(erase("/u --prefix --dry-run").json_output()["deleted"], 4);
    assert!(erase("/u/secret-name --prefix").assert_success().contains("2 nodes of zookeeper"));

    server.run(&format!("snapshot save tree -n zookeeper --digest {SUPER}"));
    server.run(&format!("snapshot save store --digest {SUPER}"));
    let export = |file: &str| {
        let mut command = concur();
        command.current_dir(&*server.dir).args(["export", "zookeeper", file, "--out", "out"]);
        command
    };
    export("store").assert_fails_with(3, &["not a tree"]);
    assert_eq!(export("tree").json_output()["nodes"], 6);
    export("tree").assert_fails_with(3, &["not empty"]);
    assert!(files_contain(&server.dir.join("out"), "kept-data") && !files_contain(&server.dir, "secret-"));
}

#[tokio::test]
async fn status_mntr_and_advice_cover_the_tree() {
    let config = server_line((1, "participant")) + "standaloneEnabled=false\n4lw.commands.whitelist=*";
    let mut server = Server::start(1, &config, free_address());
    for line in ["zk_pending_syncs\t0", "zk_open_file_descriptor_count\t", "zk_max_file_descriptor_count\t"] {
        server.wait_for_answer("mntr", line).await;
    }
    server.process.wait_until_ready();
    assert!(server.run("status").lines().any(|line| line.split_whitespace().take(3).eq(["zookeeper", "1", "raft"])));
    let (mut client, started_at) = (Client::connect(&server.client_address, None).await, Instant::now());
    client.create("/a", "x", 0).await;
    while !server.run("advise -n zookeeper").contains("use a watch") {
        assert!(started_at.elapsed() < Duration::from_secs(120), "{}", server.run("advise -n zookeeper"));
        for _ in 0..20 {
            client.get("/a").await.unwrap();
        }
    }
}

#[test]
fn certificate_subject_is_an_identity() {
    let (dir, certificates) = (TempDir::new("zoo-cfg-tls"), repository_path("tests/system/certificates"));
    let read = |name: &str| std::fs::read(certificates.join(name)).unwrap();
    std::fs::write(dir.join("store.pem"), [read("server.key"), read("server.crt")].concat()).unwrap();
    let (store, ca) = (dir.file("store.pem"), certificates.join("ca.pem").display().to_string());
    let config =
        format!("ssl.keyStore.location={store}\nssl.trustStore.location={ca}\nenforce.auth.enabled=true\nenforce.auth.schemes=x509");
    let mut server = Server::start(1, &config, format!("https://{}", free_address()));
    server.process.wait_until_ready();
    let command_as = |name: &str, words: &str| {
        let mut command = server.command(words);
        command.args(["--cacert", &ca, "--cert"]).arg(certificates.join(format!("{name}.crt")));
        command.arg("--key").arg(certificates.join(format!("{name}.key")));
        command
    };
    command_as("client", "tree create /app x --acl x509:CN=app:r").assert_success();
    command_as("client", "tree get /app").assert_fails_with(1, &["ACL does not permit"]);
    assert_eq!(command_as("app", "tree get /app").assert_success(), "x");
}

#[test]
fn ensemble_admits_its_observer_and_can_be_administered() {
    let config: String = [(1, "participant"), (2, "participant"), (3, "observer")].map(server_line).concat();
    let mut servers = [1, 2, 3].map(|id| Server::start(id, &config, free_address()));
    servers.iter_mut().for_each(|server| server.process.wait_until_ready());
    servers[2].run("tree create /a x");
    let switch = format!("strategy switch multi-paxos -n zookeeper --digest {SUPER}");
    wait_for(|| "the switch".into(), || servers[0].command(&switch).output().unwrap().status.success().then_some(()));
    assert_eq!(servers[1].run("tree get /a"), "x");
    let members = servers[0].command("members -n zookeeper").json_output();
    assert_eq!([0, 1, 2].map(|index| members[index]["role"].as_str().unwrap()), ["voter", "voter", "observer"]);
    wait_for(|| "a healthy status".into(), || servers[0].command("status").output().unwrap().status.success().then_some(()));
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
    let lines = [(1, "participant"), (2, "participant"), (3, "observer")].map(server_line).concat();
    let config = format!("{lines}4lw.commands.whitelist=*\nconcur.strategy={strategy}");
    let [mut hung, mut voter, mut observer] = [1, 2, 3].map(|id| Server::start(id, &config, free_address()));
    observer.wait_for_answer("srvr", "Mode: observer").await;
    voter.wait_for_answer("isro", "rw").await;
    hung.process.signal(Signal::STOP);
    tokio::join!(voter.wait_for_answer("isro", "null"), observer.wait_for_answer("mntr", "not currently serving"));
    assert_eq!(four_letter_word(&voter.client_address, "ruok").await, "imok");
    hung.process.signal(Signal::CONT);
    tokio::join!(voter.wait_for_answer("isro", "rw"), observer.wait_for_answer("isro", "rw"));
}

#[tokio::test]
#[ignore = "waits seconds for a member to count as absent; `cargo xtask full zookeeper` runs it"]
async fn leader_counts_only_live_observers() {
    let config = [(1, "participant"), (2, "observer")].map(server_line).concat() + "4lw.commands.whitelist=*";
    let [mut leader, observer] = [1, 2].map(|id| Server::start(id, &config, free_address()));
    leader.wait_for_answer("mntr", "zk_learners\t1\nzk_synced_followers\t0\nzk_synced_observers\t1\n").await;
    drop(observer);
    leader.wait_for_answer("mntr", "zk_learners\t0\nzk_synced_followers\t0\nzk_synced_observers\t0\n").await;
}

#[tokio::test]
#[ignore = "waits five election timeouts; `cargo xtask full zookeeper` runs it"]
async fn server_without_a_leader_turns_clients_away_until_it_has_one() {
    let config = [(1, "participant"), (2, "participant")].map(server_line).concat();
    let mut first = Server::start(1, &config, free_address());
    first.wait_for_answer("srvr", "not currently serving").await;
    let mut second = Server::start(2, &config, free_address());
    let client = Client::connect(&first.client_address, None).await;
    let (session, log_bytes) = (client.connection.session.clone(), first.process.log().len());
    second.process.signal(Signal::STOP);
    client.assert_closed().await;
    assert!(!first.process.log()[log_bytes..].contains("the client was silent"));
    second.process.signal(Signal::CONT);
    assert_eq!(Client::connect(&first.client_address, Some(&session)).await.connection.session.session, session.session);
}

#[tokio::test]
async fn closed_connections_are_logged_with_their_reasons() {
    let mut server = Server::start(1, &server_line((1, "participant")), free_address());
    server.wait_for_answer("srvr", "Mode: standalone").await;
    for (bytes, reason) in [
        (&b"\0\x20\0\0"[..], "2097152 bytes, but the limit is 1048575; send less data, or raise jute.maxbuffer"),
        (b"\0\0\0\x01x", "malformed frame"),
        (b"\0\0\0\x08\0\0\0\x01\0\0\0\x63", "unsupported operation 99"),
        (&Request::Auth { scheme: "none".into(), credential: "x".into() }.encode(1), "authentication failed"),
    ] {
        let mut client = Client::connect(&server.client_address, None).await;
        client.send(bytes).await;
        server.process.wait_for_log(reason);
    }
    let first = Client::connect(&server.client_address, None).await;
    drop(Client::connect(&server.client_address, Some(&first.connection.session)).await);
    server.process.wait_for_log("the session has moved");
    server.process.wait_for_log("disconnected without closing its session");
    for prefix in [b"\x16\x03\x01\x02", b"gtmk"] {
        let mut stream = TcpStream::connect(&server.client_address).unwrap();
        stream.write_all(prefix).unwrap();
        server.process.wait_for_log(&format!("client={}", stream.local_addr().unwrap()));
        assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    }
}

#[tokio::test]
async fn only_one_reconfig_of_a_version_succeeds() {
    let config =
        [(1, "participant"), (2, "participant")].map(server_line).concat() + "reconfigEnabled=true\nskipACL=yes\n4lw.commands.whitelist=*";
    let mut servers = [1, 2].map(|id| Server::start(id, &config, free_address()));
    servers[0].wait_for_answer("conf", "version=").await;
    let (mut first, mut second) =
        tokio::join!(Client::connect(&servers[0].client_address, None), Client::connect(&servers[1].client_address, None));
    for id in [10, 20] {
        let text = second.get("/zookeeper/config").await.unwrap();
        let from_version = i64::from_str_radix(str::from_utf8(&text).unwrap().rsplit_once("version=").unwrap().1, 16).unwrap();
        let add =
            |id| Request::Reconfig(ReconfigRequest { joining: Some(server_line((id, "observer"))), from_version, ..Default::default() });
        let replies = tokio::join!(first.call(add(id)), second.call(add(id + 1)));
        let mut errors = [replies.0.0.error, replies.1.0.error];
        errors.sort();
        assert_eq!(errors, [code::BAD_VERSION, code::OK]);
    }
}

#[test]
fn status_names_an_endpoint_of_another_ensemble() {
    let config: String = [1, 2, 3].map(|id| format!("server.{id}={}:{}\n", free_address(), port_of(&free_address()))).concat();
    let (minority, mut standalone) = (Server::start(1, &config, free_address()), Server::start(2, "", free_address()));
    standalone.process.wait_until_ready();
    let endpoints = format!("{},{}", minority.native_address, standalone.native_address);
    let warning = format!("{} is not a member of the cluster that is shown", standalone.native_address);
    let status_errors = || String::from_utf8(concur().args(["status", "--endpoints", &endpoints]).output().unwrap().stderr).unwrap();
    wait_for(status_errors, || status_errors().contains(&warning).then_some(()));
}

#[test]
#[ignore = "takes seconds of CPU time; `cargo xtask full zookeeper` runs it"]
fn zookeeper_demo_passes_its_checks() {
    // A demo removes the stale directories of other demos, which another test examines.
    let dir = TempDir::new("zoo-demo");
    assert!(concur().env("TMPDIR", &*dir).args(["demo", "--zookeeper", "--once"]).assert_success().contains("still owns /lock"));
}
