use crate::{Context, Machine, Map, Maps, Typed};
use concur_base::{Epoch, EpochContext, GroupId, StateMachine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

macro_rules! priorities {
    ($($name:ident: $($variant:ident)*;)*) => {$(
        #[derive(Default, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        enum $name { #[default] $($variant),* }
    )*};
}
priorities!(Released: Urgent Batch; Sorted: Batch Urgent; Extended: Urgent Normal Batch;);

#[derive(Default)]
struct Queue<P, const VERSION: u32>(Map<(P, u64), u32>);

impl<P: Default + Ord + Clone + Serialize + DeserializeOwned + 'static, const VERSION: u32> Machine for Queue<P, VERSION> {
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = ();
    const VERSION: u32 = VERSION;

    fn introduced_in(_: &u64) -> u32 {
        1
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add("ready", &mut self.0);
    }

    fn apply(&mut self, id: u64, _: &Context) {
        self.0.insert((P::default(), id), VERSION);
    }

    fn query(&self, (): ()) {}
}

fn released_queue(feature_level: u32) -> Typed<Queue<Released, 1>> {
    let mut machine = Typed::default();
    machine.set_epoch_context(EpochContext::new(GroupId(0), Epoch(0), feature_level));
    let announcement = machine.announcement("a".into(), vec!["a".into()]);
    super::apply(&mut machine, announcement.to_command()).unwrap();
    machine
}

#[test]
#[should_panic(expected = "orders the keys of the map `ready` differently from version 1")]
fn reordered_variants_are_refused_even_in_an_empty_map() {
    let _ = Typed::<Queue<Sorted, 2>>::default().load(&mut released_queue(6).image());
}

#[test]
fn group_with_released_members_keeps_their_state_and_digest() {
    let (machine, mut released) = (released_queue(5), Typed::<Queue<Released, 1>>::default());
    super::announce(&mut released, "a", 1, &["a"]);
    assert_eq!((machine.digest_version(), machine.digest()), (Some(1), released.digest()));
}

#[test]
fn common_layer_of_the_digest_depends_only_on_keys() {
    let (mut old, mut new) = (released_queue(6), Typed::<Queue<Extended, 2>>::default());
    new.load(&mut old.image()).unwrap();
    assert_eq!(new.digest_version(), Some(concur_execution::Digest::layered_version(2)));

    old.execute(&1, 0).and(new.execute(&1, 0)).unwrap();
    assert!(old.digest() != new.digest() && old.digest() >> 32 == new.digest() >> 32);
    old.execute(&2, 0).and(new.execute(&3, 0)).unwrap();
    assert_ne!(old.digest() >> 32, new.digest() >> 32);
}
