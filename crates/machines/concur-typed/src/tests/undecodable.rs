//! Members with different types of commands either agree on a command or stop.

use super::apply;
use crate::requests::DECODED_PREFIX;
use crate::*;
use bytes::Bytes;
use concur_base::{Epoch, EpochContext, GroupId, StateMachine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::marker::PhantomData;

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Sell { seat: u8 },
}

/// Its author has forgotten to give `Refund` a version.
#[derive(Serialize, Deserialize)]
enum NewCommand {
    Sell { seat: u8 },
    Refund,
    Reprice(HashMap<u8, u8>),
}

struct Shop<C, const VERSION: u32>(PhantomData<C>);

impl<C, const VERSION: u32> Default for Shop<C, VERSION> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<C: Serialize + DeserializeOwned + 'static, const VERSION: u32> Machine for Shop<C, VERSION> {
    type Command = C;
    type Reply = ();
    type Query = ();
    type Answer = ();
    const VERSION: u32 = VERSION;

    fn introduced_in(_: &C) -> u32 {
        VERSION
    }

    fn maps(&mut self, _: &mut Maps<'_>) {}

    fn apply(&mut self, _: C, _: &Context) {}

    fn query(&self, (): ()) {}
}

type Old = Shop<OldCommand, 1>;
type New = Shop<NewCommand, 1>;
type Versioned = Shop<NewCommand, 2>;

fn member<M: Machine>(feature_level: u32) -> Typed<M> {
    let mut machine = Typed::default();
    machine.set_epoch_context(EpochContext::new(GroupId(0), Epoch(0), feature_level));
    machine
}

fn propose<M: Machine>(command: Bytes) -> Bytes {
    member::<M>(7).proposal_for(&command).unwrap_or(command)
}

fn with_follow_up(follow_up: Bytes) -> Bytes {
    let id = crate::encoding::decode(b"\x93\0\0\0").unwrap();
    OutboxCommand::Complete(Claim { id, token: (0, 1), attempt: 1 }, Some(Encoded(follow_up))).to_command("mail")
}

#[test]
#[should_panic(expected = "cannot decode a command of version 1 that another member has accepted")]
fn member_stops_at_a_command_that_only_its_proposer_decodes() {
    let logged = propose::<New>(with_caller("ada", &encode_command::<New>(&NewCommand::Refund)).unwrap());
    assert_eq!(apply(&mut member::<New>(7), logged.clone()), Ok(()));
    let _ = apply(&mut member::<Old>(7), logged);
}

#[test]
#[should_panic(expected = "that another member has accepted")]
fn member_stops_at_such_a_follow_up() {
    let logged = propose::<New>(with_follow_up(encode_command::<New>(&NewCommand::Refund)));
    let _ = apply(&mut member::<Old>(7), logged);
}

#[test]
#[should_panic(expected = "that another member has accepted")]
fn member_stops_at_such_a_command_with_a_hash_map() {
    let prices = HashMap::from_iter((0..50).map(|seat| (seat, 10)));
    let _ = apply(&mut member::<Old>(7), propose::<New>(encode_command::<New>(&NewCommand::Reprice(prices))));
}

#[test]
fn all_members_reject_a_command_that_its_proposer_cannot_decode() {
    let refund = encode_command::<New>(&NewCommand::Refund);
    let forged_mark = Bytes::from([DECODED_PREFIX, &refund[..]].concat());

    for command in [refund, forged_mark, Bytes::from_static(b"\x01\0\0\0garbage"), Bytes::new()] {
        let logged = propose::<Old>(command);
        assert_eq!(apply(&mut member::<Old>(7), logged.clone()), Err(Rejection::Malformed));
        assert_eq!(apply(&mut member::<New>(7), logged), Err(Rejection::Malformed));
    }
}

#[test]
fn command_of_an_inactive_version_stops_nobody() {
    let refund = encode_command::<Versioned>(&NewCommand::Refund);
    for logged in [propose::<Old>(refund.clone()), propose::<Versioned>(refund.clone())] {
        assert!(matches!(apply(&mut member::<Old>(7), logged), Err(Rejection::InactiveVersion { required: 2, .. })));
    }
    assert_eq!(apply(&mut member::<Old>(7), propose::<Versioned>(with_follow_up(refund))), Err(Rejection::Malformed));
}

#[test]
fn command_with_an_unknown_field_gets_no_mark() {
    assert!(member::<Old>(7).proposal_for(b"\x01\0\0\0\x81\xa4Sell\x81\xa4seat\x01").is_some());
    assert_eq!(member::<Old>(7).proposal_for(b"\x01\0\0\0\x81\xa4Sell\x82\xa4seat\x01\xa3row\x02"), None);
}

#[test]
fn group_with_earlier_releases_neither_writes_nor_obeys_the_mark() {
    let refund = encode_command::<New>(&NewCommand::Refund);
    assert_eq!(member::<New>(6).proposal_for(&refund), None);
    assert_eq!(apply(&mut member::<New>(6), [DECODED_PREFIX, &refund[..]].concat()), Err(Rejection::Malformed));
}

#[test]
fn rejection_reads_as_text_when_main_returns_it() {
    assert!(format!("{:?}", Rejection::Malformed).starts_with("the state machine cannot decode the request"));
}
