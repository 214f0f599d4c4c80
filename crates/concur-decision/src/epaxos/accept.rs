//! The Accept phase: voters accept a value at the ballot of the coordinator or of a recovering replica.

use super::ZERO;
use super::messages::{Deps, InstanceStatus, Message, Payload, Record};
use super::state::{EPaxos, Stage};
use concur_core::{Context, Instance, ReplicaId, ReplicaSet, Value};

impl EPaxos {
    /// Accepts a value unless this replica has promised a higher ballot.
    pub(super) fn handle_accept(
        &mut self,
        from: ReplicaId,
        instance: Instance,
        ballot: super::Ballot,
        chosen: Payload,
        deps: Deps,
        cx: &mut Context<Self>,
    ) {
        if from != self.ballot_owner(instance, ballot) {
            return;
        }
        let vote = self.vote_mut(instance);
        if vote.status == InstanceStatus::Committed {
            return self.send_commit(from, instance, cx);
        }
        if ballot < vote.promised {
            let joined = vote.promised;
            return cx.send(ReplicaSet::one(from), Message::Nack { instance, ballot: joined });
        }
        if vote.status == InstanceStatus::Accepted && vote.accepted_ballot == ballot && vote.promised == ballot {
            return cx.send(ReplicaSet::one(from), Message::AcceptOk { instance, ballot });
        }
        // The sender uses `Known` only for voters that confirmed they have the command. A voter that lacks it does not respond, so the
        // sender retries with the full command.
        let Some(payload) = self.store_command(instance, chosen) else { return };
        let lower = self.driven.get(&instance).is_some_and(|driver| driver.ballot < ballot);
        if lower {
            self.stop_driving(instance, cx);
        }
        let vote = self.vote_mut(instance);
        vote.promised = ballot;
        vote.accepted_ballot = ballot;
        vote.status = InstanceStatus::Accepted;
        vote.noop = payload == Payload::Noop;
        vote.deps.clone_from(&deps);
        cx.persist(Record::Accepted { instance, ballot, payload, deps });
        cx.send(ReplicaSet::one(from), Message::AcceptOk { instance, ballot });
        self.reset_watch(instance, cx);
    }

    /// Stores the command in `chosen` if it is new, and returns the form to persist. Returns `None` if `chosen` refers to a command that
    /// this replica does not have.
    ///
    /// Accepting a no-op leaves the command in the conflict index, because other voters that accepted the command may still get it decided.
    pub(super) fn store_command(&mut self, instance: Instance, chosen: Payload) -> Option<Payload> {
        let known = self.vote(instance).and_then(|vote| vote.command.as_ref()).map(Value::id);
        match chosen {
            Payload::Noop => Some(Payload::Noop),
            Payload::Known => known.map(|_| Payload::Known),
            Payload::Command(value) if known.is_some() => {
                assert_eq!(known, Some(value.id()), "two commands were proposed in {instance}");
                Some(Payload::Known)
            }
            Payload::Command(value) => {
                self.conflicts.add(instance, value.footprint());
                self.track_reconfig(instance, &value);
                self.vote_mut(instance).command = Some(value.clone());
                Some(Payload::Command(value))
            }
        }
    }

    /// Counts a voter's acceptance, and commits once a slow quorum has accepted.
    pub(super) fn handle_accept_ok(&mut self, from: ReplicaId, instance: Instance, ballot: super::Ballot, cx: &mut Context<Self>) {
        let slow = self.quorum_sizes.slow;
        let Some(driver) = self.driven.get_mut(&instance).filter(|driver| driver.ballot == ballot) else { return };
        driver.ticks = 0;
        let Stage::Accept { oks } = &mut driver.stage else { return };
        oks.insert(from);
        driver.holders.insert(from);
        if oks.len() < slow {
            return;
        }
        let vote = self.vote(instance).expect("a driven instance has a vote");
        assert_eq!(
            (vote.status, vote.accepted_ballot),
            (InstanceStatus::Accepted, ballot),
            "a replica must accept a value before it sends Accept"
        );
        let name = match (ballot == ZERO, vote.noop) {
            (true, _) => "slow path",
            (false, false) => "recovery finished with the command",
            (false, true) => "recovery finished with a no-op",
        };
        let (deps, noop) = (vote.deps.clone(), vote.noop);
        cx.note(name, Some(instance));
        let payload = if noop { Payload::Noop } else { Payload::Known };
        self.vote_mut(instance).status = InstanceStatus::Committed;
        self.broadcast_commit(instance, cx);
        cx.persist(Record::Committed { instance, payload, deps });
        self.deliver_decision(instance, cx);
    }
}
