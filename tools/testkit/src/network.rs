//! Hosts that can be partitioned: a network namespace for each, joined by a bridge on which the clients sit. Needs root and iproute2.
//!
//! A blackhole route cuts one direction between two hosts, so clients still reach a host that is cut off.

use crate::{CommandExt, text};
use std::collections::BTreeSet;
use std::process::Command;

/// A bridge and its hosts. They are deleted on drop.
#[derive(Debug)]
pub struct Network {
    /// Names the addresses, interfaces and namespaces. Creating the bridge reserves the number.
    number: u8,
    hosts: usize,
    cuts: BTreeSet<(usize, usize)>,
}

impl Network {
    /// Creates a network of `hosts` hosts.
    pub fn new(hosts: usize) -> Self {
        let number = (0..=u8::MAX).find(|&number| create_bridge(number));
        let number = number.expect("every network is taken; delete the bridges that killed runs left");
        let (network, bridge) = (Self { number, hosts, cuts: BTreeSet::new() }, bridge(number));
        ip(&["addr", "add", &format!("{}/24", network.address(253)), "dev", &bridge]).success();
        ip(&["link", "set", &bridge, "up"]).success();
        for host in 0..hosts {
            let (namespace, veth) = (network.namespace(host), network.veth(host));
            ip(&["netns", "add", &namespace]).success();
            ip(&["link", "add", &veth, "type", "veth", "peer", "name", "eth0", "netns", &namespace]).success();
            ip(&["link", "set", &veth, "master", &bridge, "up"]).success();
            ip(&["-n", &namespace, "addr", "add", &format!("{}/24", network.address(host)), "dev", "eth0"]).success();
            ip(&["-n", &namespace, "link", "set", "eth0", "up"]).success();
            ip(&["-n", &namespace, "link", "set", "lo", "up"]).success();
        }
        network
    }

    /// A host's IP address, from the range that RFC 2544 reserves for tests.
    pub fn address(&self, host: usize) -> String {
        format!("198.18.{}.{}", self.number, host + 1)
    }

    /// Drops every packet that `from` sends to `to`.
    pub fn cut(&mut self, from: usize, to: usize) {
        if self.cuts.insert((from, to)) {
            ip(&["-n", &self.namespace(from), "route", "add", "blackhole", &self.address(to)]).success();
        }
    }

    /// Undoes all cuts.
    pub fn heal(&mut self) {
        for (from, to) in std::mem::take(&mut self.cuts) {
            ip(&["-n", &self.namespace(from), "route", "del", "blackhole", &self.address(to)]).success();
        }
    }

    pub(crate) fn on_host(&self, host: usize, command: &Command) -> Command {
        command.wrapped(&["ip", "netns", "exec", &self.namespace(host)])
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
        for host in 0..self.hosts {
            // A namespace lives as long as its last process, so its interface is deleted explicitly.
            let _ = ip(&["link", "del", &self.veth(host)]).output();
            let _ = ip(&["netns", "del", &self.namespace(host)]).output();
        }
        let _ = ip(&["link", "del", &bridge(self.number)]).output();
    }
}

/// Returns false if another run has the bridge.
fn create_bridge(number: u8) -> bool {
    let output = ip(&["link", "add", &bridge(number), "type", "bridge"]).output().expect("iproute2 is installed");
    assert!(output.status.success() || text(&output.stderr).contains("File exists"), "ip link add: {}", text(&output.stderr));
    output.status.success()
}

fn bridge(number: u8) -> String {
    format!("concur{number}")
}

fn ip(arguments: &[&str]) -> Command {
    let mut command = Command::new("ip");
    command.env("LC_ALL", "C").args(arguments);
    command
}
