//! Simulated runs that show why a need requires its read level and its way of writing.
//!
//! Each need has a script for two users of three Raft replicas. It runs with all safeguards, and again without each one. The transcript
//! and the anomaly come from the store's replies.

use concur::{Level, Need, System, WriteMethod};
use concur_base::Wire;
use concur_kv::{Answer, Reply};
use concur_simulator::{OperationKind, Schedule, ScriptedRun, Violation};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

const USERS: [&str; 2] = ["Alice", "Bob"];
const ALICE: usize = 0;
const BOB: usize = 1;
const CONNECTED_REPLICA: usize = 0;
const CUT_OFF_REPLICA: usize = 2;
/// Longer than an election, and than the staleness that [`Need::SeeRecent`] allows.
const PAUSE: Duration = Duration::from_secs(6);

/// Two runs of a need's script, which differ in one safeguard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Demonstration {
    /// The need's name.
    pub need: &'static str,
    /// The safeguard, such as "a conditional transaction".
    pub dropped: String,
    /// The run with it.
    pub with: Transcript,
    /// The run without it.
    pub without: Transcript,
}

/// The events of one run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Transcript {
    /// One sentence for each request or fault.
    pub steps: Vec<String>,
    /// How the replies violate the need, if they do.
    pub anomaly: Option<&'static str>,
}

/// Simulates a need with and without each safeguard that it requires.
///
/// # Errors
///
/// Fails if one of the simulator's checkers finds a violation.
pub fn demonstrate(need: Need) -> Result<Vec<Demonstration>, Violation> {
    let required = Safeguards { level: need.read_level(), writes: need.write_method(), reads_together: need == Need::AllOrNothing };
    let transaction = if required.writes == WriteMethod::Transaction { "a transaction" } else { "a conditional transaction" };
    let variants = [
        (format!("{} reads", required.level), Safeguards { level: Level::Eventual, ..required }),
        (transaction.into(), Safeguards { writes: WriteMethod::Put, ..required }),
        ("one read for both keys".into(), Safeguards { reads_together: false, ..required }),
    ];

    let compare =
        |(dropped, weaker)| Ok(Demonstration { need: need.name(), dropped, with: play(need, required)?, without: play(need, weaker)? });
    variants.into_iter().filter(|(_, weaker)| *weaker != required).map(compare).collect()
}

#[derive(Clone, Copy, PartialEq)]
struct Safeguards {
    level: Level,
    writes: WriteMethod,
    reads_together: bool,
}

fn play(need: Need, safeguards: Safeguards) -> Result<Transcript, Violation> {
    let mut schedule = Schedule::for_script(System::default().decision_making.0, 3, 1);
    schedule.network.one_way = vec![vec![Duration::from_millis(20); 3]; 3];
    (schedule.tuning.election, schedule.tuning.heartbeat) = (Duration::from_secs(1), Duration::from_millis(200));
    let mut run = ScriptedRun::start(&schedule)?;
    let clients = USERS.map(|_| run.add_client());
    run.run_for(PAUSE)?;
    // A replica's first read waits for a quorum at every level.
    let warm_up_client = run.add_client();
    run.execute(warm_up_client, CUT_OFF_REPLICA, 0, OperationKind::Peek, Level::Eventual)?;

    let mut script = Script { run, clients, safeguards, keys: BTreeMap::new(), steps: Vec::new() };
    let anomaly = match need {
        Need::NeverSellTwice => script.race("order for the last ticket")?.then_some("The ticket is sold twice."),
        Need::UniqueNames => script.race("claim to the name")?.then_some("Both users get the name."),
        Need::NoLostUpdates => script.race("draft of the page")?.then_some("Alice's draft is lost."),
        Need::AllOrNothing => script.transfer()?.then_some("Bob sees half of the transfer."),
        Need::SeeLatest => script.miss_write(BOB, "revocation", Duration::ZERO)?.then_some("Bob misses an acknowledged change."),
        Need::SeeRecent => script.miss_write(BOB, "price change", PAUSE)?.then_some("Bob's data is more than five seconds old."),
        Need::SeeOwnEdits => script.miss_write(ALICE, "edit", Duration::ZERO)?.then_some("Alice misses her own edit."),
        Need::NeverGoBack => script.reload(&["message"])?.then_some("A message that Bob has seen disappears."),
        Need::RepliesAfterPosts => script.reload(&["post", "reply"])?.then_some("Bob sees a reply without its post."),
        _ => None,
    };
    script.run.finish()?;
    Ok(Transcript { steps: script.steps, anomaly })
}

/// A run in progress. Keys are named by nouns, and are absent at first.
struct Script<'a> {
    run: ScriptedRun<'a>,
    clients: [usize; 2],
    safeguards: Safeguards,
    keys: BTreeMap<&'static str, u8>,
    steps: Vec<String>,
}

impl Script<'_> {
    /// Both users check a key and then write it. Returns whether both succeed.
    fn race(&mut self, key: &'static str) -> Result<bool, Violation> {
        let is_taken = self.read(ALICE, CONNECTED_REPLICA, key)? || self.read(BOB, CONNECTED_REPLICA, key)?;
        Ok(!is_taken && self.write(ALICE, key)? && self.write(BOB, key)?)
    }

    /// Bob reads two keys while Alice writes them. Returns whether he sees only one.
    fn transfer(&mut self) -> Result<bool, Violation> {
        let sees_debit = if self.safeguards.reads_together { None } else { Some(self.read(BOB, CONNECTED_REPLICA, "debit")?) };
        if self.safeguards.writes == WriteMethod::Put {
            self.write(ALICE, "debit")?;
            self.steps.push("She has yet to write the credit.".into());
        } else {
            self.execute(ALICE, CONNECTED_REPLICA, "debit", OperationKind::PutTwo)?;
            self.steps.push("Alice writes the debit and the credit in one transaction.".into());
        }

        if let Some(sees_debit) = sees_debit {
            return Ok(sees_debit != self.read(BOB, CONNECTED_REPLICA, "credit")?);
        }
        let found_count = key_count(&self.execute(BOB, CONNECTED_REPLICA, "debit", OperationKind::GetAll)?);
        self.steps.push(format!("Bob reads both in one request, and finds {found_count} of the 2."));
        Ok(found_count == 1)
    }

    /// Returns whether a reader at the cut-off replica misses Alice's write.
    fn miss_write(&mut self, reader: usize, key: &'static str, delay: Duration) -> Result<bool, Violation> {
        self.partition()?;
        self.write(ALICE, key)?;
        self.run.run_for(delay)?;
        self.steps.extend((!delay.is_zero()).then(|| format!("{} seconds pass.", delay.as_secs())));
        Ok(!self.read(reader, CUT_OFF_REPLICA, key)?)
    }

    /// Returns whether Bob sees the last of Alice's writes, and then misses the first.
    fn reload(&mut self, keys: &[&'static str]) -> Result<bool, Violation> {
        self.partition()?;
        for key in keys {
            self.write(ALICE, key)?;
        }
        Ok(self.read(BOB, CONNECTED_REPLICA, keys[keys.len() - 1])? && !self.read(BOB, CUT_OFF_REPLICA, keys[0])?)
    }

    fn partition(&mut self) -> Result<(), Violation> {
        self.steps.push("A partition cuts one replica off.".into());
        self.run.set_isolated(CUT_OFF_REPLICA, true)?;
        self.run.run_for(PAUSE)
    }

    /// Returns whether the key is found.
    fn read(&mut self, user: usize, replica: usize, key: &'static str) -> Result<bool, Violation> {
        let kind = if self.safeguards.level == Level::Strong { OperationKind::Get } else { OperationKind::Peek };
        let is_found = key_count(&self.execute(user, replica, key, kind)?) > 0;
        let outcome = match (replica, is_found) {
            (CUT_OFF_REPLICA, true) => "gets no data from that replica, retries at another and finds the",
            (CUT_OFF_REPLICA, false) => "asks that replica and finds no",
            (_, true) => "finds the",
            (_, false) => "finds no",
        };
        self.steps.push(format!("{} {outcome} {key}.", USERS[user]));
        Ok(is_found)
    }

    /// Returns whether the write is accepted.
    fn write(&mut self, user: usize, key: &'static str) -> Result<bool, Violation> {
        let kind = if self.safeguards.writes == WriteMethod::ConditionalTransaction { OperationKind::Swap } else { OperationKind::Put };
        let is_refused = matches!(self.execute(user, CONNECTED_REPLICA, key, kind)?, Reply::Txn(txn) if !txn.succeeded);
        self.steps.push(format!("{}'s {key} is {}.", USERS[user], if is_refused { "refused" } else { "stored" }));
        Ok(!is_refused)
    }

    fn execute(&mut self, user: usize, replica: usize, key: &'static str, kind: OperationKind) -> Result<Reply, Violation> {
        let next_number = self.keys.len() as u8;
        let key_number = *self.keys.entry(key).or_insert(next_number);
        let reply = self.run.execute(self.clients[user], replica, key_number, kind, self.safeguards.level)?;
        Reply::from_bytes(&reply).map_err(|error| Violation::new("script", error.to_string()))
    }
}

fn key_count(reply: &Reply) -> usize {
    if let Reply::Read(Answer::Range(range)) = reply { range.kvs.len() } else { 0 }
}
