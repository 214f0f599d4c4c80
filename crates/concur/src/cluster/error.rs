//! [`ClusterError`] says why a call to a running [`Cluster`](crate::Cluster) has failed.

use crate::apply::{self, Risk};
use crate::directory::AdminError;
use concur_base::Remedy;
use concur_directory::DirectoryError;
use concur_node::handle::ReconfigureError;
use concur_peers::ChangeError;

/// The error of a cluster whose members run in this process.
#[derive(Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// No member has this name or is in this region.
    #[error("no member is named `{place}` or is in that region; the members are {}", .members.join(", "))]
    NoMember {
        /// The requested name or region.
        place: String,
        /// The names of the members.
        members: Vec<String>,
    },
    /// Every member that could serve the call has stopped. These are their names.
    #[error("this call needs one of these stopped members: {}; start it with `restart_member`", .0.join(", "))]
    Stopped(Vec<String>),
    /// The default namespace is not on this member, or is not a store.
    #[error("the member `{0}` has no store in the namespace `default`; open another namespace with `member_at`")]
    NoStore(String),
    /// These risks have no consent.
    #[error("the change needs consent: {}. Pass each consent to `apply_with_consent`", describe_risks(.0))]
    MissingConsent(Vec<Risk>),
    /// The system has members that the cluster lacks. These are their names.
    #[error("nothing was changed, because `apply` cannot start new members: {}. Start a new cluster from this system", .0.join(", "))]
    NewMembers(Vec<String>),
    /// All other changes were made, but a running cluster cannot make these.
    #[error("a running cluster cannot make these changes, but has made all others:\n  {}", .0.join("\n  "))]
    Unapplied(Vec<String>),
    /// A step has made no progress for a minute. The finished steps remain.
    #[error("the step `{step}` has made no progress for a minute: {reason}. Repeat the call to continue")]
    Stalled {
        /// The step.
        step: String,
        /// What it waits for.
        reason: String,
    },
    /// The system is invalid, or no steps lead to it now.
    #[error(transparent)]
    Plan(apply::Error),
    /// The directory has rejected a step, or has no quorum.
    #[error(transparent)]
    Directory(#[from] AdminError),
    /// A namespace has rejected a change of its strategy or quorums, or has no quorum.
    #[error(transparent)]
    Reconfigure(#[from] ReconfigureError),
}

concur_base::debug_as_display!(ClusterError);

impl ClusterError {
    /// The remedy that its message suggests.
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::MissingConsent(_) => Some(Remedy::ConsentToPlan),
            Self::Plan(error) => error.remedy(),
            Self::Directory(error) => error.remedy(),
            Self::Reconfigure(error) => error.remedy(),
            _ => None,
        }
    }

    /// Whether the cause may pass by itself.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Plan(error) => matches!(error, apply::Error::NotReady(_)),
            Self::Directory(AdminError::Rejected(error)) => matches!(error, DirectoryError::Conflict | DirectoryError::NotReady(_)),
            Self::Reconfigure(ReconfigureError::Change(error)) => {
                matches!(error, ChangeError::NoQuorum { .. } | ChangeError::UnderWay { .. } | ChangeError::Superseded { .. })
            }
            Self::Directory(AdminError::Unavailable(_)) | Self::Reconfigure(ReconfigureError::Refused(_)) => true,
            _ => false,
        }
    }
}

impl From<apply::Error> for ClusterError {
    fn from(error: apply::Error) -> Self {
        match error {
            // The planner's message names a flag of the command line.
            apply::Error::MissingConsent(risks) => Self::MissingConsent(risks),
            error => Self::Plan(error),
        }
    }
}

fn describe_risks(risks: &[Risk]) -> String {
    let descriptions: Vec<String> = risks.iter().map(|risk| format!("{} (`{}`)", risk.reason, risk.consent)).collect();
    descriptions.join("; ")
}
