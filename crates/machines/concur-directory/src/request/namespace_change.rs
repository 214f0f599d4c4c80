//! [`NamespaceChange`] is a request that may name its namespace's id, so that it cannot affect a later namespace of that name.

use crate::{AdminRequest, DirectoryError, NamespaceUpdate};
use concur_base::{GroupId, wire_enum};

/// A change of an existing namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a request has one")]
pub enum NamespaceChange {
    /// See [`AdminRequest::UpdateNamespace`].
    Update(NamespaceUpdate),
    /// See [`AdminRequest::RemoveNamespace`].
    Remove {
        /// Whether to free the name although some holders cannot be reached.
        force: bool,
    },
    /// See [`AdminRequest::CancelNamespaceChange`].
    Cancel,
}

impl NamespaceChange {
    /// The request for the namespace with this name and, if it is given, this id.
    pub fn into_request(self, name: String, id: Option<GroupId>) -> AdminRequest {
        match (id, self) {
            (Some(id), change) => AdminRequest::ChangeNamespace { name, id, change },
            (None, Self::Update(update)) => AdminRequest::UpdateNamespace { name, update },
            (None, Self::Remove { force }) => AdminRequest::RemoveNamespace { name, force },
            (None, Self::Cancel) => AdminRequest::CancelNamespaceChange(name),
        }
    }
}

/// The error of a request that names another id than its namespace has. Nodes of every release compare its text, so that must stay.
pub fn replaced_error(name: &str, requested_id: GroupId) -> DirectoryError {
    let id = requested_id.0;
    DirectoryError::NotFound(format!("the namespace `{name}` does not have the id {id}: it may have been removed and created again").into())
}

wire_enum!(NamespaceChange { 0 => Update(update), 1 => Remove { force }, 2 => Cancel });
