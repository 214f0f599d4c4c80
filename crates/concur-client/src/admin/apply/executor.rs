//! `Executor` carries out a plan: it lists the cluster, asks the rollout for an instruction, performs that, and starts again.
//! Creations that follow each other share one listing.
//!
//! It never repeats a request by itself. After a conflict or a lost reply, the next listing shows whether the step is still needed.

use super::progress::{PollTimer, ProgressLog};
use crate::admin::connection::directory_session::STALL_TIMEOUT;
use crate::admin::error::{Error, ErrorKind, Result};
use crate::admin::handle::{Admin, PARALLEL_CALLS_MAX};
use crate::admin::placement::reconfiguration::{Reconfiguration, SupersededChange};
use crate::directory::{ClusterView, DirectoryError, DirectoryRequest, NamespaceSettings};
use concur::apply::{self, Action, Consent, Plan, Step, Subject};
use concur_directory::apply::StartRollout;
use concur_directory::apply::{Instruction, Observation, Rollout};
use futures_util::stream::{self, StreamExt};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long failures that may heal can follow each other before the last one ends the apply.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often in a row the directory may accept one step before the apply concludes that it has no effect.
const REPEATS_MAX: u32 = 3;

pub(super) struct Executor<'a> {
    admin: &'a Admin,
    plan: &'a Plan,
    rollout: Rollout,
    progress: ProgressLog<'a>,
    timer: PollTimer,
    /// The sizes of the namespaces when the apply began; `None` before the first listing.
    used_bytes: Option<BTreeMap<String, u64>>,
    /// The namespace and the epoch that the last switch has ended. The directory learns of the next epoch a little later.
    ended_epoch: Option<(String, u64)>,
    /// How often the directory has accepted the current step.
    accepted_count: u32,
    /// Whether the directory has rejected the current step for a reason that waiting does not remove.
    was_rejected: bool,
    /// The time of the first in an unbroken series of failures.
    failing_since: Option<Instant>,
}

impl<'a> Executor<'a> {
    /// Fails if the plan lacks a consent, or has an obstacle.
    pub(super) fn new(admin: &'a Admin, plan: &'a Plan, granted: &[Consent]) -> Result<Self> {
        Ok(Self {
            admin,
            plan,
            rollout: plan.rollout(granted)?,
            progress: ProgressLog::new(&admin.connector, plan),
            timer: PollTimer::default(),
            used_bytes: None,
            ended_epoch: None,
            accepted_count: 0,
            was_rejected: false,
            failing_since: None,
        })
    }

    /// Performs all steps, and returns the differences that remain.
    pub(super) async fn run(&mut self) -> Result<Plan> {
        loop {
            match Box::pin(self.advance()).await {
                Ok(Some(remaining)) => return Ok(remaining),
                Ok(None) => self.failing_since = None,
                Err(error) => self.handle_failure(error)?,
            }
            self.timer.sleep().await;
        }
    }

    pub(super) fn describe_state(&self) -> String {
        self.progress.describe_state()
    }

    /// Performs one instruction. Returns the remaining differences once there is none.
    async fn advance(&mut self) -> Result<Option<Plan>> {
        let observation = self.observe().await?;
        let view = &observation.view;

        let (instruction, creations) = self.rollout.next_with_creations(&observation).map_err(apply::Error::from)?;
        match instruction {
            Instruction::Send { step, request } => {
                self.start_step(&step);
                self.send(&step, request, view).await?;

                // Without a directory, that request was only its bootstrap.
                for creation in creations.into_iter().filter(|_| view.has_directory) {
                    let Instruction::Send { step, request } = creation else { break };
                    self.failing_since = None;
                    self.start_step(&step);
                    self.send(&step, request, view).await?;
                }
            }
            Instruction::Switch { step, namespace, epoch, strategy } => {
                self.start_step(&step);
                self.switch(namespace, epoch, strategy).await?;
            }
            Instruction::Wait { step, reason } => {
                // While the directory has no quorum, the rollout cannot tell which step is the current one.
                if !view.is_stale {
                    self.start_step(&step);
                }
                self.progress.report_waiting(reason);
            }
            Instruction::Done(_) => {
                self.confirm_settings(view).await;
                self.await_new_namespaces(view).await;
                let observed = self.admin.add_reports(observation.view).await?;
                return Ok(Some(concur::apply::plan(self.plan.system(), &observed)?));
            }
        }
        Ok(None)
    }

    /// A fresh listing. Reports cost a call to every node, so they are read only at the start, and to explain a slow step.
    async fn observe(&mut self) -> Result<Observation> {
        let mut view = self.admin.list_all_namespaces().await?;
        if self.used_bytes.is_none() {
            self.used_bytes = Some(self.admin.add_reports(view.clone()).await?.used_bytes);
        } else if self.progress.step_time() >= STALL_TIMEOUT {
            view = self.admin.directory().await?.with_health(view).await;
        }

        let mut observation = Observation::from(view);
        observation.used_bytes = self.used_bytes.clone().unwrap_or_default();
        Ok(observation)
    }

    fn start_step(&mut self, step: &Step) {
        if self.progress.start_step(step) {
            self.timer = PollTimer::default();
            self.accepted_count = 0;
            self.was_rejected = false;
        }
    }

    async fn send(&mut self, step: &Step, request: DirectoryRequest, view: &ClusterView) -> Result {
        if !view.has_directory {
            // The request's precondition must come from a listing of the directory itself.
            self.admin.send(DirectoryRequest::bootstrap()).await?;
            return Ok(());
        }
        // The growth has ended between two listings.
        if let Some(reason) = cancellation_of(step, view).filter(|_| self.accepted_count > 0) {
            return Err(Error::failed(format!("the growth was cancelled, because {reason}")));
        }
        if self.accepted_count >= REPEATS_MAX {
            return Err(Error::failed(match &step.action {
                Action::SetQuorums { namespace, .. } => {
                    format!("{namespace} does not take these quorums; check with `concur status` whether a voter lags or is cut off")
                }
                _ => "the directory accepts this step, but does not keep it; check whether another apply undoes it".into(),
            }));
        }

        self.admin.send(request).await?;
        self.accepted_count += 1;
        Ok(())
    }

    async fn switch(&mut self, namespace: String, epoch: u64, strategy: String) -> Result {
        if self.ended_epoch.as_ref().is_some_and(|(name, ended_epoch)| *name == namespace && *ended_epoch == epoch) {
            self.progress.report_waiting(format!("{namespace} has not reported its new epoch to the directory"));
            return Ok(());
        }

        // The rollout has checked the consents of this step.
        let allow = [Consent::Tolerance(namespace.clone())];
        match self.admin.reconfigure_in_epoch(&Reconfiguration::SwitchStrategy(strategy), &namespace, epoch, &allow).await {
            Err(error) if error.downcast_ref::<SupersededChange>().is_none() => Err(error),
            _ => {
                self.ended_epoch = Some((namespace, epoch));
                Ok(())
            }
        }
    }

    /// Fails unless another listing may lead further.
    fn handle_failure(&mut self, error: Error) -> Result {
        let failing_since = *self.failing_since.get_or_insert_with(Instant::now);
        if may_heal(&error) && failing_since.elapsed() < OUTAGE_TIMEOUT {
            self.progress.report_waiting(error.to_string());
            return Ok(());
        }

        // Another apply may have been faster, for example to create a namespace. The next listing shows that.
        let is_rejection = !may_heal(&error) && error.downcast_ref::<DirectoryError>().is_some();
        if is_rejection && !self.was_rejected {
            self.was_rejected = true;
            return Ok(());
        }
        Err(error.with_context(&format!("the apply stopped {}", self.progress.describe_position())))
    }

    /// Waits for the members to apply their new settings. A failure is only a warning, because they keep trying.
    async fn confirm_settings(&self, view: &ClusterView) {
        let steps = self.plan.steps().filter(|step| has_settings(&step.action));
        let confirmations = Vec::from_iter(steps.map(|step| self.confirm_settings_of(namespaces_of(&step.subject, view))));
        stream::iter(confirmations).buffered(PARALLEL_CALLS_MAX).count().await;
    }

    async fn confirm_settings_of(&self, namespaces: &[String]) {
        for name in namespaces {
            if let Err(error) = self.admin.wait_for_settings(name).await {
                self.admin.connector.warn(&format!("the settings of {name} are recorded, but not confirmed by every member: {error}"));
                // One warning stands for all shards of a route.
                break;
            }
        }
    }

    /// Waits briefly until the nodes show the new namespaces. Those with settings are confirmed already.
    async fn await_new_namespaces(&self, view: &ClusterView) {
        let creations = self.plan.steps().filter(|step| matches!(step.action, Action::Create(_)) && !has_settings(&step.action));
        let mut names: Vec<&str> = creations.flat_map(|step| namespaces_of(&step.subject, view)).map(String::as_str).collect();
        // The newest ones are the most likely to be missing when the time is up.
        names.reverse();
        self.admin.await_new_namespaces(&names).await;
    }
}

/// Whether the cause of a failure may pass without the operator.
fn may_heal(error: &Error) -> bool {
    let is_outage = matches!(error.kind(), ErrorKind::Unreachable | ErrorKind::NoQuorum) && !error.has_found_tls_fault();
    let is_busy = matches!(error.downcast_ref(), Some(DirectoryError::Conflict | DirectoryError::NotReady(_)));
    let is_blocked = matches!(error.downcast_ref(), Some(apply::Error::NotReady(_)));
    is_outage || is_busy || is_blocked
}

fn has_settings(action: &Action) -> bool {
    match action {
        Action::Configure(_) => true,
        Action::Place(update) => update.settings != NamespaceSettings::default(),
        Action::Create(namespace) => namespace.settings != NamespaceSettings::default(),
        _ => false,
    }
}

/// Why the latest growth of a route was cancelled, if this step grows it.
fn cancellation_of<'a>(step: &Step, view: &'a ClusterView) -> Option<&'a String> {
    let (Subject::Route { keyspace, prefix }, Action::Grow { .. }) = (&step.subject, &step.action) else { return None };
    view.keyspace(keyspace)?.route(prefix)?.cancellation.as_ref()
}

/// A namespace's name, or the shards of a route.
fn namespaces_of<'a>(subject: &'a Subject, view: &'a ClusterView) -> &'a [String] {
    match subject {
        Subject::Namespace(name) => std::slice::from_ref(name),
        Subject::Route { keyspace, prefix } => {
            view.keyspace(keyspace).and_then(|it| it.route(prefix)).map_or(&[], |route| route.shards.as_slice())
        }
        _ => &[],
    }
}
