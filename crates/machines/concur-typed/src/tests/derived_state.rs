//! A machine that derives its state opens the data of a hand-written one.

use crate::*;
use concur_base::{Corrupt, StateMachine};
use std::marker::PhantomData;
use std::time::Duration;

type Counter = Map<(), u64>;

#[derive(Default)]
struct HandWritten {
    sales: Counter,
    refunds: Counter,
    reminders: Timers<u64, u64>,
    receipts: Events<u64>,
    mail: Outbox<u64>,
}

/// Its fields have another order, and `refunds` has another name.
#[derive(Default, ConcurMachineState)]
#[state(module = "crate")]
struct Derived<T> {
    mail: Outbox<T>,
    #[state(name = "refunds")]
    returns: Counter,
    receipts: Events<u64>,
    sales: Counter,
    reminders: Timers<u64, u64>,
    marker: PhantomData<T>,
}

#[derive(Default, ConcurMachineState)]
#[state(module = "crate")]
struct CarelesslyRenamed {
    mail: Outbox<u64>,
    returns: Counter,
    receipts: Events<u64>,
    sales: Counter,
    reminders: Timers<u64, u64>,
}

/// Implements the same machine for a struct, from the name of its field of refunds and its function that lists the collections.
macro_rules! impl_shop {
    ($shop:ty, $refunds:ident, $list:expr) => {
        impl Machine for $shop {
            type Command = u64;
            type Reply = ();
            type Query = ();
            type Answer = [Option<u64>; 2];

            fn introduced_in(_: &u64) -> u32 {
                1
            }

            fn maps(&mut self, maps: &mut Maps<'_>) {
                let list: fn(&mut Self, &mut Maps<'_>) = $list;
                list(self, maps);
            }

            fn apply(&mut self, amount: u64, _: &Context) {
                self.sales.insert((), amount);
                self.$refunds.insert((), amount / 10);
                self.reminders.set(amount, Duration::from_secs(60), 0);
                self.receipts.push(amount);
                self.mail.push(amount);
            }

            fn query(&self, (): ()) -> Self::Answer {
                [self.sales.get(&()), self.$refunds.get(&())]
            }
        }
    };
}

impl_shop!(HandWritten, refunds, |shop, maps| {
    maps.add("sales", &mut shop.sales);
    maps.add("refunds", &mut shop.refunds);
    maps.add_timers("reminders", &mut shop.reminders);
    maps.add_events("receipts", &mut shop.receipts);
    maps.add_outbox("mail", &mut shop.mail);
});
impl_shop!(Derived<u64>, returns, |shop, maps| maps.add_fields(shop));
impl_shop!(CarelesslyRenamed, returns, |shop, maps| maps.add_fields(shop));

fn hand_written_shop() -> Typed<HandWritten> {
    let mut shop = Typed::<HandWritten>::default();
    shop.execute(&70, 0).unwrap();
    shop
}

#[test]
fn derived_machine_continues_from_hand_written_data() {
    let mut old = hand_written_shop();
    let mut new = Typed::<Derived<u64>>::default();
    new.load(&mut old.image()).unwrap();
    assert_eq!(new.state().query(()), [Some(70), Some(7)]);

    old.execute(&90, 0).unwrap();
    new.execute(&90, 0).unwrap();
    assert_eq!(Vec::from_iter(new.image()), Vec::from_iter(old.image()));
    assert_eq!(new.digest(), old.digest());
}

#[test]
fn field_that_was_renamed_without_its_attribute_stops_the_load() {
    let Corrupt { what } = Typed::<CarelesslyRenamed>::default().load(&mut hand_written_shop().image()).unwrap_err();
    assert!(what.contains("the map `refunds`") && what.contains("#[state(name"), "{what}");
}

#[test]
fn listed_collections_leave_no_unlisted_bytes() {
    assert_eq!(hand_written_shop().unlisted_field_bytes(), Some(0));
    assert_eq!(Typed::<Derived<u64>>::default().unlisted_field_bytes(), Some(0));
    assert_eq!(Typed::<super::Table<1>>::default().unlisted_field_bytes(), Some(size_of::<Map<(), ()>>()));
}

#[test]
fn stored_entries_are_described_without_messagepack() {
    let describe =
        |(key, value): (bytes::Bytes, bytes::Bytes)| format!("{} = {}", describe_stored_key(&key), describe_stored_value(&key, &value));
    let entries: Vec<_> = hand_written_shop().image().map(describe).collect();

    for expected in ["sales[null] = 70", "receipts[0] of the events = 70", r#"reminders[70] of the timers = [{"command": 0, "#] {
        assert!(entries.iter().any(|entry| entry.starts_with(expected)), "{expected} is not in {entries:#?}");
    }
}
