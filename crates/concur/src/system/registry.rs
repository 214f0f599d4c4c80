//! [`Registry`] lists the protocols and state machines that a program adds to Concur's own.

use crate::RunError;
use crate::start::byte_machine::{IsolatedKind, MachineContext};
use crate::system::known_strategies::find_or_insert;
#[cfg(feature = "serve")]
use concur_backup::{RecoveryOptions, RecoveryReport};
use concur_base::{Ordering, Protocol, StateMachine, Strategy};
use concur_node::{GroupOptions, Kind, Kinds};
use std::io::{Error, ErrorKind};
use std::path::Path;
use std::sync::Arc;

/// An application's machine of this name is its node's default kind. Data directories and backups of `System::node_typed` and its siblings
/// in 0.1.2 have this kind.
pub(crate) const CUSTOM_KIND: &str = "custom";
pub(crate) const RESERVED_KINDS: [&str; 3] = ["store", concur_tree::KIND, "directory"];
const NAME_BYTES_MAX: usize = 64;

/// The protocols and the kinds of namespaces that a program adds to the built-in ones. `concur_cli::main_with` runs the whole command
/// line with them.
///
/// Data directories and backups record their names, so a name must not change.
#[derive(Debug, Clone, Default)]
pub struct Registry {
    protocols: Vec<Strategy>,
    machines: Vec<RegisteredMachine>,
}

type Validator = fn(is_ordered_per_key: bool) -> Result<(), String>;

#[derive(Clone)]
struct RegisteredMachine {
    name: &'static str,
    validate: Validator,
    kind_for_data_dir: Arc<dyn Fn(&Path) -> Kinds + Send + Sync>,
}

impl std::fmt::Debug for RegisteredMachine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl Registry {
    /// Returns a registry that adds nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a protocol, under the name in its traits.
    #[must_use]
    pub fn protocol<P: Protocol>(mut self) -> Self {
        self.protocols.push(Strategy::of::<P>());
        self
    }

    /// Adds a kind of namespace that replicates a byte-level machine. Instances must share no state; see [`MachineContext`].
    #[must_use]
    pub fn byte_machine<M: StateMachine>(
        mut self,
        name: &'static str,
        factory: impl Fn(&MachineContext<'_>) -> M + Send + Sync + 'static,
    ) -> Self {
        let factory = Arc::new(factory);
        let kind = move |data_dir: &Path| Kinds::new(name, IsolatedKind { factory: factory.clone(), data_dir: data_dir.into() });
        self.machines.push(RegisteredMachine { name, validate: |_| Ok(()), kind_for_data_dir: Arc::new(kind) });
        self
    }

    pub(crate) fn kind(mut self, name: &'static str, kind: impl Kind, validate: Validator) -> Self {
        let kind = Kinds::new(name, kind);
        self.machines.push(RegisteredMachine { name, validate, kind_for_data_dir: Arc::new(move |_| kind.clone()) });
        self
    }

    pub(crate) fn with_all(mut self, other: &Self) -> Self {
        self.protocols.extend_from_slice(&other.protocols);
        self.machines.extend_from_slice(&other.machines);
        self
    }

    /// Checks that the program has the machines of these groups, and that they can run, before a data directory records the groups.
    pub(crate) fn check_machines(&self, groups: &[&GroupOptions]) -> Result<(), RunError> {
        let refusal = |name: &str, reason: String| RunError::Io {
            what: format!("cannot run the machine `{name}`"),
            source: Error::new(ErrorKind::InvalidInput, reason),
        };

        let is_known = |kind: &str| ["", concur_tree::KIND].contains(&kind) || self.machines.iter().any(|machine| machine.name == kind);
        if let Some(group) = groups.iter().find(|group| !is_known(&group.kind)) {
            return Err(refusal(
                &group.kind,
                format!("namespace `{}` names it, but this program does not register it; call `Builder::machine`", group.name),
            ));
        }

        for machine in &self.machines {
            let kind = if machine.name == CUSTOM_KIND { "" } else { machine.name };
            let is_ordered_per_key = groups.iter().any(|group| group.kind == kind && group.order != Ordering::Total);
            (machine.validate)(is_ordered_per_key).map_err(|reason| refusal(machine.name, reason))?;
        }
        Ok(())
    }

    /// The kinds of a node with this data directory. The first is its default.
    pub(crate) fn kinds(&self, built_in: Kinds, data_dir: &Path) -> Kinds {
        // The program may change its working directory.
        let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.into());
        self.machines.iter().fold(built_in, |kinds, machine| {
            let kind = (machine.kind_for_data_dir)(&data_dir);
            if machine.name == CUSTOM_KIND { kind.with_all(&kinds) } else { kinds.with_all(&kind) }
        })
    }

    /// Checks the names, and makes the protocols known to [`find`](crate::find), and so to configuration files, clients and the lab in the
    /// whole process. Starting a member does this too; call it earlier to read a file that names one of the protocols.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Io`] if a name is malformed or taken. Installing the same protocol again is not an error.
    pub fn install(&self) -> Result<(), RunError> {
        let kinds = self.kind_names();
        for (index, name) in kinds.iter().enumerate() {
            check_name("kind", name, || RESERVED_KINDS.contains(name) || kinds[..index].contains(name))?;
        }

        for strategy in &self.protocols {
            let is_taken = || strategy.has_direct_votes() || find_or_insert(*strategy).traits != strategy.traits;
            check_name("protocol", strategy.traits.name, is_taken)?;
        }
        Ok(())
    }

    /// The names of the added kinds.
    pub fn kind_names(&self) -> Vec<&'static str> {
        self.machines.iter().map(|machine| machine.name).collect()
    }

    /// Makes the stopped node that owns `data_dir` the only member of its namespaces, which may use this registry's protocols and kinds.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Offline`] if the directory has no applied state, cannot be opened or is corrupt, if a machine is missing, panics
    /// or is older than its state, or if a `root` needs a [new password](RecoveryOptions::root_password). Unless the options ignore
    /// quorums, it also fails if the running voters of a namespace are a quorum, or would be one with this node.
    #[cfg(feature = "serve")]
    pub fn recover(&self, data_dir: &Path, options: &RecoveryOptions) -> Result<RecoveryReport, RunError> {
        self.install()?;
        Ok(concur_backup::recover(data_dir, crate::find, options, &self.kinds(Kinds::default(), data_dir))?)
    }
}

fn check_name(noun: &str, name: &str, is_taken: impl FnOnce() -> bool) -> Result<(), RunError> {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    let reason = if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        format!("a name has 1 to {NAME_BYTES_MAX} lower-case letters, digits, hyphens and underscores")
    } else if is_taken() {
        "the name is taken or reserved; choose another".into()
    } else {
        return Ok(());
    };
    Err(RunError::Io { what: format!("cannot register the {noun} `{name}`"), source: Error::new(ErrorKind::InvalidInput, reason) })
}
