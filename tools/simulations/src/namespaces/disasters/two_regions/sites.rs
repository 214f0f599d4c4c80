//! The layout of a run: two regions of one jurisdiction with two or three nodes each, and one node abroad.

use crate::namespaces::host::Host;
use crate::namespaces::world::World;
use easy_ext::ext;

pub(super) const MACHINES_MIN: usize = 5;
pub(super) const HOME_JURISDICTION: &str = "jp";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Site {
    East,
    West,
    Third,
}

impl Site {
    /// The three founders are at different sites. The other machines alternate between the regions.
    pub(super) fn of_machine(node: usize) -> Self {
        match node {
            2 => Self::Third,
            0 | 3 | 5 => Self::East,
            _ => Self::West,
        }
    }

    pub(super) fn region(self) -> &'static str {
        match self {
            Self::East => "ap-northeast-1",
            Self::West => "ap-northeast-3",
            Self::Third => "ap-northeast-2",
        }
    }

    /// The other region. The third site has none.
    pub(super) fn opposite(self) -> Option<Self> {
        match self {
            Self::East => Some(Self::West),
            Self::West => Some(Self::East),
            Self::Third => None,
        }
    }
}

#[ext(SitesExt)]
pub(super) impl World<'_> {
    /// Labels each machine with its region or, in a third of the runs, with a zone of its own.
    fn lay_out_sites(&mut self) {
        let has_zones = self.rng.chance(330_000);
        self.coverage.extend(has_zones.then_some("zones as labels"));
        for site in [Site::East, Site::West, Site::Third] {
            let jurisdiction = if site == Site::Third { "kr" } else { HOME_JURISDICTION };
            for (node, zone) in self.nodes_at(site).into_iter().zip(["a", "b", "c"]) {
                let label = format!("{}{}", site.region(), if has_zones { zone } else { "" });
                self.run.hosts[node] = Host::new(node, &label);
                self.run.jurisdictions.insert(label, jurisdiction);
            }
        }
    }

    fn nodes_at(&self, site: Site) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&node| Site::of_machine(node) == site).collect()
    }
}
