//! Loopback ports for servers that bind them later.
//!
//! Ports are reserved in blocks. A process owns a block for as long as it has the block's first port bound for UDP, so the kernel
//! arbitrates between processes and releases the blocks of one that is killed. `testkit.py` follows the same protocol.

use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use tokio::net::TcpSocket;

/// Below the ephemeral ports (from 32768 on Linux, 49152 elsewhere), so that no outgoing connection takes a reserved port, and above
/// the fixed ports of `tests/released` and of `concur demo`.
const PORT_RANGE: Range<u16> = 23_000..32_000;
const BLOCK_LEN: u16 = 20;

/// Returns a loopback address such as `127.0.0.1:23007`, which stays reserved until this process exits.
pub fn free_address() -> String {
    static PROCESS_PORTS: Mutex<PortReservation> = Mutex::new(PortReservation::new());
    PROCESS_PORTS.lock().unwrap_or_else(PoisonError::into_inner).next_address()
}

/// Ports that are reserved until this value is dropped.
#[derive(Debug)]
pub(crate) struct PortReservation {
    block_locks: Vec<UdpSocket>,
    unused_ports: Range<u16>,
}

impl PortReservation {
    pub(crate) const fn new() -> Self {
        Self { block_locks: Vec::new(), unused_ports: 0..0 }
    }

    pub(crate) fn next_address(&mut self) -> String {
        loop {
            // Processes that do not use the testkit may listen in a block too.
            if let Some(port) = self.unused_ports.find(|&port| probe_port(port).is_ok()) {
                return format!("127.0.0.1:{port}");
            }
            self.reserve_block();
        }
    }

    fn reserve_block(&mut self) {
        let lock = |first_port| Some((UdpSocket::bind((Ipv4Addr::LOCALHOST, first_port)).ok()?, first_port));
        let (lock, first_port) =
            PORT_RANGE.step_by(BLOCK_LEN.into()).find_map(lock).unwrap_or_else(|| panic!("no port in {PORT_RANGE:?} is free"));
        self.block_locks.push(lock);
        self.unused_ports = first_port..first_port + BLOCK_LEN;
    }
}

/// Binds a port as a server would, but does not listen. A child that another thread forks holds the socket until it calls `exec`, and a
/// listening socket would block the port for that long.
fn probe_port(port: u16) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    #[test]
    fn concurrent_reservations_share_no_port() {
        let reserve = || {
            let mut ports = PortReservation::new();
            ((0..3 * BLOCK_LEN).map(|_| ports.next_address()).collect::<Vec<_>>(), ports)
        };
        let reservations = std::thread::scope(|scope| [(); 4].map(|()| scope.spawn(reserve)).map(|thread| thread.join().unwrap()));
        let distinct_addresses: BTreeSet<_> = reservations.iter().flat_map(|(addresses, _)| addresses).collect();
        assert_eq!(distinct_addresses.len(), 4 * 3 * usize::from(BLOCK_LEN));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn open_probe_does_not_block_a_server() {
        let address: std::net::SocketAddr = free_address().parse().unwrap();
        let _inherited = probe_port(address.port()).unwrap();
        TcpListener::bind(address).unwrap();
    }

    #[test]
    fn port_in_use_is_skipped() {
        let mut ports = PortReservation::new();
        ports.reserve_block();
        let listener = ports.unused_ports.clone().find_map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()).unwrap();
        assert_ne!(ports.next_address(), listener.local_addr().unwrap().to_string());
    }
}
