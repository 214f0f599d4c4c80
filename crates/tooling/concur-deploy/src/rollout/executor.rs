//! The [`Executor`] has each plan reviewed, and takes its steps on a [`Site`].

use super::consent::{Consent, Risk, risks_of_apply};
use super::faults::{Fault, FaultKind, list_faults};
use super::plan::{Action, RolloutPlan, Step};
use super::survey::Survey;
use super::{RolloutOptions, Supervisor, planner};
use crate::certificates::NodeIdentity;
use crate::{BundleKind, Error, ErrorKind, InstallReport};
use concur::apply::{self, Plan};
use futures_util::future::join_all;

/// The machines, the cluster and the deployment directory. Every wait is bounded.
pub(super) trait Site {
    async fn survey(&self) -> Result<Survey, Error>;
    /// Gives the deployment directory what the steps need. It removes no endpoint, because the nodes still run at their old ones.
    fn prepare_directory(&self) -> Result<(), Error>;
    /// Replaces a node's endpoint in the client profile, if the node is about to leave it.
    fn move_endpoint(&self, node: &NodeIdentity, former_endpoint: Option<&str>) -> Result<(), Error>;
    /// Brings the client profile up to date, and forgets the nodes that have left both the file and the cluster.
    fn update_directory(&self, survey: &Survey) -> Result<(), Error>;
    /// Installs a bundle that can only join, and restarts nothing.
    async fn install(&self, node: &NodeIdentity) -> Result<(), Error>;
    /// Installs a bundle, and starts or restarts the node if it needs that. A node that has data is then ready.
    async fn start(&self, node: &NodeIdentity, kind: &BundleKind) -> Result<(), Error>;
    /// Stops and disables a node's service.
    async fn stop(&self, node: &NodeIdentity) -> Result<(), Error>;
    /// Removes a node that has handed over its votes and namespaces.
    async fn remove(&self, node: &NodeIdentity) -> Result<(), Error>;
    /// Waits until the directory has a quorum, and these nodes have joined and are reachable.
    async fn await_nodes(&self, names: &[String]) -> Result<(), Error>;
    /// Waits until each member has loaded its installed certificate and CAs.
    async fn await_certificates(&self, survey: &Survey) -> Result<(), Error>;
    /// The quorums that a stop of this node would cost, unless they are `allowed`. It first gives lagging and returning voters some time.
    async fn find_outages(&self, name: &str, allowed: &[Consent]) -> Result<Vec<Risk>, Error>;
    /// All present faults. It first gives those that are not tolerated some time to pass.
    async fn find_faults(&self, is_tolerated: impl Fn(&Fault) -> bool) -> Result<Vec<Fault>, Error>;
    async fn plan_apply(&self) -> Result<Plan, Error>;
    async fn apply(&self, plan: &Plan, consents: Vec<apply::Consent>) -> Result<(), Error>;
    fn note(&self, message: &str);
}

pub(super) struct Executor<'a, T, S> {
    site: &'a T,
    supervisor: &'a mut S,
    new_cluster: bool,
    /// Those of the options, and those that the supervisor has given since.
    consents: Vec<Consent>,
    has_founded: bool,
}

impl<'a, T: Site, S: Supervisor> Executor<'a, T, S> {
    pub(super) fn new(site: &'a T, supervisor: &'a mut S, options: &RolloutOptions) -> Self {
        Self { site, supervisor, new_cluster: options.new_cluster, consents: options.allow.clone(), has_founded: false }
    }

    pub(super) async fn run(mut self) -> Result<RolloutPlan, S::Error> {
        let mut survey = self.site.survey().await?;
        if survey.cluster.is_err() {
            self.carry_out(&survey).await?;
            self.site.await_nodes(&[]).await.map_err(|error| planner::advise_on_running_nodes(advise_recovery(error, &survey), &survey))?;
            self.new_cluster = false;
            survey = self.survey_running_cluster().await?;
        }

        // The verdict comes from the machines, and not from the steps that were meant to change them.
        let has_changed = self.carry_out(&survey).await?;
        if has_changed {
            survey = self.survey_running_cluster().await?;
        }
        self.site.update_directory(&survey)?;
        self.site.await_certificates(&survey).await?;
        self.check_service().await?;
        Ok(planner::plan(&survey, self.new_cluster)?)
    }

    /// Fails unless every namespace serves, whatever the cause.
    async fn check_service(&self) -> Result<(), Error> {
        let faults = self.site.find_faults(|fault| fault.kind == FaultKind::Node || fault.is_intended(&self.consents)).await?;
        let outages = Vec::from_iter(faults.iter().filter(|fault| fault.kind != FaultKind::Node));
        if outages.is_empty() {
            return Ok(());
        }
        let message = format!("the rollout has no step left, but the cluster does not serve all requests:{}", list_faults(&outages));
        Err(Error::new(ErrorKind::Unhealthy, message))
    }

    /// Fails if a step has left a fault that was not there `before`. Returns the faults that remain.
    async fn check_step(&self, step: &Step, before: &[Fault]) -> Result<Vec<Fault>, Error> {
        let is_tolerated = |fault: &Fault| fault.is_among(before) || fault.is_intended(&self.consents);
        let faults = self.site.find_faults(&is_tolerated).await.map_err(|error| stopped_at(step, error))?;
        let new_faults = Vec::from_iter(faults.iter().filter(|fault| !is_tolerated(fault)));
        if new_faults.is_empty() {
            return Ok(faults);
        }

        let message = format!(
            "the rollout has stopped, because the cluster is worse after \"{step}\". If an edit of the file is the cause, undo it, and \
             repeat this command:{}",
            list_faults(&new_faults)
        );
        Err(Error::new(ErrorKind::Unhealthy, message))
    }

    /// An earlier rollout may have stopped because its settings broke a namespace. Repeating it must not bring them to the next node.
    ///
    /// Nodes restart in the file's order, so such a rollout has left an updated node ahead of this one. Once the edit is undone, the first
    /// node needs a restart again, and has none ahead of it.
    async fn check_earlier_restarts(&mut self, step: &Step, survey: &Survey) -> Result<(), Error> {
        let mut predecessors = survey.members.iter().take_while(|machine| !step.nodes.contains(&machine.node.name));
        let Some(updated) = predecessors.find(|machine| is_updated(&machine.report)) else { return Ok(()) };

        let consent_to = |fault: &Fault| Consent::Outage(fault.subject.clone());
        let is_tolerated = |fault: &Fault| {
            fault.kind == FaultKind::Node || fault.is_intended(&self.consents) || self.consents.contains(&consent_to(fault))
        };
        let mut risks = Vec::new();
        for fault in self.site.find_faults(&is_tolerated).await?.iter().filter(|fault| !is_tolerated(fault)) {
            let reason = format!("{} has the file's settings already, which may be why {}", updated.node.name, fault.text);
            risks.push(Risk { consent: consent_to(fault), reason });
        }
        self.require_consents("restarting more nodes", &risks)
    }

    async fn survey_running_cluster(&self) -> Result<Survey, Error> {
        let survey = self.site.survey().await?;
        survey.cluster.as_ref().map_err(Error::clone)?;
        Ok(survey)
    }

    /// Plans, reviews and takes the steps that a survey calls for. Returns whether there were any.
    async fn carry_out(&mut self, survey: &Survey) -> Result<bool, S::Error> {
        let plan = planner::plan(survey, self.new_cluster)?;
        if !plan.steps.is_empty() {
            self.review(&plan)?;
        }
        self.site.prepare_directory()?;

        // A cluster that is down cannot get worse.
        let is_checked = survey.cluster.is_ok() && !plan.steps.is_empty();
        let mut faults = if is_checked { self.site.find_faults(|_| true).await? } else { Vec::new() };

        let first_restart = plan.steps.iter().find(|step| matches!(step.action, Action::Retire | Action::Restart));
        let first_member_restart = plan.steps.iter().find(|step| step.action == Action::Restart);
        for (step, number) in plan.steps.iter().zip(1..) {
            self.site.note(&format!("rollout step {number} of {}: {step}", plan.steps.len()));
            if Some(step) == first_restart {
                self.await_updated_nodes(survey).await.map_err(|error| stopped_at(step, error))?;
            }
            if Some(step) == first_member_restart {
                self.check_earlier_restarts(step, survey).await.map_err(|error| stopped_at(step, error))?;
            }
            match step.action {
                Action::PrepareRetirement | Action::Apply => self.apply(step, &plan).await?,
                _ => self.change_nodes(step, survey).await.map_err(|error| stopped_at(step, advise_recovery(error, survey)))?,
            }
            self.supervisor.record_step(step);

            if is_checked {
                faults = self.check_step(step, &faults).await?;
            }
        }
        Ok(!plan.steps.is_empty())
    }

    fn review(&mut self, plan: &RolloutPlan) -> Result<(), S::Error> {
        self.supervisor.show_plan(plan)?;

        // The founders all vote, with majorities. The file may choose otherwise, and an empty cluster has nothing to lose by that.
        for risk in &plan.risks {
            let is_exempt = self.has_founded && matches!(risk.consent, Consent::Apply(apply::Consent::Tolerance(_)));
            if is_exempt && !self.consents.contains(&risk.consent) {
                self.site
                    .note(&format!("{} is not needed: this rollout has just founded the cluster, which has no data to lose", risk.flag()));
                self.consents.push(risk.consent.clone());
            }
        }

        self.require_consents("the plan", &plan.risks)?;
        self.supervisor.confirm_plan(plan)
    }

    fn require_consents(&mut self, subject: &str, risks: &[Risk]) -> Result<(), Error> {
        let mut missing = Vec::new();
        for risk in risks {
            if self.consents.contains(&risk.consent) {
                continue;
            }
            // After one refusal, further questions are pointless.
            if missing.is_empty() && self.supervisor.ask_consent(risk) {
                self.consents.push(risk.consent.clone());
            } else {
                missing.push(format!("{} ({})", risk.reason, risk.flag()));
            }
        }

        if missing.is_empty() { Ok(()) } else { Err(Error::failed(format!("{subject} needs consent: {}", missing.join("; ")))) }
    }

    async fn change_nodes(&mut self, step: &Step, survey: &Survey) -> Result<(), Error> {
        let machines = Vec::from_iter(step.nodes.iter().filter_map(|name| survey.find(name)));
        match step.action {
            Action::Install => {
                for (node, _) in machines {
                    self.site.install(node).await?;
                }
                Ok(())
            }
            Action::Remove => {
                for (node, report) in machines {
                    // Only the installer's answer shows that the service on that host is this node's.
                    if let Some(report) = report {
                        self.site.stop(node).await?;
                        self.site.note(&format!("{} on {} still has a copy of the data; delete it", report.data_dir, node.name));
                    }
                    self.site.remove(node).await?;
                }
                Ok(())
            }
            _ => self.start_nodes(step, survey).await,
        }
    }

    async fn start_nodes(&mut self, step: &Step, survey: &Survey) -> Result<(), Error> {
        let is_founding = step.action == Action::Found;
        let mut nodes = Vec::new();
        let mut empty_nodes = Vec::new();
        for (node, report) in step.nodes.iter().filter_map(|name| survey.find(name)) {
            if !is_founding && report.is_some_and(|report| report.was_running && report.needs_restart) {
                let outages = self.site.find_outages(&node.name, &self.consents).await?;
                self.require_consents(&format!("restarting {} now", node.name), &outages)?;
            }

            // Afterwards nothing would tell a repetition which endpoint the node had.
            self.site.move_endpoint(node, report.and_then(|report| report.former_endpoint.as_deref()))?;
            if report.is_some_and(|report| !report.has_data) {
                empty_nodes.push(node);
            }
            nodes.push(node);
        }

        self.start_together(&nodes, if is_founding { &BundleKind::NewCluster } else { &BundleKind::Join }).await?;
        self.has_founded |= is_founding;
        self.site.await_nodes(&step.nodes).await?;

        // The start of an empty node has returned at once. Now that it has data, a second one only waits until it is ready.
        self.start_together(&empty_nodes, &BundleKind::Join).await
    }

    /// An earlier rollout may have stopped at a node that never became ready. Repeating it must not bring that fault to the next node.
    async fn await_updated_nodes(&self, survey: &Survey) -> Result<(), Error> {
        let nodes = Vec::from_iter(survey.members.iter().filter(|machine| is_updated(&machine.report)).map(|machine| &machine.node));
        self.start_together(&nodes, &BundleKind::Join).await
    }

    async fn start_together(&self, nodes: &[&NodeIdentity], kind: &BundleKind) -> Result<(), Error> {
        let results = join_all(nodes.iter().map(|node| self.site.start(node, kind))).await;
        Error::collect(results).map(drop)
    }

    /// Plans again, because nodes have joined or left since the review. A change that nobody has seen gets a review of its own.
    async fn apply(&mut self, step: &Step, reviewed: &RolloutPlan) -> Result<(), S::Error> {
        let mut plan = self.site.plan_apply().await.map_err(|error| stopped_at(step, error))?;
        if step.action == Action::PrepareRetirement {
            plan = plan.before_retirement();
        }
        if plan.is_empty() {
            return Ok(());
        }

        let risks = risks_of_apply(&plan);
        let has_consents = risks.iter().all(|risk| self.consents.contains(&risk.consent));
        if !has_consents || !reviewed.apply.as_ref().is_some_and(|reviewed| is_part_of(&plan, reviewed)) {
            self.review(&RolloutPlan { steps: vec![step.clone()], risks, apply: Some(plan.clone()), ..RolloutPlan::default() })?;
        }

        Ok(self.site.apply(&plan, plan.consents().into_iter().collect()).await.map_err(|error| stopped_at(step, error))?)
    }
}

fn is_part_of(plan: &Plan, whole: &Plan) -> bool {
    plan.changes.iter().all(|change| {
        let known = whole.changes.iter().find(|known| known.subject == change.subject);
        known.is_some_and(|known| change.differences.iter().all(|difference| known.differences.contains(difference)))
    })
}

fn stopped_at(step: &Step, error: Error) -> Error {
    error.with_context(&format!("the rollout has stopped at \"{step}\", and continues there when it is repeated"))
}

fn advise_recovery(error: Error, survey: &Survey) -> Error {
    match planner::describe_lost_disks(survey) {
        Some(sentence) => error.with_advice(&sentence),
        None => error,
    }
}

/// Whether a running node has the file's settings already.
fn is_updated(report: &InstallReport) -> bool {
    report.has_data && report.was_running && !report.changed && !report.needs_restart
}
