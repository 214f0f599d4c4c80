//! Connections between members: framed by default, gRPC where the preface is rejected.

mod common;

use common::cluster::{channel, runtime};
use common::{LOOK_INTERVAL, PATIENCE, Process, Scratch, concur, free, page};
use concur_proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
use rustix::process::Signal;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Instant;

const PREFACE: &[u8] = b"\xc0concur peer frames1\r\n\r\n";

struct Members {
    scratch: Scratch,
    peers: [String; 3],
    clients: [String; 3],
}

impl Members {
    fn new(name: &str, scheme: &str) -> Self {
        Self { scratch: Scratch::new(name), peers: [(); 3].map(|()| format!("{scheme}://{}", free())), clients: [(); 3].map(|()| free()) }
    }

    fn start(&self, i: usize, flags: &[&str]) -> Process {
        let ([a, b, c], mut command) = (&self.peers, concur());
        command.args(["serve", "--name", &format!("n{i}"), "--log-segment-bytes", "4MiB", "--until-stdin-ends"]).args(flags);
        command.args([
            "--initial-cluster",
            &format!("n0={a},n1={b},n2={c}"),
            "--listen-client-urls",
            &format!("http://{}", self.clients[i]),
        ]);
        command.arg("--data-dir").arg(self.scratch.0.join(format!("n{i}")));
        Process::start(command, &self.scratch.0.join(format!("n{i}.log")))
    }

    fn log(&self, i: usize) -> String {
        std::fs::read_to_string(self.scratch.0.join(format!("n{i}.log"))).unwrap()
    }

    fn until<T>(&self, i: usize, mut attempt: impl FnMut() -> Option<T>) -> T {
        let until = Instant::now() + PATIENCE;
        loop {
            if let Some(done) = attempt() {
                return done;
            }
            assert!(Instant::now() < until, "{}", self.log(i));
            std::thread::sleep(10 * LOOK_INTERVAL);
        }
    }

    fn logs(&self, i: usize, words: &str) {
        self.until(i, || self.log(i).contains(words).then_some(()));
    }

    fn put(&self, i: usize, bytes: usize) {
        let put = PutRequest { key: bytes.to_string().into(), value: value(bytes).into(), ..Default::default() };
        self.until(i, || runtime().block_on(async { KvClient::new(channel(&self.clients[i])).put(put.clone()).await.ok() }));
    }

    fn holds(&self, i: usize, bytes: usize) {
        let get = RangeRequest { key: bytes.to_string().into(), ..Default::default() };
        let found = self.until(i, || runtime().block_on(async { KvClient::new(channel(&self.clients[i])).range(get.clone()).await.ok() }));
        assert!(found.into_inner().kvs[0].value == value(bytes), "the value of {bytes} bytes differs");
    }

    fn counts(&self, i: usize, metric: &str) {
        let counted = |line: &str| line.starts_with(metric) && !line.ends_with(" 0");
        self.until(i, || page(&self.clients[i], "/metrics").lines().any(counted).then_some(()));
    }
}

fn value(bytes: usize) -> Vec<u8> {
    let mut value = (0..251).collect::<Vec<u8>>().repeat(bytes / 251 + 1);
    value.truncate(bytes);
    value
}

/// A member is stopped while more is written than its socket and the retained log hold.
fn check_stopped_member(scheme: &str, flags: &[&str]) {
    let members = Members::new(&format!("peers-{scheme}"), scheme);
    let _quorum = [0, 1].map(|i| members.start(i, flags));
    members.put(0, 1);
    let third = members.start(2, flags);
    members.holds(2, 1);
    members.until(0, || (members.log(0).matches("connected to the peer").count() >= 2).then_some(()));
    third.signal(Signal::STOP);
    let sizes = || [0, 300, 65_500, 70_000].into_iter().chain(1_000_000..1_000_020);
    sizes().for_each(|bytes| members.put(bytes % 2, bytes));
    members.logs(0, "answered no ping");
    third.signal(Signal::CONT);
    sizes().for_each(|bytes| members.holds(2, bytes));
    for metric in ["round_trip_time_seconds_count", "sent_bytes", "received_bytes", "sent_failures"] {
        members.counts(0, &format!("etcd_network_peer_{metric}"));
    }
    assert!(!members.log(0).contains("transport=\"grpc\""), "{}", members.log(0));
}

#[test]
fn silent_member_is_noticed_and_catches_up() {
    check_stopped_member("http", &[]);
}

#[test]
fn silent_member_is_noticed_and_catches_up_over_tls() {
    check_stopped_member("https", &["--peer-auto-tls"]);
}

#[test]
fn rejected_preface_falls_back_to_grpc() {
    let (members, behind) = (Members::new("peers-fallback", "http"), free());
    let proxy = TcpListener::bind(members.peers[1].trim_start_matches("http://")).unwrap();
    let _quorum = [members.start(0, &[]), members.start(1, &["--listen-peer-urls", &format!("http://{behind}")])];
    std::thread::spawn(move || proxy.incoming().flatten().for_each(|caller| drop(relay_only_http2(caller, &behind))));
    members.put(0, 300);
    members.holds(1, 300);
    members.logs(0, "transport=\"grpc\"");
    members.logs(1, "transport=\"framed\"");
}

fn relay_only_http2(mut caller: TcpStream, to: &str) -> std::io::Result<()> {
    let mut first = [0];
    caller.peek(&mut first)?;
    if first != *b"P" {
        return caller.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    }
    let node = TcpStream::connect(to)?;
    for (mut from, mut to) in [(caller.try_clone()?, node.try_clone()?), (node, caller)] {
        std::thread::spawn(move || (std::io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
    }
    Ok(())
}

#[test]
fn bad_openings_end_the_connection() {
    let members = Members::new("peers-bad", "http");
    let _node = members.start(0, &[]);
    let answer = |frame: &[u8]| {
        let mut socket = members.until(0, || TcpStream::connect(members.peers[0].trim_start_matches("http://")).ok());
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.set_nodelay(true).unwrap();
        PREFACE.iter().chain(frame).for_each(|byte| socket.write_all(&[*byte]).unwrap());
        let mut answer = Vec::new();
        socket.read_to_end(&mut answer).unwrap();
        String::from_utf8_lossy(answer.strip_prefix(PREFACE).unwrap()).into_owned()
    };
    assert_eq!(answer(&[1, 255, 255, 255, 255]), "", "a hello that is too long");
    assert_eq!(answer(&[1, 1, 0, 0, 0, 255]), "", "a malformed hello");
    assert_eq!(answer(&[1, 9, 0, 0, 0]), "", "a hello that never ends");
    assert_eq!(answer(&[3, 0, 0, 0, 0]), "", "an envelope before the hello");
    assert!(answer(&[1, 2, 0, 0, 0, 8, 7]).contains("the caller is of cluster 0000000000000007"));
}
