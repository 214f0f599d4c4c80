//! The resolver looks up host names for the whole process, so that slow or failing DNS delays only the first connection to each host.
//!
//! Later connections use the last known addresses, unless a new look-up ends promptly. That is safe, because the handshake proves a
//! server's identity, and not its address. A look-up has its own thread, so it outlives a caller that gives up, and delays no exit.

use crate::{ConnectCause, ConnectFailure, IN_PROCESS_ADDRESS};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

/// A dead name server costs five seconds for each search domain.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long connections wait for a later look-up, from its start.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);
/// The pause between two look-ups of one host.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Beyond this number of hosts, the resolver forgets the one with the oldest look-up.
const HOSTS_MAX: usize = 4096;

static SYSTEM_RESOLVER: LazyLock<Resolver> = LazyLock::new(|| Resolver {
    look_up: Arc::new(|host| Ok((host, 0).to_socket_addrs()?.collect())),
    refresh_interval: REFRESH_INTERVAL,
    hosts: Mutex::default(),
});

/// Starts to look up the host of an address, so that several look-ups overlap.
pub fn start_lookup(address: &str) {
    if let Some(host) = host_name(address) {
        SYSTEM_RESOLVER.refresh(host);
    }
}

/// Waits until the host of an address has been looked up once, with any result.
pub async fn await_first_lookup(address: &str) {
    if let Some(host) = host_name(address) {
        let mut record = SYSTEM_RESOLVER.refresh(host);
        let time_left = FIRST_LOOKUP_TIMEOUT.saturating_sub(record.borrow().started_at.elapsed());
        let _ = timeout(time_left, record.wait_for(|record| record.finished_at.is_some())).await;
    }
}

/// Limits the time of an exchange with `address`. The first look-up of its host does not count.
///
/// # Errors
///
/// Fails if the exchange takes longer than `time_max`.
pub async fn timeout_after_lookup<F: Future>(address: &str, time_max: Duration, exchange: F) -> Result<F::Output, Elapsed> {
    await_first_lookup(address).await;
    timeout(time_max, exchange).await
}

/// Why the latest look-up of an address's host has given no result. Connections may still use an earlier one.
pub fn lookup_failure(address: &str) -> Option<ConnectFailure> {
    let host = host_name(address)?;
    let hosts = SYSTEM_RESOLVER.hosts.lock().unwrap_or_else(PoisonError::into_inner);
    hosts.get(host)?.borrow().failure(host)
}

pub(crate) async fn resolve(host: &str, port: u16) -> Result<Vec<SocketAddr>, ConnectFailure> {
    if let Ok(ip) = host.parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }

    let mut addresses = SYSTEM_RESOLVER.resolve(host).await?;
    for address in &mut addresses {
        address.set_port(port);
    }
    Ok(addresses)
}

/// The host of an address, unless it needs no look-up.
fn host_name(address: &str) -> Option<&str> {
    let authority = crate::host_port(address).split('#').next()?;
    if crate::unix_path(address).is_some() || authority == IN_PROCESS_ADDRESS {
        return None;
    }

    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let is_numeric = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    (!is_numeric && !host.is_empty()).then_some(host)
}

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

struct Resolver {
    look_up: Arc<LookUp>,
    refresh_interval: Duration,
    hosts: Mutex<BTreeMap<String, watch::Sender<HostRecord>>>,
}

struct HostRecord {
    /// The result of the last successful look-up.
    addresses: Vec<SocketAddr>,
    /// The error of the last look-up that has finished.
    error: Option<String>,
    is_pending: bool,
    started_at: Instant,
    finished_at: Option<Instant>,
}

impl Resolver {
    async fn resolve(&self, host: &str) -> Result<Vec<SocketAddr>, ConnectFailure> {
        let mut record = self.refresh(host);
        let time_left = record.borrow().wait_time_left();
        if !time_left.is_zero() {
            let _ = timeout(time_left, record.wait_for(|record| !record.is_pending)).await;
        }

        let record = record.borrow();
        match record.failure(host) {
            Some(failure) if record.addresses.is_empty() => Err(failure),
            _ => Ok(record.addresses.clone()),
        }
    }

    /// Starts a look-up, unless one is running or has just finished.
    fn refresh(&self, host: &str) -> watch::Receiver<HostRecord> {
        let mut hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        if hosts.len() >= HOSTS_MAX && !hosts.contains_key(host) {
            let oldest = hosts.values().map(|record| record.borrow().started_at).min();
            hosts.retain(|_, record| Some(record.borrow().started_at) != oldest);
        }

        let record = hosts.entry(host.into()).or_insert_with(|| watch::Sender::new(HostRecord::new()));
        if record.send_if_modified(|record| record.start_if_due(self.refresh_interval)) {
            let (look_up, host, results) = (self.look_up.clone(), host.to_owned(), record.clone());
            let run = move || {
                let result = look_up(&host);
                results.send_modify(|record| record.finish(result));
            };
            if let Err(error) = std::thread::Builder::new().name("dns".into()).spawn(run) {
                record.send_modify(|record| record.finish(Err(error)));
            }
        }
        record.subscribe()
    }
}

impl HostRecord {
    fn new() -> Self {
        Self { addresses: Vec::new(), error: None, is_pending: false, started_at: Instant::now(), finished_at: None }
    }

    fn start_if_due(&mut self, interval: Duration) -> bool {
        let is_due = !self.is_pending && self.finished_at.is_none_or(|finished_at| finished_at.elapsed() >= interval);
        if is_due {
            self.is_pending = true;
            self.started_at = Instant::now();
        }
        is_due
    }

    fn finish(&mut self, result: io::Result<Vec<SocketAddr>>) {
        self.is_pending = false;
        self.finished_at = Some(Instant::now());
        self.error = result.as_ref().err().map(io::Error::to_string);
        if let Ok(addresses) = result {
            self.addresses = addresses;
        }
    }

    fn wait_time_left(&self) -> Duration {
        let time_max = if self.finished_at.is_some() { REFRESH_TIMEOUT } else { FIRST_LOOKUP_TIMEOUT };
        time_max.saturating_sub(self.started_at.elapsed())
    }

    fn failure(&self, host: &str) -> Option<ConnectFailure> {
        let reason = match self.finished_at {
            Some(_) => self.error.as_deref()?.trim_start_matches("failed to lookup address information: "),
            None => "no name server has responded yet",
        };
        Some(ConnectFailure::new(ConnectCause::Dns, format!("DNS does not resolve {host}: {reason}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    /// A resolver whose look-ups block until the test answers them.
    fn resolver(refresh_interval: Duration) -> (Resolver, mpsc::Sender<io::Result<Vec<SocketAddr>>>) {
        let (answers, receiver) = mpsc::channel();
        let receiver = Mutex::new(receiver);
        let look_up = Arc::new(move |_: &str| receiver.lock().unwrap().recv().map_err(io::Error::other)?);
        (Resolver { look_up, refresh_interval, hosts: Mutex::default() }, answers)
    }

    fn addresses(last_byte: u8) -> Vec<SocketAddr> {
        vec![([127, 0, 0, last_byte], 0).into()]
    }

    #[tokio::test]
    async fn lookup_outlives_its_caller_and_is_not_repeated_at_once() {
        let (resolver, answers) = resolver(Duration::MAX);
        assert!(timeout(Duration::from_millis(1), resolver.resolve("db1")).await.is_err());

        answers.send(Ok(addresses(1))).unwrap();
        assert_eq!(resolver.resolve("db1").await.unwrap(), addresses(1));
        assert!(!resolver.refresh("db1").borrow().is_pending);
    }

    #[tokio::test]
    async fn last_address_serves_while_dns_hangs_or_fails_and_a_new_one_replaces_it() {
        let (resolver, answers) = resolver(Duration::ZERO);
        for (answer, expected) in [(Ok(addresses(1)), 1), (Err(io::Error::other("down")), 1), (Ok(addresses(2)), 2)] {
            let mut record = resolver.refresh("db1");
            answers.send(answer).unwrap();
            record.wait_for(|record| !record.is_pending).await.unwrap();

            // This starts the next look-up, which hangs.
            assert_eq!(resolver.resolve("db1").await.unwrap(), addresses(expected));
        }
    }

    #[tokio::test]
    async fn failure_names_dns_and_the_host() {
        let (resolver, answers) = resolver(Duration::MAX);
        answers.send(Err(io::Error::other("no such name"))).unwrap();
        assert_eq!(resolver.resolve("db1").await.unwrap_err().to_string(), "DNS does not resolve db1: no such name");
    }

    #[test]
    fn only_names_are_looked_up() {
        assert_eq!(host_name("https://db1:2379#n1"), Some("db1"));
        for address in ["", "127.0.0.1:1", "https://[::1]:1", "unix:/run/db1:2379", IN_PROCESS_ADDRESS] {
            assert_eq!(host_name(address), None, "{address}");
        }
    }
}
