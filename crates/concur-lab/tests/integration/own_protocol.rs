//! A protocol's own latency formula and quorums reach the conformance suite, the predictions and the lab.

use concur::{DecisionMaking, Quorums, Scenario, System};
use concur_base::{
    Boot, Context, Corrupt, Frontier, IdleWrite, Input, Inspection, Instance, LatencyFormula, Protocol, QuorumRule, QuorumSystem, Refusal,
    ReplicaId, ReplicaSet, Strategy, Traits, Urgent, Value, wire_enum,
};
use concur_lab::{Candidate, SearchSpace, rank_candidates};
use concur_simulator::examination::ConformanceSuite;
use std::time::Duration;

/// Chain replication without failures: the head passes its log through the other voters, and the last announces it to all. Its formula
/// is wrong by `ERROR_MS`.
#[derive(Debug, Clone, Hash)]
struct Chain<const ERROR_MS: u64> {
    head: ReplicaId,
    is_head: bool,
    log: Vec<Value>,
}

#[derive(Debug, Clone, Hash)]
enum Message {
    Pass(Vec<Value>),
    Decide(Vec<Value>),
}
wire_enum!(Message { 0 => Pass(log), 1 => Decide(log) });
impl Urgent for Message {}

fn chain_order(voters: ReplicaSet, head: ReplicaId) -> impl Iterator<Item = ReplicaId> {
    std::iter::once(head).chain(voters.without(head).iter())
}

fn chain_latency(write: &IdleWrite<'_>) -> Duration {
    let path: Vec<ReplicaId> = chain_order(write.quorums.voters, write.leader).collect();
    let hops: Duration = path.windows(2).map(|hop| write.round_trip(hop[0], hop[1])).sum();
    (write.round_trip(write.origin, write.leader) + hops + write.round_trip(path[path.len() - 1], write.origin)) / 2
}

impl<const ERROR_MS: u64> Protocol for Chain<ERROR_MS> {
    type Message = Message;
    type Record = ();
    type Timer = ();
    type Order = ();

    const TRAITS: Traits = Traits::new("chain", "Chain replication");

    fn quorums(voters: ReplicaSet) -> QuorumSystem {
        let count = voters.len();
        QuorumSystem { voters, rule: QuorumRule::Counts { prepare: count, accept: count, fast: count } }
    }

    fn latency_formula() -> Option<LatencyFormula> {
        Some(|write| chain_latency(write) + Duration::from_millis(ERROR_MS))
    }

    fn recover(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        let head = boot.first.or(cx.config.voters().iter().next()).expect("a group has a voter");
        Ok(Self { head, is_head: head == cx.config.me, log: Vec::new() })
    }

    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
        match input {
            Input::Submit(value) if self.is_head => {
                self.log.push(value);
                cx.send(ReplicaSet::one(self.head), Message::Pass(self.log.clone()));
            }
            Input::Submit(value) => cx.refuse(value.id().expect("a no-op is never submitted"), Refusal::Redirect(Some(self.head))),
            Input::Read { id, .. } if self.is_head => cx.read_at(id, Frontier::slots(cx.config.epoch, self.log.len() as u64)),
            Input::Read { id, .. } => cx.refuse_read(id, Refusal::Redirect(Some(self.head))),
            Input::Receive { message: Message::Pass(log), .. } => {
                let (me, voters) = (cx.config.me, cx.config.voters());
                match chain_order(voters, self.head).skip_while(|&voter| voter != me).nth(1) {
                    Some(successor) => cx.send(ReplicaSet::one(successor), Message::Pass(log)),
                    None => cx.send(voters, Message::Decide(log)),
                }
            }
            Input::Receive { message: Message::Decide(log), .. } => {
                for (slot, value) in (0..).zip(log) {
                    cx.decide(Instance::slot(slot), value, ());
                }
            }
            _ => {}
        }
    }

    fn checkpoint(&self) -> Vec<()> {
        Vec::new()
    }

    fn inspect(&self) -> Inspection {
        Inspection { role: if self.is_head { "leader" } else { "follower" }, leader: Some(self.head), ..Inspection::default() }
    }
}

const CHAIN: DecisionMaking = DecisionMaking(Strategy::of::<Chain<0>>());

/// From a, a write takes (20 + 60 + 80) / 2 = 80 ms along the chain a, b, c, and 20 ms with Raft.
const TRIANGLE: &str = r#"
[regions.a]
[regions.b]
[regions.c]
[[link]]
between = ["a", "b"]
round_trip = "20 ms"
[[link]]
between = ["b", "c"]
round_trip = "60 ms"
[[link]]
between = ["a", "c"]
round_trip = "80 ms"
"#;

fn scenario() -> Scenario {
    Scenario::from_toml(&format!("[clients]\na = 1\n{TRIANGLE}")).unwrap()
}

fn system() -> System {
    let System { regions, links, .. } = scenario().system;
    let mut system = System { regions, links, lead: vec!["a".into()], ..System::in_regions(["ireland", "tokyo", "virginia"]) };
    for (member, region) in system.members.iter_mut().zip(["a", "b", "c"]) {
        member.region = region.into();
    }
    system
}

fn candidate(strategy: DecisionMaking) -> Candidate {
    Candidate { strategy, replicas: vec![0, 1, 2], leader: Some(0), quorums: None, order: concur::Order::Total }
}

/// Each run ends with reads, which the other voters redirect to the head.
#[test]
fn suite_accepts_an_exact_formula() {
    ConformanceSuite::<Chain<0>>::new("concur-lab", module_path!()).latencies();
}

#[test]
#[should_panic(expected = "Protocol::latency_formula gives")]
fn suite_rejects_a_wrong_formula() {
    ConformanceSuite::<Chain<1>>::new("concur-lab", module_path!()).latencies();
}

#[test]
fn comparison_uses_the_formula() {
    let comparison = system().compare([DecisionMaking::RAFT, CHAIN]).unwrap();
    let latencies_ms = |index: usize| Vec::from_iter(comparison.predictions[index].1.latencies.iter().map(|write| write.usual.as_millis()));
    assert_eq!(latencies_ms(0), [20, 40, 100]);
    assert_eq!(latencies_ms(1), [80, 80, 80]);
    assert_eq!(comparison.predictions[1].1.failures_survived, 0);
}

#[test]
fn comparison_excludes_a_strategy_that_disallows_the_quorums() {
    let system = System { quorums: Quorums::Counts { prepare: 3, accept: 2, fast: 3 }, ..system() };
    let comparison = system.compare([DecisionMaking::EPAXOS, DecisionMaking::RAFT, CHAIN]).unwrap();
    assert_eq!(Vec::from_iter(comparison.predictions.iter().map(|(strategy, _)| *strategy)), [DecisionMaking::RAFT]);
    assert_eq!(Vec::from_iter(comparison.excluded.iter().map(|(strategy, _)| *strategy)), [DecisionMaking::EPAXOS, CHAIN]);

    let table = comparison.to_string();
    assert!(table.contains("chain cannot run this system: these sizes would replace"), "{table}");
    assert!(system.compare([DecisionMaking::EPAXOS, CHAIN]).is_err());

    let without_regions = System { quorums: system.quorums, ..System::default() };
    let text = without_regions.compare([DecisionMaking::RAFT, CHAIN]).unwrap().to_string();
    assert!(text.contains("No latency is predicted") && text.contains("chain cannot run this system"), "{text}");
}

#[test]
fn lab_ranks_by_the_formula() {
    // With majorities, only the formula tells this protocol from Raft.
    let chain = DecisionMaking(Strategy { quorums: QuorumSystem::majority, ..CHAIN.0 });
    let mut scenario = scenario();
    scenario.candidates.strategies = vec![DecisionMaking::RAFT, chain];
    scenario.candidates.replicas = vec![3];
    scenario.workload.reads = 0.0;
    let space = SearchSpace::new(&scenario).unwrap();

    let (ranked, _) = rank_candidates(&space);
    let mean_ms = |strategy| ranked.iter().find(|ranked| ranked.candidate == candidate(strategy)).unwrap().now_ms;
    let difference_ms = mean_ms(chain) - mean_ms(DecisionMaking::RAFT);
    assert!((difference_ms - 60.0).abs() < 0.01, "the chain takes {difference_ms} ms longer");
    assert!(space.write_ms(&candidate(chain), 0, &[1]).is_finite(), "a quorum survives the loss of b");
}

#[test]
fn lab_waits_for_a_quorum_of_the_protocols_own_weights() {
    let quorums = |voters| QuorumSystem { voters, rule: QuorumRule::Weighted { weights: vec![1, 1, 3] } };
    let weighted = DecisionMaking(Strategy { quorums, ..DecisionMaking::RAFT.0 });
    let scenario = scenario();
    let space = SearchSpace::new(&scenario).unwrap();

    let difference_ms = space.write_ms(&candidate(weighted), 0, &[]) - space.write_ms(&candidate(DecisionMaking::RAFT), 0, &[]);
    assert!((difference_ms - 60.0).abs() < 0.01, "waiting for c takes {difference_ms} ms longer than waiting for b");
}
