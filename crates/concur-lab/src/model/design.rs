//! Converts between a [`Design`], which names regions, and a [`Candidate`], which indexes them.

use crate::model::candidate::Candidate;
use crate::model::observers::OBSERVERS_MAX;
use crate::model::search_space::{MEMBERS_MAX, SearchSpace};
use crate::model::text::error_finding;
use concur::{Design, Member, Region, System, ValidationError};

impl SearchSpace<'_> {
    /// The candidate for a design, and the search space in which it has the design's observers. It need not meet the constraints.
    ///
    /// # Errors
    ///
    /// C014 for a region that the scenario lacks, C018 for a leader without a voter, C027 for too many members, and the errors of
    /// [`System::validate`] for its quorums.
    pub fn resolve(&self, design: &Design) -> Result<(Self, Candidate), ValidationError> {
        let error = |code, key: &str, problem: String, fix: &str| ValidationError {
            findings: vec![error_finding(
                code,
                &format!("baseline.{key}"),
                problem,
                "the lab simulates this system as it is given",
                fix.into(),
            )],
        };
        let indexes = |key: &str, names: &[String], count_max: usize| {
            if names.len() > count_max {
                return Err(error("C027", key, format!("`{key}` has {} entries, and the limit is {count_max}", names.len()), "list fewer"));
            }
            let unknown = |name| error("C014", key, format!("the scenario has no region `{name}`"), "add it under `[regions]`");
            let mut indexes =
                names.iter().map(|name| self.places.find(name).ok_or_else(|| unknown(name))).collect::<Result<Vec<_>, _>>()?;
            indexes.sort_unstable();
            Ok(indexes)
        };
        let (replicas, observers) =
            (indexes("regions", &design.regions, MEMBERS_MAX)?, indexes("observers", &design.observers, OBSERVERS_MAX)?);
        check_quorums(design, &replicas)?;
        let find_leader = |name: &String| {
            let leader = replicas.iter().position(|&region| Some(region) == self.places.find(name));
            leader.ok_or_else(|| error("C018", "leader", format!("the leader's region `{name}` has no voter"), "name one of `regions`"))
        };
        let leader = design
            .leader
            .as_ref()
            .or(design.regions.first())
            .filter(|_| design.strategy.0.traits.has_leader)
            .map(find_leader)
            .transpose()?;
        let order = design.order.unwrap_or(self.order_of(design.strategy));
        let candidate = Candidate { strategy: design.strategy, replicas, leader, quorums: None, order }.with_quorum_rule(design.quorums);
        Ok((Self { stated_observers: Some((candidate.clone(), observers)), ..self.clone() }, candidate))
    }

    /// A candidate with the names of its regions.
    pub fn design(&self, candidate: &Candidate) -> Design {
        let name = |region: usize| self.places.names[region].clone();
        Design {
            strategy: candidate.strategy,
            regions: candidate.replicas.iter().copied().map(name).collect(),
            leader: candidate.leader_region().map(name),
            observers: self.observers(candidate).into_iter().map(name).collect(),
            quorums: candidate.quorum_rule(),
            order: Some(candidate.order),
        }
    }
}

fn check_quorums(design: &Design, replicas: &[usize]) -> Result<(), ValidationError> {
    let member = |(number, region): (usize, &usize)| Member { region: region.to_string(), ..Member::new(format!("n{number}"), "", "") };
    let system = System {
        quorum_size: replicas.len(),
        members: (1..).zip(replicas).map(member).collect(),
        regions: replicas.iter().map(|region| (region.to_string(), Region::default())).collect(),
        decision_making: design.strategy,
        quorums: design.quorums,
        ..System::default()
    };
    system.validate().map(drop).map_err(|mut error| {
        for finding in &mut error.findings {
            finding.field = format!("baseline.{}", if finding.field.starts_with("quorums") { &finding.field } else { "regions" });
        }
        error
    })
}
