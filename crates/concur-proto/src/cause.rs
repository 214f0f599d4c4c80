//! [`CauseMetadata`] sends an [`ErrorCause`] with a gRPC status.
//!
//! The cause travels as metadata, because etcd's clients compare exact texts and the released `Rejection.Reason` cannot grow.

use crate::concur::admin::v1::Remedy;
use crate::metadata::{ERROR_CAUSE, REMEDY};
use concur_core::ErrorCause;
use tonic::Status;
use tonic::metadata::MetadataValue;

/// Writes an [`ErrorCause`] to the metadata of a status, and reads it from there.
pub trait CauseMetadata: Sized {
    /// The cause in the metadata of a status, if it has one.
    fn attached_to(status: &Status) -> Option<Self>;

    /// Adds this cause and its remedy to a status. [`ErrorCause::Other`] adds nothing.
    #[must_use]
    fn attach(self, status: Status) -> Status;

    /// What a person can do about it, besides a retry. One node's view never justifies a destructive remedy.
    fn remedy(self) -> Option<Remedy>;
}

impl CauseMetadata for ErrorCause {
    fn attached_to(status: &Status) -> Option<Self> {
        let name = status.metadata().get(ERROR_CAUSE)?;
        Some(Self::ALL.iter().copied().find(|cause| name == cause.name()).unwrap_or(Self::Other))
    }

    fn attach(self, mut status: Status) -> Status {
        if self != Self::Other {
            status.metadata_mut().insert(ERROR_CAUSE, MetadataValue::from_static(self.name()));
        }
        if let Some(json) = self.remedy().and_then(|remedy| to_json(&remedy).parse().ok()) {
            status.metadata_mut().insert(REMEDY, json);
        }
        status
    }

    fn remedy(self) -> Option<Remedy> {
        let (description, command) = match self {
            Self::MissingUser | Self::WrongPassword | Self::TreeNeedsLogin => ("log in with a valid user name and password", ""),
            Self::PasswordlessUser => ("use the certificate of this user, without a password", ""),
            Self::NoLeader | Self::NoQuorum => ("use another member, or find out which nodes are unreachable", "concur status"),
            Self::NoSpace => ("find the full quota or disk, then enlarge it or free space", "concur status"),
            Self::UnknownNamespace => ("check the name of the namespace", "concur namespace list"),
            Self::UnknownPath => ("check the path, or upgrade the node", ""),
            Self::HistoryMismatch => ("discard the read token, and read the keys again", ""),
            Self::Compacted => ("read the keys again, and continue from that revision", ""),
            Self::ReadOnlyShard => ("find the other keyspace of the copy, and its next step", "concur status"),
            Self::TooManyDeletes => ("delete a smaller range", ""),
            Self::LeasedKey => ("make this namespace the home of the transaction", ""),
            _ => return None,
        };
        let command = command.split_whitespace().map(String::from).collect();
        Some(Remedy { description: description.into(), command, ..Remedy::default() })
    }
}

/// The remedies are printable ASCII, which Rust and JSON quote alike.
fn to_json(Remedy { description, command, condition, is_destructive }: &Remedy) -> String {
    format!(r#"{{"description":{description:?},"command":{command:?},"condition":{condition:?},"is_destructive":{is_destructive}}}"#)
}
