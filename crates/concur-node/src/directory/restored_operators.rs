//! The operators of a backup. After an offline restore they wait in the file `operators` until the new cluster has a directory.

use super::{AdminError, DirectoryHandle};
use crate::error::{NodeError, io};
use bytes::Bytes;
use concur_core::Wire;
use concur_directory::{Command, Credential, OperatorChange, OperatorRole};
use concur_store::dir::{read_checksummed, write_checksummed};
use std::collections::BTreeMap;
use std::path::Path;

const FILE_NAME: &str = "operators";
const VERSION: u8 = 1;

/// The added operators of a backup, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoredOperators(pub BTreeMap<String, (OperatorRole, Credential)>);

impl RestoredOperators {
    pub(crate) fn read(data_dir: &Path) -> Option<Self> {
        let contents = read_checksummed(&data_dir.join(FILE_NAME));
        let contents = contents.inspect_err(|error| tracing::warn!("cannot read the file `{FILE_NAME}`: {error}")).ok()??;
        let (version, operators): (u8, _) = Wire::from_bytes(&Bytes::from(contents)).ok()?;
        (version == VERSION).then_some(RestoredOperators(operators))
    }

    /// Writes the file.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub fn write(&self, data_dir: &Path) -> Result<(), NodeError> {
        let path = data_dir.join(FILE_NAME);
        write_checksummed(&path, &(VERSION, self.0.clone()).to_bytes()).map_err(io(format!("cannot write {}", path.display())))
    }
}

impl DirectoryHandle {
    /// The operators that wait for the directory; `None` unless this node was restored from a cluster that had one.
    pub fn restored_operators(&self) -> Option<RestoredOperators> {
        RestoredOperators::read(&self.0.node.config.data_dir)
    }

    /// Imports the waiting operators, and deletes their file. Returns `false` if that must be tried again.
    pub async fn adopt_restored_operators(&self) -> bool {
        let Some(operators) = self.restored_operators() else { return true };
        self.import_operators(operators, "").await.is_ok() && std::fs::remove_file(self.0.node.config.data_dir.join(FILE_NAME)).is_ok()
    }

    /// Adds the operators whose names the directory has never had, so that a revoked one stays revoked. Returns their names.
    ///
    /// # Errors
    ///
    /// As for [`request`](Self::request).
    pub async fn import_operators(
        &self,
        RestoredOperators(mut operators): RestoredOperators,
        author: &str,
    ) -> Result<Vec<String>, AdminError> {
        self.require_operators().await?;
        let (mut directory, mut added) = (self.0.read().await?, Vec::new());
        for name in directory.past_and_present_operators() {
            operators.remove(&name);
        }
        for (name, (role, credential)) in operators {
            let change = OperatorChange::Add { name: name.clone(), role, credential };
            if let Err(error) = directory.execute(Command::ChangeOperators(change.clone())) {
                tracing::warn!("an operator is not restored: {error}");
                continue;
            }
            self.change_operators(change, author).await?;
            added.push(name);
        }
        Ok(added)
    }
}
