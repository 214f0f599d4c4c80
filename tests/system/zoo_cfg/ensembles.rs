//! Ensembles that grow and lose disks, with no other step than editing `zoo.cfg` and restarting.

use super::{SUPER, Server, server_line};
use crate::zookeeper_client::Client;
use concur_testkit::{CommandExt, TempDir, free_address, wait_for};
use std::net::TcpStream;

const WAITING: &str = "waits for its ensemble to admit it";

fn config_of(size: usize, strategy: &str) -> String {
    String::from_iter((1..=size).map(|id| server_line((id, "participant"))))
        + &format!("4lw.commands.whitelist=*\nconcur.strategy={strategy}\n")
}

fn start_empty(id: usize, config: &str) -> Server {
    Server::start(id, config, free_address())
}

impl Server {
    fn into_disk(self) -> TempDir {
        drop(self.process);
        std::fs::remove_file(self.dir.join("log")).unwrap();
        self.dir
    }

    fn restart(self, id: usize, config: &str) -> Self {
        Self::start_in(self.into_disk(), id, config, free_address())
    }

    fn retry(&self, words: &str) {
        let succeeds = || self.command(&format!("{words} --digest {SUPER}")).output().unwrap().status.success().then_some(());
        wait_for(|| format!("{words}: {}", self.process.log()), succeeds);
    }

    async fn create_node(&self) {
        Client::connect(&self.client_address, None).await.create("/old", "x", 0).await;
    }

    async fn assert_has_node(&mut self) {
        self.wait_for_answer("isro", "rw").await;
        assert_eq!(self.run("tree get /old"), "x");
    }

    fn assert_waits(&mut self, reason: &str) {
        self.process.wait_for_log(reason);
        assert!(TcpStream::connect(&self.client_address).is_err());
    }
}

/// Grows a standalone server to three.
async fn grown_ensemble(config: &str, strategy: &str) -> [Server; 3] {
    let first = start_empty(1, &config_of(0, strategy));
    first.create_node().await;
    let mut first = first.restart(1, config);
    first.process.wait_until_ready();
    let mut servers = [first, start_empty(2, config), start_empty(3, config)];
    for server in &mut servers {
        server.assert_has_node().await;
    }
    servers
}

async fn check_rolling_replacement(strategy: &str, has_directory: bool) {
    let config = config_of(3, strategy);
    let mut servers = Vec::from(grown_ensemble(&config, strategy).await);
    if has_directory {
        servers[0].retry("erase /none -n zookeeper");
    }
    for id in 1..=3 {
        servers.remove(0);
        servers.push(start_empty(id, &config));
        servers[2].wait_for_answer("ruok", "imok").await;
    }
    servers[2].assert_has_node().await;
}

#[tokio::test]
async fn standalone_server_grows_and_outlives_all_its_disks() {
    check_rolling_replacement("raft", false).await;
}

#[tokio::test]
#[ignore = "takes seconds per strategy; `cargo xtask full zookeeper` runs it"]
async fn disks_are_replaced_under_other_strategies_and_with_a_directory() {
    for (strategy, has_directory) in [("zab", true), ("epaxos", false)] {
        check_rolling_replacement(strategy, has_directory).await;
    }
}

#[tokio::test]
#[ignore = "takes seconds; `cargo xtask full zookeeper` runs it"]
async fn empty_server_that_starts_first_joins_when_the_others_return() {
    let config = config_of(3, "raft");
    let [first, second, _] = grown_ensemble(&config, "raft").await.map(Server::into_disk);
    let mut third = start_empty(3, &config);
    third.wait_for_answer("ruok", "imok").await;
    let _others = [(first, 1), (second, 2)].map(|(disk, id)| Server::start_in(disk, id, &config, free_address()));
    third.process.wait_until_ready();
    assert_eq!(third.run("tree get /old"), "x");
}

#[tokio::test]
#[ignore = "takes seconds; `cargo xtask full zookeeper` runs it"]
async fn empty_quorum_waits_for_a_recovery_and_removed_servers_for_an_operator() {
    let config = config_of(3, "raft");
    let [mut first, second, third] = grown_ensemble(&config, "raft").await;
    drop((second, third));
    let mut emptied = [2, 3].map(|id| start_empty(id, &config));
    emptied.iter_mut().for_each(|server| server.assert_waits(WAITING));
    first.wait_for_answer("isro", "null").await;

    let disk = first.into_disk();
    crate::concur().args(["recover", "--force-new-cluster", "--yes", "--data-dir", &disk.file("concur")]).assert_success();
    let mut first = Server::start_in(disk, 1, &config, free_address());
    first.process.wait_for_log("it was removed");
    let address = config.lines().nth(1).unwrap().trim_start_matches("server.2=").rsplitn(3, ':').last().unwrap();
    first.run(&format!("member add 2 {address} --digest {SUPER}"));
    emptied[0].assert_has_node().await;
    emptied[1].assert_waits(WAITING);
}

#[tokio::test]
#[ignore = "takes seconds; `cargo xtask full zookeeper` runs it"]
async fn server_is_admitted_only_once_a_member_lists_it() {
    let config = config_of(2, "raft");
    let first = start_empty(1, config.lines().next().unwrap());
    first.create_node().await;
    let mut second = start_empty(2, &config);
    second.assert_waits(WAITING);
    assert_eq!(first.command("members -n zookeeper").json_output().as_array().unwrap().len(), 1);
    let _first = first.restart(1, &config);
    second.assert_has_node().await;
}

#[tokio::test]
#[ignore = "takes seconds; `cargo xtask full zookeeper` runs it"]
async fn old_server_does_not_serve_beside_a_second_ensemble() {
    let (config, first) = (config_of(3, "raft"), start_empty(1, ""));
    first.create_node().await;
    let mut others = [2, 3].map(|id| start_empty(id, &config));
    others.iter_mut().for_each(|server| server.process.wait_until_ready());
    let mut first = first.restart(1, &config);
    first.assert_waits("servers 2, 3 have bootstrapped another ensemble");
    drop(others);
    let mut others = [2, 3].map(|id| start_empty(id, &config));
    others[1].assert_has_node().await;
}
