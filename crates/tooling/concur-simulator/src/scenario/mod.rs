//! Text scenarios that drive the protocol cores of a few replicas message by message and check expectations.
//!
//! Each file is one scenario, such as a figure or counter-example from a paper, and is named for what it tests. Nothing happens implicitly:
//! a message stays in flight until it is delivered or lost, and a timer fires only when its replica is woken. The *cores* are real protocol instances
//! from the registry, without a surrounding replica, batching or state machine. Every step also checks that no two replicas decide an
//! instance differently.
//!
//! Each line is a step, and `#` begins a comment. Replicas are `r0`, `r1`, …; a list is separated by spaces, and `all` means every replica.
//!
//! | step | effect |
//! | --- | --- |
//! | `strategy raft` | selects the protocol; must come first |
//! | `message_bytes 1` | limits the bytes of values per message, which always fits one value; must precede `replicas` |
//! | `replicas 5` | sets the number of voters |
//! | `r0 submits a` | submits a batch of this name, which conflicts with everything; `a of k1 k2` writes only these keys |
//! | `r0 seals x` | submits a reconfiguration entry of this name |
//! | `deliver r0 > r1` | delivers the messages in flight in order; `deliver r0 > r1 Vote`: only this kind; `last`: only the last one |
//! | `lose r0 > r1 r2` | drops the messages in flight; also takes a kind |
//! | `repeat r0 > r1 Vote` | duplicates the messages in flight |
//! | `talk r0 r1 r2` | delivers messages among these replicas until none is left |
//! | `elect r0 by r1 r2` | wakes r0 and exchanges messages with these replicas, stopping as soon as it leads |
//! | `r0 wakes` | advances time to its next timer, and wakes only this replica |
//! | `run r0 r1 for 2 s` | runs their messages and timers; `run r0 r1 \| r2 for 2 s` runs both sides of a partition |
//! | `r0 holds its disk` | keeps its new records from becoming durable until `r0 syncs` |
//! | `r0 crashes`, `r0 restarts` | discards its unsynced records and unsent messages; restarts it from its records |
//! | `r0 hears that r1 is down` | gives a failure-detector hint; also takes `up` |
//! | `r0 wants 0.3` | reports that this instance blocks execution |
//! | `r0 reads` | requests a read index |
//! | `heal` | restarts all replicas and runs them until every submission is decided or rejected |
//! | `expect r0 decided a b` | it has decided exactly these, apart from no-ops; also `expect r0 decided nothing` |
//! | `expect r0 decided a at 0.3` | it has decided this at the instance; also `noop at 0.3` and `nothing at 0.3` |
//! | `expect r0 is leader` | its inspection reports this role |
//! | `expect r0 noted elected` | it has made this transition since its first start; also `never noted` |
//! | `expect r0 refused a` | it has rejected this batch |
//! | `expect r0 granted` | its last read got a read index; also `expect r0 granted nothing` |
//! | `expect r0 > r1 Vote` | such a message is in flight; also `expect no r0 > r1 Vote` |
//! | `expect a before b` | every replica that has decided both applies them in this order |

mod parser;
mod player;

pub use parser::Step;

/// The reason why a scenario failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScenarioError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The text of that line.
    pub step: String,
    /// A description of the failure.
    pub why: String,
}

impl std::fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "line {}, `{}`: {}", self.line, self.step, self.why)
    }
}

/// Runs a scenario to its end.
///
/// # Errors
///
/// Fails at the first line that cannot be parsed or performed, or whose expectation does not hold.
pub fn play(text: &str) -> Result<(), ScenarioError> {
    trace(text).map(drop)
}

/// Like [`play`], and returns a line for each step in which replicas sent messages. `0>12 Append*2` means that r0 sent two messages of that
/// kind to r1 and r2. The format may change.
///
/// # Errors
///
/// Fails like [`play`].
pub fn trace(text: &str) -> Result<String, ScenarioError> {
    let mut trace = String::new();
    let mut player: Option<player::Player> = None;
    let (mut strategy, mut message_bytes) = (None, 1 << 16);
    for (index, line) in text.lines().enumerate() {
        let step = line.split('#').next().unwrap_or_default().trim();
        if step.is_empty() {
            continue;
        }
        let error_at = |reason: String| ScenarioError { line: index + 1, step: step.to_owned(), why: reason };
        match (parser::parse_step(step).map_err(error_at)?, &mut player) {
            (Step::Strategy(name), _) => {
                strategy = Some(concur_decision::find(&name).ok_or_else(|| error_at(format!("there is no strategy `{name}`")))?);
            }
            (Step::MessageBytes(bytes), None) => message_bytes = bytes,
            (Step::Replicas(count), player) => {
                let strategy = strategy.ok_or_else(|| error_at("`strategy` must come before `replicas`".into()))?;
                *player = Some(player::Player::new(strategy, count, message_bytes).map_err(error_at)?);
            }
            (step, Some(player)) => player.run_step(step).map_err(error_at)?,
            (_, None) => return Err(error_at("`replicas` must come before this step".into())),
        }
        if let Some(messages) = player.as_mut().map(player::Player::take_sent_messages).filter(|messages| !messages.is_empty()) {
            trace += &format!("{step}: {}\n", messages.join(", "));
        }
    }
    Ok(trace)
}
