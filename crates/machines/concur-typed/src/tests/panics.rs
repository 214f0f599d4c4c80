use super::apply;
use crate::*;
use concur_base::{Epoch, EpochContext, Footprint, GroupId, StateMachine};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::cmp::Ordering;

thread_local!(static CALLS_UNTIL_PANIC: Cell<i64> = const { Cell::new(-1) });

/// Every callback passes its result through this function.
fn fallible<T>(result: T) -> T {
    assert_ne!(CALLS_UNTIL_PANIC.replace(CALLS_UNTIL_PANIC.get() - 1), 0);
    result
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u8", into = "u8")]
struct Key(u8);

impl From<u8> for Key {
    fn from(number: u8) -> Self {
        Self(fallible(number))
    }
}

impl From<Key> for u8 {
    fn from(key: Key) -> Self {
        fallible(key.0)
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        fallible(self.0.cmp(&other.0))
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        fallible(());
    }
}

struct Fragile(Map<Key, Option<Option<Key>>>);

impl Default for Fragile {
    fn default() -> Self {
        fallible(Self(Map::default()))
    }
}

impl Machine for Fragile {
    type Command = Option<Key>;
    type Reply = ();
    type Query = Option<()>;
    type Answer = Option<()>;

    fn introduced_in(_: &Option<Key>) -> u32 {
        fallible(1)
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        fallible(maps).add("rows", &mut self.0);
    }

    fn apply(&mut self, value: Option<Key>, _: &Context) {
        self.0.remove(&Key(1));
        [0, 1].into_iter().for_each(|key| self.0.insert(Key(key), Some(value.clone())));
    }

    fn query(&self, _: Option<()>) -> Option<()> {
        fallible(Some(()))
    }

    fn footprint(_: &Option<Key>) -> Footprint {
        fallible(Footprint::NOTHING)
    }

    fn elapse(&mut self, _: u64) {
        self.0.clear();
    }

    fn awaits_time(&self) -> bool {
        fallible(false)
    }
}

#[test]
fn panic_at_any_call_leaves_the_maps_equal_to_the_stored_state() {
    let command = encode_command::<Fragile>(&Some(Key(8)));
    for call in 0.. {
        let mut machine = Typed::<Fragile>::default();
        machine.execute(&Some(Key(7)), 0).unwrap();
        let image: Vec<_> = machine.image().collect();
        let stored_values = |machine: &Typed<Fragile>| {
            assert!(machine.image().map(|(_, value)| value).eq(machine.state().0.encoded().values().cloned()), "{call}");
            Vec::from_iter(machine.image().map(|(_, value)| value[0]))
        };

        CALLS_UNTIL_PANIC.set(call);
        let _ = (Typed::<Fragile>::validate(false), machine.load(&mut image.into_iter()), command_permissions::<Fragile>(&command));
        let _ = (machine.footprint(&command), machine.query(b"\xc0"));
        let value = if apply(&mut machine, command.clone()).is_ok() { 8 } else { 7 };
        assert_eq!(stored_values(&machine), [value; 2]);

        assert_eq!(machine.awaits_time(), machine.callback_report().is_awaits_time_failing);
        machine.elapse(1);
        assert_eq!(stored_values(&machine).is_empty(), !machine.callback_report().is_elapse_failing);
        drop(machine);
        if CALLS_UNTIL_PANIC.replace(-1) >= 0 {
            return assert!(call > 50, "{call}");
        }
    }
}

#[test]
fn lossy_option_is_refused_except_in_released_logs() {
    #[derive(Serialize, Deserialize)]
    struct Patch(#[serde(deserialize_with = "present")] Option<Option<u8>>);
    fn present<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Option<u8>>, D::Error> {
        Option::deserialize(deserializer).map(Some)
    }
    assert!(!has_lossy_option(&Patch(Some(None))));

    assert!(has_lossy_option(&[Ok::<_, ()>((1, Some(Box::new(()))))]) && !has_lossy_option(&Some(Ok::<_, ()>(None::<u8>))));
    let mut machine = Typed::<Fragile>::default();
    assert_eq!(machine.execute(&None, 0), Err(Rejection::Panicked));
    let answers = [Some(()), None].map(|query| decode_reply::<Option<()>>(&machine.query(&encode_query::<Fragile>(&query))).unwrap());
    assert_eq!((answers, machine.callback_report().lossy_reply_count), ([Err(Rejection::Malformed), Ok(None)], 1));

    machine.set_epoch_context(EpochContext::new(GroupId(0), Epoch(0), 5));
    assert_eq!(machine.execute(&None, 0), Ok(()));
}
