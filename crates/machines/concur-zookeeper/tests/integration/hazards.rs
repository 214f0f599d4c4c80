//! The guarantees that a replicated log does not give a ZooKeeper client by itself.

use crate::harness::*;
use concur_base::StateMachine;
use concur_tree::{Acl, Command, Operation, SessionId, Settings, Tree};
use concur_zookeeper::codec::{ConnectRequest, Request, SetWatches, create_mode, watch_mode};
use concur_zookeeper::{CloseReason, ConnectionId, Server, ServerConfig};

fn member_with_node() -> (Member, ConnectionId) {
    let mut member = Member::new();
    let client = member.connect();
    member.request(client, create("/a")).unwrap();
    (member, client)
}

#[test]
fn a_refused_write_closes_the_connection_and_later_writes_change_nothing() {
    let (mut member, client) = member_with_node();
    member.send(client, create("/first"));
    member.send(client, create("/second"));
    let (refused, _) = member.log.pop_front().unwrap();
    member.call(|server, _, now, out| server.handle_refusal(refused, now, out));
    member.settle();
    assert_eq!((member.client(client).closed, member.tree.stat("/second")), (Some(CloseReason::Refused), None));
    assert_eq!(member.receive(client), []);
}

#[test]
fn a_resume_fences_the_writes_of_the_old_connection() {
    let (mut member, old) = member_with_node();
    member.send(old, set("/a", "stale"));
    let delayed = member.take_log();
    let new = member.begin_handshake(&member.resume_request(old));
    assert!(member.client(new).frames.is_empty(), "the reply waits for the command");
    assert_eq!(member.finish_handshake(new).unwrap(), member.client(old).session);
    assert_eq!(member.client(old).closed, Some(CloseReason::SessionMoved));
    member.request(new, set("/a", "fresh")).unwrap();
    member.step(delayed);
    member.send(new, get("/a", false));
    assert_eq!(member.transcript(new), ["fresh"]);
}

#[test]
fn of_two_resumes_in_one_step_only_the_later_is_established() {
    let (mut member, old) = member_with_node();
    let [first, second] = [(); 2].map(|()| member.begin_handshake(&member.resume_request(old)));
    assert_eq!((member.finish_handshake(first), member.client(first).closed), (None, Some(CloseReason::SessionMoved)));
    member.finish_handshake(second).unwrap();
    member.request(second, set("/a", "1")).unwrap();
}

#[test]
fn a_wrong_password_leaves_the_live_connection_alone() {
    let (mut member, client) = member_with_node();
    let other = member.begin_handshake(&ConnectRequest { password: "wrong".into(), ..member.resume_request(client) });
    let response = member.finish_handshake(other).unwrap();
    assert_eq!((response.session, response.timeout_ms, member.client(other).closed), (0, 0, Some(CloseReason::SessionExpired)));
    member.request(client, set("/a", "1")).unwrap();
}

#[test]
fn a_read_between_writes_sees_only_the_first_and_watches_from_its_own_zxid() {
    let (mut member, client) = member_with_node();
    for request in [set("/a", "1"), get("/a", true), Request::Ping, set("/a", "2"), get("/a", false)] {
        member.send(client, request);
    }
    assert_eq!(member.log.len(), 3, "the last read needs no command");
    member.settle();
    assert_eq!(member.transcript(client), ["ok", "1", "ok", "DataChanged /a", "ok", "2"]);
}

#[test]
fn reads_without_an_undecided_write_are_local() {
    let (mut member, client) = member_with_node();
    member.send(client, get("/a", false));
    assert_eq!((member.transcript(client), member.log.len()), (vec!["0".to_owned()], 0));
}

#[test]
fn events_and_replies_of_one_step_come_in_zxid_order() {
    let (mut member, client) = member_with_node();
    member.request(client, Request::AddWatch { path: "/a".into(), mode: watch_mode::PERSISTENT }).unwrap();
    member.send(client, create("/b"));
    let own = member.take_log().remove(0);
    member.step([foreign(set_write("/a", "1")), own, foreign(set_write("/a", "2"))]);
    let received = member.receive_with_zxids(client);
    assert!(matches!(received[..], [(3, Message::Event(..)), (4, Message::Reply(_)), (5, Message::Event(..))]), "{received:?}");
}

#[test]
fn a_watch_added_between_writes_sees_only_the_second() {
    let (mut member, client) = member_with_node();
    for request in [set("/a", "1"), Request::AddWatch { path: "/".into(), mode: watch_mode::PERSISTENT_RECURSIVE }, set("/a", "2")] {
        member.send(client, request);
    }
    member.settle();
    assert_eq!(member.transcript(client), ["ok", "ok", "DataChanged /a", "ok"]);
}

#[test]
fn set_watches_between_writes_does_not_see_the_second() {
    let (mut member, client) = member_with_node();
    let watches = SetWatches { relative_zxid: 2, data: vec!["/a".into()], ..SetWatches::default() };
    for request in [create("/b"), Request::SetWatches(watches), set("/a", "1")] {
        member.send(client, request);
    }
    member.settle();
    assert_eq!(member.transcript(client), ["ok", "ok", "DataChanged /a", "ok"]);
}

#[test]
fn an_installed_snapshot_closes_all_connections() {
    let (mut member, client) = member_with_node();
    let image: Vec<_> = member.tree.image().collect();
    member.tree.load(&mut image.into_iter()).unwrap();
    member.call(Server::after_apply);
    assert_eq!(member.client(client).closed, Some(CloseReason::EventsLost));
    let resumed = member.begin_handshake(&member.resume_request(client));
    assert_ne!(member.finish_handshake(resumed).unwrap().session, 0);
}

#[test]
fn a_member_that_is_cut_off_falls_silent_after_a_third_of_the_timeout_and_then_closes() {
    let (mut member, client) = member_with_node();
    let mut last_reply_ms = 0;
    while member.client(client).closed.is_none() {
        member.tick();
        member.send(client, if member.now_ms.is_multiple_of(200) { Request::Ping } else { get("/a", false) });
        if !member.receive(client).is_empty() {
            last_reply_ms = member.now_ms;
        }
    }
    assert_eq!((last_reply_ms, member.now_ms), (TIMEOUT_MS / 3 - 100, TIMEOUT_MS * 2 / 3));
    assert_eq!(member.client(client).closed, Some(CloseReason::RenewalTimeout));
}

#[test]
fn the_gate_counts_from_the_proposal_and_holds_events_and_replies_in_order() {
    let (mut member, client) = member_with_node();
    member.request(client, get("/a", true)).unwrap();
    member.send(client, set("/a", "1"));
    let slow_write = member.take_log();
    member.now_ms += TIMEOUT_MS / 3;
    member.step(slow_write);
    assert_eq!(member.receive(client), []);
    member.settle();
    assert_eq!(member.transcript(client), ["DataChanged /a", "ok"]);
}

#[test]
fn a_busy_reader_never_waits_for_a_renewal_that_commits_within_a_sixth_of_the_timeout() {
    let (mut member, client) = member_with_node();
    let mut renewal_count = 0;
    for _ in 0..30 {
        let slow_renewals = member.take_log();
        renewal_count += slow_renewals.len();
        for _ in 0..4 {
            member.tick();
            member.send(client, get("/a", false));
            assert_eq!(member.transcript(client), ["0"], "at {} ms", member.now_ms);
        }
        member.step(slow_renewals);
    }
    assert_eq!(renewal_count, 11);
}

#[test]
fn a_refused_renewal_is_repeated_at_the_next_tick() {
    let (mut member, client) = member_with_node();
    member.now_ms += TIMEOUT_MS / 3;
    member.send(client, get("/a", false));
    let (refused, _) = member.log.pop_front().unwrap();
    member.call(|server, _, now, out| server.handle_refusal(refused, now, out));
    member.run_for(100);
    assert_eq!(member.transcript(client), ["0"]);
}

#[test]
fn pings_share_one_command_per_tick_and_take_no_zxid() {
    let mut member = Member::with_config(ServerConfig { connections_per_address_max: 0, ..ServerConfig::default() });
    let clients: Vec<_> = (0..1000).map(|_| member.connect()).collect();
    for _ in 0..4 {
        for _ in 0..TIMEOUT_MS / 300 {
            member.tree.elapse(100);
            member.tick();
        }
        clients.iter().for_each(|&client| member.send(client, Request::Ping));
        assert!(member.log.is_empty(), "only requests cause renewals, and pings wait for the tick");
        member.tick();
        assert!(matches!(member.log.make_contiguous(), [(_, Command::RenewSessions(sessions))] if sessions.len() == 1000));
        member.settle();
        clients.iter().for_each(|&client| assert_eq!(member.transcript(client), ["ok"]));
    }
    assert_eq!((member.tree.zxid().0, member.tree.sessions().count()), (1000, 1000));
}

#[test]
fn a_session_outlives_its_last_request_by_the_timeout_and_no_longer() {
    let (mut member, client) = member_with_node();
    member.request(client, Request::Create(node("/lock", create_mode::EPHEMERAL))).unwrap();
    member.run_for(900);
    member.request(client, get("/a", false)).unwrap();
    member.server.handle_disconnect(client);
    member.run_for(TIMEOUT_MS);
    assert!(member.tree.stat("/lock").is_some());
    member.run_for(1000);
    assert!(member.tree.stat("/lock").is_none() && !member.server.needs_ticks());
}

#[test]
fn a_session_that_ends_under_a_pipeline_gets_only_the_earlier_replies() {
    let (mut member, client) = member_with_node();
    member.send(client, set("/a", "1"));
    member.send(client, set("/a", "2"));
    let mut commands = member.take_log();
    let Command::InSession { operation, .. } = &mut commands[1].1 else { panic!("a write is a command of the session") };
    *operation = Operation::CloseSession;
    commands[1].0 = None;
    member.step(commands);
    assert_eq!((member.transcript(client), member.client(client).closed), (vec!["ok".to_owned()], Some(CloseReason::SessionExpired)));
}

#[test]
fn closing_a_session_answers_all_requests_first() {
    let (mut member, client) = member_with_node();
    let session = SessionId(member.client(client).session.session);
    for request in [Request::Create(node("/e", create_mode::EPHEMERAL)), get("/e", true), Request::CloseSession, get("/a", false)] {
        member.send(client, request);
    }
    member.settle();
    assert_eq!(member.transcript(client), ["ok", "0", "Deleted /e", "ok"]);
    assert!(member.client(client).closed == Some(CloseReason::SessionClosed) && member.tree.session(session).is_none());
}

#[test]
fn a_new_history_is_recorded_before_anybody_is_served() {
    let (mut member, client) = member_with_node();
    member.set_member(|info| info.history = 7);
    let early = member.begin_handshake(&new_session());
    assert_eq!([client, early].map(|id| member.client(id).closed), [Some(CloseReason::NotServing); 2]);
    member.run_for(100);
    assert!(member.tree.zxid().0 >> 32 > 0);
    let resumed = member.begin_handshake(&ConnectRequest { last_zxid_seen: i64::MAX, ..member.resume_request(client) });
    assert_eq!(member.finish_handshake(resumed).unwrap().session, 0);
}

#[test]
fn a_client_that_is_ahead_is_served_once_the_member_has_caught_up() {
    let mut member = Member::new();
    let request = ConnectRequest { last_zxid_seen: 1, ..new_session() };
    let refused = member.begin_handshake(&request);
    assert_eq!(member.finish_handshake(refused), None);
    assert_eq!(
        (member.client(refused).closed, member.tree.sessions().count()),
        (Some(CloseReason::ClientAhead { seen: 1, current: 0 }), 0)
    );
    let served = member.begin_handshake(&request);
    member.write_elsewhere(create_write("/a", Acl::open()));
    assert_ne!(member.finish_handshake(served).unwrap().session, 0);
}

#[test]
fn a_new_epoch_updates_the_config_node_and_fires_its_watch() {
    let (mut member, client) = member_with_node();
    member.request(client, get("/zookeeper/config", true)).unwrap();
    member.set_member(|info| (info.epoch, info.ensemble) = (2, "server.1=a:1:2:participant;a:3".into()));
    member.run_for(100);
    member.send(client, get("/zookeeper/config", false));
    assert_eq!(member.transcript(client), ["DataChanged /zookeeper/config", "server.1=a:1:2:participant;a:3"]);
}

#[test]
fn settings_are_proposed_until_accepted_and_then_left_alone() {
    let mut member = Member::new();
    let settings = Settings { container_interval_ms: 5, ..Tree::new().settings().clone() };
    member.set_member(|info| info.settings = Some(settings.clone()));
    let (refused, _) = member.log.pop_front().unwrap();
    member.call(|server, _, now, out| server.handle_refusal(refused, now, out));
    assert!(member.server.needs_ticks());
    member.run_for(100);
    assert_eq!(member.tree.settings(), &settings);
    member.step([(None, Command::Configure(Settings::default()))]);
    member.run_for(300);
    assert!(member.tree.settings() == &Settings::default() && !member.server.needs_ticks());
}
