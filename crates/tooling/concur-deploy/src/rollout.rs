//! A [`Rollout`] brings a deployment's machines and its running cluster in line with its file.
//!
//! It asks every machine what its bundle would change, and observes the cluster (`survey`). A pure function turns that into a
//! [`RolloutPlan`] (`planner`), whose steps are taken once a [`Supervisor`] has confirmed them (`executor`). All I/O is in `remote_site`
//! and `ssh`. The plan compares the file's limits with the cluster (`limits`), and each step is followed by a check of its health (`faults`).
//!
//! It keeps no state: each step changes what the next survey finds. An interrupted rollout is therefore continued by repeating it.
//! While it runs, it keeps other rollouts off the machines (`lock`).

mod consent;
mod executor;
mod faults;
mod limits;
mod lock;
mod outages;
mod plan;
mod planner;
mod quotation;
mod remote_site;
mod ssh;
mod survey;
#[cfg(test)]
mod tests;

pub use consent::{Consent, Risk};
pub use lock::{MACHINE_LOCK_FILE, hold_machine_lock};
pub use plan::{Action, RolloutPlan, Step};

use crate::{Deployment, Error};
use concur_client::admin::Notice;
use executor::{Executor, Site};
use remote_site::RemoteSite;
use std::time::Duration;

/// The default of [`RolloutOptions::ssh_command`]. It asks no questions, because several machines are called at once, and it ends a
/// command whose connection is dead. It overrides a configuration that is meant for interactive logins.
pub const DEFAULT_SSH_COMMAND: &str =
    "ssh -T -o RemoteCommand=none -o BatchMode=yes -o ConnectTimeout=10 -o ServerAliveInterval=10 -o ServerAliveCountMax=3";

/// The settings of a [`Rollout`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RolloutOptions {
    /// Whether to found an empty cluster if no node has data.
    pub new_cluster: bool,
    /// The consents for risky steps. An unneeded consent is ignored.
    pub allow: Vec<Consent>,
    /// The program that runs a command on a machine, with its arguments, quoted as for a shell. It is called as
    /// `PROGRAM -- USER@HOST COMMAND…`, and must pass on its standard input.
    pub ssh_command: String,
    /// The user on the machines. A user other than root needs `sudo` without a password.
    pub ssh_user: String,
    /// The longest time for each wait. If `None`, a quorum and a reload of certificates get two minutes, and other waits ten.
    pub wait_time: Option<Duration>,
}

/// The person or program that reviews a rollout, and follows its progress.
pub trait Supervisor {
    /// The error with which it declines a plan.
    type Error: From<Error>;

    /// Receives a plan that has steps, before any question about it. A second plan follows if the cluster was down.
    ///
    /// # Errors
    ///
    /// An error ends the rollout.
    fn show_plan(&mut self, plan: &RolloutPlan) -> Result<(), Self::Error>;

    /// Whether it gives a consent that [`RolloutOptions::allow`] lacks.
    fn ask_consent(&mut self, risk: &Risk) -> bool;

    /// Confirms a plan that has all its consents.
    ///
    /// # Errors
    ///
    /// An error declines the plan, and ends the rollout.
    fn confirm_plan(&mut self, plan: &RolloutPlan) -> Result<(), Self::Error>;

    /// Learns that a step has finished.
    fn record_step(&mut self, step: &Step);
}

/// The changes of one deployment's machines and cluster.
pub struct Rollout<'a> {
    site: RemoteSite<'a>,
    options: RolloutOptions,
}

impl Default for RolloutOptions {
    fn default() -> Self {
        Self { new_cluster: false, allow: Vec::new(), ssh_command: DEFAULT_SSH_COMMAND.into(), ssh_user: "root".into(), wait_time: None }
    }
}

impl<'a> Rollout<'a> {
    /// Prepares a rollout, whose progress and warnings go to `listener`. It contacts nothing.
    ///
    /// # Errors
    ///
    /// Fails if two members share a host, if the file would lock out the client profile, or if the ssh command or its user is invalid.
    pub fn new(deployment: &'a Deployment, options: RolloutOptions, listener: fn(Notice<'_>)) -> Result<Self, Error> {
        planner::check_separate_hosts(&deployment.nodes())?;
        deployment.check_profile_certificate()?;
        Ok(Self { site: RemoteSite::new(deployment, &options, listener)?, options })
    }

    /// Plans the rollout. It changes nothing, neither on the machines nor in the deployment directory.
    ///
    /// # Errors
    ///
    /// Fails if a member's machine is unreachable or refuses its bundle, if the file does not fit the cluster, if no node has data and
    /// [`RolloutOptions::new_cluster`] is not set, or if the cluster is down and no step would help.
    pub async fn plan(&self) -> Result<RolloutPlan, Error> {
        let survey = self.site.survey().await?;
        let plan = planner::plan(&survey, self.options.new_cluster)?;
        match &survey.cluster {
            Err(outage) if plan.steps.is_empty() => Err(planner::advise_on_running_nodes(outage.clone(), &survey)),
            _ => Ok(plan),
        }
    }

    /// Plans the rollout, has `supervisor` confirm it, and takes its steps. Returns the plan of a last survey, which
    /// [has no differences](RolloutPlan::has_differences) if the rollout has reached its goal.
    ///
    /// # Errors
    ///
    /// As for [`plan`](Self::plan). It also stops if another rollout is running, at a missing consent, and at the first step that
    /// fails or leaves the cluster worse. The finished steps remain. Its error is [`Unhealthy`](crate::ErrorKind::Unhealthy) after such a
    /// step, and if a namespace does not serve at the end.
    pub async fn run<S: Supervisor>(&self, supervisor: &mut S) -> Result<RolloutPlan, S::Error> {
        // A rotation must not advance between two nodes.
        let _lock = self.site.deployment.certificates().lock()?;
        let _machine_locks = self.site.lock_machines().await?;
        Box::pin(Executor::new(&self.site, supervisor, &self.options).run()).await
    }
}

impl std::fmt::Debug for Rollout<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rollout").field("options", &self.options).finish_non_exhaustive()
    }
}
