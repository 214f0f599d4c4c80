//! [`Builder`] starts members with a program's own state machines and protocols, beside stores and trees.

use crate::cluster::Cluster;
use crate::start::byte_machine::MachineContext;
use crate::start::launch::LaunchOptions;
use crate::system::registry::Registry;
use crate::{RunError, System};
use concur_base::{Protocol, StateMachine};
use concur_typed::{JsonRoutes, Machine};
#[cfg(feature = "serve")]
use {
    crate::ServeOptions,
    crate::cluster::{ClusterEntry, RunningMember},
    concur_backup::{FileOptions, MergedBackup, RecoveryOptions, RecoveryReport, RestoredBackup, SavedBackup},
    std::path::{Path, PathBuf},
};

/// The machines, protocols and options with which members start in this process. [`System::cluster`] prepares all members, and
/// `System::member` prepares one, whose peers run elsewhere.
///
/// # Examples
///
/// ```
/// # use concur::typed::{Context, Machine, Map, Maps};
/// # #[derive(Default)]
/// # struct Counter(Map<(), u64>);
/// # impl Machine for Counter {
/// #     type Command = u64;
/// #     type Reply = u64;
/// #     type Query = ();
/// #     type Answer = u64;
/// #     fn introduced_in(_: &u64) -> u32 { 1 }
/// #     fn maps(&mut self, maps: &mut Maps<'_>) { maps.add("total", &mut self.0); }
/// #     fn apply(&mut self, amount: u64, _: &Context) -> u64 { self.0.insert((), self.query(()) + amount); self.query(()) }
/// #     fn query(&self, (): ()) -> u64 { self.0.get(&()).unwrap_or(0) }
/// # }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use concur::typed::Typed;
/// use concur::{Namespace, System};
///
/// // `Counter` implements `typed::Machine`.
/// let mut system = System::in_regions(["ireland", "tokyo", "virginia"]);
/// system.namespaces.push(Namespace::machine("visits", "counter"));
///
/// let cluster = system.cluster().machine::<Counter>("counter").start().await?;
/// assert!(cluster.member_at("tokyo")?.machine_handle::<Typed<Counter>>("visits").is_some());
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct Builder<Target> {
    system: System,
    registry: Registry,
    new_cluster: bool,
    target: Target,
}

/// The target of [`System::cluster`].
#[derive(Debug, Clone)]
pub struct AllMembers {
    is_temporary: bool,
}

/// The target of [`System::member`].
#[cfg(feature = "serve")]
#[derive(Debug, Clone)]
pub struct OneMember {
    name: String,
    options: ServeOptions,
    joins: bool,
}

impl System {
    /// Prepares all members, to run in this process.
    pub fn cluster(&self) -> Builder<AllMembers> {
        Builder { system: self.clone(), registry: Registry::new(), new_cluster: false, target: AllMembers { is_temporary: false } }
    }

    /// Prepares one member, to run in this process. The other members run elsewhere.
    #[cfg(feature = "serve")]
    pub fn member(&self, name: &str) -> Builder<OneMember> {
        let target = OneMember { name: name.into(), options: ServeOptions::default(), joins: false };
        Builder { system: self.clone(), registry: Registry::new(), new_cluster: false, target }
    }
}

impl<Target> Builder<Target> {
    /// Adds a typed machine, as a kind that [`Namespace::machine`](crate::Namespace::machine()) and `concur namespace create --machine` can
    /// name. Data directories record the name, so it must not change.
    ///
    /// A machine named `custom` replaces the store as the default kind. The data of `System::concur_typed` and its siblings
    /// in 0.1.2 has that kind.
    pub fn machine<M: Machine>(self, name: &'static str) -> Self {
        Self { registry: self.registry.machine::<M>(name), ..self }
    }

    /// Like [`machine`](Self::machine), and serves the machine's [`JsonRoutes`] on the client addresses, so that any language can call it.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example<Scheduler: concur::typed::Machine>(system: concur::System) -> Result<(), concur::RunError> {
    /// use concur::typed::JsonRoutes;
    ///
    /// let routes = JsonRoutes::<Scheduler>::new().events::<String>("changes");
    /// let member = system.member("n1").machine_with_json("scheduler", routes).start().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn machine_with_json<M: Machine>(self, name: &'static str, routes: JsonRoutes<M>) -> Self {
        Self { registry: self.registry.machine_with_json(name, routes), ..self }
    }

    /// Like [`machine`](Self::machine), for a byte-level machine. Instances must share no state; see [`MachineContext`].
    pub fn byte_machine<M: StateMachine>(
        self,
        name: &'static str,
        factory: impl Fn(&MachineContext<'_>) -> M + Send + Sync + 'static,
    ) -> Self {
        Self { registry: self.registry.byte_machine(name, factory), ..self }
    }

    /// Adds a protocol, to which namespaces can then switch.
    pub fn protocol<P: Protocol>(self) -> Self {
        Self { registry: self.registry.protocol::<P>(), ..self }
    }

    /// Adds all machines and protocols of a registry.
    pub fn registry(self, registry: &Registry) -> Self {
        Self { registry: self.registry.with_all(registry), ..self }
    }

    /// Lets the members found a cluster if none has data. They need this, or a backup to restore, unless all addresses are on loopback.
    ///
    /// Call it only at the first start, such as for a flag of your program. Members with data ignore it, but members whose volumes are
    /// not mounted would serve an empty cluster.
    pub fn new_cluster(self) -> Self {
        Self { new_cluster: true, ..self }
    }
}

impl Builder<AllMembers> {
    /// Founds a new cluster in a temporary directory, which is removed when the cluster stops. The system's `data_dir` is not used.
    pub fn temporary(mut self) -> Self {
        self.target.is_temporary = true;
        self.new_cluster()
    }

    /// Starts every member on its own thread. Their data is [temporary](Self::temporary) if the system has neither a `data_dir` nor an
    /// address.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Invalid`] if the system fails validation, and [`RunError::Node`] or [`RunError::Io`] if a member cannot start.
    pub async fn start(self) -> Result<Cluster, RunError> {
        let has_address = self.system.members.iter().any(|member| !member.peer.is_empty() || !member.client.is_empty());
        let is_temporary = self.target.is_temporary || (self.system.data_dir.as_os_str().is_empty() && !has_address);
        let may_found = self.new_cluster || self.system.is_on_loopback();
        self.system.start_all(self.registry, LaunchOptions { is_temporary, may_found }).await
    }
}

#[cfg(feature = "serve")]
impl Builder<OneMember> {
    /// Sets the options that `concur serve` takes from its flags, such as listen addresses and a list of nodes.
    pub fn options(mut self, mut options: ServeOptions) -> Self {
        let registry = std::mem::take(&mut options.registry);
        self.target.options = options;
        self.registry(&registry)
    }

    /// Makes an empty member join a running cluster. The system must list it and some of the cluster's members. Add it to the cluster
    /// before or after it starts.
    pub fn join(mut self) -> Self {
        // The member learns the real voters from the cluster, but the system must pass validation.
        self.system.quorum_size = self.system.members.len();
        self.target.joins = true;
        self
    }

    /// Starts the member on its own thread.
    ///
    /// A member without data first asks the others. If it could found a second cluster beside a member that has data, the call waits until
    /// that cluster accepts it. If no member has data, it waits for one, unless it may found a [new cluster](Self::new_cluster). Dropping
    /// the future ends the wait.
    ///
    /// # Errors
    ///
    /// Fails if the system is invalid, the name is not a member's or lacks a peer address, or the node cannot start.
    pub async fn start(self) -> Result<RunningMember, RunError> {
        let OneMember { name, options, joins } = self.target;
        let new_cluster = self.new_cluster || options.new_cluster;
        let options = ServeOptions { registry: self.registry, joins: joins || options.joins, new_cluster, ..options };
        let has_no_address = self.system.numbered_members().iter().any(|member| member.name == name && member.peer.is_empty());
        if has_no_address && !self.system.node_list && options.listen_peer.is_empty() {
            self.system.validate()?;
            return Err(RunError::NoAddress { name });
        }

        let entry = if self.system.node_list || options.node_list.is_some() {
            ClusterEntry::NodeList
        } else if options.joins {
            ClusterEntry::Join
        } else {
            ClusterEntry::Founding
        };
        RunningMember::spawn(self.system, name, entry, None, move |system, name, owner| system.serve_until(name, &options, owner)).await
    }

    /// Makes this stopped member the only voter of its namespaces, after the permanent loss of a quorum. Writes that it never received
    /// are lost. Start it afterwards.
    ///
    /// # Errors
    ///
    /// As for [`Registry::recover`].
    pub fn recover(&self, options: &RecoveryOptions) -> Result<RecoveryReport, RunError> {
        self.registry.recover(&self.data_dir(), options)
    }

    /// Creates this member's data directory from a backup of `concur backup save`. Restore every member from the same backup, and then
    /// start them.
    ///
    /// # Errors
    ///
    /// Fails if the backup is unusable, and otherwise as [`System::restore_backup`], which has more options.
    pub fn restore(&self, backup: &Path) -> Result<RestoredBackup, RunError> {
        self.registry.install()?;

        let unusable = |source| RunError::Io { what: format!("cannot restore {}", backup.display()), source };
        let saved = [SavedBackup::open(backup).map_err(unusable)?];
        let merged = MergedBackup::new(&saved).map_err(unusable)?;
        merged.check_cuts().map_err(unusable)?;
        let warnings = merged.warnings(None).map_err(unusable)?;

        let mut restored =
            self.system.restore_backup(&self.target.name, Some(self.data_dir()), &merged.to_backup(), FileOptions::default())?;
        restored.warnings.extend(warnings);
        Ok(restored)
    }

    fn data_dir(&self) -> PathBuf {
        self.system.member_data_dir(&self.target.name, &self.target.options)
    }
}
