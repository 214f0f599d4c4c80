//! `concur init` and its bundles, on loopback: a cluster is founded, gains a node, loses all disks and is restored.

mod history;

use crate::concur;
use concur_testkit::{CommandExt, Process, TempDir, free_address, text, wait_for};
use std::fs;
use std::process::Command;

const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];

struct Operator {
    dir: TempDir,
}

impl Operator {
    fn command(&self, line: &str) -> Command {
        let mut command = concur();
        command.args(line.split(' ')).current_dir(&*self.dir).env("CONCUR_BCRYPT_COST", "4").env("CONCUR_UNTIL_STDIN_ENDS", "true");
        command
    }

    /// The commands that a command tells the operator to run next, without their first word.
    fn next_commands(&self, line: &str) -> Vec<String> {
        let output = self.command(line).json_output();
        let commands = output["commands"].as_array().unwrap().iter().map(|command| command.as_str().unwrap());
        commands.map(|command| command.strip_prefix("concur ").unwrap().to_owned()).collect()
    }

    /// Runs a printed command that ends in `&`.
    fn start(&self, line: &str) -> Process {
        let node = NODES.iter().find(|node| line.contains(**node)).unwrap();
        Process::start(&mut self.command(line.strip_suffix(" &").unwrap()), &self.dir.join(format!("{node}.log")))
    }

    fn serve_from_elsewhere(&self, node: &str) -> Process {
        let mut command = self.command("serve");
        command.current_dir("/").env("CONCUR_BUNDLE", self.dir.join("prod/nodes").join(node));
        Process::start(&mut command, &self.dir.join(format!("{node}.log")))
    }

    fn retry(&self, line: &str) -> String {
        let run = || self.command(line).output().unwrap();
        wait_for(
            || format!("`{line}`: {:?}", run()),
            || Some(run()).filter(|output| output.status.success()).map(|output| text(&output.stdout)),
        )
    }

    fn retry_as_root(&self, line: &str) -> String {
        self.retry(&format!("{line} --client-profile prod/client.toml"))
    }

    fn assert_protected(&self, peer_port: u16, grace_s: u64) {
        let line = format!("get key --endpoints 127.0.0.1:{} --cacert prod/ca.pem", peer_port - 1);
        let asks_for_login = || {
            let output = self.command(&line).output().unwrap();
            assert!(!output.status.success(), "{output:?}");
            text(&output.stderr).contains("--user").then_some(())
        };
        wait_for(|| "the refusal of an anonymous read".into(), asks_for_login);
        assert!(self.retry_as_root("auth strict -o json").contains(&grace_s.to_string()));
    }
}

/// A free port, below which the client port is free too.
fn free_peer_port() -> u16 {
    let free_port = || free_address().rsplit_once(':').unwrap().1.parse::<u16>().unwrap();
    loop {
        let client_port = free_port();
        if free_port() == client_port + 1 {
            return client_port + 1;
        }
    }
}

#[test]
fn printed_commands_found_grow_and_restore_a_protected_cluster() {
    let operator = Operator { dir: TempDir::new("bundles") };
    let ports = NODES.map(|_| free_peer_port());
    let hosts = Vec::from_iter(ports[..3].iter().map(|port| format!("127.0.0.1:{port}"))).join(",");

    let commands = operator.next_commands(&format!("init --out prod --hosts {hosts}"));
    let mut nodes = Vec::from_iter(commands[..3].iter().map(|line| operator.start(line)));
    operator.command(&commands[3]).assert_success();
    operator.retry(&commands[4]);
    operator.retry_as_root("put key kept");
    operator.assert_protected(ports[0], 86_400);

    let file = operator.dir.join("prod/system.toml");
    let new_member = format!("\n[[members]]\nname = \"n4\"\npeer = \"127.0.0.1:{}\"\n", ports[3]);
    fs::write(&file, fs::read_to_string(&file).unwrap() + &new_member).unwrap();
    let commands = operator.next_commands("bundle create prod");
    nodes.push(operator.start(&commands[0]));
    nodes[3].wait_until_ready();

    // The last of the first nodes keeps its founding bundle.
    for (node, name) in nodes.iter_mut().zip(&NODES[..2]) {
        let install = format!("bundle install prod/bundles/{name}.tar --dir prod/nodes/{name}");
        assert_eq!(operator.command(&format!("{install} --dry-run")).json_output()["changes"][0], "members.n4 is added");
        for outcome in ["Installed the bundle", "is installed already"] {
            let output = operator.command(&install).assert_success();
            assert!(output.contains(outcome) && output.contains("Restart the node"), "{output}");
        }
        operator.command(&format!("{install} --start")).assert_fails_with(1, &["a restart changes members"]);

        node.terminate();
        *node = operator.serve_from_elsewhere(name);
        node.wait_until_ready();
        let report = operator.command(&format!("{install} --start")).json_output();
        assert!(report["was_running"] == true && report["changed"] == false, "{report}");
    }
    assert_eq!(operator.retry_as_root("get key --value-only").trim(), "kept");
    operator.retry_as_root("auth strict on --grace 1h --yes");
    operator.retry_as_root("backup save monday");

    nodes.clear();
    for name in NODES {
        fs::remove_dir_all(operator.dir.join(format!("prod/nodes/{name}/data/{name}"))).unwrap();
    }
    nodes.extend(NODES.map(|name| operator.serve_from_elsewhere(name)));
    for node in &mut nodes {
        node.wait_for_log("was not asked to create a cluster");
    }

    nodes.clear();
    let commands = operator.next_commands(&format!("bundle create prod --restore {}", operator.dir.file("monday")));
    let installed = operator.command(commands[0].trim_end_matches(" &").trim_end_matches(" --start")).assert_success();
    assert!(installed.contains("the nodes will restore the backup.\n"), "{installed}");
    nodes.extend(commands[..4].iter().map(|line| operator.start(line)));
    operator.command(&commands[4]).assert_success();
    assert_eq!(operator.retry_as_root("get key --value-only").trim(), "kept");
    operator.assert_protected(ports[0], 3600);
}

#[test]
fn checkout_without_bundles_is_told_of_warnings_retirements_and_the_rollout() {
    let operator = Operator { dir: TempDir::new("checkout") };
    let printed = operator.command("init --out prod --hosts db1.test,db2.test,db3.test").assert_success();
    assert!(printed.ends_with("run:\n  concur rollout prod --new-cluster\n"), "{printed}");

    fs::remove_dir_all(operator.dir.join("prod/bundles")).unwrap();
    let file = operator.dir.join("prod/system.toml");
    let last_member = "[[members]]\nname = \"db3\"\npeer = \"db3.test\"\n";
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(last_member, "")).unwrap();

    let output = operator.command("bundle create prod").output().unwrap();
    assert!(text(&output.stderr).contains("2 voters tolerate 0 failures"), "{output:?}");
    assert!(text(&output.stdout).ends_with("  concur rollout prod\n"), "{output:?}");
    assert_eq!(operator.command("bundle create prod").json_output()["retiring_commands"], serde_json::json!([]));

    fs::remove_dir_all(operator.dir.join("prod/bundles")).unwrap();
    let retiring = &operator.command("bundle create prod").json_output()["retiring_commands"];
    assert_eq!(retiring[0], "ssh root@db3.test concur bundle install - --start < prod/bundles/db3.tar");

    let first_ca = fs::read(operator.dir.join("prod/ca.pem")).unwrap();
    operator.command("cert rotate-ca prod --offline --yes").assert_success();
    let second_ca = fs::read(operator.dir.join("prod/ca.pem")).unwrap();
    fs::write(operator.dir.join("prod/ca.pem"), first_ca).unwrap();

    let output = operator.command("cert renew prod -o wide").output().unwrap();
    assert!(text(&output.stderr).contains("prod/ca.pem differed from the CAs in `secrets`"), "{output:?}");
    assert!(text(&output.stdout).contains("ssh root@db1.test concur bundle install - <"), "{output:?}");
    assert_eq!(fs::read(operator.dir.join("prod/ca.pem")).unwrap(), second_ca);
}
