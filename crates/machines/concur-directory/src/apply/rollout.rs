//! [`Rollout`] carries an approved plan out, without I/O.
//!
//! It holds no lock. Instead, each request names the intent for which it was planned, and each reconfiguration names its epoch, so a step
//! fails if the cluster has changed in between. The next plan then shows who changed it: after the cluster's own move it is still a part
//! of the approved plan, and after another operator's change it is not.

use super::differences::UNSET;
use super::geography::REPAIR_KEY;
use super::growth::cancellation_error;
use super::planner::plan_with_repairs;
use super::{
    Action, ChangePlan, ClusterSpec, Consent, Difference, FindStrategy, Observation, PlanError, PlannedChange, Risk, Step, Subject,
};
use crate::{ClusterView, DirectoryRequest, QuorumChoice, RequestInternals};
use concur_peers::APPLY_LEVEL;
use std::collections::BTreeSet;

/// The most creations that one listing may justify.
const CREATIONS_MAX: usize = 64;

/// The state of one `concur apply`. Its caller observes the cluster, calls [`next`](Self::next), performs the instruction, and repeats.
#[derive(Debug, Clone)]
pub struct Rollout {
    spec: ClusterSpec,
    granted: Vec<Consent>,
    find_strategy: FindStrategy,
    /// The part of the approved plan that is not done yet.
    remaining: ChangePlan,
}

/// A plan that can be carried out. `concur` implements this for its public plan, whose users need no [`Rollout`].
pub trait StartRollout {
    /// Why the plan is refused.
    type Error;

    /// Starts to carry the plan out.
    ///
    /// # Errors
    ///
    /// Fails if a consent is missing, or if a change has an obstacle.
    fn rollout(&self, granted: &[Consent]) -> Result<Rollout, Self::Error>;
}

/// What the caller of a [`Rollout`] does next. A failed instruction has no effect, and one with an unknown outcome need not be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "only one exists at a time")]
pub enum Instruction {
    /// Sends a request to the directory.
    Send {
        /// The step that it performs.
        step: Step,
        /// The request.
        request: DirectoryRequest,
    },
    /// Proposes a switch of strategy in one epoch. It recurs until the leader has reported the next epoch, in which the group refuses it.
    Switch {
        /// The step that it performs.
        step: Step,
        /// The namespace.
        namespace: String,
        /// The epoch.
        epoch: u64,
        /// The name of the strategy.
        strategy: String,
    },
    /// Waits a moment.
    Wait {
        /// The step that is in progress, or cannot begin.
        step: Step,
        /// The reason.
        reason: String,
    },
    /// Ends. The plan has no changes, but lists the differences that no step removes.
    Done(ChangePlan),
}

impl Rollout {
    /// Begins a plan that was made for `spec`.
    ///
    /// # Errors
    ///
    /// Fails if the plan needs a consent that is not granted, or has an obstacle.
    pub fn new(spec: ClusterSpec, approved: ChangePlan, granted: &[Consent], find_strategy: FindStrategy) -> Result<Self, PlanError> {
        check_consent(approved.risks(), granted)?;
        for change in &approved.changes {
            if let Some(obstacle) = &change.obstacle {
                return Err(PlanError::NotReady(format!("the {} cannot change now: {obstacle}", change.subject)));
            }
        }
        Ok(Self { spec, granted: granted.to_vec(), find_strategy, remaining: approved })
    }

    /// The next instruction for a cluster in this state.
    ///
    /// # Errors
    ///
    /// [`PlanError::Conflict`] after another operator's change, [`PlanError::MissingConsent`] if the cluster's state has made a step
    /// risky, and [`PlanError::NotReady`] below feature level 7.
    pub fn next(&mut self, observation: &Observation) -> Result<Instruction, PlanError> {
        Ok(self.next_with_creations(observation)?.0)
    }

    /// Like [`next`](Self::next). If the instruction creates something, this also returns the creations that follow it directly in the same
    /// plan. The caller may send them in order, until one fails, without observing the cluster in between.
    ///
    /// That is safe because a creation changes nothing that exists, fails if its name has been taken, and was rehearsed on the result of
    /// those before it.
    ///
    /// # Errors
    ///
    /// As for [`next`](Self::next).
    pub fn next_with_creations(&mut self, observation: &Observation) -> Result<(Instruction, Vec<Instruction>), PlanError> {
        // A node that joins or returns can make a repair possible that nobody has reviewed. It is left to the next plan.
        let repairs = self.remaining.changes.iter().filter(|change| change.differences.iter().any(is_repair));
        let approved_repairs: BTreeSet<&Subject> = repairs.map(|change| &change.subject).collect();
        let plan = match plan_with_repairs(&self.spec, observation, self.find_strategy, &|subject| approved_repairs.contains(subject)) {
            Ok(plan) => plan,
            Err(PlanError::NotReady(reason)) => return Ok((self.wait(reason)?, Vec::new())),
            Err(error) => return Err(PlanError::Conflict(format!("the cluster has changed since the plan was made: {error}"))),
        };
        for change in &plan.changes {
            self.check_approved(change).map_err(|error| cancellation_error(change, &observation.view).unwrap_or(error))?;
        }

        // Once a namespace exists, a new plan lists its remaining steps later than the approved one does.
        let mut changes = Vec::from_iter(&plan.changes);
        changes.sort_by_cached_key(|change| self.position_of(change).unwrap_or(usize::MAX));
        let first = self.instruct(&plan, changes.first().copied(), &observation.view)?;

        let mut creations = Vec::new();
        for (previous, change) in changes.iter().zip(changes.iter().skip(1)).take(CREATIONS_MAX - 1) {
            // The further steps of a change come before the next change, and depend on a listing.
            let follows_creation = previous.steps.len() == 1 && self.ready_creation(previous).is_some();
            let Some(step) = self.ready_creation(change).filter(|_| follows_creation) else { break };
            creations.push(instruction_for(step.clone(), &observation.view)?);
        }
        Ok((first, creations))
    }

    /// The first step of a change, if that is a creation which nothing prevents.
    fn ready_creation<'c>(&self, change: &'c PlannedChange) -> Option<&'c Step> {
        let is_ready = change.obstacle.is_none() && self.approved_change(change).is_some() && self.check_risks(change).is_ok();
        change.steps.first().filter(|step| is_ready && step.action.is_creation())
    }

    /// The instruction for a plan's next change.
    fn instruct(&mut self, plan: &ChangePlan, change: Option<&PlannedChange>, view: &ClusterView) -> Result<Instruction, PlanError> {
        let Some(change) = change else { return Ok(Instruction::Done(plan.clone())) };
        let Some(step) = change.steps.first().cloned() else { return Ok(Instruction::Done(plan.clone())) };
        if view.feature_level < APPLY_LEVEL {
            return Err(PlanError::NotReady(format!("applying a file needs feature level {APPLY_LEVEL}; upgrade and start every node")));
        }

        if let Action::Await(reason) = &step.action {
            let reason = reason.clone();
            self.forget_finished(plan);
            return Ok(Instruction::Wait { step, reason });
        }
        if let Some(reason) = change.obstacle.clone() {
            return Ok(Instruction::Wait { step, reason });
        }
        if let Err(error) = self.check_risks(change) {
            // With fewer nodes to choose from, the best path may be worse than the approved one.
            return match view.nodes.iter().find(|node| !node.is_reachable || !node.has_joined) {
                Some(node) => Ok(Instruction::Wait { step, reason: format!("{} is unreachable, and without it {error}", node.name) }),
                None => Err(error),
            };
        }
        self.forget_finished(plan);
        instruction_for(step, view)
    }

    fn wait(&self, reason: String) -> Result<Instruction, PlanError> {
        match self.remaining.steps().next() {
            Some(step) => Ok(Instruction::Wait { step: step.clone(), reason }),
            None => Err(PlanError::NotReady(reason)),
        }
    }

    fn position_of(&self, change: &PlannedChange) -> Option<usize> {
        self.remaining.changes.iter().position(|approved| approved.subject == change.subject)
    }

    fn approved_change(&self, change: &PlannedChange) -> Option<&PlannedChange> {
        self.remaining.changes.get(self.position_of(change)?)
    }

    /// Checks that each difference is an approved one, or results from an approved step.
    fn check_approved(&self, change: &PlannedChange) -> Result<(), PlanError> {
        let approved = self.approved_change(change);
        let is_expected = |difference: &&Difference| {
            is_repair(difference)
                || approved.is_some_and(|approved| approved.differences.contains(difference) || is_intermediate(difference, approved))
        };
        let Some(Difference { key, from, .. }) = change.differences.iter().find(|difference| !is_expected(difference)) else {
            return Ok(());
        };
        let subject = &change.subject;
        let event = match from.is_empty() {
            true => format!("another operator has removed the {subject}"),
            false => format!("another operator has set {key} of the {subject} to {from}"),
        };
        Err(PlanError::Conflict(format!("{event}, so the rest of the plan is not applied; review the new plan with `concur diff`")))
    }

    fn check_risks(&self, change: &PlannedChange) -> Result<(), PlanError> {
        check_consent(change.risks.iter(), &self.granted)?;

        let approved_lowest = self.approved_change(change).and_then(|approved| approved.lowest_tolerance);
        let lowers_tolerance = change.risks.iter().any(|risk| matches!(risk.consent, Consent::Tolerance(_)));
        match change.lowest_tolerance.zip(approved_lowest) {
            Some((lowest, approved)) if lowers_tolerance && !lowest.covers(approved) => Err(PlanError::Conflict(format!(
                "the {} would survive the loss of {lowest}, but the plan promised {approved}; review the new plan with `concur diff`",
                change.subject
            ))),
            _ => Ok(()),
        }
    }

    /// A difference that has disappeared is no longer approved. If it returns, another operator has undone the step.
    fn forget_finished(&mut self, plan: &ChangePlan) {
        self.remaining.changes.retain_mut(|approved| {
            let Some(change) = plan.changes.iter().find(|change| change.subject == approved.subject) else { return false };
            approved.differences.clone_from(&change.differences);
            true
        });
    }
}

fn is_repair(difference: &Difference) -> bool {
    difference.key == REPAIR_KEY
}

/// Whether a difference arises between two steps of a change.
fn is_intermediate(difference: &Difference, approved: &PlannedChange) -> bool {
    approved.steps.iter().any(|step| match step.action {
        Action::SetQuorums { .. } => difference.key == "quorums" && difference.from == QuorumChoice::Majority.to_string(),
        Action::Place(_) | Action::SetObservers(_) => difference.key == "observers",
        Action::SetTxnScope(_) => difference.key == "txn_scope" && difference.from == UNSET,
        _ => false,
    })
}

fn check_consent<'a>(risks: impl Iterator<Item = &'a Risk>, granted: &[Consent]) -> Result<(), PlanError> {
    let missing: Vec<Risk> = risks.filter(|risk| !granted.contains(&risk.consent)).cloned().collect();
    if missing.is_empty() { Ok(()) } else { Err(PlanError::MissingConsent(missing)) }
}

fn instruction_for(step: Step, view: &ClusterView) -> Result<Instruction, PlanError> {
    if let Some(request) = step.request() {
        // A creation fails by itself if its name has been taken.
        let request = if step.action.is_creation() { request } else { request.if_unchanged(view) };
        return Ok(Instruction::Send { step, request: request.reviewed() });
    }
    match step.action.clone() {
        Action::Switch { namespace, strategy } => {
            let epoch = epoch_of(&namespace, view)?;
            Ok(Instruction::Switch { step, namespace, epoch, strategy })
        }
        Action::SetQuorums { namespace, quorums } => {
            let request = DirectoryRequest::order_quorums(&namespace, epoch_of(&namespace, view)?, quorums).if_unchanged(view);
            Ok(Instruction::Send { step, request: request.reviewed() })
        }
        _ => Ok(Instruction::Wait { reason: step.to_string(), step }),
    }
}

fn epoch_of(name: &str, view: &ClusterView) -> Result<u64, PlanError> {
    let namespace =
        view.namespace(name).ok_or_else(|| PlanError::Conflict(format!("another operator has removed the namespace {name}")))?;
    Ok(namespace.epoch)
}
