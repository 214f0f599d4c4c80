//! Servers that start from `zoo.cfg`, and the commands that reach their tree natively.

use crate::{concur, repository_path};
use concur_client::tree::Identity;
use concur_testkit::{CommandExt, Process, TempDir, free_address, wait_for};
use std::process::Command;

const SUPER: &str = "super:s3cret";

/// One server with its own directory.
struct Server {
    process: Process,
    native_address: String,
    dir: TempDir,
}

impl Server {
    fn start(id: usize, config: &str, native_address: String) -> Self {
        let dir = TempDir::new(&format!("zoo-cfg-{id}"));
        let client_port = port_of(&free_address());
        let super_digest = format!("DigestAuthenticationProvider.superDigest={}", Identity::digest(SUPER).id);
        let common =
            format!("dataDir=.\nclientPortAddress=127.0.0.1\nclientPort={client_port}\nconcur.electionTimeout=500\n{super_digest}\n");
        std::fs::write(dir.join("zoo.cfg"), common + config).unwrap();
        std::fs::write(dir.join("myid"), format!("{id}\n")).unwrap();
        let mut command = concur();
        command.current_dir(&*dir).args(["zookeeper", "zoo.cfg", "--until-stdin-ends", "--native-address", &native_address]);
        command.env_remove("JVMFLAGS").env_remove("SERVER_JVMFLAGS");
        Self { process: Process::start(&mut command, &dir.join("log")), native_address, dir }
    }

    /// A command from words that are separated by spaces.
    fn command(&self, words: &str) -> Command {
        let mut command = concur();
        command.current_dir(&*self.dir).args(words.split(' ')).args(["--endpoints", &self.native_address, "--timeout", "60"]);
        command
    }

    #[track_caller]
    fn run(&self, words: &str) -> String {
        self.command(words).assert_success()
    }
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
    for words in
        ["snapshot save s -n zookeeper", "member weigh 1 2 -n zookeeper", "member add 2 127.0.0.1:1", "namespace create n", "auth enable"]
    {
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
    let server_line = |(id, role)| format!("server.{id}={}:{}:{role}\n", free_address(), port_of(&free_address()));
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
