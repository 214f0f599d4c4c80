//! The handshake, the forms of replies, limits and four-letter words.

use crate::harness::*;
use bytes::{Bytes, BytesMut};
use concur_base::Time;
use concur_zookeeper::codec::{ConnectRequest, FrameError, Framer, Input, MultiResult, Request, Response, create_mode, opcode};
use concur_zookeeper::{CloseReason, FOUR_LETTER_WORDS, Health, Role, ServerConfig};

fn ask(member: &mut Member, word: &str) -> String {
    member.server.four_letter_word(word.as_bytes().try_into().unwrap(), &member.tree, Time::from_millis(member.now_ms))
}

#[test]
fn the_framer_rejects_a_length_before_the_frame_arrives() {
    let next = |bytes: &[u8]| Framer::new(3).next(&mut BytesMut::from(bytes));
    assert_eq!((next(b"\0\0\0"), next(b"\0\0\0\x03ab")), (Ok(None), Ok(None)));
    assert_eq!(next(b"\0\0\0\x03abcd"), Ok(Some(Input::Frame("abc".into()))));
    assert_eq!(next(b"\0\0\0\x04"), Err(FrameError { length: 4, limit: 3 }));
    assert_eq!(next(b"\xff\xff\xff\xff"), Err(FrameError { length: -1, limit: 3 }));
    let (mut framer, mut buffer) = (Framer::new(3), BytesMut::from("ruokruok"));
    assert_eq!(framer.next(&mut buffer), Ok(Some(Input::FourLetterWord(*b"ruok"))));
    assert!(framer.next(&mut buffer).is_err(), "a word is valid only at the start");
}

#[test]
fn the_handshake_clamps_the_timeout_and_mirrors_the_read_only_byte() {
    let mut member = Member::new();
    for (timeout_ms, read_only, expected) in
        [(-1, None, (4000, None)), (5000, Some(true), (5000, Some(false))), (i32::MAX, None, (40_000, None))]
    {
        let client = member.begin_handshake(&ConnectRequest { timeout_ms, read_only, ..new_session() });
        let response = member.finish_handshake(client).unwrap();
        assert_eq!(((response.timeout_ms, response.read_only), response.password.len()), (expected, 16));
    }
}

#[test]
fn requests_sent_during_the_handshake_are_answered_after_it() {
    let mut member = Member::new();
    let client = member.begin_handshake(&new_session());
    [digest_auth("ann:pw"), create("/a"), get("/a", false)].into_iter().for_each(|request| member.send(client, request));
    member.finish_handshake(client).unwrap();
    assert_eq!(member.transcript(client), ["ok", "ok", "0"]);
}

#[test]
fn connections_are_limited_in_total_and_per_address() {
    let mut member = Member::with_config(ServerConfig { connections_max: 3, connections_per_address_max: 2, ..ServerConfig::default() });
    let clients =
        ["127.0.0.1:1", "127.0.0.1:2", "[::ffff:127.0.0.1]:3", "127.0.0.2:1", "127.0.0.3:1"].map(|from| member.accept_from(from, None));
    let (per_address, total) = (CloseReason::TooManyConnectionsFromAddress { limit: 2 }, CloseReason::TooManyConnections { limit: 3 });
    assert_eq!(clients.map(|id| member.client(id).closed), [None, None, Some(per_address), None, Some(total)]);
    member.server.handle_disconnect(clients[0]);
    member.connect();
}

#[test]
fn silent_connections_are_closed() {
    let mut member = Member::new();
    let clients = [member.accept_from("127.0.0.1:1", None), member.connect()];
    (0..59).for_each(|_| member.tick());
    assert_eq!(clients.map(|id| member.client(id).closed), [None, None]);
    (59..100).for_each(|_| member.tick());
    let expected = [CloseReason::HandshakeTimeout { limit_ms: 10_000 }, CloseReason::Idle { limit_ms: 6000 }];
    assert_eq!(clients.map(|id| member.client(id).closed), expected.map(Some));
}

#[test]
fn reading_pauses_at_the_limits_of_outstanding_requests() {
    let mut member =
        Member::with_config(ServerConfig { outstanding_requests_max: 4, outstanding_bytes_max: 500, ..ServerConfig::default() });
    let client = member.connect();
    let large = Request::SetData { path: "/".into(), data: Some(vec![0; 300].into()), version: -1 };
    for (request, count) in [(set("/", "1"), 4), (large, 2)] {
        for sent in 1..=count + 1 {
            member.send(client, request.clone());
            assert_eq!(member.client(client).is_paused, sent >= count);
        }
        member.settle();
        assert_eq!((member.receive(client).len(), member.client(client).is_paused), (count + 1, false));
    }
}

#[test]
fn a_multi_reports_each_operation() {
    let mut member = Member::new();
    let client = member.connect();
    let check = |version| Request::Check { path: "/a".into(), version };
    let failed = member.request(client, Request::Multi(vec![create("/a"), check(5), create("/b")]));
    assert_eq!(failed, Ok(Response::Multi([0, -103, -2].map(MultiResult::Error).into())));
    let requests = vec![create("/a"), check(0), Request::CreateContainer(node("/c", create_mode::CONTAINER)), set("/a", "1")];
    let result = member.request(client, Request::Multi(requests));
    let (stat, success) = (|path| member.tree.stat(path).unwrap(), |opcode, response| MultiResult::Success { opcode, response });
    let expected = vec![
        success(opcode::CREATE, Response::Path("/a".into())),
        success(opcode::CHECK, Response::Empty),
        success(opcode::CREATE2, Response::Created { path: "/c".into(), stat: stat("/c") }),
        success(opcode::SET_DATA, Response::Stat(stat("/a"))),
    ];
    assert_eq!(result, Ok(Response::Multi(expected)));
    let reads = Request::MultiRead(vec![get("/b", false), Request::GetChildren { path: "/a".into(), watch: false }]);
    let expected = vec![MultiResult::Error(-101), success(opcode::GET_CHILDREN, Response::Names(Vec::new()))];
    assert_eq!(member.request(client, reads), Ok(Response::Multi(expected)));
    assert_eq!(member.request(client, Request::Multi(vec![create("/d"), get("/a", false)])), Err(-5));
    let unknown_flags = Request::Multi(vec![Request::CreateTtl { create: node("/d", 9), ttl_ms: 5 }]);
    assert_eq!(member.request(client, unknown_flags), Ok(Response::Multi(vec![MultiResult::Error(-8)])));
}

#[test]
fn create_container_ignores_the_ephemeral_flag_alone_and_in_a_multi() {
    let mut member = Member::new();
    let client = member.connect();
    let container = |path| Request::CreateContainer(node(path, create_mode::EPHEMERAL));
    member.request(client, container("/alone")).unwrap();
    member.request(client, Request::Multi(vec![container("/multi")])).unwrap();
    for path in ["/alone/child", "/multi/child"] {
        assert_eq!(member.request(client, create(path)), Ok(Response::Path(path.into())));
    }
}

#[test]
fn bad_requests_fail_in_their_turn() {
    let mut member = Member::new();
    let client = member.connect();
    member.send(client, Request::Create(node("/a", 99)));
    member.client(client).pending.push_back((7, opcode::GET_DATA));
    member.send_frame(client, Bytes::from_static(b"\0\0\0\x07\0\0\0\x04\x7f\xff\xff\xff"));
    member.send(client, Request::Unknown { opcode: 77 });
    member.send(client, create("/never"));
    member.settle();
    assert_eq!(member.transcript(client), ["-8", "-5", "-6"]);
    assert_eq!((member.client(client).closed, member.tree.stat("/never")), (Some(CloseReason::Unimplemented { opcode: 77 }), None));
}

#[test]
fn only_srvr_is_allowed_by_default() {
    let mut member = Member::new();
    assert_eq!(ask(&mut member, "ruok"), "ruok is not executed because it is not in the whitelist.\n");
    let summary = ask(&mut member, "srvr");
    assert!(summary.starts_with("Zookeeper version: 3.9.5-concur") && summary.ends_with("Zxid: 0x0\nMode: standalone\nNode count: 4\n"));
    assert_eq!(ask(&mut member, "what"), "");
}

#[test]
fn four_letter_words_report_sessions_and_watches() {
    let mut member = Member::with_config(ServerConfig { four_letter_words: vec!["*".into()], ..ServerConfig::default() });
    member.set_member(|info| (info.role, info.synced_follower_count) = (Role::Leader, 2));
    let client = member.connect();
    member.request(client, Request::Create(node("/e", create_mode::EPHEMERAL))).unwrap();
    member.request(client, get("/e", true)).unwrap();
    let session = format!("{:#x}", member.client(client).session.session);
    for (word, expected) in [
        ("mntr", "zk_server_state\tleader\n"),
        ("mntr", "zk_watch_count\t1\nzk_ephemerals_count\t1\n"),
        ("mntr", "zk_synced_followers\t2\n"),
        ("conf", "minSessionTimeout=4000\n"),
        ("stat", "Clients:\n /127.0.0.1:5000[1](queued=0,recved=3,sent=3)\n\nLatency"),
        ("cons", &format!("sid={session},lop=GETD,est=0,to=6000,lcxid=0x2,lzxid=0x2,")),
        ("dump", &format!("Sessions with Ephemerals (1):\n{session}:\n\t/e\n")),
        ("wchs", "1 connections watching 1 paths\nTotal watches:1\n"),
        ("wchc", &format!("{session}\n\t/e\n")),
        ("wchp", &format!("/e\n\t{session}\n")),
    ] {
        let answer = ask(&mut member, word);
        assert!(answer.contains(expected), "{word}: {answer}");
    }
    assert!(FOUR_LETTER_WORDS.iter().all(|word| !ask(&mut member, word).is_empty()));
    member.set_member(|info| info.is_serving = false);
    assert_eq!(["ruok", "isro"].map(|word| ask(&mut member, word)), ["imok", "null"]);
    assert!(ask(&mut member, "mntr").contains("not currently serving"));
}

#[test]
fn four_letter_words_report_the_health_in_every_role() {
    let mut member = Member::with_config(ServerConfig { four_letter_words: vec!["*".into()], ..ServerConfig::default() });
    for role in [Role::Standalone, Role::Leader, Role::Follower, Role::Observer] {
        for (health, isro, mode) in [(Health::Writable, "rw", role.to_string()), (Health::ReadOnly, "ro", "read-only".into())] {
            member.set_member(|info| (info.role, info.health) = (role, health));
            assert_eq!(ask(&mut member, "isro"), isro);
            assert!(ask(&mut member, "srvr").contains(&format!("Mode: {mode}\n")));
            assert!(ask(&mut member, "mntr").contains(&format!("zk_server_state\t{mode}\n")));
            assert_eq!(ask(&mut member, "mntr").contains("zk_peer_state"), role != Role::Standalone);
        }
        member.set_member(|info| info.health = Health::Unavailable);
        for word in FOUR_LETTER_WORDS {
            let reports_outage = ask(&mut member, word).contains(if word == "isro" { "null" } else { "not currently serving" });
            assert_eq!(reports_outage, !["ruok", "envi"].contains(&word), "{word}");
            assert_eq!(reports_outage, member.server.reports_health(word.as_bytes().try_into().unwrap()), "{word}");
        }
    }
}
