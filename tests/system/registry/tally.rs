//! `Tally` is a typed machine that counts how often each number was sent.

use concur::Footprint;
use concur::typed::{Context, Machine, Map, Maps};

#[derive(Default)]
pub(crate) struct Tally(Map<u64, u64>);

impl Machine for Tally {
    type Command = u64;
    type Reply = u64;
    type Query = u64;
    type Answer = u64;

    fn introduced_in(_: &u64) -> u32 {
        1
    }

    fn footprint(number: &u64) -> Footprint {
        Footprint::write(number.to_string().into())
    }

    fn maps(&mut self, maps: &mut Maps) {
        maps.add("counts", &mut self.0);
    }

    fn apply(&mut self, number: u64, _: &Context) -> u64 {
        let count = self.query(number) + 1;
        self.0.insert(number, count);
        count
    }

    fn query(&self, number: u64) -> u64 {
        self.0.get(&number).unwrap_or(0)
    }
}
