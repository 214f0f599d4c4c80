//! Parses the steps of a scenario.

use concur_core::{Instance, LaneId, ReplicaId, ReplicaSet};
use std::time::Duration;

/// One step of a scenario.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Selects the protocol.
    Strategy(String),
    /// Limits the bytes of values per message.
    MessageBytes(usize),
    /// Sets the number of voters.
    Replicas(usize),
    /// Submits a batch; without keys it conflicts with everything.
    Submit(ReplicaId, String, Vec<String>),
    /// Submits a reconfiguration entry.
    Seal(ReplicaId, String),
    /// Delivers the matching messages.
    Deliver(MessageFilter),
    /// Drops the matching messages.
    Lose(MessageFilter),
    /// Duplicates the matching messages.
    Repeat(MessageFilter),
    /// Delivers messages among these replicas until none is left.
    Talk(ReplicaSelector),
    /// Elects a replica with the votes of these.
    Elect(ReplicaId, ReplicaSelector),
    /// Fires a replica's next timer.
    Wake(ReplicaId),
    /// Runs these sets of replicas for a duration; messages are delivered only within each set.
    Run(Vec<ReplicaSelector>, Duration),
    /// Keeps a replica's new records from becoming durable.
    Hold(ReplicaId),
    /// Makes a replica's records durable.
    Sync(ReplicaId),
    /// Crashes a replica.
    Crash(ReplicaId),
    /// Restarts a replica.
    Restart(ReplicaId),
    /// Gives a replica a hint that another is up or down.
    Hint(ReplicaId, ReplicaId, bool),
    /// Reports to a replica that this instance blocks execution.
    Want(ReplicaId, Instance),
    /// Requests a read index.
    Read(ReplicaId),
    /// Restarts all replicas and runs them until every submission is settled.
    Heal,
    /// Checks an expectation.
    Expect(Expectation),
}

/// Selects replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaSelector {
    /// All replicas.
    All,
    /// The listed replicas.
    Listed(ReplicaSet),
}

/// Selects messages in flight.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageFilter {
    /// The senders.
    pub from: ReplicaSelector,
    /// The receivers.
    pub to: ReplicaSelector,
    /// The kind of message; `None` matches all.
    pub kind: Option<String>,
    /// Whether to select only the last match on each link.
    pub last: bool,
}

/// A condition that must hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expectation {
    /// Each replica has decided exactly these batches.
    Decided(ReplicaSelector, Vec<String>),
    /// Each replica has decided this at an instance: a name, `noop` or `nothing`.
    DecidedAt(ReplicaSelector, String, Instance),
    /// Each replica reports this role.
    Role(ReplicaSelector, String),
    /// Whether each replica has made a transition.
    Transition(ReplicaSelector, String, bool),
    /// Each replica has rejected a batch.
    Refused(ReplicaSelector, String),
    /// Whether each replica's last read was granted.
    Granted(ReplicaSelector, bool),
    /// Whether matching messages are in flight.
    InFlight(MessageFilter, bool),
    /// The first is applied before the second wherever both are decided.
    Before(String, String),
}

/// Parses one step.
pub(super) fn step(text: &str) -> Result<Step, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let unknown = || format!("`{text}` is not a valid step");
    match words[..] {
        ["strategy", name] => Ok(Step::Strategy(name.into())),
        ["message_bytes", bytes] => Ok(Step::MessageBytes(bytes.parse().map_err(|_| unknown())?)),
        ["replicas", count] => Ok(Step::Replicas(count.parse().map_err(|_| unknown())?)),
        ["heal"] => Ok(Step::Heal),
        ["deliver", ref rest @ ..] => Ok(Step::Deliver(message_filter(rest)?)),
        ["lose", ref rest @ ..] => Ok(Step::Lose(message_filter(rest)?)),
        ["repeat", ref rest @ ..] => Ok(Step::Repeat(message_filter(rest)?)),
        ["talk", ref rest @ ..] => Ok(Step::Talk(selector(rest)?)),
        ["elect", candidate, "by", ref rest @ ..] => Ok(Step::Elect(replica(candidate).ok_or_else(unknown)?, selector(rest)?)),
        ["run", ref rest @ .., "for", amount, unit] => {
            let groups = rest.split(|word| *word == "|").map(selector).collect::<Result<_, _>>()?;
            Ok(Step::Run(groups, duration(amount, unit)?))
        }
        ["expect", ref rest @ ..] => Ok(Step::Expect(expectation(rest)?)),
        [who, ref rest @ ..] => replica_step(replica(who).ok_or_else(unknown)?, rest).ok_or_else(unknown),
        [] => Err(unknown()),
    }
}

fn replica_step(who: ReplicaId, rest: &[&str]) -> Option<Step> {
    Some(match *rest {
        ["submits", name] => Step::Submit(who, name.into(), Vec::new()),
        ["submits", name, "of", ref keys @ ..] => Step::Submit(who, name.into(), keys.iter().map(|&key| key.into()).collect()),
        ["seals", name] => Step::Seal(who, name.into()),
        ["wakes"] => Step::Wake(who),
        ["holds", "its", "disk"] => Step::Hold(who),
        ["syncs"] => Step::Sync(who),
        ["crashes"] => Step::Crash(who),
        ["restarts"] => Step::Restart(who),
        ["hears", "that", other, "is", health @ ("up" | "down")] => Step::Hint(who, replica(other)?, health == "up"),
        ["wants", at] => Step::Want(who, instance(at)?),
        ["reads"] => Step::Read(who),
        _ => return None,
    })
}

fn expectation(words: &[&str]) -> Result<Expectation, String> {
    let unknown = || format!("`{}` is not a valid expectation", words.join(" "));
    if let [first, "before", second] = *words {
        return Ok(Expectation::Before(first.into(), second.into()));
    }
    if words.contains(&">") {
        let (rest, is_expected) = words.strip_prefix(&["no"]).map_or((words, true), |rest| (rest, false));
        return Ok(Expectation::InFlight(message_filter(rest)?, is_expected));
    }
    let split = words.iter().position(|word| *word != "all" && replica(word).is_none()).ok_or_else(unknown)?;
    let (replicas, rest) = words.split_at(split);
    let who = selector(replicas)?;
    Ok(match *rest {
        ["decided", name, "at", at] => Expectation::DecidedAt(who, name.into(), instance(at).ok_or_else(unknown)?),
        ["decided", "nothing"] => Expectation::Decided(who, Vec::new()),
        ["decided", ref names @ ..] => Expectation::Decided(who, names.iter().map(|&name| name.into()).collect()),
        ["is", ref role @ ..] => Expectation::Role(who, role.join(" ")),
        ["noted", ref note @ ..] => Expectation::Transition(who, note.join(" "), true),
        ["never", "noted", ref note @ ..] => Expectation::Transition(who, note.join(" "), false),
        ["refused", name] => Expectation::Refused(who, name.into()),
        ["granted", "nothing"] => Expectation::Granted(who, false),
        ["granted"] => Expectation::Granted(who, true),
        _ => return Err(unknown()),
    })
}

fn message_filter(words: &[&str]) -> Result<MessageFilter, String> {
    let unknown = || format!("`{}` is not a valid link; write it as `r0 > r1`", words.join(" "));
    let arrow = words.iter().position(|word| *word == ">").ok_or_else(unknown)?;
    let (from, to) = (&words[..arrow], &words[arrow + 1..]);
    let end = to.iter().position(|word| *word != "all" && replica(word).is_none()).unwrap_or(to.len());
    let (to, mut rest) = to.split_at(end);
    let last = rest.last() == Some(&"last");
    if last {
        rest = &rest[..rest.len() - 1];
    }
    let kind = match rest {
        [] => None,
        [kind] => Some((*kind).to_owned()),
        _ => return Err(unknown()),
    };
    Ok(MessageFilter { from: selector(from)?, to: selector(to)?, kind, last })
}

fn selector(words: &[&str]) -> Result<ReplicaSelector, String> {
    match words {
        [] => Err("no replica is named".into()),
        ["all"] => Ok(ReplicaSelector::All),
        names => {
            let parse_one = |word: &&str| replica(word).ok_or_else(|| format!("`{word}` is not a replica; write it as `r0`"));
            names.iter().map(parse_one).collect::<Result<ReplicaSet, _>>().map(ReplicaSelector::Listed)
        }
    }
}

fn replica(word: &str) -> Option<ReplicaId> {
    word.strip_prefix('r')?.parse().ok().filter(|n| *n < concur_core::REPLICAS_MAX as u8).map(ReplicaId)
}

fn instance(word: &str) -> Option<Instance> {
    let (lane, number) = word.split_once('.')?;
    Some(Instance { lane: LaneId(lane.parse().ok()?), number: number.parse().ok()? })
}

fn duration(amount: &str, unit: &str) -> Result<Duration, String> {
    let amount: u64 = amount.parse().map_err(|_| format!("`{amount}` is not a number"))?;
    match unit {
        "ms" => Ok(Duration::from_millis(amount)),
        "s" => Ok(Duration::from_secs(amount)),
        _ => Err(format!("`{unit}` is not a unit of time; use `ms` or `s`")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_parse() {
        let r = ReplicaId;
        assert_eq!(step("r1 submits a of k1 k2"), Ok(Step::Submit(r(1), "a".into(), vec!["k1".into(), "k2".into()])));
        let to = ReplicaSelector::Listed([r(1), r(2)].into_iter().collect());
        let vote = MessageFilter { from: ReplicaSelector::Listed(ReplicaSet::one(r(0))), to, kind: Some("Vote".into()), last: true };
        assert_eq!(step("deliver r0 > r1 r2 Vote last"), Ok(Step::Deliver(vote)));
        assert_eq!(step("run all for 2 s"), Ok(Step::Run(vec![ReplicaSelector::All], Duration::from_secs(2))));
        let at = Instance { lane: LaneId(2), number: 7 };
        let claim = Expectation::DecidedAt(ReplicaSelector::Listed(ReplicaSet::one(r(3))), "noop".into(), at);
        assert_eq!(step("expect r3 decided noop at 2.7"), Ok(Step::Expect(claim)));
        assert_eq!(
            step("expect all never noted suffix truncated"),
            Ok(Step::Expect(Expectation::Transition(ReplicaSelector::All, "suffix truncated".into(), false)))
        );
        assert!(step("r0 explodes").is_err());
        assert!(step("deliver r0 r1").is_err());
    }
}
