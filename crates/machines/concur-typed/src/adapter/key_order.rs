//! Records the order of each map's keys in the group, and checks this program against that record.

use super::Typed;
use super::transaction::for_each_collection;
use crate::collections::Collection;
use crate::description::describe_value;
use crate::encoding::{Encoded, encode};
use crate::key_samples::KeySamples;
use crate::machine::Machine;
use crate::map::AnyMap;
use crate::monitor::catch_panic;
use crate::versions::Announcement;
use std::collections::BTreeMap;
use std::panic::resume_unwind;

/// The first feature level at which every member stores the key order, and compares layered digests.
const KEY_ORDER_LEVEL: u32 = 6;

impl<M: Machine> Typed<M> {
    /// This program's announcement. It has the key order if its version is then active, and the group lacks that version's order.
    #[doc(hidden)]
    pub fn announcement(&self, member: String, members: Vec<String>) -> Announcement {
        let mut announcement = Announcement { member, version: M::VERSION, members, key_order: None };
        if self.environment.epoch.feature_level >= KEY_ORDER_LEVEL && self.versions.after(&announcement).lacks_key_order(M::VERSION) {
            let mut samples = BTreeMap::new();
            self.for_each_key_type(|name, map| _ = samples.insert(name, map.sample_keys()));
            announcement.key_order = encode(&samples).ok().map(Encoded);
        }
        announcement
    }

    /// Stops the member if its iterations would differ from the other members'. `Corrupt` would tell the operator to discard intact data.
    pub(super) fn enforce_key_order(&self, version: u32, key_order: &Encoded) {
        let samples: BTreeMap<String, KeySamples> = key_order.decode().unwrap_or_default();
        let mut inversions = Vec::new();
        self.for_each_key_type(|name, map| inversions.extend(samples.get(name).and_then(|keys| map.find_inversion(keys)).zip(Some(name))));

        if let Some(([first, second], name)) = inversions.first() {
            resume_unwind(Box::new(format!(
                "this program orders the keys of the map `{name}` differently from version {version}, in which {} precedes {}: \
                 restore the order of the key type's variants and fields",
                describe_value(&first.0),
                describe_value(&second.0)
            )));
        }
    }

    /// Skips a type that panics at a made-up key.
    fn for_each_key_type(&self, mut visit: impl FnMut(&'static str, &dyn AnyMap)) {
        let _ = catch_panic(|| {
            for_each_collection(self.state.borrow_mut().get_mut(), |name, collection| {
                if let Collection::Map(map) = collection {
                    let _ = catch_panic(|| visit(name, map));
                }
            });
        });
    }
}
