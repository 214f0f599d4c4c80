//! [`CauseMetadata`] sends an [`ErrorCause`] with a gRPC status.
//!
//! The cause travels as metadata, because etcd's clients compare exact texts and the released `Rejection.Reason` cannot grow.

use crate::metadata::{ERROR_CAUSE, REMEDY};
use concur_base::{ErrorCause, Remedy};
use tonic::Status;
use tonic::metadata::MetadataValue;

/// Writes an [`ErrorCause`] to the metadata of a status, and reads it from there.
pub trait CauseMetadata: Sized {
    /// The cause in the metadata of a status, if it has one.
    fn attached_to(status: &Status) -> Option<Self>;

    /// Adds this cause and its remedy to a status. [`ErrorCause::Other`] adds nothing.
    #[must_use]
    fn attach(self, status: Status) -> Status;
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
        if let Some(json) = self.remedy().and_then(to_json).and_then(|json| json.parse().ok()) {
            status.metadata_mut().insert(REMEDY, json);
        }
        status
    }
}

/// The remedy of a cause in the words of the command line, as the JSON form of the admin API's `Remedy`.
fn to_json(remedy: Remedy) -> Option<String> {
    let (description, command) = match remedy {
        Remedy::LogIn => ("log in with a valid user name and password", ""),
        Remedy::UseCertificate => ("use the certificate of this user, without a password", ""),
        Remedy::FindUnreachableNodes => ("use another member, or find out which nodes are unreachable", "concur status"),
        Remedy::FreeSpace => ("find the full quota or disk, then enlarge it or free space", "concur status"),
        Remedy::ListNamespaces => ("check the name of the namespace", "concur namespace list"),
        Remedy::CheckPath => ("check the path, or upgrade the node", ""),
        Remedy::ResetToken => ("discard the read token, and read the keys again", ""),
        Remedy::ReadAgain => ("read the keys again, and continue from that revision", ""),
        Remedy::FindCopy => ("find the other keyspace of the copy, and its next step", "concur status"),
        Remedy::DeleteSmallerRange => ("delete a smaller range", ""),
        Remedy::MakeHome => ("make this namespace the home of the transaction", ""),
        _ => return None,
    };
    let command = Vec::from_iter(command.split_whitespace());
    // The words are printable ASCII, which Rust and JSON quote alike.
    Some(format!(r#"{{"description":{description:?},"command":{command:?},"condition":"","is_destructive":false}}"#))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_remedy_of_a_cause_is_sent() {
        for cause in ErrorCause::ALL {
            let status = cause.attach(Status::unknown(""));
            assert_eq!(status.metadata().contains_key(REMEDY), cause.remedy().is_some(), "{cause:?}");
        }
    }
}
