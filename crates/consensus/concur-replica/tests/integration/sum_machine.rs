//! A small state machine: a sum for each key.

use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, Change, Corrupt, Footprint, ReplyNeeds, StateMachine};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const SLOW_AMOUNT: u8 = 77;
/// A command that changes nothing, and whose reply has 1 MiB.
pub(crate) const LARGE_READ: &[u8] = b"large";

/// A command is a key and an amount to add, one byte each. Commands and queries both return the key's sum.
#[derive(Debug, Default, Clone)]
pub(crate) struct SumMachine {
    /// The number of applied commands and their sum, by key.
    pub(crate) sums: BTreeMap<u8, (u64, u64)>,
    dirty_keys: BTreeSet<u8>,
    /// The amounts in the order in which this instance applied them. They are not replicated state.
    pub(crate) amounts: Vec<u8>,
    /// Behaves like a machine that does not implement `changes`.
    pub(crate) reports_full_state: bool,
    pub(crate) digest_version: Option<u32>,
    /// Whether the machine has deadlines, and the group time that has elapsed. Neither is replicated state.
    pub(crate) has_deadlines: bool,
    pub(crate) elapsed_ms: u64,
    /// The time that ticks may skip, unless a command was applied since the last tick.
    pub(crate) skippable_ms: u64,
    has_recent_command: bool,
    pub(crate) pending_skip_ms: u64,
    /// The tolerance of deadlines, if ticks may change it.
    pub(crate) tolerance_ms: Option<u64>,
    /// The number of extra steps that a command with the amount [`SLOW_AMOUNT`] takes.
    pub(crate) slow_step_count: usize,
    /// The command that is partly applied, and its remaining steps.
    pending_command: Option<(Bytes, ApplyContext, usize)>,
    /// The highest logged time in a total order. A command that is behind it by no more than the ordinary skew must be raised to it.
    highest_logged_ms: Option<u64>,
    /// The time of each command that this process has applied.
    pub(crate) times_ms: Vec<u64>,
}

impl SumMachine {
    pub(crate) fn new(is_total_order: bool) -> Self {
        Self { highest_logged_ms: is_total_order.then_some(0), ..Self::default() }
    }

    pub(crate) fn command_count(&self) -> u64 {
        self.sums.values().map(|&(count, _)| count).sum()
    }
}

pub(crate) fn decode_sum(body: &Bytes) -> u64 {
    u64::from_le_bytes(body[..].try_into().expect("a reply is a sum of eight bytes"))
}

impl StateMachine for SumMachine {
    fn footprint(&self, command: &[u8]) -> Footprint {
        match command {
            [key, _] => Footprint::write(Bytes::copy_from_slice(&[*key])),
            _ => Footprint::Everything,
        }
    }

    fn apply(&mut self, command: &Bytes, context: &ApplyContext) -> Bytes {
        if let Some(highest_logged_ms) = &mut self.highest_logged_ms {
            let lag_ms = highest_logged_ms.saturating_sub(context.time_ms);
            assert!(lag_ms == 0 || lag_ms > 2000, "logged time decreased by {lag_ms} ms");
            *highest_logged_ms = context.time_ms.max(*highest_logged_ms);
        }
        self.times_ms.push(context.time_ms);
        if command == LARGE_READ {
            return vec![0; 1 << 20].into();
        }
        let [key, amount] = command[..] else { return Bytes::new() };
        let (count, sum) = self.sums.entry(key).or_default();
        *count += 1;
        self.has_recent_command = true;
        *sum += u64::from(amount);
        self.amounts.push(amount);
        self.dirty_keys.insert(key);
        Bytes::copy_from_slice(&sum.to_le_bytes())
    }

    fn begin_apply(&mut self, command: &Bytes, context: &ApplyContext, _: ReplyNeeds) -> ApplyStep {
        assert!(self.pending_command.is_none(), "a command began within another");
        self.pending_command =
            Some((command.clone(), *context, if command.get(1) == Some(&SLOW_AMOUNT) { self.slow_step_count } else { 0 }));
        self.continue_apply()
    }

    fn continue_apply(&mut self) -> ApplyStep {
        match self.pending_command.take().expect("a command is pending") {
            (command, context, 0) => ApplyStep::done(self.apply(&command, &context)),
            (command, context, remaining_steps) => {
                self.pending_command = Some((command, context, remaining_steps - 1));
                ApplyStep::Pending
            }
        }
    }

    fn skippable_time_ms(&self) -> u64 {
        if self.has_recent_command { 0 } else { self.skippable_ms }
    }

    fn skip_time(&mut self, skipped_ms: u64) {
        self.elapsed_ms += skipped_ms;
    }

    fn set_pending_skip_ms(&mut self, skipped_ms: u64) {
        self.pending_skip_ms = skipped_ms;
    }

    fn deadline_tolerance_ms(&self) -> Option<u64> {
        self.tolerance_ms
    }

    fn set_deadline_tolerance_ms(&mut self, tolerance_ms: u64) {
        self.tolerance_ms = Some(tolerance_ms);
    }

    fn elapse(&mut self, elapsed_ms: u64) {
        assert!(self.pending_command.is_none(), "time passed within a command");
        self.elapsed_ms += elapsed_ms;
        (self.has_recent_command, self.pending_skip_ms) = (false, 0);
    }

    fn awaits_time(&self) -> bool {
        self.has_deadlines
    }

    fn query(&self, query: &[u8]) -> Bytes {
        assert!(self.pending_command.is_none(), "the state was used within a command");
        let sum = self.sums.get(&query[0]).map_or(0, |&(_, sum)| sum);
        Bytes::copy_from_slice(&sum.to_le_bytes())
    }

    fn changes(&mut self) -> Vec<Change> {
        assert!(self.pending_command.is_none(), "the state was used within a command");
        let dirty_keys = std::mem::take(&mut self.dirty_keys);
        if self.reports_full_state {
            return Change::full_state(self.image());
        }
        let value = |key: &u8| self.sums.get(key).map(|&sum| encode_value(sum));
        dirty_keys.iter().map(|key| Change { key: Bytes::copy_from_slice(&[*key]), value: value(key) }).collect()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        assert!(self.pending_command.is_none(), "the state was used within a command");
        Box::new(self.sums.iter().map(|(key, &sum)| (Bytes::copy_from_slice(&[*key]), encode_value(sum))))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        assert!(self.pending_command.is_none(), "the state was used within a command");
        let mut sums = BTreeMap::new();
        for (key, value) in entries {
            let numbers: [u8; 16] =
                value[..].try_into().map_err(|_| Corrupt::new("a stored value must have 16 bytes: a count and a sum"))?;
            let numbers = u128::from_le_bytes(numbers);
            sums.insert(key[0], ((numbers >> 64) as u64, numbers as u64));
        }
        (self.sums, self.dirty_keys, self.highest_logged_ms) = (sums, BTreeSet::new(), self.highest_logged_ms.map(|_| 0));
        Ok(())
    }

    fn digest_version(&self) -> Option<u32> {
        self.digest_version
    }

    fn digest(&self) -> u64 {
        let mix = |hash: u64, n: u64| (hash ^ n).wrapping_mul(0x100_0000_01b3);
        self.sums.iter().fold(7, |hash, (&key, &(count, sum))| mix(mix(mix(hash, key.into()), count), sum))
    }
}

fn encode_value((count, sum): (u64, u64)) -> Bytes {
    Bytes::copy_from_slice(&((u128::from(count) << 64) | u128::from(sum)).to_le_bytes())
}
