//! A small state machine: a sum for each key.

use bytes::Bytes;
use concur_core::{ApplyStep, At, Change, Corrupt, Footprint, ReplyNeeds, StateMachine};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const SLOW: u8 = 77;

/// A command is a key and an amount to add, one byte each. The reply, and the answer to a query of the key, is the sum.
#[derive(Debug, Default, Clone)]
pub(crate) struct Tally {
    /// By key, how many commands were applied, and their sum.
    pub(crate) sums: BTreeMap<u8, (u64, u64)>,
    dirty: BTreeSet<u8>,
    /// Behaves like a machine that does not implement `changes`.
    pub(crate) reports_everything: bool,
    /// Whether something in it expires, and how much time it was told has passed; that is not part of the state.
    pub(crate) keeps_time: bool,
    pub(crate) elapsed_ms: u64,
    /// The allowance of deadlines, if ticks may change it.
    pub(crate) allowance_ms: Option<u64>,
    /// How many further steps a command with the amount [`SLOW`] takes.
    pub(crate) slow_steps: usize,
    /// The command that is partly applied, and its remaining steps.
    pending: Option<(Bytes, At, usize)>,
    /// The logged time of the last command, in an order in which it may not fall.
    ordered_ms: Option<u64>,
}

impl Tally {
    pub(crate) fn new(total_order: bool) -> Self {
        Self { ordered_ms: total_order.then_some(0), ..Self::default() }
    }

    pub(crate) fn commands(&self) -> u64 {
        self.sums.values().map(|&(count, _)| count).sum()
    }
}

pub(crate) fn sum_of(body: &Bytes) -> u64 {
    u64::from_le_bytes(body[..].try_into().expect("a sum"))
}

impl StateMachine for Tally {
    fn footprint(&self, command: &[u8]) -> Footprint {
        match command {
            [key, _] => Footprint::write(Bytes::copy_from_slice(&[*key])),
            _ => Footprint::Everything,
        }
    }

    fn apply(&mut self, command: &Bytes, at: &At) -> Bytes {
        if let Some(latest) = &mut self.ordered_ms {
            assert!(at.time_ms >= *latest, "logged time fell");
            *latest = at.time_ms;
        }
        let [key, amount] = command[..] else { return Bytes::new() };
        let (count, sum) = self.sums.entry(key).or_default();
        *count += 1;
        *sum += u64::from(amount);
        self.dirty.insert(key);
        Bytes::copy_from_slice(&sum.to_le_bytes())
    }

    fn begin_apply(&mut self, command: &Bytes, at: &At, _: ReplyNeeds) -> ApplyStep {
        assert!(self.pending.is_none(), "a command began within another");
        self.pending = Some((command.clone(), *at, if command.get(1) == Some(&SLOW) { self.slow_steps } else { 0 }));
        self.continue_apply()
    }

    fn continue_apply(&mut self) -> ApplyStep {
        match self.pending.take().expect("a command is pending") {
            (command, at, 0) => ApplyStep::done(self.apply(&command, &at)),
            (command, at, steps) => {
                self.pending = Some((command, at, steps - 1));
                ApplyStep::Pending
            }
        }
    }

    fn deadline_allowance_ms(&self) -> Option<u64> {
        self.allowance_ms
    }

    fn set_deadline_allowance_ms(&mut self, allowance_ms: u64) {
        self.allowance_ms = Some(allowance_ms);
    }

    fn elapse(&mut self, by_ms: u64) {
        assert!(self.pending.is_none(), "time passed within a command");
        self.elapsed_ms += by_ms;
    }

    fn awaits_time(&self) -> bool {
        self.keeps_time
    }

    fn query(&self, query: &[u8]) -> Bytes {
        assert!(self.pending.is_none(), "the state was used within a command");
        let sum = self.sums.get(&query[0]).map_or(0, |&(_, sum)| sum);
        Bytes::copy_from_slice(&sum.to_le_bytes())
    }

    fn changes(&mut self) -> Vec<Change> {
        assert!(self.pending.is_none(), "the state was used within a command");
        let dirty = std::mem::take(&mut self.dirty);
        if self.reports_everything {
            return Change::everything(self.image());
        }
        let value = |key: &u8| self.sums.get(key).map(|&sum| value_of(sum));
        dirty.iter().map(|key| Change { key: Bytes::copy_from_slice(&[*key]), value: value(key) }).collect()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        assert!(self.pending.is_none(), "the state was used within a command");
        Box::new(self.sums.iter().map(|(key, &sum)| (Bytes::copy_from_slice(&[*key]), value_of(sum))))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        assert!(self.pending.is_none(), "the state was used within a command");
        let mut sums = BTreeMap::new();
        for (key, value) in entries {
            let numbers: [u8; 16] = value[..].try_into().map_err(|_| Corrupt::new("a sum"))?;
            let numbers = u128::from_le_bytes(numbers);
            sums.insert(key[0], ((numbers >> 64) as u64, numbers as u64));
        }
        (self.sums, self.dirty, self.ordered_ms) = (sums, BTreeSet::new(), self.ordered_ms.map(|_| 0));
        Ok(())
    }

    fn digest(&self) -> u64 {
        let mix = |hash: u64, n: u64| (hash ^ n).wrapping_mul(0x100_0000_01b3);
        self.sums.iter().fold(7, |hash, (&key, &(count, sum))| mix(mix(mix(hash, key.into()), count), sum))
    }
}

fn value_of((count, sum): (u64, u64)) -> Bytes {
    Bytes::copy_from_slice(&((u128::from(count) << 64) | u128::from(sum)).to_le_bytes())
}
