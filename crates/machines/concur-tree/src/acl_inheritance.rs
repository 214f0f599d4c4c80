//! A native client gives a new node without an ACL the ACL of its parent.
//!
//! The tree itself follows ZooKeeper, in which every create carries its ACL and an empty one is invalid. The client therefore reads the
//! parents' ACLs first, and sends copies of them. If it may not read one in full, the create fails.

use crate::path::split_path;
use crate::{Acl, Operation, Outcome, Read, TreeError, Write, acl};
use std::collections::{BTreeMap, BTreeSet};

/// Gives every create that has an empty ACL its parent's. `read` performs a linearizable read, and is called only if there is such a create.
///
/// # Errors
///
/// Returns the error of `read`.
pub async fn inherit_acls<F, E>(operation: &mut Operation, read: impl FnOnce(Read) -> F) -> Result<(), E>
where
    F: Future<Output = Result<Outcome, E>>,
{
    let writes = match operation {
        Operation::Write(write) => std::slice::from_mut(write),
        Operation::Multi(writes) => writes.as_mut_slice(),
        Operation::Read(_) | Operation::Sync | Operation::CloseSession => return Ok(()),
    };
    let parents: BTreeSet<String> = writes.iter().filter_map(inherited_parent).map(String::from).collect();
    if parents.is_empty() {
        return Ok(());
    }

    let reads = parents.iter().map(|path| Read::GetAcl { path: path.clone() }).collect();
    let outcomes = read(Read::Multi(reads)).await?.into_multi().unwrap_or_default();
    let mut acls: BTreeMap<_, _> = parents.into_iter().zip(outcomes.into_iter().map(complete_acl)).collect();

    for write in writes {
        if let Some(inherited) = inherited_parent(write).and_then(|parent| acls.get(parent)) {
            match (inherited, &mut *write) {
                (Ok(parent_acl), Write::Create { acl, .. }) => acl.clone_from(parent_acl),
                (Err(error), _) => *write = Write::Invalid(*error),
                (Ok(_), _) => {}
            }
        }
        // A later write of a multi may create a child of this node.
        if let Write::Create { path, acl, is_sequential: false, .. } | Write::SetAcl { path, acl, .. } = write {
            acls.insert(path.clone(), Ok(acl.clone()));
        }
    }
    Ok(())
}

/// The parent of the node that a write creates without an ACL.
fn inherited_parent(write: &Write) -> Option<&str> {
    match write {
        Write::Create { path, acl, .. } if acl.is_empty() => split_path(path).map(|(parent, _)| parent),
        _ => None,
    }
}

fn complete_acl(outcome: Outcome) -> Result<Vec<Acl>, TreeError> {
    match outcome {
        // A copy without the password hashes would lock their owners out.
        Outcome::Acl { acl, .. } if acl::has_masked_digest(&acl) => Err(TreeError::NoAuth),
        // An imported node may have an empty ACL, which permits everything.
        Outcome::Acl { acl, .. } if acl.is_empty() => Ok(Acl::open()),
        Outcome::Acl { acl, .. } => Ok(acl),
        Outcome::Failed(error) => Err(error),
        _ => Err(TreeError::Marshalling),
    }
}
