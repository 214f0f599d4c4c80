//! Compares a [`System`] with the running cluster, and changes the cluster to match it.
//!
//! The planner and its rollout perform no I/O, and are in `concur::apply`. This module observes the cluster for them (`observation`), waits
//! until a new cluster can take changes (`readiness`), and performs the rollout's instructions (`executor`, `progress`). It keeps no state
//! between calls, so an interrupted apply is continued by repeating it.

mod executor;
mod observation;
mod progress;
mod readiness;
mod route_users;

use super::error::{Error, ErrorKind, Result};
use super::handle::Admin;
use concur::System;
use concur::apply::{self, Consent, Plan};
use executor::Executor;
use std::time::{Duration, Instant};

/// Options of [`Admin::apply`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ApplyOptions {
    /// The consents for steps that widen residency, lower fault tolerance or affect clients. An unneeded consent is ignored.
    pub allow: Vec<Consent>,
    /// The longest time for the whole apply. If `None`, a cluster that is still starting gets one minute, and the steps have no limit.
    pub wait_time: Option<Duration>,
}

impl Admin {
    /// Plans the steps that would make the cluster match `desired`. It changes nothing, and a `viewer` may call it.
    ///
    /// # Errors
    ///
    /// As for [`observe`](Self::observe), and [`ErrorKind::InvalidInput`] if `desired` is invalid, or no steps lead to it.
    pub async fn diff(&self, desired: &System) -> Result<Plan> {
        let observed = self.observe().await?;
        Ok(concur::apply::plan(desired, &observed)?)
    }

    /// Describes the running cluster as a system, without secrets.
    ///
    /// # Errors
    ///
    /// As for [`observe`](Self::observe).
    pub async fn export_system(&self) -> Result<System> {
        Ok(self.observe().await?.to_system())
    }

    /// Changes the cluster to match `desired` while clients run, and reports its progress to the [listener](Self::with_listener). It removes
    /// no namespace. Returns the differences that remain, such as the settings that only a restart changes.
    ///
    /// # Errors
    ///
    /// As for [`observe_when_ready`](Self::observe_when_ready), [`diff`](Self::diff) and [`apply_plan`](Self::apply_plan).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(admin: concur_client::admin::Admin) -> Result<(), Box<dyn std::error::Error>> {
    /// use concur_client::admin::ApplyOptions;
    ///
    /// let mut system = admin.export_system().await?;
    /// system.set("system.decision_making", "\"epaxos\"")?;
    /// println!("{}", admin.diff(&system).await?);
    ///
    /// let remaining = admin.apply(&system, &ApplyOptions::default()).await?;
    /// assert!(!remaining.has_differences(false));
    /// # Ok(()) }
    /// ```
    pub async fn apply(&self, desired: &System, options: &ApplyOptions) -> Result<Plan> {
        // An invalid system must not wait for a cluster.
        desired.validate().map_err(apply::Error::Invalid)?;

        let started_at = Instant::now();
        let observed = self.observe_when_ready(desired, options.wait_time).await?;
        let plan = concur::apply::plan(desired, &observed)?;

        let time_left = options.wait_time.map(|wait_time| wait_time.saturating_sub(started_at.elapsed()));
        self.apply_plan(&plan, &ApplyOptions { wait_time: time_left, ..options.clone() }).await
    }

    /// Like [`apply`](Self::apply), for a plan that somebody has reviewed. It plans again as it proceeds, and makes only the changes that
    /// `plan` shows. The steps are not atomic: after an error, a new plan has those that remain.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Failed`] if a consent is missing, another operator has changed something, or the cluster rejects a step. In the first two
    /// cases, [`Error::downcast_ref`] gives a [`concur::apply::Error`]. [`ErrorKind::Unreachable`] if the wait time passes.
    pub async fn apply_plan(&self, plan: &Plan, options: &ApplyOptions) -> Result<Plan> {
        let mut executor = Executor::new(self, plan, &options.allow)?;
        let wait_time = options.wait_time.unwrap_or(Duration::MAX);

        match tokio::time::timeout(wait_time, Box::pin(executor.run())).await {
            Ok(result) => {
                // This also follows a failure, because the next plan no longer adds those routes.
                let copy_result = Box::pin(self.copy_users_to_new_routes(plan)).await;
                result.and_then(|remaining| copy_result.map(|()| remaining))
            }
            Err(_) => {
                let state = executor.describe_state();
                Err(Error::unreachable(format!(
                    "--wait-time has passed {state}. The finished steps remain; repeat the command to continue"
                )))
            }
        }
    }
}

impl From<apply::Error> for Error {
    fn from(error: apply::Error) -> Self {
        let kind = if matches!(error, apply::Error::Invalid(_)) { ErrorKind::InvalidInput } else { ErrorKind::Failed };
        let message = error.message();
        Self::caused_by(kind, error).with_message(message)
    }
}
