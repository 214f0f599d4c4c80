//! `Operator` applies a system as `concur apply` does: it lists the cluster, asks the product's [`Rollout`], and sends the next step.
//!
//! It never sees the reply to a step, as if each were lost, so it often sends a step twice. While the faults last, its steps are delayed
//! or lost, and it is killed between any two of them. It then repeats the apply with the same consents.

use crate::namespaces::agent::AgentExt;
use crate::namespaces::apply::residency::ConsentExt;
use crate::namespaces::apply_state::{Consenting, Order, Progress};
use crate::namespaces::host::{DirectoryReader, JobKey, RunningJob};
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{Event, REQUEST_TIMEOUT, World, directory_of};
use concur_base::Epoch;
use concur_directory::apply::{Action, ChangePlan, Consent, Instruction, Observation, PlanError, Rollout, Step, Subject, plan_changes};
use concur_directory::{AdminReply, AdminRequest, ClusterView, Command, DirectoryError, KeyspaceStep, Operation, RequestInternals};
use concur_peers::Change;
use concur_simulator::{Violation, group_id};
use easy_ext::ext;
use std::time::Duration;

pub(super) const STEP_DELAY_MAX: Duration = Duration::from_secs(2);
/// The pause before the next listing, after a step and while the operator waits.
const STEP_PAUSE: Duration = Duration::from_millis(100);
const WAIT_PAUSE: Duration = Duration::from_millis(200);
/// Two operators would undo each other's changes forever, so each gives up after this many attempts.
const RACING_ATTEMPTS_MAX: u32 = 3;
/// The same for their steps.
const RACING_STEPS_MAX: u32 = 60;

#[ext(ApplyOperatorExt)]
pub(in crate::namespaces) impl World<'_> {
    /// Lets an operator act on the listing that it has got, or ask for the next.
    fn advance_operator(&mut self, index: usize) -> Result<(), Violation> {
        let operator = &mut self.run.apply.operators[index];
        if !operator.is_busy() {
            return Ok(());
        }
        let Some(view) = operator.listing.take() else {
            if self.now >= operator.next_listing_at {
                self.request_listing(index);
            }
            return Ok(());
        };

        operator.next_listing_at = self.now + WAIT_PAUSE;
        let observation = Observation::from(view);
        if matches!(operator.progress, Progress::Planning) {
            self.begin_apply(index, &observation)?;
        }
        let Progress::Applying(rollout) = &mut self.run.apply.operators[index].progress else { return Ok(()) };
        match rollout.next(&observation) {
            Ok(instruction) => {
                if let Instruction::Send { step, .. } | Instruction::Switch { step, .. } = &instruction {
                    check_approved(&self.run.apply.operators[index].approved, step, &observation.view)?;
                }
                self.follow_instruction(index, instruction);
                Ok(())
            }
            Err(error) => self.handle_plan_error(index, error),
        }
    }

    fn request_listing(&mut self, index: usize) {
        let Some(node) = self.choose_entry_node() else { return };
        let number = self.next_id();
        let operator = &mut self.run.apply.operators[index];
        operator.listing_number = number;
        operator.next_listing_at = self.now + REQUEST_TIMEOUT + WAIT_PAUSE;

        let reader = Some(DirectoryReader::Listing { operator: index, number });
        self.start_job(node, JobKey::Operator(number), RunningJob { reader, ..RunningJob::default() });
    }

    /// Replies with a node's copy of the directory. It is stale if no quorum has confirmed it.
    fn answer_listing(&mut self, node: usize, index: usize, number: u64, is_stale: bool) {
        if self.run.apply.operators[index].listing_number == number {
            self.coverage.extend(is_stale.then_some("stale listing"));
            self.run.apply.operators[index].listing = self.cluster_view(node, is_stale);
        }
    }

    fn cluster_view(&self, node: usize, is_stale: bool) -> Option<ClusterView> {
        let directory = directory_of(&self.nodes[node])?;
        let members = &self.replica(node, self.run.hosts[node].directory_id())?.settings().configuration;
        let environment = self.environment(node);
        let mut reply = AdminReply::new(directory.clone(), (**members).clone(), environment.availability);
        reply.diagnose(self.schedule.strategies);
        reply.is_stale = is_stale;
        reply.feature_level = environment.feature_level;
        Some(reply.into_view())
    }

    /// Plans, gives consent if this is the first attempt, and starts the rollout.
    fn begin_apply(&mut self, index: usize, observation: &Observation) -> Result<(), Violation> {
        let system = self.run.apply.operators[index].system.clone();
        let plan = match plan_changes(&system, observation, self.schedule.strategies) {
            Ok(plan) => plan,
            Err(error) => return self.handle_plan_error(index, error),
        };
        let is_repeated = self.run.apply.operators[index].has_started;
        if !is_repeated {
            self.run.apply.operators[index].granted = self.choose_consents(index, &plan);
        }

        let granted = self.run.apply.operators[index].granted.clone();
        let rollout = match Rollout::new(system, plan.clone(), &granted, self.schedule.strategies) {
            Ok(rollout) => rollout,
            // With fewer nodes to choose from, the best path may be worse. Like a running rollout, the operator waits for the others.
            Err(PlanError::MissingConsent(_)) if is_repeated && observation.view.nodes.iter().any(|node| !node.is_reachable) => {
                self.set_status(index, "waits for unreachable nodes, instead of giving more consent".into());
                return Ok(());
            }
            Err(error) => return self.handle_plan_error(index, error),
        };
        self.note(0, |_| format!("operator {index} consents to {granted:?}, and begins:{}", describe_plan(&plan)));
        self.coverage.extend(is_repeated.then_some("apply repeated"));
        self.coverage.extend((!plan.unmanaged.is_empty()).then_some("namespace left unmanaged"));
        self.coverage.extend(granted.iter().map(|consent| match consent {
            Consent::Residency { .. } => "consent to residency used",
            Consent::Tolerance(_) => "consent to tolerance used",
            _ => "consent to clients used",
        }));
        self.run.apply.tolerance.approve(&plan, &granted);
        self.run.apply.residency.approve(&granted);

        let operator = &mut self.run.apply.operators[index];
        operator.approved = plan;
        operator.has_started = true;
        operator.progress = Progress::Applying(Box::new(rollout));
        let applying_count = self.run.apply.operators.iter().filter(|other| matches!(other.progress, Progress::Applying(_))).count();
        self.coverage.extend((applying_count > 1).then_some("operators raced"));
        Ok(())
    }

    fn choose_consents(&mut self, index: usize, plan: &ChangePlan) -> Vec<Consent> {
        let mut consents = Vec::from_iter(plan.consents());
        if self.run.apply.operators[index].consenting == Consenting::Mostly && self.rng.chance(120_000) {
            consents.retain(|_| self.rng.chance(500_000));
        }
        consents
    }

    /// A system is refused before its first step or never, unless a rival or a substitute has changed the cluster since.
    fn handle_plan_error(&mut self, index: usize, error: PlanError) -> Result<(), Violation> {
        self.set_status(index, error.to_string());
        let has_substitutes = self.run.apply.tolerance.has_substitutes();
        let operator = &mut self.run.apply.operators[index];
        let is_excused = operator.has_rival || has_substitutes;
        operator.progress = match error {
            PlanError::NotReady(_) => Progress::Planning,
            PlanError::Invalid { .. } if !operator.has_started || operator.has_rival => Progress::Invalid,
            PlanError::MissingConsent(_) if !operator.has_started => {
                self.coverage.insert("refused for lack of consent");
                Progress::Stopped
            }
            PlanError::MissingConsent(_) | PlanError::Conflict(_) if operator.has_rival => {
                self.coverage.insert("rival noticed");
                operator.conflict_count += 1;
                if operator.conflict_count < RACING_ATTEMPTS_MAX { Progress::Planning } else { Progress::Stopped }
            }
            PlanError::Conflict(_) if is_excused => Progress::Planning,
            // The operator reviews the plan for the new voters as if it were the first.
            PlanError::MissingConsent(risks) if is_excused && risks.iter().all(|risk| matches!(risk.consent, Consent::Tolerance(_))) => {
                self.coverage.insert("substitute excused");
                operator.granted.extend(risks.into_iter().map(|risk| risk.consent));
                Progress::Planning
            }
            error => return Err(Violation::new("refusal", format!("the only operator's accepted system is refused later: {error}"))),
        };
        Ok(())
    }

    fn follow_instruction(&mut self, index: usize, instruction: Instruction) {
        let (step, order) = match instruction {
            Instruction::Send { step, request } => (step, Order::Directory(Box::new(request))),
            Instruction::Switch { step, namespace, epoch, strategy } => {
                (step, Order::Group { namespace, epoch: Epoch(epoch), change: Change::Switch { strategy } })
            }
            Instruction::Wait { step, reason } => {
                self.set_status(index, format!("waits at the step \"{step}\": {reason}"));
                return self.maybe_kill_operator(index, 30_000);
            }
            Instruction::Done(_) => {
                self.set_status(index, "is done".into());
                self.run.apply.operators[index].progress = Progress::Done;
                return;
            }
        };
        self.set_status(index, format!("asks to {step}"));
        self.coverage.extend(situation_of(&step));

        let has_faults = self.run.apply.fault_start.is_some() && !self.is_healed;
        let mut delay = self.random_millis(0, 20);
        if has_faults && self.rng.chance(150_000) {
            self.coverage.insert("step delayed");
            delay = self.random_millis(100, STEP_DELAY_MAX.as_millis() as u64);
        }
        if has_faults && self.rng.chance(50_000) {
            self.coverage.insert("step lost");
        } else {
            self.schedule_after(delay, Event::Step { operator: index, order: Box::new(order) });
        }

        let operator = &mut self.run.apply.operators[index];
        operator.next_listing_at = self.now + STEP_PAUSE;
        operator.step_count += 1;
        if operator.has_rival && operator.step_count >= RACING_STEPS_MAX {
            operator.progress = Progress::Stopped;
            return;
        }
        // In every fourth run, the operator is killed after each step.
        self.maybe_kill_operator(index, if self.schedule.seed.is_multiple_of(4) { 1_000_000 } else { 150_000 });
    }

    fn maybe_kill_operator(&mut self, index: usize, per_million: u32) {
        if self.rng.chance(per_million) {
            self.note(0, |_| format!("operator {index} is killed"));
            self.coverage.insert("operator killed");
            self.run.apply.operators[index].progress = Progress::Planning;
        }
    }

    fn set_status(&mut self, index: usize, status: String) {
        if self.run.apply.operators[index].status != status {
            self.note(0, |_| format!("operator {index}: {status}"));
            self.run.apply.operators[index].status = status;
        }
    }

    /// Gives a step to a random node that can take it.
    fn deliver_step(&mut self, operator: usize, order: Order) {
        let key = JobKey::Operator(self.next_id());
        match order {
            Order::Directory(request) => {
                let Some(node) = self.choose_entry_node() else { return };
                let (request, _) = request.into_parts(self.next_id());
                let reader = Some(DirectoryReader::Step { operator, request });
                self.start_job(node, key, RunningJob { reader, ..RunningJob::default() });
            }
            Order::Group { namespace, epoch, change } => {
                let Some(node) = self.choose_node(|world, node| world.run.hosts[node].group_named(&namespace).is_some()) else { return };
                let group = self.run.hosts[node].group_named(&namespace).expect("the node serves the namespace");
                let replica_run = Some(self.run.hosts[node].replicas[&group].run);
                let duties = [[Operation::Change(group, epoch, change)].into()].into();
                self.start_job(node, key, RunningJob { duties, replica_run, ..RunningJob::default() });
            }
        }
    }

    /// Validates a step against the directory that a node has just read, and gives the job its command.
    fn prepare_step(&mut self, node: usize, operator: usize, request: AdminRequest, job: &mut RunningJob) -> Result<(), Violation> {
        let Some(directory) = directory_of(&self.nodes[node]).cloned() else { return Ok(()) };
        let mut command = match directory.prepare(request.clone(), &self.environment(node)) {
            Ok(Some(command)) => command,
            Ok(None) => return Ok(()),
            Err(error) => {
                self.coverage.extend((error == DirectoryError::Conflict).then_some("stale step refused"));
                self.note(node, |_| format!("refuses a step of operator {operator}: {error}"));
                return Ok(());
            }
        };

        // The machines find a group by its index, so that replaces the random id.
        match &mut command {
            Command::Create { group, .. } => group.id = group_id(self.add_group()),
            Command::Keyspace(_, KeyspaceStep::AddRoute { shards, .. }) => {
                for shard in shards {
                    shard.id = group_id(self.add_group());
                }
            }
            _ => {}
        }
        self.check_step_residency(operator, &directory, &command)?;
        job.duties = [[Operation::Execute(Box::new(command))].into()].into();
        job.fingerprint = Some(directory.precondition_of(&request));
        Ok(())
    }
}

/// Checks that a step changes only a subject of the approved plan, and replaces only a strategy that the plan has shown.
fn check_approved(approved: &ChangePlan, step: &Step, view: &ClusterView) -> Result<(), Violation> {
    let Some(change) = approved.changes.iter().find(|change| change.subject == step.subject) else {
        return Err(Violation::new("unapproved", format!("a rollout asks to {step}, but its plan leaves the {} alone", step.subject)));
    };
    if let (Action::Switch { .. }, Subject::Namespace(name), Some(before)) = (&step.action, &step.subject, &change.before)
        && let Some(present) = view.namespace(name).filter(|present| present.strategy != before.strategy)
    {
        let message = format!("a rollout asks to {step} from {}, but its plan has shown {}", present.strategy, before.strategy);
        return Err(Violation::new("unapproved", message));
    }
    Ok(())
}

/// The coverage of the steps that no change of a configuration shows.
fn situation_of(step: &Step) -> Option<&'static str> {
    match (&step.action, &step.subject) {
        (Action::DeclareRegion { .. }, _) => Some("region declared"),
        (Action::SetZone(_), _) => Some("zone stated"),
        (Action::AddRoute(_), _) => Some("route added"),
        (_, Subject::Route { .. }) => Some("route changed"),
        (Action::PreferVoters(_), _) => Some("voters preferred"),
        (Action::SetObservers(_), _) => Some("observers changed"),
        (Action::SetTxnScope(_), _) => Some("scope changed"),
        _ => None,
    }
}

fn describe_plan(plan: &ChangePlan) -> String {
    let mut text = String::new();
    for change in &plan.changes {
        let steps = Vec::from_iter(change.steps.iter().map(Step::to_string));
        text += &format!("\n    {}, at worst {:?}: {}", change.subject, change.lowest_tolerance, steps.join("; "));
    }
    text
}
