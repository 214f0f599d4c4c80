//! `check_state_machine` accepts a correct machine, and names the rule that each defect breaks.

use crate::default_machine_check;
use bytes::Bytes;
use concur_base::{ApplyContext, Change, Corrupt, Footprint, Rng, StateMachine, Wire};
use concur_simulator::{MachineCheck, MachineFailure, ShrinkBudget};
use std::collections::{BTreeMap, HashMap};
use std::time::UNIX_EPOCH;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Defect {
    None,
    ReadsClock,
    ReadsClockInSeconds,
    IteratesHashMap,
    WrongFootprint,
    WrongQueryFootprint,
    UnsortedImage,
    UnreportedRemoval,
    UnstoredField,
    LoadMerges,
    TrustsInput,
    /// Shows only in a run that is longer than a sequence.
    LoadsOnlySmallBalances,
}

/// A command `[from, to]` moves an account's balance, plus one, to another account.
struct Accounts {
    balances: BTreeMap<u8, u64>,
    changes: Vec<Change>,
    command_count: u64,
    defect: Defect,
}

/// The simulator reserves such keys for itself.
fn key(account: u8) -> Bytes {
    Bytes::copy_from_slice(&[b'w', account])
}

impl StateMachine for Accounts {
    fn footprint(&self, command: &[u8]) -> Footprint {
        let &[from, to] = command else { return Footprint::Everything };
        let mut footprint = Footprint::write(key(from));
        if self.defect != Defect::WrongFootprint {
            footprint.join(Footprint::write(key(to)));
        }
        footprint
    }

    fn apply(&mut self, command: &Bytes, _: &ApplyContext) -> Bytes {
        if command.len() != 2 && self.defect != Defect::TrustsInput {
            return Bytes::new();
        }
        let (from, to) = (command[0], command[1]);
        let balance = self.balances.remove(&from).unwrap_or(0) + self.balances.get(&to).unwrap_or(&0) + 1;
        self.balances.insert(to, balance);
        self.changes.extend((self.defect != Defect::UnreportedRemoval).then(|| Change { key: key(from), value: None }));
        self.changes.push(Change { key: key(to), value: Some(balance.to_bytes()) });
        self.command_count += 1;
        match self.defect {
            Defect::ReadsClock => (UNIX_EPOCH.elapsed().unwrap().as_millis() as u64).to_bytes(),
            Defect::ReadsClockInSeconds => UNIX_EPOCH.elapsed().unwrap().as_secs().to_bytes(),
            Defect::IteratesHashMap => self.balances.iter().collect::<HashMap<_, _>>().into_keys().copied().collect(),
            Defect::UnstoredField => self.command_count.to_bytes(),
            _ => balance.to_bytes(),
        }
    }

    fn query(&self, query: &[u8]) -> Bytes {
        self.balances.get(&query[0]).copied().unwrap_or(0).to_bytes()
    }

    fn query_footprint(&self, query: &[u8]) -> Footprint {
        if self.defect == Defect::WrongQueryFootprint { Footprint::NOTHING } else { Footprint::read(key(query[0])) }
    }

    fn changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        let image = self.balances.iter().map(|(account, balance)| (key(*account), balance.to_bytes()));
        if self.defect == Defect::UnsortedImage { Box::new(image.rev()) } else { Box::new(image) }
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        let balance_max = if self.defect == Defect::LoadsOnlySmallBalances { 4 } else { u64::MAX };
        self.balances.retain(|_, _| self.defect == Defect::LoadMerges);
        self.balances.extend(entries.map(|(key, balance)| (key[1], u64::from_bytes(&balance).unwrap().min(balance_max))));
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.balances.iter().fold(0, |hash, (&account, balance)| Rng::new(hash ^ (balance << 8) ^ u64::from(account)).next_u64())
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}

fn check(defect: Defect, parameters: MachineCheck) -> Result<(), MachineFailure> {
    MachineCheck { queries: vec![Bytes::from_static(&[0])], ..parameters }.run(
        || Accounts { balances: BTreeMap::from([(9, 1)]), changes: Vec::new(), command_count: 0, defect },
        |rng| [rng.below(5) as u8, rng.below(5) as u8],
        |command| Bytes::copy_from_slice(command),
    )
}

#[test]
fn correct_machine_passes() {
    check(Defect::None, MachineCheck { simulations: 1, ..default_machine_check() }).unwrap();
}

#[test]
fn each_defect_is_reported_with_its_rule_and_a_short_sequence() {
    let cases = [
        (Defect::ReadsClock, "determinism", 1),
        (Defect::IteratesHashMap, "determinism", 6),
        (Defect::WrongFootprint, "footprint", 2),
        (Defect::WrongQueryFootprint, "footprint", 1),
        (Defect::UnsortedImage, "image", 1),
        (Defect::UnreportedRemoval, "changes", 2),
        (Defect::UnstoredField, "restart", 3),
        (Defect::LoadMerges, "restart", 3),
        (Defect::TrustsInput, "panic", 1),
    ];
    // Most of each check's time is a pause.
    let checks = cases.map(|(defect, ..)| std::thread::spawn(move || check(defect, default_machine_check())));
    for ((defect, rule, commands_max), check) in cases.into_iter().zip(checks) {
        let failure = check.join().unwrap().unwrap_err();
        println!("{defect:?}: {failure}");
        assert!(failure.rule == rule && failure.commands.len() <= commands_max);
    }
}

#[test]
fn budget_of_one_run_leaves_the_sequence_whole() {
    let parameters = MachineCheck { shrink_budget: ShrinkBudget::Runs(1), ..MachineCheck::default() };
    let sequence_length = parameters.sequence_length;
    let failure = check(Defect::ReadsClock, parameters).unwrap_err();
    assert!(failure.commands.len() >= sequence_length, "{failure}");
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_store_passes() {
    use concur_kv::{Command, Config, DeleteRange, Kv, Ordering, Put};
    let generate = |rng: &mut Rng| match (key(rng.below(4) as u8), rng.below(3)) {
        (key, 0) => Command::DeleteRange(DeleteRange { key, ..DeleteRange::default() }),
        (key, value) => Command::Put(Put { key, value: value.to_bytes(), ..Put::default() }),
    };
    for ordering in [Ordering::Total, Ordering::PerKey] {
        concur_simulator::check_state_machine(|| Kv::new(Config { ordering, ..Config::default() }), generate, Command::to_bytes).unwrap();
    }
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix() {
    assert_eq!(check(Defect::ReadsClockInSeconds, default_machine_check()).unwrap_err().rule, "determinism");
    let failure = check(Defect::LoadsOnlySmallBalances, MachineCheck { sequence_length: 4, ..default_machine_check() }).unwrap_err();
    println!("{failure}");
    assert_eq!(failure.rule, "replication");
    check(Defect::None, MachineCheck { simulations: 30, ..default_machine_check() }).unwrap();
}
