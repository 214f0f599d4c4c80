//! Seeded random requests, valid and damaged, against the codec and the server.

use crate::harness::*;
use bytes::Bytes;
use concur_base::{Rng, StateMachine};
use concur_tree::Acl;
use concur_zookeeper::codec::{ConnectRequest, ConnectResponse, EventKind, ReconfigRequest, Request, Response, SetWatches, WatchEvent};
use concur_zookeeper::{SaslUsers, ServerConfig};

fn random_request(rng: &mut Rng) -> Request {
    let path = ["/", "/a", "/a", "/a/b", "/c", "", "a/"][rng.below(7) as usize].to_owned();
    let (number, watch) = (rng.below(8) as i32 - 1, rng.below(2) == 0);
    match rng.below(29) {
        0 => Request::Create(node(&path, number)),
        1 => Request::Create2(node(&path, 0)),
        2 => Request::CreateContainer(node(&path, number)),
        3 => Request::CreateTtl { create: node(&path, number), ttl_ms: number.into() },
        4 => Request::Delete { path, version: -1 },
        5 => Request::Exists { path, watch },
        6 => Request::GetData { path, watch },
        7 => Request::SetData { path, data: watch.then(Bytes::new), version: -1 },
        8 => Request::GetAcl { path },
        9 => Request::SetAcl { path, acl: Acl::open(), version: number },
        10 => Request::GetChildren { path, watch },
        11 => Request::GetChildren2 { path, watch },
        12 => Request::Sync { path },
        13 => Request::Ping,
        14 => Request::Multi(vec![create(&path), Request::Check { path, version: number }]),
        15 => Request::MultiRead(vec![get(&path, watch), Request::GetChildren { path, watch }]),
        16 => Request::Reconfig(ReconfigRequest { joining: watch.then_some(path), ..ReconfigRequest::default() }),
        17 => Request::CheckWatches { path, kind: number },
        18 => Request::RemoveWatches { path, kind: number },
        19 => digest_auth(&path),
        20 => Request::SetWatches(SetWatches { data: vec![path.clone()], child: vec![path], ..SetWatches::default() }),
        21 => Request::SetWatches2(SetWatches { exist: vec![path.clone()], recursive: vec![path], ..SetWatches::default() }),
        22 => Request::Sasl { token: path.into() },
        23 => Request::GetEphemerals { prefix: path },
        24 => Request::GetAllChildrenNumber { path },
        25 => Request::AddWatch { path, mode: number },
        26 => Request::WhoAmI,
        27 if number == 0 => Request::CloseSession,
        _ => set(&path, "1"),
    }
}

fn damage(frame: &[u8], rng: &mut Rng) -> Bytes {
    let mut frame = frame.to_vec();
    let position = rng.below(frame.len() as u64) as usize;
    match rng.below(3) {
        0 => frame.truncate(position),
        1 => frame[position] = [0, 0x7f, 0xff][rng.below(3) as usize],
        _ => frame[position] ^= 1 << rng.below(8),
    }
    frame.into()
}

#[test]
fn requests_survive_a_round_trip_and_damaged_frames_cause_no_panic() {
    let mut rng = Rng::new(1);
    for _ in 0..10_000 {
        let request = random_request(&mut rng);
        let frame = request.encode(5).slice(4..);
        let damaged = damage(&frame, &mut rng);
        assert_eq!(Request::decode(&frame), Ok((5, request)));
        if let Ok((xid, request)) = Request::decode(&damaged) {
            assert_eq!(Request::decode(&request.encode(xid).slice(4..)), Ok((xid, request)));
        }
        if let Ok((header, response)) = Response::decode(&damaged, random_request(&mut rng).opcode()) {
            assert_eq!(response.encode(header).len(), 20 + response.body_bytes());
        }
        let _ = (ConnectRequest::decode(&damaged), ConnectResponse::decode(&damaged), WatchEvent::decode(&damaged));
    }
}

/// One connection sends valid requests, whose replies are checked. Another sends damaged ones.
#[test]
fn random_pipelines_are_answered_completely_and_in_order() {
    let sasl_users = SaslUsers([("bob".into(), "secret".into())].into());
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let config = ServerConfig { sasl_users: sasl_users.clone(), allows_failed_sasl: true, ..ServerConfig::default() };
        let mut member = Member::with_config(config);
        let (client, mut faulty) = (member.connect(), member.connect());
        for _ in 0..300 {
            match rng.below(20) {
                0..10 => member.send(client, random_request(&mut rng)),
                10..14 => member.send_frame(faulty, damage(&random_request(&mut rng).encode(1)[4..], &mut rng)),
                14..18 => {
                    let count = rng.below(member.log.len() as u64 + 1) as usize;
                    let mut commands: Vec<_> = member.log.drain(..count).map(|(id, command)| (Some(id), command)).collect();
                    commands.insert(rng.below(count as u64 + 1) as usize, foreign(set_write("/a", "2")));
                    member.step(commands);
                }
                18 if member.client(faulty).closed.is_some() => faulty = member.begin_handshake(&new_session()),
                _ => {
                    member.tree.elapse(100);
                    member.tick();
                }
            }
        }
        member.run_for(300);
        // Authentication and the events of setWatches carry no zxid.
        let received: Vec<_> = member.receive_with_zxids(client).into_iter().filter(|&(zxid, _)| zxid > 0).collect();
        let order = |(zxid, message): &(i64, Message)| (*zxid, matches!(message, Message::Reply(_)));
        assert!(received.is_sorted_by_key(order), "seed {seed}: an event follows a reply that shows its change: {received:?}");
        assert!(!received.iter().any(|(_, message)| *message == Message::Reply(Err(-1))), "seed {seed}: an outcome has no response");
        let client = member.client(client);
        let has_ended = client.closed == Some(concur_zookeeper::CloseReason::SessionClosed);
        assert!(
            has_ended || client.closed.is_none() && client.pending.is_empty(),
            "seed {seed}: {:?}, {:?}",
            client.closed,
            client.pending
        );
    }
}

/// A client that reads with a watch gets an event before it can read another value.
#[test]
fn a_watching_reader_misses_no_change() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let mut member = Member::new();
        let client = member.connect();
        member.request(client, create("/a")).unwrap();
        for _ in 0..100 {
            match rng.below(5) {
                0 | 1 => member.send(client, get("/a", true)),
                2 => member.send(client, set(["/a", "/"][rng.below(2) as usize], "1")),
                _ => {
                    let mut commands = member.take_log();
                    commands.insert(rng.below(commands.len() as u64 + 1) as usize, foreign(set_write("/a", "2")));
                    member.step(commands);
                }
            }
        }
        let mut watched_version = None;
        for message in member.receive(client) {
            match message {
                Message::Event(kind, _) => assert!(kind == EventKind::DataChanged && watched_version.take().is_some(), "seed {seed}"),
                Message::Reply(Ok(Response::Data { stat, .. })) => {
                    assert_eq!(*watched_version.get_or_insert(stat.version), stat.version, "seed {seed}");
                }
                Message::Reply(_) => {}
            }
        }
    }
}
