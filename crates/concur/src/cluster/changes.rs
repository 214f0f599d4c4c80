//! Changes a [`Cluster`] while it serves.
//!
//! The planner and the rollout are those of `concur apply`. This module observes the members for them, and performs their instructions.

use crate::apply::{self, Consent, Observed, Plan, Step};
use crate::cluster::member_lookup::first_running;
use crate::directory::{ClusterView, DirectoryRequest, NamespaceSettings};
use crate::{Cluster, ClusterError, DecisionMaking, ReconfigureError, Refused, RunningMember, System};
use concur_base::{Epoch, Wire};
use concur_directory::apply::{Instruction, Rollout, StartRollout};
use concur_directory::merge_listing;
use concur_node::handle::GroupStatus;
use concur_peers::{APPLY_LEVEL, Change, ChangeError, Configuration, Outcome};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long one step may take, including the failures that may pass by themselves.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Cluster {
    /// Changes the strategy of the namespace `default` while clients run. It does nothing if the namespace has that strategy already.
    /// [`apply`](Self::apply) changes the other namespaces.
    ///
    /// The data records the change, so a cluster with a [`data_dir`](System::data_dir) keeps the new strategy at its next start.
    ///
    /// # Errors
    ///
    /// [`ClusterError::Reconfigure`] if the namespace rejects the strategy, or has no quorum for a minute.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use concur::{DecisionMaking, System};
    ///
    /// let cluster = System::in_regions(["ireland", "tokyo", "virginia"]).concur().await?;
    /// cluster.switch(DecisionMaking::EPAXOS).await?;
    /// assert_eq!(cluster.member_at("tokyo")?.handle("default").ok_or("not a voter")?.status().await?.strategy, "epaxos");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn switch(&self, strategy: impl Into<DecisionMaking>) -> Result<(), ClusterError> {
        let change = Change::Switch { strategy: strategy.into().0.traits.name.into() };
        let deadline = Instant::now() + STEP_TIMEOUT;
        let configuration = loop {
            match self.reconfigure("default", None, change.clone()).await {
                Ok(configuration) => break configuration,
                Err(ClusterError::Reconfigure(ReconfigureError::Change(ChangeError::Same { .. }))) => return Ok(()),
                Err(error) if error.is_transient() && Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Err(error) => return Err(error),
            }
        };

        let is_current = |member: &RunningMember| member.epoch("default").is_none_or(|epoch| epoch >= configuration.epoch.0);
        self.await_members(is_current).await;
        Ok(())
    }

    /// Plans the steps that would make the cluster match a system, as `concur diff` does. It changes nothing.
    ///
    /// # Errors
    ///
    /// [`ClusterError::Plan`] if the system is invalid or no steps lead to it, and [`ClusterError::NewMembers`] if it adds members.
    pub async fn diff(&self, desired: &System) -> Result<Plan, ClusterError> {
        desired.validate().map_err(apply::Error::Invalid)?;
        self.refuse_new_members(desired)?;

        // A cluster that has just started has obstacles for a moment. Those that a stopped member causes last.
        let deadline = Instant::now() + STEP_TIMEOUT;
        let is_complete = self.members.iter().all(RunningMember::is_running);
        loop {
            let has_time = Instant::now() < deadline;
            match self.plan(desired).await {
                Ok(plan) if has_time && is_complete && plan.changes.iter().any(|change| change.obstacle.is_some()) => {}
                Err(error) if has_time && error.is_transient() => {}
                result => return result,
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Changes the cluster to match a system while clients run, as `concur apply` does: it creates namespaces, and changes their
    /// strategies, voters, quorums and settings. It removes no namespace; the returned plan lists the omitted ones as
    /// [`unmanaged`](Plan::unmanaged).
    ///
    /// The steps are not atomic. After an error, or if the future is dropped, repeat the call to continue.
    ///
    /// # Errors
    ///
    /// As for [`diff`](Self::diff). [`ClusterError::MissingConsent`] if a step needs [consent](Self::apply_with_consent).
    /// [`ClusterError::Unapplied`] names the changes that a running cluster cannot make, such as those of timeouts.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use concur::{Namespace, System};
    ///
    /// let mut system = System::in_regions(["ireland", "tokyo", "virginia"]);
    /// let cluster = system.concur().await?;
    ///
    /// system.namespaces.push(Namespace::new("orders"));
    /// println!("{}", cluster.diff(&system).await?);
    /// cluster.apply(&system).await?;
    /// cluster.member_at("tokyo")?.store("orders").ok_or("not a voter")?.put("1", "tea").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn apply(&self, desired: &System) -> Result<Plan, ClusterError> {
        self.apply_with_consent(desired, &[]).await
    }

    /// Like [`apply`](Self::apply), and allows the steps that widen residency, lower fault tolerance or affect clients as these consents
    /// say. [`Plan::consents`] lists those that a plan needs.
    ///
    /// # Errors
    ///
    /// As for [`apply`](Self::apply).
    pub async fn apply_with_consent(&self, desired: &System, consents: &[Consent]) -> Result<Plan, ClusterError> {
        let plan = self.diff(desired).await?;
        let mut rollout = plan.rollout(consents)?;
        let view = Box::pin(self.roll_out(&mut rollout)).await?;
        self.await_members(|member| has_applied(member, &view)).await;

        let deadline = Instant::now() + STEP_TIMEOUT;
        while let Err(reason) = Box::pin(self.copy_users_to_new_routes(&plan, &view)).await {
            if Instant::now() >= deadline {
                return Err(ClusterError::Unapplied(vec![format!("a new route may lack the users of its keyspace: {reason}")]));
            }
            sleep(POLL_INTERVAL).await;
        }

        let remaining = apply::plan(desired, &self.add_reports(view).await)?;
        let unapplied = self.describe_unapplied(&remaining);
        if unapplied.is_empty() { Ok(remaining) } else { Err(ClusterError::Unapplied(unapplied)) }
    }

    fn refuse_new_members(&self, desired: &System) -> Result<(), ClusterError> {
        // The system of a node list may leave its nodes out.
        if desired.has_unknown_nodes() {
            return Ok(());
        }
        let names = desired.numbered_members().into_iter().map(|member| member.name);
        let new_names: Vec<String> = names.filter(|name| self.node(name).is_none()).collect();
        if new_names.is_empty() { Ok(()) } else { Err(ClusterError::NewMembers(new_names)) }
    }

    async fn plan(&self, desired: &System) -> Result<Plan, ClusterError> {
        let observed = self.add_reports(self.list().await?).await;
        Ok(apply::plan(desired, &observed)?)
    }

    /// Performs all steps, and returns the final listing.
    async fn roll_out(&self, rollout: &mut Rollout) -> Result<ClusterView, ClusterError> {
        let used_bytes = self.used_bytes().await;
        let mut current_step = None;
        let mut deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let previous_step = current_step.clone();
            let reason = match self.advance(rollout, &used_bytes, &mut current_step).await {
                Ok(Progress::Done(view)) => return Ok(*view),
                Ok(Progress::Waiting(reason)) => reason,
                Err(error) if error.is_transient() => error.to_string(),
                Err(error) => return Err(error),
            };

            if current_step != previous_step {
                deadline = Instant::now() + STEP_TIMEOUT;
            } else if Instant::now() >= deadline {
                let step = current_step.map_or("list the cluster".into(), |step| step.to_string());
                return Err(ClusterError::Stalled { step, reason });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Performs one instruction, and stores its step in `current_step`.
    async fn advance(
        &self,
        rollout: &mut Rollout,
        used_bytes: &BTreeMap<String, u64>,
        current_step: &mut Option<Step>,
    ) -> Result<Progress, ClusterError> {
        let mut observation = concur_directory::apply::Observation::from(self.list().await?);
        observation.used_bytes.clone_from(used_bytes);

        match rollout.next(&observation).map_err(apply::Error::from)? {
            Instruction::Done(_) => return Ok(Progress::Done(Box::new(observation.view))),
            Instruction::Wait { step, reason } => {
                *current_step = Some(step);
                return Ok(Progress::Waiting(reason));
            }
            Instruction::Send { step, request } => {
                *current_step = Some(step);
                // The request's precondition must come from a listing of the directory itself.
                let request = if observation.view.has_directory { request } else { DirectoryRequest::bootstrap() };
                self.directory_member()?.directory().send(request).await?;
            }
            Instruction::Switch { step, namespace, epoch, strategy } => {
                *current_step = Some(step);
                self.reconfigure(&namespace, Some(Epoch(epoch)), Change::Switch { strategy }).await?;
            }
        }
        Ok(Progress::Waiting("the cluster accepts it, but does not keep it".into()))
    }

    /// Proposes a change once. With an `epoch`, the namespace rejects it in any other.
    async fn reconfigure(&self, namespace: &str, epoch: Option<Epoch>, change: Change) -> Result<Configuration, ClusterError> {
        let mut holders = Vec::from_iter(self.members.iter().filter(|member| member.group(namespace).is_some()));
        holders.sort_by_key(|member| !member.votes_in(namespace));
        // A new namespace starts on its members a moment after the directory lists it.
        let not_started = ReconfigureError::Refused(Refused::Stopping);
        if holders.is_empty() {
            return Err(not_started.into());
        }
        let group = first_running(&holders)?.group(namespace).ok_or(not_started)?;

        let timeout = self.system.timeouts.request;
        let proposal = match epoch {
            Some(epoch) => group.any_handle().change_in_epoch(epoch, change, timeout),
            None => group.any_handle().change(change, timeout),
        };
        let reply = proposal.await.map_err(ReconfigureError::Refused)?;
        match Outcome::from_bytes(&reply.body) {
            Ok(Outcome::Done(configuration)) => Ok(configuration),
            Ok(Outcome::Refused(error)) => Err(ReconfigureError::Change(error).into()),
            Err(_) => Err(ReconfigureError::Refused(Refused::Unknown).into()),
        }
    }

    /// Lists the cluster. Fails for the moment if the listing is no basis for a plan.
    async fn list(&self) -> Result<ClusterView, ClusterError> {
        let mut view = Box::pin(self.directory_member()?.directory().send(DirectoryRequest::list())).await?;
        if !view.has_directory {
            for member in self.running_members() {
                merge_listing(&mut view, Box::pin(member.directory().send(DirectoryRequest::list())).await?);
            }
        }

        if view.feature_level < APPLY_LEVEL {
            return Err(apply::Error::NotReady(format!("not every member has confirmed feature level {APPLY_LEVEL}")).into());
        }
        // A listing lags behind a reconfiguration, so a plan right after `switch` could see the former strategy.
        for namespace in &view.namespaces {
            if self.running_members().any(|member| member.epoch(&namespace.name) > Some(namespace.epoch)) {
                return Err(apply::Error::NotReady(format!("{} has not reported its new epoch yet", namespace.name)).into());
            }
        }
        Ok(view)
    }

    async fn add_reports(&self, view: ClusterView) -> Observed {
        let mut observed = Observed::new(view);
        observed.used_bytes = self.used_bytes().await;
        observed.key_counts = self.largest(|status| status.gauges.get("keys").copied().unwrap_or(0)).await;
        for member in &self.members {
            observed.node_settings.insert(member.name().into(), self.system.node_settings());
        }
        observed
    }

    /// The size of each namespace's largest copy.
    async fn used_bytes(&self) -> BTreeMap<String, u64> {
        self.largest(|status| status.storage_used_bytes).await
    }

    /// For each namespace, the largest value of a measure among its copies.
    async fn largest(&self, measure: fn(&GroupStatus) -> u64) -> BTreeMap<String, u64> {
        let groups: Vec<_> = self.running_members().flat_map(RunningMember::groups).collect();
        let mut sizes = BTreeMap::new();
        for group in groups {
            if let Ok(status) = group.any_handle().status().await {
                let size: &mut u64 = sizes.entry(group.name.clone()).or_default();
                *size = measure(&status).max(*size);
            }
        }
        sizes
    }

    /// The differences that no step removes, as sentences.
    fn describe_unapplied(&self, remaining: &Plan) -> Vec<String> {
        let mut sentences = Vec::new();
        // All members have the same settings.
        for setting in remaining.restarts.iter().take(1).flat_map(|restart| &restart.settings) {
            let from = setting.from.as_deref().unwrap_or("unset");
            let to = setting.to.as_deref().unwrap_or("unset");
            sentences.push(format!("`{}` is {from}, and becomes {to} only at the next start", setting.key));
        }

        let desired = remaining.system();
        if !desired.data_dir.as_os_str().is_empty() && desired.data_dir != self.system.data_dir {
            sentences.push(format!("`data_dir` is {}, and cannot change", self.system.data_dir.display()));
        }
        if desired.cluster_token != self.system.cluster_token {
            sentences.push("`cluster_token` cannot change".into());
        }
        sentences.extend(remaining.node_differences.iter().cloned());
        sentences
    }

    /// Gives the running members the time of one request to follow a committed change. A slower member follows later.
    async fn await_members(&self, has_followed: impl Fn(&RunningMember) -> bool) {
        let deadline = Instant::now() + self.system.timeouts.request;
        while Instant::now() < deadline && !self.running_members().all(&has_followed) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A running member, if possible one that has the directory and the primary namespace. Only such a member can create a namespace.
    fn directory_member(&self) -> Result<&RunningMember, ClusterError> {
        let mut members = Vec::from_iter(&self.members);
        members.sort_by_cached_key(|member| {
            let directory = member.directory_handle();
            (directory.local_copy().is_none(), directory.primary_entry().is_none())
        });
        first_running(&members)
    }

    fn running_members(&self) -> impl Iterator<Item = &RunningMember> {
        self.members.iter().filter(|member| member.is_running())
    }
}

/// The state of a rollout after one instruction.
enum Progress {
    /// No step remains. This is the final listing.
    Done(Box<ClusterView>),
    /// A step remains. This is the reason, in case that it lasts.
    Waiting(String),
}

/// Whether a member runs every namespace in which it votes, in the listed epoch and with the listed settings.
fn has_applied(member: &RunningMember, view: &ClusterView) -> bool {
    let mut own_namespaces = view.namespaces.iter().filter(|namespace| namespace.voters.iter().any(|voter| voter == member.name()));
    own_namespaces.all(|namespace| {
        let Some(group) = member.group(&namespace.name) else { return false };
        let applied = group.settings();
        // A member stores its preferred leaders in another form.
        let mut listed: NamespaceSettings = namespace.spec.settings.clone();
        listed.lead = None;
        member.epoch(&namespace.name) >= Some(namespace.epoch) && listed.or(&applied) == applied
    })
}
