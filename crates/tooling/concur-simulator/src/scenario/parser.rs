//! Parses the steps of a scenario.

use concur_base::{Instance, LaneId, ReplicaId, ReplicaSet};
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
    /// Elects a replica with the votes of the selected replicas.
    Elect(ReplicaId, ReplicaSelector),
    /// Fires a replica's next timer.
    Wake(ReplicaId),
    /// Runs these sets of replicas for a duration; messages are delivered only within each set.
    Run(Vec<ReplicaSelector>, Duration),
    /// Pauses a replica's syncs, so that its new records do not become durable.
    Hold(ReplicaId),
    /// Makes a replica's records durable.
    Sync(ReplicaId),
    /// Crashes a replica.
    Crash(ReplicaId),
    /// Restarts a replica.
    Restart(ReplicaId),
    /// Gives a replica a failure-detector hint that a peer is up (`true`) or down.
    Hint(ReplicaId, ReplicaId, bool),
    /// Reports to a replica that this instance blocks execution.
    Want(ReplicaId, Instance),
    /// Requests a read index.
    Read(ReplicaId),
    /// Restarts all replicas and runs them until every submitted batch is decided or rejected.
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
    /// Each replica has decided the given value at an instance: a batch's name, `noop` or `nothing`.
    DecidedAt(ReplicaSelector, String, Instance),
    /// Each replica reports this role.
    Role(ReplicaSelector, String),
    /// Whether each replica has made the named transition (`noted` in a scenario).
    Transition(ReplicaSelector, String, bool),
    /// Each replica has rejected a batch.
    Rejected(ReplicaSelector, String),
    /// Whether each replica's last read got a read index.
    ReadIndexGranted(ReplicaSelector, bool),
    /// Whether matching messages are in flight.
    InFlight(MessageFilter, bool),
    /// The first batch is applied before the second wherever both are decided.
    AppliedBefore(String, String),
}

// The valid forms, for error messages.
const STEP_FORMS: &str = "`strategy NAME`, `message_bytes N`, `replicas N`, `deliver LINK`, `lose LINK`, `repeat LINK`, \
    `talk REPLICAS`, `elect r0 by REPLICAS`, `run REPLICAS for 2 s`, `heal`, `expect …`, or a replica's action such as `r0 crashes`";
const REPLICA_ACTION_FORMS: &str = "`submits NAME [of KEYS]`, `seals NAME`, `wakes`, `holds its disk`, `syncs`, `crashes`, \
    `restarts`, `hears that r1 is up|down`, `wants 0.3` or `reads`";
const EXPECTATION_FORMS: &str = "`A before B`, `[no] r0 > r1 [KIND]`, or replicas followed by `decided NAMES`, \
    `decided NAME at 0.3`, `is ROLE`, `[never] noted TRANSITION`, `refused NAME` or `granted [nothing]`";

/// Parses one step.
pub(super) fn parse_step(text: &str) -> Result<Step, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let syntax_error = || format!("`{text}` is not a valid step; expected {STEP_FORMS}");
    match words[..] {
        ["strategy", name] => Ok(Step::Strategy(name.into())),
        ["message_bytes", bytes] => Ok(Step::MessageBytes(bytes.parse().map_err(|_| format!("`{bytes}` is not a number of bytes"))?)),
        ["replicas", count] => Ok(Step::Replicas(count.parse().map_err(|_| format!("`{count}` is not a number of replicas"))?)),
        ["heal"] => Ok(Step::Heal),
        ["deliver", ref rest @ ..] => Ok(Step::Deliver(parse_message_filter(rest)?)),
        ["lose", ref rest @ ..] => Ok(Step::Lose(parse_message_filter(rest)?)),
        ["repeat", ref rest @ ..] => Ok(Step::Repeat(parse_message_filter(rest)?)),
        ["talk", ref rest @ ..] => Ok(Step::Talk(parse_selector(rest)?)),
        ["elect", candidate, "by", ref rest @ ..] => Ok(Step::Elect(
            parse_replica(candidate).ok_or_else(|| format!("`{candidate}` is not a replica; write it as `r0`"))?,
            parse_selector(rest)?,
        )),
        ["run", ref rest @ ..] => {
            let for_index = rest.iter().position(|word| *word == "for").ok_or_else(syntax_error)?;
            let sides = rest[..for_index].split(|word| *word == "|").map(parse_selector).collect::<Result<_, _>>()?;
            Ok(Step::Run(sides, parse_duration(&rest[for_index + 1..].join(" "))?))
        }
        ["expect", ref rest @ ..] => Ok(Step::Expect(parse_expectation(rest)?)),
        [first_word, ref rest @ ..] => parse_replica_step(parse_replica(first_word).ok_or_else(syntax_error)?, rest)
            .ok_or_else(|| format!("`{}` is not a valid action of a replica; expected {REPLICA_ACTION_FORMS}", rest.join(" "))),
        [] => Err(syntax_error()),
    }
}

fn parse_replica_step(replica: ReplicaId, rest: &[&str]) -> Option<Step> {
    Some(match *rest {
        ["submits", name] => Step::Submit(replica, name.into(), Vec::new()),
        ["submits", name, "of", ref keys @ ..] => Step::Submit(replica, name.into(), keys.iter().map(|&key| key.into()).collect()),
        ["seals", name] => Step::Seal(replica, name.into()),
        ["wakes"] => Step::Wake(replica),
        ["holds", "its", "disk"] => Step::Hold(replica),
        ["syncs"] => Step::Sync(replica),
        ["crashes"] => Step::Crash(replica),
        ["restarts"] => Step::Restart(replica),
        ["hears", "that", peer, "is", health @ ("up" | "down")] => Step::Hint(replica, parse_replica(peer)?, health == "up"),
        ["wants", instance] => Step::Want(replica, parse_instance(instance)?),
        ["reads"] => Step::Read(replica),
        _ => return None,
    })
}

fn parse_expectation(words: &[&str]) -> Result<Expectation, String> {
    let syntax_error = || format!("`{}` is not a valid expectation; expected {EXPECTATION_FORMS}", words.join(" "));
    if let [first, "before", second] = *words {
        return Ok(Expectation::AppliedBefore(first.into(), second.into()));
    }
    if words.contains(&">") {
        let (rest, is_expected) = words.strip_prefix(&["no"]).map_or((words, true), |rest| (rest, false));
        return Ok(Expectation::InFlight(parse_message_filter(rest)?, is_expected));
    }
    let split_index = words.iter().position(|word| *word != "all" && parse_replica(word).is_none()).ok_or_else(syntax_error)?;
    let (replicas, rest) = words.split_at(split_index);
    let selector = parse_selector(replicas)?;
    Ok(match *rest {
        ["decided", name, "at", instance] => {
            Expectation::DecidedAt(selector, name.into(), parse_instance(instance).ok_or_else(syntax_error)?)
        }
        ["decided", "nothing"] => Expectation::Decided(selector, Vec::new()),
        ["decided", ref names @ ..] => Expectation::Decided(selector, names.iter().map(|&name| name.into()).collect()),
        ["is", ref role @ ..] => Expectation::Role(selector, role.join(" ")),
        ["noted", ref transition @ ..] => Expectation::Transition(selector, transition.join(" "), true),
        ["never", "noted", ref transition @ ..] => Expectation::Transition(selector, transition.join(" "), false),
        ["refused", name] => Expectation::Rejected(selector, name.into()),
        ["granted", "nothing"] => Expectation::ReadIndexGranted(selector, false),
        ["granted"] => Expectation::ReadIndexGranted(selector, true),
        _ => return Err(syntax_error()),
    })
}

fn parse_message_filter(words: &[&str]) -> Result<MessageFilter, String> {
    let syntax_error =
        || format!("`{}` is not a valid link; write it as `r0 > r1`, optionally followed by a message kind and `last`", words.join(" "));
    let arrow_index = words.iter().position(|word| *word == ">").ok_or_else(syntax_error)?;
    let (from, to) = (&words[..arrow_index], &words[arrow_index + 1..]);
    let end = to.iter().position(|word| *word != "all" && parse_replica(word).is_none()).unwrap_or(to.len());
    let (to, mut rest) = to.split_at(end);
    let is_last_only = rest.last() == Some(&"last");
    if is_last_only {
        rest = &rest[..rest.len() - 1];
    }
    let kind = match rest {
        [] => None,
        [kind] => Some((*kind).to_owned()),
        _ => return Err(syntax_error()),
    };
    Ok(MessageFilter { from: parse_selector(from)?, to: parse_selector(to)?, kind, last: is_last_only })
}

fn parse_selector(words: &[&str]) -> Result<ReplicaSelector, String> {
    match words {
        [] => Err("no replica is named; expected `all` or replica names such as `r0`".into()),
        ["all"] => Ok(ReplicaSelector::All),
        names => {
            let parse_one = |word: &&str| parse_replica(word).ok_or_else(|| format!("`{word}` is not a replica; write it as `r0`"));
            names.iter().map(parse_one).collect::<Result<ReplicaSet, _>>().map(ReplicaSelector::Listed)
        }
    }
}

fn parse_replica(word: &str) -> Option<ReplicaId> {
    word.strip_prefix('r')?.parse().ok().filter(|n| *n < concur_base::REPLICAS_MAX as u8).map(ReplicaId)
}

fn parse_instance(word: &str) -> Option<Instance> {
    let (lane, number) = word.split_once('.')?;
    Some(Instance { lane: LaneId(lane.parse().ok()?), number: number.parse().ok()? })
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    concur_base::parse_duration(text).ok_or_else(|| format!("`{text}` is not a duration; write one as `2 s` or `500 ms`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_parse() {
        let r = ReplicaId;
        assert_eq!(parse_step("r1 submits a of k1 k2"), Ok(Step::Submit(r(1), "a".into(), vec!["k1".into(), "k2".into()])));
        let to = ReplicaSelector::Listed([r(1), r(2)].into_iter().collect());
        let vote = MessageFilter { from: ReplicaSelector::Listed(ReplicaSet::one(r(0))), to, kind: Some("Vote".into()), last: true };
        assert_eq!(parse_step("deliver r0 > r1 r2 Vote last"), Ok(Step::Deliver(vote)));
        assert_eq!(parse_step("run all for 1.5s"), Ok(Step::Run(vec![ReplicaSelector::All], Duration::from_millis(1500))));
        assert_eq!(parse_step("run all for 2 s"), Ok(Step::Run(vec![ReplicaSelector::All], Duration::from_secs(2))));
        let instance = Instance { lane: LaneId(2), number: 7 };
        let expectation = Expectation::DecidedAt(ReplicaSelector::Listed(ReplicaSet::one(r(3))), "noop".into(), instance);
        assert_eq!(parse_step("expect r3 decided noop at 2.7"), Ok(Step::Expect(expectation)));
        assert_eq!(
            parse_step("expect all never noted suffix truncated"),
            Ok(Step::Expect(Expectation::Transition(ReplicaSelector::All, "suffix truncated".into(), false)))
        );
        assert!(parse_step("r0 explodes").is_err());
        assert!(parse_step("deliver r0 r1").is_err());
    }
}
