//! Finds the host by which the other servers know this one.
//!
//! In containers, each server's `zoo.cfg` commonly has `0.0.0.0` in that server's own line. Concur's members must found their cluster
//! from identical lists, so such a server asks the others, and records the answer in its data directory.
//!
//! The question goes to the election port, which Concur needs for nothing else. It is one line with a server id, and the answer is one
//! line with the host. A wrong answer gives this server another cluster id, and the others then refuse its connections.

use super::ensemble::{Address, Ensemble, is_host};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use concur_backup::files::{Access, PendingFile};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

const QUESTION_PREFIX: &str = "concur: host of server ";
const ANSWER_PREFIX: &str = "concur: host ";
const LINE_BYTES_MAX: u64 = 300;
const SOCKET_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The number of rounds of questions between two log messages.
const ROUNDS_PER_MESSAGE: u64 = 100;
const RECORD_FILE: &str = "concur-host";

/// Answers the other servers' questions on a background thread, for as long as the process runs.
pub(super) fn start_responder(address: &Address, ensemble: Ensemble) -> std::io::Result<()> {
    let listener = TcpListener::bind(address.to_string())?;
    let respond = move || {
        for stream in listener.incoming() {
            match stream {
                Ok(stream) => drop(answer(&stream, &ensemble)),
                Err(_) => std::thread::sleep(RETRY_INTERVAL),
            }
        }
    };
    std::thread::Builder::new().name("election-port".into()).spawn(respond).map(drop)
}

/// The host that an earlier start has recorded.
pub(super) fn recorded_host(data_dir: &Path) -> Option<String> {
    std::fs::read_to_string(data_dir.join(RECORD_FILE)).ok().map(|text| text.trim().to_owned()).filter(|host| is_host(host))
}

/// Asks the other servers until one answers, and records the answer.
pub(super) fn ask_other_servers(ensemble: &Ensemble, own_id: u64, data_dir: &Path) -> CliResult<String> {
    let other_servers = ensemble.servers.iter().filter(|(id, _)| **id != own_id);
    let addresses: Vec<Address> = other_servers.map(|(_, server)| Address::new(&server.peer.host, server.election_port)).collect();
    let mut round = 0;
    let host = loop {
        if let Some(host) = addresses.iter().find_map(|address| ask(address, own_id)) {
            break host;
        }
        if round % ROUNDS_PER_MESSAGE == 0 {
            tracing::info!("waiting for another server to name this one's host; to start without that, set concur.advertiseHost");
        }
        round += 1;
        std::thread::sleep(RETRY_INTERVAL);
    };
    let file = data_dir.join(RECORD_FILE);
    let written = PendingFile::with_contents(&file, Access::Shared, format!("{host}\n").as_bytes()).and_then(PendingFile::commit);
    written.map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot write {}: {error}", file.display())))?;
    Ok(host)
}

fn ask(address: &Address, own_id: u64) -> Option<String> {
    let mut candidates = address.to_string().to_socket_addrs().ok()?;
    let mut stream = candidates.find_map(|candidate| TcpStream::connect_timeout(&candidate, SOCKET_TIMEOUT).ok())?;
    stream.write_all(format!("{QUESTION_PREFIX}{own_id}\n").as_bytes()).ok()?;
    read_line(&stream, ANSWER_PREFIX).filter(|host| is_host(host) && !Address::new(host, 0).is_wildcard())
}

fn answer(mut stream: &TcpStream, ensemble: &Ensemble) -> Option<()> {
    let server = ensemble.servers.get(&read_line(stream, QUESTION_PREFIX)?.parse().ok()?)?;
    stream.write_all(format!("{ANSWER_PREFIX}{}\n", server.peer.host).as_bytes()).ok()
}

/// Reads a complete line, and returns its text after `prefix`.
fn read_line(stream: &TcpStream, prefix: &str) -> Option<String> {
    stream.set_read_timeout(Some(SOCKET_TIMEOUT)).ok()?;
    let mut line = String::new();
    BufReader::new(stream.take(LINE_BYTES_MAX)).read_line(&mut line).ok()?;
    Some(line.strip_prefix(prefix)?.strip_suffix('\n')?.to_owned())
}
