//! `Tap` is a TCP proxy that records all traffic.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// A proxy on a loopback address. It stops accepting connections when it is dropped.
#[derive(Debug)]
pub struct Tap {
    address: String,
    connections: Arc<Mutex<Vec<TappedConnection>>>,
    is_stopped: Arc<AtomicBool>,
}

/// The bytes of one connection.
#[derive(Debug, Clone, Default)]
pub struct TappedConnection {
    /// The bytes that the dialer has sent.
    pub inbound: Vec<u8>,
    /// The bytes that the target has sent.
    pub outbound: Vec<u8>,
}

impl Tap {
    /// Listens on `address`, and forwards each connection to `target`.
    pub fn start(address: &str, target: &str) -> Self {
        let (listener, target) = (TcpListener::bind(address).unwrap(), target.to_owned());
        let tap = Self { address: address.to_owned(), connections: Arc::default(), is_stopped: Arc::default() };
        let (connections, is_stopped) = (tap.connections.clone(), tap.is_stopped.clone());
        std::thread::spawn(move || {
            for dialer in listener.incoming().flatten().take_while(|_| !is_stopped.load(Relaxed)) {
                let Ok(target) = TcpStream::connect(&target) else { continue };
                let mut list = connections.lock().unwrap();
                let index = list.len();
                list.push(TappedConnection::default());
                let (inbound, outbound) = (connections.clone(), connections.clone());
                forward(&dialer, &target, move |bytes| inbound.lock().unwrap()[index].inbound.extend(bytes));
                forward(&target, &dialer, move |bytes| outbound.lock().unwrap()[index].outbound.extend(bytes));
            }
        });
        tap
    }

    /// The traffic so far.
    pub fn connections(&self) -> Vec<TappedConnection> {
        self.connections.lock().unwrap().clone()
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        self.is_stopped.store(true, Relaxed);
        // Wakes the listener.
        let _ = TcpStream::connect(&self.address);
    }
}

fn forward(from: &TcpStream, to: &TcpStream, record: impl Fn(&[u8]) + Send + 'static) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    std::thread::spawn(move || {
        let (mut buffer, _) = (vec![0; 1 << 16], to.set_nodelay(true));
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            record(&buffer[..count]);
            if to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    });
}
