//! Orders the changes of a group's voters, strategy and quorums.
//!
//! Each candidate order is rehearsed. The best one is valid, needs no missing node, and keeps the most tolerance. A path needs consent if
//! *any* of its configurations survives fewer failures than the one before. The rest of a path therefore never needs more consent than
//! the whole, which lets an operator repeat an interrupted command unchanged.

use super::decline::first_decline;
use super::model::Model;
use super::spec::{DesiredGroup, Voters};
use super::{Action, Subject, Tolerance};
use crate::{DirectoryError, NamespaceUpdate, Placement, QuorumChoice, Survival};
use concur_base::GroupId;
use concur_peers::Change;

/// A part of a path. It is skipped if it would change nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    ResetQuorums,
    Place,
    Switch,
    SetQuorums,
}

/// The order that works from any valid state.
pub(super) const GENERAL_ORDER: &[Stage] = &[Stage::ResetQuorums, Stage::Place, Stage::Switch, Stage::SetQuorums];

/// The candidates. Of equally good ones, the first is chosen.
const ORDERS: [&[Stage]; 5] = [
    &[Stage::Place, Stage::Switch, Stage::SetQuorums],
    &[Stage::Switch, Stage::Place, Stage::SetQuorums],
    &[Stage::Switch, Stage::SetQuorums, Stage::Place],
    GENERAL_ORDER,
    &[Stage::ResetQuorums, Stage::Switch, Stage::Place, Stage::SetQuorums],
];

/// One group on its way to a goal.
#[derive(Debug, Clone)]
pub(super) struct Rehearsal {
    pub(super) model: Model,
    pub(super) id: GroupId,
    /// The tolerance of each configuration so far.
    tolerances: Vec<Tolerance>,
    obstacle: Option<String>,
}

/// The steps that bring a namespace, or all shards of a route, to a goal.
#[derive(Debug, Clone)]
pub(super) struct Path {
    pub(super) actions: Vec<Action>,
    pub(super) groups: Vec<Rehearsal>,
}

/// A step that a rehearsal refused.
#[derive(Debug)]
pub(super) struct Refusal {
    /// The file's key for that step.
    pub(super) key: &'static str,
    pub(super) error: DirectoryError,
}

/// The steps that may move a group's voters.
#[derive(Debug, Default)]
pub(super) struct VoterOrders {
    /// The step that changes its voters or its rule.
    pub(super) placement: Option<Action>,
    /// The step that sets its `lead`. That follows the path with the other settings, so the path has its moves, but not the step.
    pub(super) lead: Option<Action>,
}

/// The best path of these groups to `goal`.
pub(super) fn best_path(groups: &[Rehearsal], goal: &DesiredGroup, orders: &VoterOrders) -> Result<Path, Refusal> {
    let mut best: Option<Path> = None;
    let mut general_refusal = None;
    for order in ORDERS {
        match Path::rehearse(groups, order, goal, orders) {
            Ok(path) if path.obstacle().is_none() && path.first_decline().is_none() => return Ok(path),
            Ok(path) if best.as_ref().is_none_or(|best| path.score() > best.score()) => best = Some(path),
            // The other orders may also fail because of the present state, which the file cannot mend.
            Err(refusal) if order == GENERAL_ORDER => general_refusal = Some(refusal),
            Ok(_) | Err(_) => {}
        }
    }
    best.ok_or_else(|| general_refusal.unwrap_or(Refusal { key: "decision_making", error: DirectoryError::Conflict }))
}

/// The step that orders a goal's voters and its rule, if it specifies either.
pub(super) fn placement_action(goal: &DesiredGroup) -> Option<Action> {
    let mut update = NamespaceUpdate { regions: goal.regions.clone(), ..NamespaceUpdate::default() };
    match &goal.voters {
        Some(Voters::Preferred(entries)) => return Some(Action::PreferVoters(entries.clone())),
        Some(Voters::Pinned(members)) => update.members = Some(members.iter().cloned().collect()),
        Some(Voters::Planned { replicas, survive }) => {
            update.placement = Some(Placement::Planned { replicas: *replicas, survive: *survive });
        }
        None if goal.regions.is_none() => return None,
        None => {}
    }
    Some(Action::Place(Box::new(update)))
}

impl Path {
    /// The failures that every configuration survives.
    pub(super) fn lowest_tolerance(&self) -> Option<Tolerance> {
        self.groups.iter().flat_map(|group| &group.tolerances).copied().reduce(Tolerance::weakest)
    }

    /// The tolerance before and after the first change that lowers it.
    pub(super) fn first_decline(&self) -> Option<(Tolerance, Tolerance)> {
        self.groups.iter().find_map(|group| first_decline(&group.tolerances))
    }

    /// The group that ends with the lowest tolerance. Of equal shards, it is the one that changes most.
    pub(super) fn weakest_group(&self) -> Option<&Rehearsal> {
        self.groups.iter().min_by_key(|group| {
            let tolerance = group.model.tolerance(group.id);
            (tolerance.nodes, tolerance.regions, tolerance.zones, std::cmp::Reverse(group.tolerances.len()))
        })
    }

    pub(super) fn obstacle(&self) -> Option<&String> {
        self.groups.iter().find_map(|group| group.obstacle.as_ref())
    }

    fn score(&self) -> (bool, bool, usize, usize, usize) {
        let lowest = self.lowest_tolerance().unwrap_or_default();
        (self.obstacle().is_none(), self.first_decline().is_none(), lowest.nodes, lowest.regions, lowest.zones)
    }

    fn rehearse(groups: &[Rehearsal], order: &[Stage], goal: &DesiredGroup, orders: &VoterOrders) -> Result<Self, Refusal> {
        let mut path = Self { actions: Vec::new(), groups: groups.to_vec() };
        for stage in order {
            let action_count = path.actions.len();
            match stage {
                Stage::ResetQuorums => path.set_quorums(goal.quorums.map(|_| QuorumChoice::Majority))?,
                Stage::Place => path.place(goal, orders.placement.as_ref())?,
                Stage::Switch => path.switch(&goal.strategy)?,
                Stage::SetQuorums => path.set_quorums(goal.quorums)?,
            }

            // The cluster may balance between two steps. The next step is rehearsed without that move, so only its losses count.
            if path.actions.len() > action_count {
                for group in &mut path.groups {
                    let unbalanced = group.model.tolerance(group.id);
                    let balanced = group.model.tolerances_while_balanced(group.id);
                    group.tolerances.extend(balanced.into_iter().filter(|tolerance| !tolerance.covers(unbalanced)));
                }
            }
        }
        if let Some(action) = &orders.lead {
            for group in &mut path.groups {
                group.follow(action).map_err(|error| Refusal { key: "lead", error })?;
            }
        }
        if !path.actions.is_empty() {
            for group in &mut path.groups {
                group.tolerances.extend(group.model.tolerances_while_balanced(group.id));
            }
        }
        Ok(path)
    }

    fn set_quorums(&mut self, quorums: Option<QuorumChoice>) -> Result<(), Refusal> {
        let Some(quorums) = quorums else { return Ok(()) };
        for group in &mut self.groups {
            let namespace = group.model.namespace(group.id);
            if QuorumChoice::of(&namespace.configuration) != quorums {
                self.actions.push(Action::SetQuorums { namespace: namespace.name.clone(), quorums });
                group.reconfigure(&quorums.change()).map_err(|error| Refusal { key: "quorums", error })?;
            }
        }
        Ok(())
    }

    fn switch(&mut self, strategy: &str) -> Result<(), Refusal> {
        for group in &mut self.groups {
            let namespace = group.model.namespace(group.id);
            if namespace.configuration.strategy != strategy {
                self.actions.push(Action::Switch { namespace: namespace.name.clone(), strategy: strategy.into() });
                group.switch(strategy).map_err(|error| Refusal { key: "decision_making", error })?;
            }
        }
        Ok(())
    }

    /// A voter that becomes an observer must first have left, so the observers follow the placement.
    fn place(&mut self, goal: &DesiredGroup, placement: Option<&Action>) -> Result<(), Refusal> {
        if let Some(action) = placement {
            self.order(action.clone()).map_err(|error| Refusal { key: placement_key(goal), error })?;
        }

        let Some(observers) = &goal.observers else { return Ok(()) };
        let has_observers = |group: &Rehearsal| {
            let (spec, _) = group.model.namespace(group.id).present_placement();
            group.model.directory.is_on_every_node(group.id) || spec.observers.as_ref() == Some(observers)
        };
        if !self.groups.iter().all(has_observers) {
            let action = Action::SetObservers(observers.iter().cloned().collect());
            self.order(action).map_err(|error| Refusal { key: "observers", error })?;
        }
        Ok(())
    }

    /// Gives all groups one order, as the directory does for a route.
    fn order(&mut self, action: Action) -> Result<(), DirectoryError> {
        for group in &mut self.groups {
            group.carry_out(&action)?;
        }
        self.actions.push(action);
        Ok(())
    }
}

impl Rehearsal {
    /// Begins at a group's present configuration in `model`.
    pub(super) fn new(model: Model, id: GroupId) -> Self {
        Self { tolerances: vec![model.tolerance(id)], model, id, obstacle: None }
    }

    /// The same group after the missing nodes have returned, and it has finished the move that they held up.
    pub(super) fn healed(&self) -> Self {
        let mut model = self.model.healed();
        if !model.directory.is_placed(model.namespace(self.id)) && model.settle(self.id).is_err() {
            // The move has another obstacle, and a new placement may replace it.
            model = self.model.healed();
        }
        Self::new(model, self.id)
    }

    fn switch(&mut self, strategy: &str) -> Result<(), DirectoryError> {
        self.reconfigure(&Change::Switch { strategy: strategy.into() })
    }

    fn reconfigure(&mut self, change: &Change) -> Result<(), DirectoryError> {
        self.note_missing_voter();
        self.model.reconfigure(self.id, change)?;
        self.check_tie_break()?;
        self.tolerances.push(self.model.tolerance(self.id));

        // Where the cluster chooses the voters, their number follows the quorums.
        if self.model.directory.is_on_every_node(self.id) {
            self.tolerances.extend(self.model.settle(self.id)?);
        }
        Ok(())
    }

    /// The members refuse a strategy or quorums under which the directory could not break their tie.
    fn check_tie_break(&self) -> Result<(), DirectoryError> {
        let configuration = &self.model.namespace(self.id).configuration;
        let has_leader = (self.model.environment.find_strategy)(&configuration.strategy).is_none_or(|strategy| strategy.traits.has_leader);
        let can_break_tie = has_leader && QuorumChoice::of(configuration) == QuorumChoice::Majority;
        if can_break_tie || self.model.required_survival(self.id) != Survival::EitherRegion {
            return Ok(());
        }
        let reason = "surviving either region needs a strategy with a leader, and majority quorums; keep those, or change `survive`";
        Err(DirectoryError::Impossible(reason.into()))
    }

    /// Records an order, and moves the group accordingly.
    fn follow(&mut self, action: &Action) -> Result<(), DirectoryError> {
        let subject = Subject::Namespace(self.model.namespace(self.id).name.clone());
        if let Some(request) = subject.step(action.clone()).request() {
            self.model.send(request)?;
        }
        // The order alone can begin or end the tie-break.
        self.tolerances.push(self.model.tolerance(self.id));
        let tolerances = self.model.settle(self.id)?;
        self.tolerances.extend(tolerances);
        Ok(())
    }

    /// Follows an order that the group must be able to complete.
    fn carry_out(&mut self, action: &Action) -> Result<(), DirectoryError> {
        self.follow(action)?;
        self.note_missing_voter();

        let directory = &self.model.directory;
        let is_complete = match action {
            Action::PreferVoters(entries) => self.has_preferred_voters(entries),
            _ => directory.is_placed(self.model.namespace(self.id)) && self.has_required_spread(),
        };
        if !is_complete {
            let reason = "the active nodes cannot give it this placement; add a node in an allowed region, or ask for fewer voters";
            return Err(DirectoryError::Impossible(reason.into()));
        }
        Ok(())
    }

    /// The directory judges a placement by its labels alone. Only `survive = "region"` may settle for zones.
    fn has_required_spread(&self) -> bool {
        let voters = self.model.namespace(self.id).voters();
        let required = self.model.required_survival(self.id);
        required == Survival::Region || self.model.domains.meets(voters.iter().map(|name| self.model.label_of(name)), required)
    }

    /// Whether the voters are the named nodes, and one more node for each entry that names a region.
    fn has_preferred_voters(&self, entries: &[String]) -> bool {
        let members = &self.model.namespace(self.id).configuration.members;
        let mut matched_entries = Vec::new();
        for voter in members.iter().filter(|member| member.role.votes()) {
            matched_entries.push(if entries.contains(&voter.name) { &voter.name } else { &voter.region });
        }
        matched_entries.sort();
        entries.is_empty() || matched_entries.into_iter().eq(entries)
    }

    /// An absent voter blocks every reconfiguration except its own replacement.
    fn note_missing_voter(&mut self) {
        let namespace = self.model.namespace(self.id);
        let missing_nodes = self.model.missing_nodes();
        if let Some(voter) = namespace.voters().iter().find(|voter| missing_nodes.contains(voter)) {
            let reason = format!("{} needs the voter {voter}, which is unreachable; start it, or replace it first", namespace.name);
            self.obstacle.get_or_insert(reason);
        }
    }
}

/// The key at which a refused placement is reported.
pub(super) fn placement_key(goal: &DesiredGroup) -> &'static str {
    match (&goal.voters, &goal.regions) {
        (Some(Voters::Preferred(_)), _) => "voters",
        (Some(Voters::Pinned(_)), _) => "members",
        (_, Some(crate::RegionRule::Regions(_))) => "regions",
        (_, Some(crate::RegionRule::Jurisdiction(_))) => "jurisdiction",
        _ => "replicas",
    }
}
