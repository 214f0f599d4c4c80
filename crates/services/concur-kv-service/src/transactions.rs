//! A store's background work for transactions across namespaces. The leader runs the [`Resolver`], and leaves the steps that need the
//! directory or another namespace to the node, as [`TransactionDuties`].

use concur_base::Time;
use concur_kv::cross_txn::{
    CrossCommand, CrossStatus, FenceState, Inquiry, PartState, Resolver, ResolverAction, ResolverOptions, SNAPSHOT_LEVEL, StoreId,
};
use concur_kv::keyspace::growth::GrowthCommand;
use concur_kv::{Account, Kv};
use concur_node::finding::{Cause, Finding, Remedy};
use concur_node::{LocalReplica, Urgency};
use std::time::Duration;

/// The most inquiries that wait for the node. The resolver repeats the others.
const INQUIRIES_MAX: usize = 2048;

/// The work that a store's leader hands to its node.
#[derive(Debug, Default)]
pub struct TransactionDuties {
    /// The store's state at its last tick.
    pub status: CrossStatus,
    /// The store's role in a keyspace's copy, at its last tick.
    pub fence: FenceState,
    /// The questions to other stores.
    pub inquiries: Vec<Inquiry>,
}

pub(crate) struct ResolverTask {
    options: ResolverOptions,
    resolver: Option<Resolver>,
}

impl ResolverTask {
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self { options: ResolverOptions::new(election_timeout), resolver: None }
    }

    pub(crate) fn tick(&mut self, local: &mut LocalReplica<Kv>, duties: &mut TransactionDuties, now_ms: u64) {
        if !local.is_leader() {
            (self.resolver, *duties) = Default::default();
        } else if !local.replica().is_applying() {
            let (kv, options) = (local.replica().machine(), self.options);
            let store = StoreId { group: local.id(), history: local.replica().settings().configuration.history };
            let level = local.replica().settings().configuration.level;
            duties.status = kv.cross_status();
            duties.fence = kv.fence().state;
            for action in
                self.resolver.get_or_insert_with(|| Resolver::new(options)).poll(kv, store, Time::default() + Duration::from_millis(now_ms))
            {
                match action {
                    ResolverAction::Propose(command) if command.needs_snapshot_level() && level < SNAPSHOT_LEVEL => {}
                    ResolverAction::Propose(command) => local.propose_urgently(command.encode(&Account::Node, store)),
                    ResolverAction::Ask(inquiry) => duties.inquiries.push(inquiry),
                }
            }
            duties.inquiries.truncate(INQUIRIES_MAX);
            // A shard that was restored under another name is an ordinary store, even in a cluster without a directory.
            if duties.status.shard.as_ref().is_some_and(|shard| shard.namespace != local.name()) {
                local.propose_urgently(CrossCommand::SetShard { shard: None }.encode(&Account::Node, store));
            }
        }
    }
}

/// Overload must not keep locks from being released. Only a command that writes keys, or reports such a write, awaits all members.
pub(crate) fn urgency_of(command: &CrossCommand) -> Urgency {
    match command {
        CrossCommand::Commit { .. } | CrossCommand::CommitGuarded { .. } => Urgency::Normal,
        CrossCommand::Growth(GrowthCommand::Import(_)) => Urgency::Paced,
        CrossCommand::Growth(GrowthCommand::Seal { .. }) => Urgency::CriticalWrite,
        _ if command.uses_fence() && command.may_grow_store() => Urgency::Normal,
        CrossCommand::Abort { .. } | CrossCommand::Resolve { .. } | CrossCommand::ForceResolve { .. } => Urgency::CriticalWrite,
        _ if command.may_grow_store() => Urgency::PromptReply,
        _ => Urgency::Critical,
    }
}

/// The warning of a shard that refuses writes.
pub(crate) fn fence_warning(kv: &Kv) -> Option<Finding> {
    let (role, copy, advice) = match kv.fence().state {
        FenceState::Frozen(copy) | FenceState::Moved(copy) => {
            ("source", copy, "remove it once its clients use the target. If the target is read-only too, run that with --cancel")
        }
        FenceState::Importing(copy) => (
            "unfinished target",
            copy,
            "run that with --cancel. Then remove the target, unless the source was restored or recovered and may lack some of its keys",
        ),
        _ => return None,
    };
    // A client has chosen this text.
    let copy: String = copy.chars().filter(|character| !character.is_control()).take(512).collect();
    Some(Finding::new(Cause::ShardReadOnly, format!("read-only as the {role} of `concur keyspace copy {copy}`")).with_advice(advice))
}

/// One warning for the overdue parts, and one for those in doubt.
pub(crate) fn lock_warnings(kv: &Kv, namespace: &str) -> Vec<Finding> {
    let warning = |state| {
        let mut ids = kv.prepared_parts().filter(|(_, part)| part.state == state).map(|(id, _)| id);
        let (id, other_count) = (ids.next()?, ids.count());
        let advice = match state {
            PartState::InDoubt => format!("is in doubt, and locks keys until `concur txn resolve {id} --commit` or `--abort`"),
            _ => format!(
                "locks keys, because its home does not answer; `concur txn list -n {namespace}` names the home: start it, or run \
                 `concur namespace recover HOME`"
            ),
        };
        let others = if other_count > 0 { format!(" ({other_count} more likewise)") } else { String::new() };
        let message = format!("a transaction {advice}{others}");
        Some(match state {
            PartState::InDoubt => {
                let remedy = Remedy::destructive("its other parts were not applied", &["txn", "resolve", &id.to_string(), "--abort"]);
                Finding::new(Cause::TransactionInDoubt, message).with_remedy(remedy.described_as("give it the outcome of its other parts"))
            }
            _ => Finding::new(Cause::TransactionOverdue, message),
        })
    };
    [PartState::Overdue, PartState::InDoubt].into_iter().filter_map(warning).collect()
}
