//! Runs in which namespaces must survive the loss of either of their two regions, with a third site that holds none of their data.
//!
//! A run has two phases. In the first, outages of sites overlap with faults, moves and sometimes disasters, and only safety is checked.
//! In the second, `trials` tests the product's verdict against its outcome: each region is lost in turn, once the product calls the
//! namespaces protected. `sites` is the layout, and `outages` has the ways to lose a site.
//!
//! Some runs have neither phase. They test the namespaces' availability with one of the `bad_links` between the regions.

mod bad_links;
mod outages;
mod sites;
mod trials;

use super::{DISASTER, EPISODE_FAULTS};
use crate::namespaces::capacity::CapacityExt;
use crate::namespaces::clients::ClientsExt;
use crate::namespaces::convergence::ConvergenceExt;
use crate::namespaces::disasters::DisastersExt;
use crate::namespaces::disasters::losses::LossesExt;
use crate::namespaces::disasters::remedies::RemediesExt;
use crate::namespaces::disasters::two_regions::outages::OutagesExt;
use crate::namespaces::disasters::two_regions::sites::SitesExt;
use crate::namespaces::disasters::two_regions::trials::TrialsExt;
use crate::namespaces::faults::CONTINUOUS_FAULTS;
use crate::namespaces::operator::NAMES;
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::residency::ResidencyExt;
use crate::namespaces::run::{CLIENT, OPERATOR, new_script, run_world, short_or_long_timeout};
use crate::namespaces::world::{FOUNDER_COUNT, PRIMARY_NAME, World};
use crate::script::{Script, TURN_DURATION, Turns};
use crate::suite::Suite;
use bad_links::BadLinksExt;
use concur_base::Rng;
use concur_directory::{AdminRequest, DirectoryRequest, NodeState, Placement, RegionRule, Survival};
use concur_simulator::kind::Ordering;
use concur_simulator::{Options, Outcome, Violation};
use easy_ext::ext;
use outages::{Outage, OutageKind};
use sites::{HOME_JURISDICTION, Site};
use std::time::Duration;

/// The length of the first phase. It has room for two tie-breaks.
const ACTIVE_TIME: Duration = Duration::from_secs(14);
/// The last of each such interval of seeds has a bad link.
const BAD_LINK_SEED_INTERVAL: u64 = 10;

pub(crate) const SUITE: Suite = Suite {
    flag: "--two-regions",
    generate,
    run: |script, is_recorded| run_world(script, is_recorded, 1_000_000, |world| world.run_two_regions(Turns::of(script))),
    covering_seeds_min: 500,
    has_disks: true,
    continuous_faults: &CONTINUOUS_FAULTS,
    episode_faults: &EPISODE_FAULTS,
    situations: &[
        "zones as labels",
        "tie broken",
        "strong read checked",
        "survived a crash",
        "survived a pause",
        "survived a suspension",
        "survived hung disks",
        "survived empty disks",
        "survived isolation",
        "survived a cut between the regions",
        "survived a one-way cut",
        "served despite a flapping link",
        "served despite a lossy link",
        "served despite a slow link",
        "region relapsed",
        "region lost during a move",
        "region lost during sleep",
        "opposite region lost after failback",
        "survivors restarted without the third site",
        "member replaced",
        "namespace recovered",
        "namespace restored",
        "directory recovered",
    ],
    rare_situations: &["unprotected after a disaster", "former directory continued"],
};

/// Runs one seed. Of the options, the strategy and the faults apply; outages occur whatever the faults are.
///
/// The strategy needs a leader. The directory refuses the namespaces otherwise, which the run reports as a violation of liveness.
pub fn run(options: &Options, seed: u64) -> Outcome {
    SUITE.run_seed(options, seed)
}

fn generate(options: &Options, seed: u64) -> Script {
    let rng = &mut Rng::new(seed ^ 0x5eed_0202_0001);
    let machine_count = if rng.chance(500_000) { sites::MACHINES_MIN } else { rng.between(6, 7) as usize };
    let mut script = new_script(options, seed, machine_count, rng);
    script.schedule.ordering = Ordering::Total;
    script.schedule.tuning.absence_max = Some(short_or_long_timeout(5, rng));
    script.add_turns([OPERATOR, CLIENT, DISASTER].len(), ACTIVE_TIME);
    for _ in 0..rng.below(4) {
        let fault = EPISODE_FAULTS[rng.below(EPISODE_FAULTS.len() as u64) as usize];
        script.add_episode(fault, rng.below(ACTIVE_TIME.as_millis() as u64), rng.between(250, 2500), rng);
    }
    script.finish_faults(&CONTINUOUS_FAULTS, options, rng);
    script
}

#[ext(TwoRegionsExt)]
impl World<'_> {
    fn run_two_regions(&mut self, turns: Turns) -> Result<(), Violation> {
        (self.run.has_disasters, self.run.has_two_regions) = (true, true);
        self.lay_out_sites();
        self.populate_sites()?;

        if self.schedule.seed % BAD_LINK_SEED_INTERVAL == BAD_LINK_SEED_INTERVAL - 1 {
            self.repair_everything()?;
            self.run_bad_link_trial()?;
        } else {
            self.run_overlapping_outages(turns)?;
            self.repair_everything()?;
            self.run_trials()?;
        }
        self.repair_until(Self::check_nothing_missing, |_, _| true)?;
        self.check_audit_log()
    }

    /// Starts all nodes, and creates, writes and backs up the namespaces.
    fn populate_sites(&mut self) -> Result<(), Violation> {
        self.start_all_nodes()?;
        for name in NAMES {
            let request = self.either_region_creation(name);
            self.carry_out(&request, |directory| directory.namespace(name).is_some())?;
        }
        self.repair_until(|world| world.check_converged(), |_, _| true)?;
        for name in [PRIMARY_NAME, NAMES[0], NAMES[1]] {
            self.back_up(name);
        }
        Ok(())
    }

    fn either_region_creation(&mut self, name: &str) -> AdminRequest {
        // The region of `lead` asks first, so two namespaces may end up on different sides of a partition.
        let lead = self.choose(&[None, Some(Site::East), Some(Site::West)]).flatten();
        let mut request = self.restricted_creation(name, 4, RegionRule::Jurisdiction(HOME_JURISDICTION.into()));
        if let AdminRequest::CreateNamespace { spec, .. } = &mut request {
            spec.placement = Placement::Planned { replicas: 4, survive: Survival::EitherRegion };
            spec.settings.lead = lead.map(|site| vec![site.region().into()]);
        }
        request
    }

    /// The first phase. Every third run also has disasters, whose operator recovers namespaces and the directory.
    fn run_overlapping_outages(&mut self, mut turns: Turns) -> Result<(), Violation> {
        let has_disasters = self.schedule.seed.is_multiple_of(3);
        let mut outages: Vec<Outage> = Vec::new();
        self.schedule_episodes();

        let start = self.now;
        while self.now < start + ACTIVE_TIME {
            let elapsed = self.now.since(start);
            if turns.take(DISASTER, elapsed, &mut self.rng) {
                self.take_outage_turn(&mut outages)?;
                // Disasters come late, so that some find a grant.
                if has_disasters && elapsed > ACTIVE_TIME / 3 {
                    self.take_disaster_turn()?;
                }
            }
            if turns.take(OPERATOR, elapsed, &mut self.rng) {
                if self.rng.chance(40_000) {
                    self.order_move();
                }
                if has_disasters {
                    self.take_succession_turn()?;
                }
            }
            if turns.take(CLIENT, elapsed, &mut self.rng) {
                self.send_client_requests();
            }
            self.run_for(TURN_DURATION)?;
            outages.iter_mut().for_each(|outage| self.advance_outage(outage));
        }
        outages.into_iter().try_for_each(|outage| self.end_outage(outage))
    }

    /// Begins or ends an outage. One usually lasts long enough for a tie-break, and the next may begin before the failback.
    fn take_outage_turn(&mut self, outages: &mut Vec<Outage>) -> Result<(), Violation> {
        if !outages.is_empty() && self.rng.chance(40_000) {
            return self.end_outage(outages.remove(0));
        }
        if self.rng.chance(if outages.is_empty() { 300_000 } else { 15_000 }) {
            let site = self.choose(&[Site::East, Site::East, Site::West, Site::West, Site::Third]).expect("there are sites");
            // Without protection, empty disks may lose writes. That is a disaster.
            let kinds = Vec::from_iter(OutageKind::ALL.into_iter().filter(|kind| *kind != OutageKind::EmptyDisks));
            let kind = self.choose(&kinds).expect("there are kinds");
            if outages.iter().all(|outage| outage.site != site) {
                outages.push(self.begin_outage(site, kind));
            }
        }
        Ok(())
    }

    /// Applies the remedies, or orders a succession that no disaster has called for.
    fn take_succession_turn(&mut self) -> Result<(), Violation> {
        let name = self.choose(&NAMES).expect("there are names");
        let is_pending = self.run.ledger.directory.succession(name).is_some();
        match self.rng.below(80) {
            0..4 if is_pending => self.send_request(AdminRequest::CancelNamespaceChange(name.into())),
            0 => self.restore(name, name)?,
            1 => self.send_order(DirectoryRequest::recover_namespace(name, None)),
            2..6 => _ = self.back_up(name),
            _ => self.apply_remedies()?,
        }
        Ok(())
    }

    /// Drains a node whose region has a spare one, or takes a drained node back. Returns whether there was such a node.
    fn order_move(&mut self) -> bool {
        let has_spare = |&node: &usize| self.nodes_at(Site::of_machine(node)).len() > 2;
        // The founders keep the primary namespace, which needs one voter at each site.
        let candidates = Vec::from_iter((FOUNDER_COUNT..self.nodes.len()).filter(has_spare));
        let Some(node) = self.choose(&candidates) else { return false };

        let is_inactive = |&other: &usize| {
            let listed = self.run.ledger.directory.nodes.get(&self.run.hosts[other].identity.name);
            listed.is_none_or(|listed| listed.state != NodeState::Active)
        };
        let request = match self.nodes_at(Site::of_machine(node)).into_iter().find(is_inactive) {
            Some(drained) => AdminRequest::AddNode(self.run.hosts[drained].identity.clone()),
            None => AdminRequest::DrainNode(self.run.hosts[node].identity.name.clone()),
        };
        self.send_request(request);
        true
    }

    /// Sends each namespace a write and a strong read, at any nodes.
    fn send_client_requests(&mut self) {
        for name in NAMES {
            self.write_to(name);
            self.read_from(name);
        }
    }
}
