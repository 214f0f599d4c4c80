//! A small state machine: a sum for each key.

use bytes::Bytes;
use concur_core::{ApplyContext, ApplyStep, Change, Corrupt, Footprint, ReplyNeeds, StateMachine};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const SLOW_AMOUNT: u8 = 77;

/// A command is a key and an amount to add, one byte each. Commands and queries both return the key's sum.
#[derive(Debug, Default, Clone)]
pub(crate) struct SumMachine {
    /// The number of applied commands and their sum, by key.
    pub(crate) sums: BTreeMap<u8, (u64, u64)>,
    dirty: BTreeSet<u8>,
    /// Behaves like a machine that does not implement `changes`.
    pub(crate) reports_full_state: bool,
    /// Whether the machine has deadlines, and the group time that has elapsed. Neither is replicated state.
    pub(crate) has_deadlines: bool,
    pub(crate) elapsed_ms: u64,
    /// The allowance of deadlines, if ticks may change it.
    pub(crate) allowance_ms: Option<u64>,
    /// The number of extra steps that a command with the amount [`SLOW_AMOUNT`] takes.
    pub(crate) slow_steps: usize,
    /// The command that is partly applied, and its remaining steps.
    pending: Option<(Bytes, ApplyContext, usize)>,
    /// The logged time of the last command, in a total order, where it must not decrease.
    last_logged_ms: Option<u64>,
}

impl SumMachine {
    pub(crate) fn new(total_order: bool) -> Self {
        Self { last_logged_ms: total_order.then_some(0), ..Self::default() }
    }

    pub(crate) fn commands(&self) -> u64 {
        self.sums.values().map(|&(count, _)| count).sum()
    }
}

pub(crate) fn decode_sum(body: &Bytes) -> u64 {
    u64::from_le_bytes(body[..].try_into().expect("a sum"))
}

impl StateMachine for SumMachine {
    fn footprint(&self, command: &[u8]) -> Footprint {
        match command {
            [key, _] => Footprint::write(Bytes::copy_from_slice(&[*key])),
            _ => Footprint::Everything,
        }
    }

    fn apply(&mut self, command: &Bytes, at: &ApplyContext) -> Bytes {
        if let Some(latest) = &mut self.last_logged_ms {
            assert!(at.time_ms >= *latest, "logged time decreased");
            *latest = at.time_ms;
        }
        let [key, amount] = command[..] else { return Bytes::new() };
        let (count, sum) = self.sums.entry(key).or_default();
        *count += 1;
        *sum += u64::from(amount);
        self.dirty.insert(key);
        Bytes::copy_from_slice(&sum.to_le_bytes())
    }

    fn begin_apply(&mut self, command: &Bytes, at: &ApplyContext, _: ReplyNeeds) -> ApplyStep {
        assert!(self.pending.is_none(), "a command began within another");
        self.pending = Some((command.clone(), *at, if command.get(1) == Some(&SLOW_AMOUNT) { self.slow_steps } else { 0 }));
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
        self.has_deadlines
    }

    fn query(&self, query: &[u8]) -> Bytes {
        assert!(self.pending.is_none(), "the state was used within a command");
        let sum = self.sums.get(&query[0]).map_or(0, |&(_, sum)| sum);
        Bytes::copy_from_slice(&sum.to_le_bytes())
    }

    fn changes(&mut self) -> Vec<Change> {
        assert!(self.pending.is_none(), "the state was used within a command");
        let dirty = std::mem::take(&mut self.dirty);
        if self.reports_full_state {
            return Change::full_state(self.image());
        }
        let value = |key: &u8| self.sums.get(key).map(|&sum| encode_value(sum));
        dirty.iter().map(|key| Change { key: Bytes::copy_from_slice(&[*key]), value: value(key) }).collect()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        assert!(self.pending.is_none(), "the state was used within a command");
        Box::new(self.sums.iter().map(|(key, &sum)| (Bytes::copy_from_slice(&[*key]), encode_value(sum))))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        assert!(self.pending.is_none(), "the state was used within a command");
        let mut sums = BTreeMap::new();
        for (key, value) in entries {
            let numbers: [u8; 16] = value[..].try_into().map_err(|_| Corrupt::new("a sum"))?;
            let numbers = u128::from_le_bytes(numbers);
            sums.insert(key[0], ((numbers >> 64) as u64, numbers as u64));
        }
        (self.sums, self.dirty, self.last_logged_ms) = (sums, BTreeSet::new(), self.last_logged_ms.map(|_| 0));
        Ok(())
    }

    fn digest(&self) -> u64 {
        let mix = |hash: u64, n: u64| (hash ^ n).wrapping_mul(0x100_0000_01b3);
        self.sums.iter().fold(7, |hash, (&key, &(count, sum))| mix(mix(mix(hash, key.into()), count), sum))
    }
}

fn encode_value((count, sum): (u64, u64)) -> Bytes {
    Bytes::copy_from_slice(&((u128::from(count) << 64) | u128::from(sum)).to_le_bytes())
}
