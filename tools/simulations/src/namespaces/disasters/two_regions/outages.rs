//! The ways in which a whole site is lost, and returns.

use super::sites::Site;
use crate::namespaces::disasters::two_regions::sites::SitesExt;
use crate::namespaces::world::World;
use concur_base::Time;
use concur_simulator::{Mode, Violation};
use easy_ext::ext;
use std::time::Duration;

/// Longer than any run.
const FOREVER: Duration = Duration::from_secs(3600);
/// The time after which real nodes close the connections of a peer that answers no ping.
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which a real node with a hung disk ignores its peers.
const DISK_STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that has been paused runs before its connections are back. It may still believe that it leads.
const RECONNECTION_TIME: Duration = Duration::from_millis(400);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutageKind {
    Crash,
    /// The processes stop, and their connections stay open at first.
    Pause,
    /// The machines stop with their monotonic clocks, and receive nothing. A leader resumes with no sign that it was replaced.
    Suspension,
    /// No sync returns. The outage ends with a power cycle.
    HungDisks,
    /// The nodes return at once, without their data.
    EmptyDisks,
    /// The site reaches no other.
    Isolation,
    /// The regions reach only the third site.
    CutBetweenRegions,
    /// The site's messages do not reach the opposite region. All other directions work.
    OneWayCut,
}

pub(super) struct Outage {
    pub(super) site: Site,
    kind: OutageKind,
    /// When the site loses its connections, if it has yet to.
    disconnects_at: Option<Time>,
    /// The links that it has cut, each from a sender to a receiver.
    cut_links: Vec<(usize, usize)>,
}

impl OutageKind {
    pub(super) const ALL: [Self; 8] = [
        Self::Crash,
        Self::Pause,
        Self::Suspension,
        Self::HungDisks,
        Self::EmptyDisks,
        Self::Isolation,
        Self::CutBetweenRegions,
        Self::OneWayCut,
    ];

    /// Whether the site's voters acknowledge nothing to the opposite region until the outage ends, and cannot get the grant.
    pub(super) fn is_total(self) -> bool {
        !matches!(self, Self::EmptyDisks | Self::CutBetweenRegions | Self::OneWayCut)
    }

    /// The coverage of a trial that the namespaces have survived.
    pub(super) fn coverage_name(self) -> &'static str {
        match self {
            Self::Crash => "survived a crash",
            Self::Pause => "survived a pause",
            Self::Suspension => "survived a suspension",
            Self::HungDisks => "survived hung disks",
            Self::EmptyDisks => "survived empty disks",
            Self::Isolation => "survived isolation",
            Self::CutBetweenRegions => "survived a cut between the regions",
            Self::OneWayCut => "survived a one-way cut",
        }
    }
}

#[ext(OutagesExt)]
pub(super) impl World<'_> {
    fn begin_outage(&mut self, site: Site, kind: OutageKind) -> Outage {
        let nodes = self.nodes_at(site);
        self.note(nodes[0], |_| format!("begins an outage of the site {site:?}: {kind:?}"));
        for &node in &nodes {
            self.stop_node(node, kind);
        }

        let timeout = match kind {
            OutageKind::Pause => Some(PING_TIMEOUT),
            OutageKind::HungDisks => Some(DISK_STALL_TIMEOUT),
            OutageKind::Suspension | OutageKind::Isolation => Some(Duration::ZERO),
            _ => None,
        };
        let mut outage = Outage { site, kind, disconnects_at: timeout.map(|timeout| self.now + timeout), cut_links: Vec::new() };
        let opposite_nodes = site.opposite().map(|opposite| self.nodes_at(opposite)).unwrap_or_default();
        if matches!(kind, OutageKind::CutBetweenRegions | OutageKind::OneWayCut) {
            self.cut_links(&mut outage, &nodes, &opposite_nodes);
        }
        if kind == OutageKind::CutBetweenRegions {
            self.cut_links(&mut outage, &opposite_nodes, &nodes);
        }
        self.advance_outage(&mut outage);
        outage
    }

    fn stop_node(&mut self, node: usize, kind: OutageKind) {
        let now = self.now;
        let is_running = self.nodes[node].process.is_some();
        match kind {
            OutageKind::Crash => self.cut_power(node, now + FOREVER),
            OutageKind::Pause => self.nodes[node].is_paused = is_running,
            OutageKind::Suspension if is_running => {
                let machine = &mut self.nodes[node];
                machine.is_paused = true;
                machine.suspended_clock = Some(machine.clock.read(now));
            }
            OutageKind::HungDisks => self.nodes[node].stalled_until = now + FOREVER,
            OutageKind::EmptyDisks => Mode::handle_lost_disk(self, node),
            _ => {}
        }
    }

    /// Cuts a silent site's connections once they have timed out.
    fn advance_outage(&mut self, outage: &mut Outage) {
        if outage.disconnects_at.take_if(|at| *at <= self.now).is_none() {
            return;
        }
        let (inside, outside): (Vec<_>, Vec<_>) = (0..self.nodes.len()).partition(|&node| Site::of_machine(node) == outage.site);
        self.cut_links(outage, &inside, &outside);
        self.cut_links(outage, &outside, &inside);
    }

    fn cut_links(&mut self, outage: &mut Outage, senders: &[usize], receivers: &[usize]) {
        for &sender in senders {
            for &receiver in receivers {
                self.links.set_direction_cut(sender, receiver, true);
                outage.cut_links.push((sender, receiver));
            }
        }
        self.announce_connections();
    }

    fn end_outage(&mut self, outage: Outage) -> Result<(), Violation> {
        let nodes = self.nodes_at(outage.site);
        self.note(nodes[0], |_| format!("ends the outage of the site {:?}", outage.site));
        for &node in &nodes {
            self.revive_node(node, outage.kind)?;
        }
        if matches!(outage.kind, OutageKind::Pause | OutageKind::Suspension) {
            self.run_for(RECONNECTION_TIME)?;
        }

        for (sender, receiver) in outage.cut_links {
            self.links.set_direction_cut(sender, receiver, false);
        }
        self.announce_connections();
        Ok(())
    }

    fn revive_node(&mut self, node: usize, kind: OutageKind) -> Result<(), Violation> {
        if self.nodes[node].is_paused {
            self.resume_node(node);
        }
        if kind == OutageKind::HungDisks {
            self.nodes[node].stalled_until = self.now;
            self.cut_power(node, self.now);
        }
        self.nodes[node].down_until = self.now;
        self.restart_node(node)
    }
}
