//! `Model` is a directory whose nodes and groups do at once what it says.

use concur_base::{GroupId, Time};
use concur_directory::{
    AdminReply, AdminRequest, Agent, Availability, ClusterView, Command, DIRECTORY_NAME, Directory, DirectoryError, DirectoryRequest,
    Environment, GroupReport, Holder, HostingState, Job, LocalNode, Namespace, NewNamespace, NewNode, Operation, PlannedMove,
    RequestInternals, RunningGroup, next_change, next_directory_change, plan_step,
};
use concur_peers::{Change, Configuration, Member, Newcomer, Role};
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Model {
    pub(crate) directory: Directory,
    pub(crate) availability: Availability,
    /// The feature level, if it is not the highest.
    pub(crate) feature_level: Option<u32>,
    last_id: u64,
}

impl Model {
    /// The nodes n0, n1 and so on, in these regions. Each region is its own jurisdiction.
    pub(crate) fn with_nodes(regions: &[&str]) -> Self {
        let mut model = Self::default();
        regions.iter().for_each(|region| model.add_node(region));
        model
    }

    pub(crate) fn add_node(&mut self, region: &str) {
        let name = format!("n{}", self.directory.nodes.len());
        let mut node = NewNode::new(&name, format!("{name}:2380"));
        node.region = region.into();
        self.send(DirectoryRequest::add_region(region, vec![region.into()])).unwrap();
        self.send(DirectoryRequest::add_node(node)).unwrap();
        self.register(&name, 1);
    }

    pub(crate) fn register(&mut self, name: &str, incarnation: u64) {
        let node = Newcomer { name: name.into(), ..Newcomer::default() };
        self.directory.execute_checked(Command::Register { node, incarnation, groups: Vec::new(), regions: Default::default() }).unwrap();
    }

    pub(crate) fn prepare(&self, request: AdminRequest) -> Result<Option<Command>, DirectoryError> {
        self.directory.prepare(request, &self.environment())
    }

    pub(crate) fn environment(&self) -> Environment {
        Environment {
            find_strategy: concur_decision::find,
            availability: self.availability.clone(),
            cluster_id: 7,
            feature_level: self.feature_level.unwrap_or(concur_peers::FEATURE_LEVEL),
            primary_group: GroupId(0),
            initial_commands: Vec::new(),
            has_stores: true,
        }
    }

    pub(crate) fn send(&mut self, request: DirectoryRequest) -> Result<(), DirectoryError> {
        self.last_id += 1;
        self.prepare(request.into_parts(self.last_id).0)?.map_or(Ok(()), |command| self.directory.execute_checked(command))
    }

    /// Creates a namespace, which becomes ready.
    pub(crate) fn create(&mut self, name: &str, customise: impl FnOnce(&mut NewNamespace)) -> Result<GroupId, DirectoryError> {
        let mut namespace = NewNamespace::new(name);
        customise(&mut namespace);
        self.send(DirectoryRequest::create_namespace(namespace))?;
        let id = GroupId(self.last_id);
        self.report(id, self.directory.namespaces[&id].configuration.clone());
        Ok(id)
    }

    pub(crate) fn namespace(&self, name: &str) -> &Namespace {
        self.directory.namespace(name).unwrap().1
    }

    pub(crate) fn view(&self) -> ClusterView {
        let mut reply = AdminReply::new(self.directory.clone(), self.directory_members(), self.availability.clone());
        reply.diagnose(concur_decision::find);
        reply.into_view()
    }

    /// The members of a directory that n0 has founded.
    pub(crate) fn directory_members(&self) -> Configuration {
        let founder = Member { name: "n0".into(), role: Role::Voter, weight: 1, ..Member::default() };
        self.settle_votes(Configuration { level: concur_peers::FEATURE_LEVEL, ..Configuration::initial("raft", vec![founder]) })
    }

    /// Changes the directory's own members until they are stable.
    pub(crate) fn settle_votes(&self, mut members: Configuration) -> Configuration {
        let reachable = self.directory.nodes.keys().filter(|name| !self.availability.unreachable.contains(*name)).cloned().collect();
        for _ in 0..32 {
            let change = match next_directory_change(&self.directory, &members, &reachable, &self.availability.absent) {
                Some(change) => with_disk(change),
                None => return members,
            };
            members = members.next(&change, concur_decision::find).unwrap();
        }
        panic!("the directory's members keep changing: {members:?}");
    }

    /// Starts the planner's next move.
    pub(crate) fn place(&mut self) -> Option<PlannedMove> {
        let planned_move = plan_step(&self.directory, &self.availability)?;
        let (id, target) = (planned_move.id, planned_move.target.clone());
        self.directory.execute_checked(Command::Place { id, generation: self.directory.namespaces[&id].generation, target }).unwrap();
        Some(planned_move)
    }

    /// Changes a group's members until it has reached its target. Its leavers do not erase their copies.
    pub(crate) fn reconfigure(&mut self, id: GroupId) {
        let reachable: BTreeSet<String> = self.directory.nodes.keys().cloned().collect();
        loop {
            let namespace = &self.directory.namespaces[&id];
            let learner = namespace.configuration.members.iter().find(|member| matches!(member.role, Role::Promised { .. }));
            let promotion =
                learner.map(|member| Change::Promote { id: member.id, incarnation: self.directory.nodes[&member.name].incarnation });
            let Some(change) = promotion.or_else(|| next_change(&self.directory, namespace, &reachable)) else { return };
            self.report(id, namespace.configuration.next(&with_disk(change), concur_decision::find).unwrap());
        }
    }

    /// The changes that n0 proposes as the leader of a namespace, once the directory and the availability have been so for some seconds.
    pub(crate) fn proposals(&self, id: GroupId, age_s: u64) -> Vec<Change> {
        let group = |name: &str, configuration: Configuration, is_leader| RunningGroup {
            name: name.into(),
            configuration: configuration.into(),
            is_per_key: false,
            is_leader,
            is_removed: false,
            tie: None,
        };
        let directory = group(DIRECTORY_NAME, self.directory_members(), false);
        let namespace = &self.directory.namespaces[&id];
        let led_group = group(&namespace.name, namespace.configuration.clone(), true);
        let mut node = LocalNode { groups: [(GroupId(0), directory), (id, led_group)].into(), incarnation: 1, ..LocalNode::default() };
        node.identity.name = "n0".into();
        node.unreachable = self.availability.unreachable.clone();

        let mut agent = Agent::new(GroupId(0), Duration::from_secs(600));
        agent.plan_pass(&self.directory, &node, &HostingState::default(), Time(0));
        let pass = agent.plan_pass(&self.directory, &node, &HostingState::default(), Time(0) + Duration::from_secs(age_s));
        let mut changes = Vec::new();
        for (_, job) in pass.jobs {
            let Job::Lead(view) = job else { continue };
            for operation in view.duties(&self.directory).into_iter().flatten() {
                if let Operation::Change(_, _, change) = operation {
                    changes.push(change);
                }
            }
        }
        changes
    }

    /// A node that leads the directory.
    pub(crate) fn directory_leader(&self) -> LocalNode {
        let (name, configuration) = (DIRECTORY_NAME.into(), self.directory_members().into());
        let group = RunningGroup { name, configuration, is_per_key: false, is_leader: true, is_removed: false, tie: None };
        LocalNode { groups: [(GroupId(0), group)].into(), ..LocalNode::default() }
    }

    /// The commands that the directory's leader proposes.
    pub(crate) fn leader_commands(&self) -> Vec<Command> {
        let leader = self.directory_leader();
        let pass = Agent::new(GroupId(0), Duration::from_secs(600)).plan_pass(&self.directory, &leader, &HostingState::default(), Time(0));

        let mut commands = Vec::new();
        for (_, job) in pass.jobs {
            let Job::Lead(view) = job else { continue };
            for operation in view.duties(&self.directory).into_iter().flatten() {
                if let Operation::Execute(command) = operation {
                    commands.push(*command);
                }
            }
        }
        commands
    }

    pub(crate) fn erase_copies(&mut self, id: GroupId) {
        for (node, holder) in self.directory.namespaces[&id].holders.clone() {
            if let Holder::Leaver(epoch) = holder {
                self.directory.execute_checked(Command::ConfirmErase { id, node, epoch }).unwrap();
            }
        }
    }

    pub(crate) fn report(&mut self, id: GroupId, configuration: Configuration) {
        let name = self.directory.namespaces[&id].name.clone();
        self.directory.execute_checked(Command::Report(GroupReport { id, name, is_per_key: false, configuration })).unwrap();
    }
}

/// The way in which tests apply a command.
pub(crate) trait ExecuteChecked {
    /// Applies a command, and asserts the directory's invariants, also if it is rejected.
    fn execute_checked(&mut self, command: Command) -> Result<(), DirectoryError>;
}

impl ExecuteChecked for Directory {
    #[track_caller]
    fn execute_checked(&mut self, command: Command) -> Result<(), DirectoryError> {
        let result = self.execute(command);
        assert_eq!(self.check_invariants(), Ok(()));
        result
    }
}

/// Fills in the disk of an observer that gets a vote, as a leader does.
pub(crate) fn with_disk(mut change: Change) -> Change {
    if let Change::Promote { incarnation, .. } | Change::Swap { incarnation, .. } = &mut change {
        *incarnation = (*incarnation).max(1);
    }
    change
}

pub(crate) fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}
