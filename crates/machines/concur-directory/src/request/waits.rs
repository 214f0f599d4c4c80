//! [`Waits`] explains why nodes and namespaces have not carried out their orders yet. The reasons are derived from the directory and from
//! the responding node's connections, and are not replicated.

use crate::placement::planner::{TRANSFERS_PER_NODE_MAX, pause_reason, transfer_nodes};
use crate::{AdminReply, Holder, Lifecycle, Namespace, Node, NodeState, Placement, PlannedMove, next_change, next_directory_change};
use concur_base::{GroupId, Strategy};
use concur_peers::{Change, ChangeError, Configuration, Member, Role};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct Waits<'a> {
    reply: &'a AdminReply,
    pub(crate) planner_pause: Option<String>,
    pub(crate) directory_change: Option<String>,
    next_moves: BTreeMap<GroupId, &'a PlannedMove>,
    /// The namespaces that hold each node's transfer slots.
    transfers: BTreeMap<&'a String, Vec<&'a str>>,
    /// For each node, the namespaces in which it should vote and does not yet.
    pub(crate) rebuilding: BTreeMap<&'a String, Vec<&'a String>>,
}

impl AdminReply {
    /// Adds the findings that depend on strategies: outages, and the changes that a namespace's quorums do not allow.
    pub fn diagnose(&mut self, find_strategy: fn(&str) -> Option<Strategy>) {
        let directory_voters = self.directory_members.members.iter().filter(|member| member.role.votes());
        let (lost, left): (Vec<_>, Vec<_>) = directory_voters.partition(|voter| self.availability.unreachable.contains(&voter.name));
        self.outages = self.directory.find_outages(&self.availability, find_strategy, left.len() > lost.len());

        let reachable = self.reachable_nodes();
        for (id, namespace) in self.directory.live_namespaces() {
            let mut change = next_change(&self.directory, namespace, &reachable);
            if change.is_none() && self.directory.is_on_every_node(id) {
                change = self.directory.next_primary_change(&namespace.configuration, &reachable, &self.availability.absent);
            }
            let next = change.map(|change| namespace.configuration.next(&change, find_strategy));
            match next {
                // Only the leader knows a learner's disk, and it may know more strategies.
                None | Some(Ok(_) | Err(ChangeError::NotSeen { .. } | ChangeError::NoStrategy { .. })) => {}
                Some(Err(error)) => self.plan.blocked.push((namespace.name.clone(), error.to_string())),
            }
        }
    }

    fn reachable_nodes(&self) -> BTreeSet<String> {
        self.directory.nodes.keys().filter(|name| !self.availability.unreachable.contains(*name)).cloned().collect()
    }
}

impl<'a> Waits<'a> {
    pub(crate) fn new(reply: &'a AdminReply) -> Self {
        let AdminReply { directory, availability, plan, .. } = reply;
        let mut waits = Self {
            reply,
            planner_pause: pause_reason(directory, availability).filter(|_| !reply.directory_members.members.is_empty()),
            directory_change: describe_directory_change(reply),
            next_moves: plan.moves.iter().rev().map(|planned_move| (planned_move.id, planned_move)).collect(),
            transfers: BTreeMap::new(),
            rebuilding: BTreeMap::new(),
        };
        for (id, namespace) in directory.live_namespaces().filter(|(_, namespace)| directory.can_report_faults(namespace)) {
            for node in transfer_nodes(directory, availability, id) {
                waits.transfers.entry(node).or_default().push(&namespace.name);
            }
            for member in &namespace.configuration.members {
                // A member outside the rule is replaced instead, which takes a quorum.
                let is_needed = directory.allows_node(&namespace.spec.regions, &member.name) || reply.outages.contains_key(&id);
                if waits.lacks_vote(member) && is_needed {
                    waits.rebuilding.entry(&member.name).or_default().push(&namespace.name);
                }
            }
        }
        waits
    }

    /// What a namespace waits for. `outside` are the nodes outside its rule that may have its data.
    pub(crate) fn of_namespace(&self, id: GroupId, namespace: &Namespace, outside: &[String]) -> Option<String> {
        let AdminReply { directory, availability, .. } = self.reply;
        if let Some((successor, _)) = directory.succession(&namespace.name).filter(|_| namespace.is_live()) {
            return directory.succession_wait(successor, availability);
        }
        let mut reasons = match namespace.lifecycle {
            Lifecycle::Creating(_) => self.creation_reasons(namespace),
            Lifecycle::Ready => self.change_reasons(id, namespace),
            Lifecycle::Erasing | Lifecycle::Abandoned => Vec::new(),
        };
        for (name, holder) in &namespace.holders {
            match holder {
                Holder::Leaver(_) if self.is_unreachable(name) => reasons.push(format!("{name} is unreachable, and may still have a copy")),
                Holder::Leaver(_) => reasons.push(format!("{name} is deleting its copy")),
                Holder::Diverged if outside.contains(name) => reasons.push(format!("{name} keeps the copy that a recovery dropped")),
                Holder::Diverged | Holder::Founder | Holder::Member => {}
            }
        }
        let unscrubbed = outside.iter().filter(|name| !namespace.holders.contains_key(*name));
        let keeps_copy =
            |name| directory.former_groups(&namespace.name).any(|(_, former)| former.holders.get(name) == Some(&Holder::Diverged));
        reasons.extend(unscrubbed.map(|name| match keeps_copy(name) {
            true => format!("{name} keeps a former copy until `concur namespace release {}`", namespace.name),
            false => format!("{name} {}", self.scrub_state(name)),
        }));
        if !reasons.is_empty() && self.reply.directory.is_paused() {
            return self.planner_pause.clone();
        }
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    /// What a node waits for.
    pub(crate) fn of_node(&self, name: &str, node: &Node) -> Option<String> {
        let AdminReply { directory, directory_members, .. } = self.reply;
        let is_behind = |namespace: &&Namespace| namespace.configuration.level < directory_members.level;
        let count = directory.namespaces_naming(name).count();
        Some(match node.state {
            NodeState::Draining | NodeState::Leaving if count > 0 => {
                format!("it is still a member of {}", concur_base::helpers::pluralise(count, "namespace"))
            }
            NodeState::Leaving if !directory.awaits_scrub(name) || self.is_unreachable(name) => {
                self.directory_change.clone().unwrap_or_else(|| "it is leaving the directory".into())
            }
            _ if node.incarnation == 0 => match directory.namespaces_on(name).find(is_behind) {
                Some(namespace) if directory_members.member_by_name(name).is_none() => {
                    format!(
                        "it can join the directory once every member of {} supports feature level {}",
                        namespace.name, directory_members.level
                    )
                }
                _ if self.is_unreachable(name) => format!("it has not started, or cannot be reached at {}", node.peer),
                _ => "it is connected, and is fetching the directory".into(),
            },
            _ if !node.has_disk() => match directory.primary_namespace() {
                Some((id, primary)) if primary.has_vote(name) && self.reply.outages.contains_key(&id) => {
                    format!("its disk is declared lost, and a new one can join only once {} has a quorum", primary.name)
                }
                _ => "its disk is declared lost, and it has not joined with a new one yet".into(),
            },
            _ if directory.awaits_node(name) => "it does not follow the recovered directory yet".into(),
            _ if directory.awaits_scrub(name) => format!("it {}", self.scrub_state(name)),
            _ => return None,
        })
    }

    /// The next change that brings a namespace closer to its preferred voters, or to their substitutes.
    pub(crate) fn preferred_voter_change(&self, id: GroupId, namespace: &Namespace) -> Option<Change> {
        let AdminReply { directory, availability, .. } = self.reply;
        if directory.preferred_voters.is_empty() || !directory.is_on_every_node(id) {
            return None;
        }
        directory.next_primary_change(&namespace.configuration, &self.reply.reachable_nodes(), &availability.absent)
    }

    fn creation_reasons(&self, namespace: &Namespace) -> Vec<String> {
        let faults = self.voter_faults(namespace);
        if faults.is_empty() { vec!["its voters are starting it".into()] } else { faults }
    }

    fn change_reasons(&self, id: GroupId, namespace: &Namespace) -> Vec<String> {
        let (directory, configuration) = (&self.reply.directory, &namespace.configuration);
        let new_voters = namespace.target.iter().flatten().filter(|name| !namespace.has_vote(name));
        let learners = configuration.members.iter().filter(|member| self.lacks_vote(member)).map(|member| &member.name);
        let newcomers: BTreeSet<&String> = new_voters.chain(learners).collect();
        let mut reasons: Vec<String> = newcomers.into_iter().filter_map(|name| self.newcomer_reason(namespace, name)).collect();
        if let Some(change) = self.preferred_voter_change(id, namespace) {
            reasons.push(format!("it has yet to {}", describe_change(configuration, change)));
        }
        let is_changing = namespace.target.is_some() || !namespace.has_its_observers() || !directory.is_rule_enforced(namespace);
        if (is_changing || directory.is_arbiter_pending(namespace)) && reasons.is_empty() {
            // A group takes a change only if the next voters have a quorum.
            reasons = [vec!["its leader has not made the next change yet".into()], self.voter_faults(namespace)].concat();
        }
        let interval = namespace.spec.settings.move_interval();
        if namespace.target.is_none() {
            reasons.extend(self.next_moves.get(&id).map(|planned_move| self.queue_reason(planned_move)));
        } else if !interval.is_zero() {
            reasons.push(format!(
                "{} pauses for {} s between two changes of its members (--move-interval)",
                namespace.name,
                interval.as_secs_f64()
            ));
        }
        match self.reply.outages.contains_key(&id) && !reasons.is_empty() {
            true => vec![format!("it needs a quorum to change its members, but {}", self.voter_faults(namespace).join(" and "))],
            false => reasons,
        }
    }

    fn newcomer_reason(&self, namespace: &Namespace, name: &str) -> Option<String> {
        let (configuration, directory) = (&namespace.configuration, &self.reply.directory);
        Some(match configuration.member_by_name(name) {
            // A tie-break has taken its vote, and has left it its data.
            Some(_) if self.is_unreachable(name) && configuration.arbiter.is_some() && namespace.target.is_none() => {
                format!("{name} is unreachable, and votes again once it has caught up")
            }
            _ if self.is_unreachable(name) => {
                let is_planned = namespace.spec.placement != Placement::Pinned && namespace.target.is_some();
                let outlook = self.planner_pause.as_deref().unwrap_or("the planner chooses another node if one fits");
                format!("its destination {name} is unreachable{}", if is_planned { format!(", and {outlook}") } else { String::new() })
            }
            _ if !directory.allows_node(&namespace.spec.regions, name) => format!("{name} is outside its rule, and gets no data"),
            _ if self.reply.availability.out_of_space.contains(name) => full_disk_reason(name),
            Some(member) if member.role.votes() => format!("its leader has not given up the lost disk of {name} yet"),
            Some(_) if configuration.arbiter.is_some() && namespace.target.is_none() => {
                format!("{name} votes again once it has kept up for a while")
            }
            Some(_) => format!("{name} is catching up"),
            None if configuration.level > self.reply.directory_members.level => {
                format!("{name} is added once it is known to support feature level {}", configuration.level)
            }
            None => return None,
        })
    }

    /// Why the planner has not started a move.
    fn queue_reason(&self, PlannedMove { from, to, reason, .. }: &PlannedMove) -> String {
        let busy_node = [to, from].into_iter().flatten().find_map(|node| {
            let namespaces = self.transfers.get(node).filter(|namespaces| namespaces.len() >= TRANSFERS_PER_NODE_MAX)?;
            Some(format!("the transfer slots of {node} are taken by {}", namespaces[..TRANSFERS_PER_NODE_MAX].join(" and ")))
        });
        let full_disk = to.as_deref().filter(|node| self.reply.availability.out_of_space.contains(*node)).map(full_disk_reason);
        self.planner_pause.clone().or(full_disk).or(busy_node).unwrap_or_else(|| format!("its move is queued ({reason})"))
    }

    fn voter_faults(&self, namespace: &Namespace) -> Vec<String> {
        let voters = namespace.configuration.members.iter().filter(|member| member.role.votes());
        voters.filter_map(|voter| self.reply.directory.voter_fault(voter, &self.reply.availability)).collect()
    }

    fn scrub_state(&self, name: &str) -> String {
        match self.reply.directory.nodes.get(name).and_then(|node| node.scrub_error.as_ref()) {
            _ if self.is_unreachable(name) => "is unreachable, and has not scrubbed its files".into(),
            Some(error) => format!("cannot scrub: {error}"),
            None => "is scrubbing its files".into(),
        }
    }

    fn lacks_vote(&self, member: &Member) -> bool {
        matches!(member.role, Role::Promised { .. }) || self.reply.directory.has_lost_disk(member)
    }

    fn is_unreachable(&self, name: &str) -> bool {
        self.reply.availability.unreachable.contains(name)
    }
}

fn full_disk_reason(node: &str) -> String {
    format!("the disk of its destination {node} is full or has failed")
}

fn describe_directory_change(reply: &AdminReply) -> Option<String> {
    // A tenant's reply has only a part of the cluster.
    reply.directory.primary_namespace()?;
    let members = Some(&reply.directory_members).filter(|members| !members.members.is_empty())?;
    let change = next_directory_change(&reply.directory, members, &reply.reachable_nodes(), &reply.availability.absent)?;
    Some(format!("the directory has yet to {}", describe_change(members, change)))
}

fn describe_change(members: &Configuration, change: Change) -> String {
    let name = |id| members.member(id).map_or("", |member| &member.name);
    match change {
        Change::Swap { id, leaver, .. } => format!("give {} the vote of {}, once {0} has caught up", name(id), name(leaver)),
        Change::Promote { id, .. } => format!("give {} a vote, once that node has caught up", name(id)),
        Change::Demote { id } | Change::Rebuild { id } => {
            format!("take the vote of {}, which needs a quorum of the other voters", name(id))
        }
        Change::Remove { id } => format!("remove {}, which needs a quorum of the other voters", name(id)),
        Change::Move { id, .. } => format!("record the address of {}", name(id)),
        change => change.to_string(),
    }
}
