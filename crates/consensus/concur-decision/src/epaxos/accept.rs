//! The Accept phase: voters accept a value at the ballot of the coordinator or of a recovering replica.

use super::BALLOT_ZERO;
use super::messages::{Deps, InstanceStatus, Message, Payload, Record};
use super::state::{EPaxos, Stage};
use concur_base::{Context, Instance, ReplicaId, ReplicaSet, Value};

impl EPaxos {
    /// Accepts a value unless this replica has promised a higher ballot.
    pub(super) fn handle_accept(
        &mut self,
        from: ReplicaId,
        instance: Instance,
        ballot: super::Ballot,
        proposed_payload: Payload,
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
        if ballot < vote.promised_ballot {
            let promised_ballot = vote.promised_ballot;
            return cx.send(ReplicaSet::one(from), Message::Nack { instance, ballot: promised_ballot });
        }
        if vote.status == InstanceStatus::Accepted && vote.accepted_ballot == ballot && vote.promised_ballot == ballot {
            return cx.send(ReplicaSet::one(from), Message::AcceptOk { instance, ballot });
        }
        // The sender uses `KnownCommand` only for voters that confirmed they have the command. A voter that lacks it does not respond, so
        // the sender retries with the full command.
        let Some(payload) = self.store_command(instance, proposed_payload) else { return };
        let drives_lower_ballot = self.driven_instances.get(&instance).is_some_and(|driven_instance| driven_instance.ballot < ballot);
        if drives_lower_ballot {
            self.stop_driving(instance, cx);
        }
        let vote = self.vote_mut(instance);
        vote.promised_ballot = ballot;
        vote.accepted_ballot = ballot;
        vote.status = InstanceStatus::Accepted;
        vote.is_noop = payload == Payload::Noop;
        vote.deps.clone_from(&deps);
        cx.persist(Record::Accepted { instance, ballot, payload, deps });
        cx.send(ReplicaSet::one(from), Message::AcceptOk { instance, ballot });
        self.reset_watch(instance, cx);
    }

    /// Stores the command in `proposed_payload` if it is new, and returns the form to persist. Returns `None` if `proposed_payload` refers
    /// to a command that this replica does not have.
    ///
    /// Accepting a no-op leaves the command in the conflict index, because other voters that accepted the command may still get it decided.
    pub(super) fn store_command(&mut self, instance: Instance, proposed_payload: Payload) -> Option<Payload> {
        let known_id = self.vote(instance).and_then(|vote| vote.command.as_ref()).map(Value::id);
        match proposed_payload {
            Payload::Noop => Some(Payload::Noop),
            Payload::KnownCommand => known_id.map(|_| Payload::KnownCommand),
            Payload::Command(value) if known_id.is_some() => {
                assert_eq!(known_id, Some(value.id()), "two commands were proposed in {instance}");
                Some(Payload::KnownCommand)
            }
            Payload::Command(value) => {
                self.conflict_index.add(instance, value.footprint());
                self.track_reconfig(instance, &value);
                self.vote_mut(instance).command = Some(value.clone());
                Some(Payload::Command(value))
            }
        }
    }

    /// Counts a voter's acceptance, and commits once a slow quorum has accepted.
    pub(super) fn handle_accept_ok(&mut self, from: ReplicaId, instance: Instance, ballot: super::Ballot, cx: &mut Context<Self>) {
        let slow_size = self.quorum_sizes.slow_size;
        let Some(driven_instance) = self.driven_instances.get_mut(&instance).filter(|driven_instance| driven_instance.ballot == ballot)
        else {
            return;
        };
        driven_instance.elapsed_ticks = 0;
        let Stage::Accept { accepted_by } = &mut driven_instance.stage else { return };
        accepted_by.insert(from);
        driven_instance.holders.insert(from);
        if accepted_by.len() < slow_size {
            return;
        }
        let vote = self.vote(instance).expect("a driven instance has a vote");
        assert_eq!(
            (vote.status, vote.accepted_ballot),
            (InstanceStatus::Accepted, ballot),
            "a replica must accept a value before it sends Accept"
        );
        let note_name = match (ballot == BALLOT_ZERO, vote.is_noop) {
            (true, _) => "slow path",
            (false, false) => "recovery finished with the command",
            (false, true) => "recovery finished with a no-op",
        };
        let (deps, is_noop) = (vote.deps.clone(), vote.is_noop);
        cx.note(note_name, Some(instance));
        let payload = if is_noop { Payload::Noop } else { Payload::KnownCommand };
        self.vote_mut(instance).status = InstanceStatus::Committed;
        self.broadcast_commit(instance, cx);
        cx.persist(Record::Committed { instance, payload, deps });
        self.deliver_decision(instance, cx);
    }
}
