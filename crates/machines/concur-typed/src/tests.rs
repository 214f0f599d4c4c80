mod collections;
mod derived_state;
mod key_order;
mod panics;
mod undecodable;

use super::*;
use bytes::Bytes;
use concur_base::{ApplyContext, Change, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Command {
    Put(u32, u32),
    Remove(u32),
    Clear,
    PanicAfter(Vec<Command>),
    Nested(Box<Command>),
    WriteUnlisted,
    ReplaceMap,
}

#[derive(Default)]
struct Table<const VERSION: u32> {
    rows: Map<u32, u32>,
    unlisted: Map<(), ()>,
}

impl<const VERSION: u32> Machine for Table<VERSION> {
    type Command = Command;
    type Reply = ();
    type Query = u32;
    type Answer = u32;
    const VERSION: u32 = VERSION;

    fn introduced_in(command: &Command) -> u32 {
        if matches!(command, Command::Clear) { 2 } else { 1 }
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add("rows", &mut self.rows);
    }

    fn apply(&mut self, command: Command, _: &Context) {
        self.run(command);
    }

    fn query(&self, key: u32) -> u32 {
        self.rows.get(&key).unwrap()
    }
}

impl<const VERSION: u32> Table<VERSION> {
    fn run(&mut self, command: Command) {
        match command {
            Command::Put(key, value) => self.rows.insert(key, value),
            Command::Remove(key) => _ = self.rows.remove(&key),
            Command::Clear => self.rows.clear(),
            Command::PanicAfter(commands) => {
                commands.into_iter().for_each(|command| self.run(command));
                panic!("requested");
            }
            Command::Nested(command) => self.run(*command),
            Command::WriteUnlisted => self.unlisted.insert((), ()),
            Command::ReplaceMap => self.rows = Map::default(),
        }
    }
}

fn apply(machine: &mut impl StateMachine, command: impl Into<Bytes>) -> Result<(), Rejection> {
    decode_reply(&machine.apply(&command.into(), &ApplyContext { time_ms: 0 })).unwrap()
}

fn announce(machine: &mut impl StateMachine, member: &str, version: u32, members: &[&str]) {
    let members = members.iter().map(|name| name.to_string()).collect();
    apply(machine, Announcement { member: member.into(), version, members, key_order: None }.to_command()).unwrap();
}

#[test]
fn formats_are_stable() {
    let mut machine = Typed::<Table<1>>::default();
    apply(&mut machine, &b"\0\0\0\0\x83\xa6member\xa1a\xa7version\x01\xa7members\x91\xa1a"[..]).unwrap();
    let command = encode_command::<Table<1>>(&Command::Put(7, 8));
    assert_eq!(command, &b"\x01\0\0\0\x81\xa3Put\x92\x07\x08"[..]);
    assert_eq!(machine.apply(&command, &ApplyContext { time_ms: 0 }), &b"\x81\xa2Ok\xc0"[..]);
    let image: Vec<Bytes> = machine.image().flat_map(|(key, value)| [key, value]).collect();
    assert_eq!(image, [&b"\0versions"[..], b"\x82\xa6active\x01\xa9announced\x81\xa1a\x01", b"rows\0\x07", b"\x08"]);
    assert_eq!(machine.digest(), 0x7868_acb4_f79b_2b96);
}

#[test]
fn changes_hold_only_the_written_keys() {
    let mut machine = Typed::<Table<1>>::default();
    (0..1000).for_each(|key| machine.execute(&Command::Put(key, key), 0).unwrap());
    assert_eq!(machine.changes().len(), 1000);
    [Command::Put(1, 2), Command::Remove(1)].iter().for_each(|command| machine.execute(command, 0).unwrap());
    assert_eq!(machine.changes(), [Change { key: "rows\0\x01".into(), value: None }]);
    assert_eq!(machine.state().rows.range(..3).collect::<Vec<_>>(), [(&0, 0), (&2, 2)]);
}

#[test]
fn rejected_requests_change_nothing() {
    let mut machine = Typed::<Table<2>>::for_tests();
    machine.execute(&Command::Put(1, 1), 0).unwrap();
    let (_, image, digest) = (machine.changes(), machine.image().collect::<Vec<_>>(), machine.digest());
    let writes = vec![Command::Put(1, 2), Command::Put(2, 2), Command::Remove(1), Command::Clear, Command::Put(1, 3)];
    for command in [Command::PanicAfter(writes), Command::WriteUnlisted] {
        assert_eq!(machine.execute(&command, 0), Err(Rejection::Panicked));
    }
    assert_eq!(decode_reply::<u32>(&machine.query(&encode_query::<Table<2>>(&9))), Some(Err(Rejection::Panicked)));
    let (understated_version, deep_nesting) = (b"\xa5Clear".to_vec(), b"\x81\xa6Nested".repeat(100_000));
    for payload in [Vec::new(), understated_version, deep_nesting, b"\x81\xaaPanicAfter\xdd\xff\xff\xff\xff".to_vec()] {
        assert_eq!(apply(&mut machine, [vec![1_u8, 0, 0, 0], payload].concat()), Err(Rejection::Malformed));
    }
    for (key, value) in [("other\0\x01", "\x01"), ("rows", "\x01"), ("rows\0\x01\x01", "\x01"), ("rows\0\x01", ""), ("\0versions", "")] {
        assert!(machine.load(&mut [(key.into(), value.into())].into_iter()).is_err(), "{key:?}");
    }
    assert_eq!((machine.changes(), machine.image().collect::<Vec<_>>(), machine.digest()), (Vec::new(), image, digest));
}

#[test]
fn assigning_a_map_clears_it() {
    let [assigned, cleared] = [Command::ReplaceMap, Command::Clear].map(|command| {
        let mut machine = Typed::<Table<2>>::for_tests();
        [Command::Put(1, 1), command, Command::Put(2, 2)].iter().for_each(|command| machine.execute(command, 0).unwrap());
        assert_eq!(machine.execute(&Command::PanicAfter(vec![Command::ReplaceMap]), 0), Err(Rejection::Panicked));
        assert_eq!(machine.state().rows.iter().collect::<Vec<_>>(), [(&2, 2)]);
        (machine.changes(), machine.digest())
    });
    assert_eq!(assigned, cleared);
}

#[test]
fn version_activates_when_all_members_support_it_at_once() {
    let mut machine = Typed::<Table<2>>::default();
    for (member, version) in [("a", 2), ("a", 1), ("b", 2)] {
        announce(&mut machine, member, version, &["a", "b"]);
    }
    let rejection = Rejection::InactiveVersion { required: 2, active: 1, outdated_members: vec!["a".into()] };
    assert_eq!(machine.execute(&Command::Clear, 0), Err(rejection));
    announce(&mut machine, "b", 2, &["b"]);
    announce(&mut machine, "c", 1, &["b", "c"]);
    assert_eq!(machine.execute(&Command::Clear, 0), Ok(()));
}

#[test]
#[should_panic(expected = "this program has version 1")]
fn outdated_member_stops_at_the_activation() {
    announce(&mut Typed::<Table<1>>::default(), "a", 2, &["a"]);
}

#[test]
#[should_panic(expected = "a key of the map `names` cannot be stored")]
fn key_cannot_imitate_the_marker_of_a_full_state() {
    let mut names = Map::<String, ()>::default();
    crate::collections::Collection::Map(&mut names).bind("names");
    names.insert(String::from_utf8(Change::full_state(std::iter::empty())[0].key.to_vec()).unwrap(), ());
}
