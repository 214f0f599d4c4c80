//! `DelayedLinks` puts a TCP relay before each node's peer port, so that etcd and Concur can be measured at the same distances.
//!
//! A relay recognises its caller by the first bytes: both systems name their own peer address before any other. Connections that name
//! none, such as health probes, are not delayed. Bandwidth is not limited.

use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

use concur_bench::precise_timer::PreciseTimer;

const GREETING_BYTES_MAX: usize = 4096;
const CHUNK_BYTES_MAX: usize = 16 << 10;
/// The most chunks in flight in one direction. A full link stops reading.
const CHUNKS_MAX: usize = 1024;

/// The relays of a cluster. They run on their own thread until this is dropped.
pub(crate) struct DelayedLinks {
    pub(crate) relays: Vec<Arc<Relay>>,
    _stop: oneshot::Sender<()>,
}

/// The relay of one node.
#[derive(Debug)]
pub(crate) struct Relay {
    /// The port that the node advertises.
    pub(crate) port: u16,
    /// The port on which the node listens, once it has been chosen.
    pub(crate) target_port: AtomicU16,
    /// The advertised address of each other node, and its one-way delay.
    callers: Vec<(String, Duration)>,
}

impl DelayedLinks {
    pub(crate) fn start(node_count: usize, round_trip: impl Fn(usize, usize) -> Duration) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let bind = |_| runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        let listeners = (0..node_count).map(bind).collect::<io::Result<Vec<_>>>()?;
        let addresses = listeners.iter().map(TcpListener::local_addr).collect::<io::Result<Vec<_>>>()?;

        let mut relays = Vec::new();
        for (node, listener) in listeners.into_iter().enumerate() {
            let others = (0..node_count).filter(|&other| other != node);
            let callers = others.map(|other| (addresses[other].to_string(), round_trip(other, node) / 2)).collect();
            let relay = Arc::new(Relay { port: addresses[node].port(), target_port: AtomicU16::new(0), callers });
            relays.push(relay.clone());
            runtime.spawn(async move {
                while let Ok((caller, _)) = listener.accept().await {
                    tokio::spawn(relay.clone().serve(caller));
                }
            });
        }

        let (stop, stopped) = oneshot::channel();
        std::thread::Builder::new().spawn(move || runtime.block_on(stopped))?;
        Ok(Self { relays, _stop: stop })
    }
}

impl Relay {
    async fn serve(self: Arc<Self>, mut caller: TcpStream) -> io::Result<()> {
        let mut node = TcpStream::connect((Ipv4Addr::LOCALHOST, self.target_port.load(Ordering::Relaxed))).await?;
        caller.set_nodelay(true)?;
        node.set_nodelay(true)?;

        let (delay, mut greeting) = (OnceLock::new(), String::new());
        let known_delay = |_: &[u8]| delay.get().copied().unwrap_or_default();
        let inbound_delay = |chunk: &[u8]| {
            if delay.get().is_none() && greeting.len() < GREETING_BYTES_MAX {
                greeting.push_str(&String::from_utf8_lossy(chunk));
                let mentions = self.callers.iter().filter_map(|(address, delay)| Some((greeting.find(address)?, *delay)));
                if let Some((_, first_delay)) = mentions.min() {
                    delay.get_or_init(|| first_delay);
                }
            }
            known_delay(chunk)
        };

        let ((from_caller, to_caller), (from_node, to_node)) = (caller.split(), node.split());
        tokio::try_join!(copy_delayed(from_caller, to_node, inbound_delay), copy_delayed(from_node, to_caller, known_delay)).map(drop)
    }
}

async fn copy_delayed(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, mut delay_of: impl FnMut(&[u8]) -> Duration) -> io::Result<()> {
    let (sender, mut in_flight) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    let receive = async move {
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        while let length @ 1.. = from.read(&mut buffer).await? {
            let chunk = buffer[..length].to_vec();
            sender.send((Instant::now() + delay_of(&chunk), chunk)).await.map_err(io::Error::other)?;
        }
        Ok(())
    };

    let deliver = async {
        let mut timer = PreciseTimer::new().map_err(io::Error::other)?;
        while let Some((arrives_at, chunk)) = in_flight.recv().await {
            timer.wait_until(arrives_at).await.map_err(io::Error::other)?;
            to.write_all(&chunk).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(receive, deliver).map(drop)
}
