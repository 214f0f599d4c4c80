//! [`Registry`] lists the protocols and state machines that a program adds to Concur's own.

use crate::RunError;
use crate::known_strategies::find_or_insert;
use concur_core::{Protocol, Strategy};
use concur_node::{Kind, Kinds};
use std::io::{Error, ErrorKind};

const RESERVED_KINDS: [&str; 3] = ["store", concur_tree::KIND, "directory"];
const NAME_BYTES_MAX: usize = 64;

/// The protocols and the kinds of namespaces that a program adds to the built-in ones. `concur_cli::main_with` runs the whole command
/// line with them.
///
/// Data directories and backups record their names, so a name must not change.
#[derive(Debug, Clone, Default)]
pub struct Registry {
    protocols: Vec<Strategy>,
    pub(crate) kinds: Kinds,
}

// `ServeOptions` contains a registry, and was released with these traits. Nothing changes a registry through a shared reference.
impl std::panic::UnwindSafe for Registry {}
impl std::panic::RefUnwindSafe for Registry {}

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

    pub(crate) fn kind(mut self, name: &'static str, kind: impl Kind) -> Self {
        self.kinds = self.kinds.with(name, kind);
        self
    }

    /// Checks the names, and makes the protocols known to [`find`](crate::find), and so to configuration files, clients and the lab in the
    /// whole process. Starting a member does this too; call it earlier to read a file that names one of the protocols.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Io`] if a name is malformed or taken. Installing the same protocol again is not an error.
    pub fn install(&self) -> Result<(), RunError> {
        let kinds = self.kinds.names();
        for (index, name) in kinds.iter().enumerate() {
            check_name("kind", name, || RESERVED_KINDS.contains(name) || kinds[..index].contains(name))?;
        }

        for strategy in &self.protocols {
            let is_taken = || strategy.has_direct_votes() || find_or_insert(*strategy).traits != strategy.traits;
            check_name("protocol", strategy.traits.name, is_taken)?;
        }
        Ok(())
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
