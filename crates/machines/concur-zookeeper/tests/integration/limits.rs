//! Small requests that name much work or memory.

use crate::harness::*;
use concur_base::{ApplyContext, ReplyNeeds, StateMachine, Wire};
use concur_tree::{Acl, Command, Identity, Operation, Permissions, TreeError};
use concur_zookeeper::codec::{Create, MultiResult, Request, Response};
use concur_zookeeper::{CloseReason, ConnectionId, Server, ServerConfig};

fn connect_with_long_identities(member: &mut Member) -> ConnectionId {
    let client = member.connect();
    (0..30).for_each(|user| drop(member.request(client, digest_auth(&format!("{user:04000}:secret")))));
    client
}

#[test]
fn multi_with_oversized_acls_fails_and_the_session_continues() {
    let mut member = Member::new();
    let client = connect_with_long_identities(&mut member);
    let acl = vec![Acl { permissions: Permissions::ALL, identity: Identity::new("auth", "") }];
    let creates = (0..200).map(|index| Request::Create(Create { acl: acl.clone(), ..node(&format!("/{index}"), 0) }));
    let Ok(Response::Multi(results)) = member.request(client, Request::Multi(creates.collect())) else { panic!("no results") };
    assert_eq!((results.len(), &results[0]), (200, &MultiResult::Error(TreeError::InvalidAcl.code())));
    assert!(member.request(client, create("/0")).is_ok());
}

#[test]
fn identities_count_towards_the_unanswered_requests() {
    let mut member = Member::new();
    let client = connect_with_long_identities(&mut member);
    (0..35).for_each(|_| member.send(client, set("/", "")));
    assert!(member.client(client).is_paused);
}

#[test]
fn partly_applied_multi_is_invisible() {
    let mut member = Member::new();
    let client = member.connect();
    member.request(client, create("/a")).unwrap();
    member.request(client, get("/a", true)).unwrap();
    let operation = Operation::Multi([vec![set_write("/a", "partial"); 5000], vec![set_write("/a", "complete")]].concat());
    let command = Command::Native { identities: Vec::new(), operation }.to_bytes();
    member.tree.begin_apply(&command, &ApplyContext { time_ms: 0 }, ReplyNeeds::new(false, None));
    member.tree.continue_apply();
    assert!(member.tree.is_applying() && member.tree.stat("/a").unwrap().version > 0);
    member.send(client, get("/a", false));
    member.call(Server::after_apply);
    assert_eq!(member.receive(client), []);
    member.tree.continue_apply();
    member.call(Server::after_apply);
    assert_eq!(member.transcript(client), ["DataChanged /a", "complete"]);
}

#[test]
fn watches_of_all_connections_share_a_limit() {
    let mut member = Member::with_config(ServerConfig { watch_bytes_per_connection_max: 1000, ..ServerConfig::default() });
    for index in 0..9 {
        let client = member.connect();
        member.send(client, Request::Exists { path: format!("/{index:0999}"), watch: true });
        assert_eq!(matches!(member.client(client).closed, Some(CloseReason::TooManyWatches { .. })), index == 8);
    }
}
