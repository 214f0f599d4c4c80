//! Smoke tests: the main uses of the real program, as processes on real disks and sockets. `tests/system` tests them in depth.
//!
//! They are in this package because only here does Cargo rebuild `concur` for a test, without linking a second copy.
//! No call is retried. Servers and clients wait for the testkit's timeout instead, so a busy machine only slows a test down.

mod durability;
mod etcd;
mod strategies;
mod zookeeper;

use concur_testkit::{Cluster, CommandExt, Server, TIMEOUT, TempDir};

const PROGRAM: &str = env!("CARGO_BIN_EXE_concur");

#[test]
fn demo_kills_a_leader_and_loses_no_write() {
    let temp_dir = TempDir::new("smoke-demo");
    let output = crate::concur().args(["demo", "--once"]).env("TMPDIR", &*temp_dir).assert_success();

    assert!(output.contains("SIGKILL to the leader"), "{output}");
    assert!(output.contains("✓ every acknowledged write is there"), "{output}");
}

/// A cluster that is not yet started.
fn cluster(label: &str, size: usize) -> Cluster {
    let config = format!("[timeouts]\nrequest = \"{} s\"\n", TIMEOUT.as_secs());
    Cluster::new(Server::Concur(PROGRAM.into()), TempDir::new(label), size).with_config(&config)
}

/// Reads a key through one member, with a linearizable read. `arguments` are the key and any flags.
#[track_caller]
fn read_value(cluster: &Cluster, member: usize, arguments: &str) -> String {
    cluster.cli_at(&[member]).run(&format!("get {arguments} --value-only")).trim_end().to_owned()
}
