//! A network of hosts that can be partitioned. Each host is a network namespace, and a bridge connects the hosts and the clients. Needs
//! root, iproute2 and util-linux.
//!
//! A blackhole route blocks one direction between two hosts, so clients still reach a partitioned host.

#[path = "../../bench-suites/src/resource_limit/namespace.rs"]
mod namespace;

use crate::CommandExt;
use namespace::{Namespace, run};
use std::collections::BTreeSet;
use std::process::Command;

/// A bridge and its hosts. They are deleted on drop.
#[derive(Debug)]
pub struct Network {
    /// The number in the addresses and interface names. Creating the bridge reserves it.
    number: u8,
    hosts: Vec<Namespace>,
    blocked_links: BTreeSet<(usize, usize)>,
}

impl Network {
    /// Creates a network of `host_count` hosts.
    pub fn new(host_count: usize) -> Self {
        let number = (0..=u8::MAX).find(|&number| create_bridge(number));
        let number = number.expect("all 256 network numbers are in use; delete the `concurN` bridges left by killed test runs");
        let (mut network, bridge) = (Self { number, hosts: Vec::new(), blocked_links: BTreeSet::new() }, bridge_name(number));
        run(&format!("ip address add {}/24 dev {bridge}", network.address(253))).unwrap();
        for host in 0..host_count {
            network.hosts.push(Namespace::create().unwrap());
            network.hosts[host].attach("eth0", &network.address(host), &bridge, &network.veth(host)).unwrap();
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
            self.hosts[from].run(&format!("ip route add blackhole {}", self.address(to))).unwrap();
        }
    }

    /// Unblocks all links.
    pub fn heal(&mut self) {
        for (from, to) in std::mem::take(&mut self.blocked_links) {
            self.hosts[from].run(&format!("ip route del blackhole {}", self.address(to))).unwrap();
        }
    }

    pub(crate) fn command_on_host(&self, host: usize, command: &Command) -> Command {
        command.with_wrapper(&self.hosts[host].launcher().iter().map(String::as_str).collect::<Vec<_>>())
    }

    fn veth(&self, host: usize) -> String {
        format!("cv{}-{host}", self.number)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in 0..self.hosts.len() {
            // A namespace lives as long as its last process, so its interface is deleted explicitly.
            let _ = run(&format!("ip link del {}", self.veth(host)));
        }
        let _ = run(&format!("ip link del {}", bridge_name(self.number)));
    }
}

/// Creates a network's bridge. Returns false if another test run already owns it.
fn create_bridge(number: u8) -> bool {
    let result = run(&format!("ip link add name {} up type bridge", bridge_name(number)));
    result.inspect_err(|error| assert!(error.contains("File exists"), "{error}")).is_ok()
}

fn bridge_name(number: u8) -> String {
    format!("concur{number}")
}
