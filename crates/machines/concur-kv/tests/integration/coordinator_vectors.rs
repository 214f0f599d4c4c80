//! Generates the traces of the coordinator that the clients for Python and Go replay.

use crate::support::{put, range, txn_of};
use concur_base::{Epoch, GroupId, Rng};
use concur_kv::cross_txn::*;
use concur_kv::{Op, RangeAnswer, Revision, Txn};
use std::collections::BTreeSet;
use std::time::Duration;

const HEADER: &str = "\
# Traces of the Rust coordinator, one per line. `cargo xtask bless` generates them. The timeout is 1000 ms.
# MODE HOME PARTS; STEP; ...; OUTCOME
# MODE: legacy (below feature level 6), plain, function, or turn (a function that has its turn). PARTS: r reads, w writes, b does both.
# STEP: MS, the elapsed time after the step, with ! if the caller has cancelled; then `pause`, `backoff`, or CALL:STORE[:ARGUMENT]=REPLY ...
# ARGUMENT: the attempt of prepare and lock; the number of votes of commit, resolve and unlock; the wait of await.
# REPLY: lost is no answer, and unsent one that proves no effect. large lacks its reads, and perkey its revision too.
";

fn vote(store: usize) -> Vote {
    Vote { store: StoreId { group: GroupId(store as u64), history: Epoch(0) }, number: 0 }
}

fn part_of(letter: char) -> Txn {
    let (read, write) = (Op::Range(range("k", "")), Op::Put(put("k", "v")));
    txn_of((letter != 'w').then_some(read).into_iter().chain((letter != 'r').then_some(write)).collect())
}

/// The call's name and argument, and its possible replies besides `lost` and `refused`.
fn describe(command: &CrossCommand, has_reads: bool) -> (&'static str, Option<usize>, Vec<&'static str>) {
    use CrossCommand::*;
    let (name, argument, replies) = match command {
        Prepare { id, .. } | PrepareGuarded { id, .. } => ("prepare", Some(id.nonce as usize), "ok conflict conflict false large"),
        Lock { id, .. } => ("lock", Some(id.nonce as usize), "ok conflict false large perkey"),
        Commit { votes, .. } | CommitGuarded { votes, .. } => {
            ("commit", Some(votes.len()), "conflict ok false aborted large unsent forgotten")
        }
        Abort { .. } => ("abort", None, "aborted ok conflict false forgotten"),
        Resolve { votes, .. } => ("resolve", Some(votes.len()), "ok"),
        Unlock { vote, .. } => ("unlock", Some(vote.iter().len()), "ok conflict"),
        Reserve { .. } => ("reserve", None, "ok conflict"),
        AwaitTurn { wait_ms, checks_conditions: true, .. } => ("await", Some(*wait_ms as usize), "ok conflict false"),
        AwaitTurn { wait_ms, .. } => ("await", Some(*wait_ms as usize), "ok conflict"),
        Release { .. } => ("release", None, "ok"),
        _ => panic!("a coordinator sent {command:?}"),
    };
    (name, argument, replies.split(' ').filter(|reply| has_reads || *reply != "large").chain(["lost", "refused"]).collect())
}

fn reply_of(call: &str, name: &str, store: usize, has_reads: bool, votes: &[Vote]) -> Option<CrossReply> {
    let (vote, revision) = (vote(store), Revision((name != "perkey").into()));
    let reads = (name == "ok").then(|| vec![RangeAnswer::default(); has_reads.into()]);
    let decided = |decision| CrossReply::Decided {
        decision,
        reads: (call == "commit").then(|| reads.clone().unwrap_or_default()),
        revision,
        ticket: 0,
    };
    Some(match (call, name) {
        (_, "lost") => return None,
        (_, "refused") => CrossReply::Refused(CrossError::NotInScope),
        (_, "unsent") => CrossReply::NotApplied,
        (_, "forgotten") => CrossReply::Forgotten,
        (_, "aborted") => decided(Decision::Aborted),
        ("commit" | "abort", "conflict") => decided(Decision::Conflict),
        ("commit" | "abort", "false") => decided(Decision::ConditionFailed),
        ("commit" | "abort", _) => decided(Decision::Committed(votes.to_vec())),
        (_, "conflict") => CrossReply::Conflict,
        (_, "false") => CrossReply::ConditionFailed,
        ("prepare", _) => CrossReply::Prepared { vote, reads },
        ("lock", _) => CrossReply::Locked { vote, reads, revision },
        _ => CrossReply::Done { revision },
    })
}

fn describe_outcome(outcome: &TxnOutcome, has_turn: bool) -> String {
    match outcome {
        TxnOutcome::Committed { pending, .. } => pending.iter().fold("committed".into(), |text, part| format!("{text} pending:{part}")),
        TxnOutcome::ConditionFailed { part } => format!("false:{part}"),
        TxnOutcome::Conflict => if has_turn { "rerun" } else { "conflict" }.into(),
        TxnOutcome::Refused { part, .. } => format!("refused:{part}"),
        TxnOutcome::Unavailable { part } => format!("unavailable:{part}"),
        TxnOutcome::Unknown { .. } => "unknown".into(),
    }
}

/// Returns a random trace, and the transitions that it covers.
fn trace(seed: u64) -> (String, BTreeSet<String>) {
    let mut rng = Rng::new(seed);
    let mut pick = |count: usize| rng.below(count as u64) as usize;
    let (mode, parts) = (["legacy", "plain", "function", "turn"][pick(4)], ["r", "w", "rr", "bw", "rb", "wbr"][pick(6)]);
    let (home, id) = (pick(parts.len()), TxnId { ticket: 0, home: vote(0).store, nonce: 0 });
    let votes: Vec<_> = (0..parts.len()).filter(|&part| part != home).map(vote).collect();
    let mut coordinator = Coordinator::new(parts.chars().map(part_of).collect(), home, id, 1, Duration::from_secs(1)).unwrap();
    if mode != "legacy" {
        coordinator = coordinator.with_guards(Age { started_ms: 1, nonce: 0 }, Vec::new());
    }
    if matches!(mode, "function" | "turn") {
        coordinator = coordinator.for_function(mode == "turn");
    }

    let (mut text, mut replies, mut elapsed_ms) = (format!("{mode} {home} {parts}"), Vec::new(), 0);
    let (mut transitions, mut previous, mut locked) = (BTreeSet::new(), String::new(), BTreeSet::new());
    loop {
        let step = coordinator.advance(std::mem::take(&mut replies), Duration::from_millis(elapsed_ms));
        let mut words = Vec::new();
        match &step {
            Step::Sleep(delay) => words.push(if delay.as_millis() < 100 { "backoff" } else { "pause" }.to_owned()),
            Step::Done(outcome) => words.push(describe_outcome(outcome, coordinator.has_turn())),
            Step::Send(commands) => {
                for (store, command) in commands {
                    let has_reads = parts.as_bytes()[*store] != b'w';
                    let (call, argument, choices) = describe(command, has_reads);
                    let reply = choices[pick(2) * pick(choices.len())];
                    replies.push(reply_of(call, reply, *store, has_reads, &votes));
                    words.push(format!("{call}:{store}{}={reply}", argument.map(|number| format!(":{number}")).unwrap_or_default()));
                    match (call, reply) {
                        ("prepare" | "lock", "ok" | "large" | "perkey" | "lost") if parts.len() > 1 => locked.insert(*store),
                        ("resolve" | "unlock", _) => locked.remove(store),
                        _ => false,
                    };
                }
            }
        }
        let kind = words[0].split([':', ' ']).next().unwrap();
        transitions.insert(format!("{} {previous} {kind}", mode.replace("turn", "function")));
        if matches!(step, Step::Done(_)) {
            assert!(locked.is_empty() || (kind == "unknown" && parts != "rr"), "locks are left behind: {text}");
            return (format!("{text}; {}\n", words[0]), transitions);
        }

        elapsed_ms += [1, 1, 1, 1, 10, 10, 100, 500][pick(8)];
        let is_cancelled = pick(40) == 0;
        if is_cancelled {
            coordinator.cancel();
        }
        let reply = words.iter().filter_map(|word| Some(word.split_once('=')?.1)).find(|reply| *reply != "ok").unwrap_or("ok");
        previous = format!("{kind} {}", if is_cancelled { "!" } else { reply });
        text += &format!("; {elapsed_ms}{} {}", if is_cancelled { "!" } else { "" }, words.join(" "));
    }
}

#[test]
fn golden_vectors_match_the_coordinator() {
    let (traces, mut covered, mut text) = (Vec::from_iter((0..2000).map(trace)), BTreeSet::new(), HEADER.to_owned());
    for gain_min in [4, 2, 1] {
        for (line, transitions) in traces.iter().filter(|(line, _)| line.len() < 700) {
            if transitions.iter().filter(|transition| !covered.contains(transition)).count() >= gain_min {
                covered.extend(transitions);
                text += line;
            }
        }
    }

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/sdk/coordinator.txt");
    if std::env::var_os("CONCUR_TEST_WRITE").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    assert!(std::fs::read_to_string(path).unwrap() == text, "{path} is stale: run `cargo xtask bless`");
}
