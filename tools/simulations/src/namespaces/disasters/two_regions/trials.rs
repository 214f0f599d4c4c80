//! Tests the verdict "protected" against its outcome: each region is lost in turn, and the namespaces must serve again without an operator.

use super::outages::{Outage, OutageKind};
use super::sites::Site;
use crate::namespaces::convergence::CONVERGENCE_TIMEOUT;
use crate::namespaces::convergence::ConvergenceExt;
use crate::namespaces::disasters::DisastersExt;
use crate::namespaces::disasters::survey::SurveyExt;
use crate::namespaces::disasters::two_regions::TwoRegionsExt;
use crate::namespaces::disasters::two_regions::outages::OutagesExt;
use crate::namespaces::disasters::two_regions::sites::SitesExt;
use crate::namespaces::world::World;
use crate::namespaces::world::WorldExt;
use crate::script::TURN_DURATION;
use concur_base::{Epoch, GroupId};
use concur_directory::recovery::{RecoveryStep, plan_recovery};
use concur_directory::{Namespace, Placement, Survival};
use concur_replica::{MemberState, Replica};
use concur_simulator::{Pending, Violation, node_index};
use easy_ext::ext;
use std::time::Duration;

/// The time within which a protected namespace must acknowledge a write after the loss of a region: twenty election timeouts. A
/// reconfiguration in flight needs two tie-breaks.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// Short, so that a trial begins at the first moment at which the verdict allows it.
const VERDICT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a run waits for protection after a disaster, which may have left the primary namespace in one region.
const PROTECTION_TIMEOUT_AFTER_DISASTER: Duration = Duration::from_secs(10);
/// The longest hold-down of a region that has relapsed: 32 times ten election timeouts.
const HOLD_DOWN_MAX: Duration = Duration::from_secs(240);

#[ext(TrialsExt)]
pub(super) impl World<'_> {
    fn run_trials(&mut self) -> Result<(), Violation> {
        let regions = if self.rng.chance(500_000) { [Site::East, Site::West] } else { [Site::West, Site::East] };
        if self.run.has_had_disaster && self.wait_for_protection(PROTECTION_TIMEOUT_AFTER_DISASTER)?.is_some() {
            self.coverage.insert("unprotected after a disaster");
            return Ok(());
        }
        for region in regions {
            self.run_trial(region)?;
        }
        self.coverage.insert("opposite region lost after failback");
        self.require_protection()
    }

    fn run_trial(&mut self, region: Site) -> Result<(), Violation> {
        self.require_protection()?;
        self.prepare_trial()?;

        let groups = self.either_region_groups();
        let is_settled = self.check_converged().is_ok() && self.run.hosts.iter().all(|host| host.jobs.is_empty());
        let epochs = Vec::from_iter(groups.iter().map(|&group| self.latest_epoch(group)));
        let is_moving = groups.iter().any(|group| self.run.ledger.directory.namespaces[group].target.is_some());
        let is_asleep =
            (0..self.nodes.len()).any(|node| groups.iter().any(|&group| self.replica(node, group).is_some_and(Replica::is_asleep)));
        self.coverage.extend(is_moving.then_some("region lost during a move"));
        self.coverage.extend(is_asleep.then_some("region lost during sleep"));

        let kind = self.choose(&OutageKind::ALL).expect("there are kinds");
        let mut outage = self.begin_outage(region, kind);
        if kind == OutageKind::Crash {
            self.check_no_recovery_planned(&groups)?;
        }
        self.await_writes(&groups, &mut outage)?;
        self.await_during(&mut outage, |world| world.check_grants_ended(&groups))?;
        self.coverage.insert(kind.coverage_name());

        if kind.is_total() && is_settled {
            groups.iter().zip(epochs).try_for_each(|(&group, epoch)| self.check_grant_used(group, epoch))?;
            if self.rng.chance(300_000) {
                self.restart_without_third_site(&groups, &mut outage)?;
            }
        }
        self.end_outage(outage)
    }

    /// Lets the namespaces fall asleep, or begins a move. Half of the trials do neither, and begin as soon as the verdict changes.
    fn prepare_trial(&mut self) -> Result<(), Violation> {
        let delay = match self.rng.below(4) {
            0 => self.random_millis(1000, 3000),
            1 if self.order_move() => self.random_millis(50, 500),
            _ => return Ok(()),
        };
        self.run_for(delay)?;
        self.require_protection()
    }

    /// Once the granted epoch has ended, the survivors need nobody else.
    fn restart_without_third_site(&mut self, groups: &[GroupId], outage: &mut Outage) -> Result<(), Violation> {
        let survivors = self.nodes_at(outage.site.opposite().expect("a trial loses a region"));
        self.await_during(outage, |world| world.check_epochs_stored(groups, &survivors))?;

        let third_site_outage = self.begin_outage(Site::Third, OutageKind::Crash);
        for &node in &survivors {
            self.crash(node, 20, 500);
        }
        self.await_writes(groups, outage)?;
        self.coverage.insert("survivors restarted without the third site");
        self.end_outage(third_site_outage)
    }

    /// Checks that `concur recover` would not replace a namespace whose survivors are about to get the grant.
    fn check_no_recovery_planned(&mut self, groups: &[GroupId]) -> Result<(), Violation> {
        // The survivors notice the closed connections, and have yet to ask.
        self.run_for(2 * TURN_DURATION)?;
        let Some((survey, _)) = self.survey() else { return Ok(()) };
        let is_needless = |step: &&RecoveryStep| matches!(step, RecoveryStep::RecoverNamespace { id, .. } if groups.contains(id));
        match plan_recovery(&survey).steps.iter().find(is_needless) {
            Some(step) => Err(Violation::new("recovery", format!("the namespace was called protected, but the plan is to {step}"))),
            None => Ok(()),
        }
    }

    /// Waits until each group has acknowledged a write that begins after this call.
    fn await_writes(&mut self, groups: &[GroupId], outage: &mut Outage) -> Result<(), Violation> {
        let first_write = self.run.ledger.next_write();
        self.await_during(outage, |world| {
            let is_silent = |group: &&GroupId| world.run.ledger.groups[*group].last_acknowledged.is_none_or(|write| write < first_write);
            groups.iter().find(is_silent).map_or(Ok(()), |&group| Err(format!("{} acknowledges no write", world.describe(group))))
        })
    }

    /// Runs clients, and no operator, until `check` finds nothing pending.
    fn await_during(&mut self, outage: &mut Outage, check: impl Fn(&Self) -> Result<(), Pending>) -> Result<(), Violation> {
        let deadline = self.now + FAILOVER_TIMEOUT;
        while let Err(pending) = check(self) {
            if self.now >= deadline {
                self.note_state();
                let message = format!("it was called protected, but after {FAILOVER_TIMEOUT:?} without {:?}, {pending}", outage.site);
                return Err(Violation::new("failover", message));
            }
            self.send_client_requests();
            self.run_for(TURN_DURATION)?;
            self.advance_outage(outage);
        }
        Ok(())
    }

    fn check_grants_ended(&self, groups: &[GroupId]) -> Result<(), Pending> {
        match groups.iter().find(|&&group| self.run.ledger.groups[&group].quorums.has_tie_break(self.latest_epoch(group))) {
            Some(&group) => Err(format!("{} remains in the epoch of its grant", self.describe(group))),
            None => Ok(()),
        }
    }

    /// Checks that the epoch after a grant has lost a voter. With four, the silent region would make the survivors wait and ask again.
    fn check_grant_used(&self, group: GroupId, granted_epoch: Epoch) -> Result<(), Violation> {
        let next = self.run.ledger.groups[&group].configurations.get(&Epoch(granted_epoch.0 + 1));
        if next.is_some_and(|next| next.voters().len() == 3) {
            return Ok(());
        }
        Err(Violation::new("failover", format!("{} demotes no silent voter after epoch {}", self.describe(group), granted_epoch.0)))
    }

    fn check_epochs_stored(&self, groups: &[GroupId], nodes: &[usize]) -> Result<(), Pending> {
        for &group in groups {
            let stored_epochs = &self.run.ledger.groups[&group].stored_epochs;
            let lags = |&&node: &&usize| {
                self.replica(node, group).is_some() && stored_epochs.get(&self.incarnation(node)) < Some(&self.latest_epoch(group))
            };
            if let Some(node) = nodes.iter().find(lags) {
                return Err(format!("n{node} has not stored the latest epoch of {}", self.describe(group)));
            }
        }
        Ok(())
    }

    /// Failback needs no operator either.
    fn require_protection(&mut self) -> Result<(), Violation> {
        let timeout = if self.coverage.contains("region relapsed") { CONVERGENCE_TIMEOUT + HOLD_DOWN_MAX } else { CONVERGENCE_TIMEOUT };
        let Some((group, gap)) = self.wait_for_protection(timeout)? else { return Ok(()) };
        self.note_state();
        let message = format!("after {timeout:?} without faults, {} is not protected: {gap}", self.describe(group));
        Err(Violation::new("liveness", message))
    }

    /// Returns a namespace that the product still does not call protected at the end of the time.
    fn wait_for_protection(&mut self, timeout: Duration) -> Result<Option<(GroupId, String)>, Violation> {
        let deadline = self.now + timeout;
        loop {
            let unprotected = self.either_region_groups().into_iter().find_map(|group| Some((group, self.protection_gap(group)?)));
            if unprotected.is_none() || self.now >= deadline {
                return Ok(unprotected);
            }
            self.run_for(VERDICT_POLL_INTERVAL)?;
        }
    }

    /// The verdict of `concur status`, from the latest directory and the reports of the running nodes.
    fn protection_gap(&self, group: GroupId) -> Option<String> {
        let ledger = &self.run.ledger;
        let history = &ledger.groups[&ledger.directory_id()];
        let directory_members = history.latest().expect("the directory has started");
        // The command's linearizable read waits until a quorum has started the directory's latest epoch.
        if !history.has_started(directory_members, self.schedule, |_| true) {
            return Some("the directory is changing its epoch".into());
        }

        let voting_epoch = |name: &str| {
            let replica = self.replica(node_index(name), group).filter(|replica| replica.role() == MemberState::Voter)?;
            Some(replica.settings().configuration.epoch)
        };
        ledger.directory.protection_gap(group, directory_members, self.schedule.strategies, voting_epoch).map(|gap| gap.to_string())
    }

    fn either_region_groups(&self) -> Vec<GroupId> {
        let has_two_regions =
            |namespace: &Namespace| matches!(namespace.spec.placement, Placement::Planned { survive: Survival::EitherRegion, .. });
        self.run.ledger.directory.live_namespaces().filter(|(_, namespace)| has_two_regions(namespace)).map(|(group, _)| group).collect()
    }

    fn latest_epoch(&self, group: GroupId) -> Epoch {
        self.run.ledger.groups[&group].latest().expect("the namespace has started").epoch
    }
}
