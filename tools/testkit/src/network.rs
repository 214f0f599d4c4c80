//! A network of hosts that can be partitioned. Each host is a network namespace, and a bridge connects the hosts and the clients. Needs
//! root and iproute2.
//!
//! A blackhole route blocks one direction between two hosts, so clients still reach a partitioned host.

use crate::{CommandExt, text};
use std::collections::BTreeSet;
use std::process::Command;

/// A bridge and its hosts. They are deleted on drop.
#[derive(Debug)]
pub struct Network {
    /// The number in the addresses, interface names and namespace names. Creating the bridge reserves it.
    number: u8,
    host_count: usize,
    blocked_links: BTreeSet<(usize, usize)>,
}

impl Network {
    /// Creates a network of `host_count` hosts.
    pub fn new(host_count: usize) -> Self {
        let number = (0..=u8::MAX).find(|&number| create_bridge(number));
        let number = number.expect("all 256 network numbers are in use; delete the `concurN` bridges left by killed test runs");
        let (network, bridge) = (Self { number, host_count, blocked_links: BTreeSet::new() }, bridge_name(number));
        ip(&["addr", "add", &format!("{}/24", network.address(253)), "dev", &bridge]).assert_success();
        ip(&["link", "set", &bridge, "up"]).assert_success();
        for host in 0..host_count {
            let (namespace, veth) = (network.namespace(host), network.veth(host));
            ip(&["netns", "add", &namespace]).assert_success();
            ip(&["link", "add", &veth, "type", "veth", "peer", "name", "eth0", "netns", &namespace]).assert_success();
            ip(&["link", "set", &veth, "master", &bridge, "up"]).assert_success();
            ip(&["-n", &namespace, "addr", "add", &format!("{}/24", network.address(host)), "dev", "eth0"]).assert_success();
            ip(&["-n", &namespace, "link", "set", "eth0", "up"]).assert_success();
            ip(&["-n", &namespace, "link", "set", "lo", "up"]).assert_success();
        }
        network
    }

    /// A host's IP address, from the range that RFC 2544 reserves for tests.
    pub fn address(&self, host: usize) -> String {
        format!("198.18.{}.{}", self.number, host + 1)
    }

    /// Drops every packet that `from` sends to `to`.
    pub fn block_link(&mut self, from: usize, to: usize) {
        if self.blocked_links.insert((from, to)) {
            ip(&["-n", &self.namespace(from), "route", "add", "blackhole", &self.address(to)]).assert_success();
        }
    }

    /// Unblocks all links.
    pub fn heal(&mut self) {
        for (from, to) in std::mem::take(&mut self.blocked_links) {
            ip(&["-n", &self.namespace(from), "route", "del", "blackhole", &self.address(to)]).assert_success();
        }
    }

    pub(crate) fn command_on_host(&self, host: usize, command: &Command) -> Command {
        command.with_wrapper(&["ip", "netns", "exec", &self.namespace(host)])
    }

    fn veth(&self, host: usize) -> String {
        format!("cv{}-{host}", self.number)
    }

    fn namespace(&self, host: usize) -> String {
        format!("concur-{}-{host}", self.number)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in 0..self.host_count {
            // A namespace lives as long as its last process, so its interface is deleted explicitly.
            let _ = ip(&["link", "del", &self.veth(host)]).output();
            let _ = ip(&["netns", "del", &self.namespace(host)]).output();
        }
        let _ = ip(&["link", "del", &bridge_name(self.number)]).output();
    }
}

/// Creates a network's bridge. Returns false if another test run already owns it.
fn create_bridge(number: u8) -> bool {
    let output = ip(&["link", "add", &bridge_name(number), "type", "bridge"]).output().expect("iproute2 is installed");
    assert!(output.status.success() || text(&output.stderr).contains("File exists"), "ip link add: {}", text(&output.stderr));
    output.status.success()
}

fn bridge_name(number: u8) -> String {
    format!("concur{number}")
}

fn ip(arguments: &[&str]) -> Command {
    let mut command = Command::new("ip");
    command.env("LC_ALL", "C").args(arguments);
    command
}
