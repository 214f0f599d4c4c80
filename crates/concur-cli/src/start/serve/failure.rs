//! The exit status of a node that has failed.

use crate::terminal::exit::{ExitStatus, Failure};
use concur::{NodeError, RunError};

pub(crate) fn run_failure(error: RunError) -> Failure {
    let exit_status = match &error {
        RunError::Invalid(_) | RunError::NoSuchMember { .. } | RunError::NoAddress { .. } => ExitStatus::InvalidInput,
        RunError::Node {
            error:
                NodeError::OtherSystem { .. }
                | NodeError::NoData { .. }
                | NodeError::IneffectiveSetting { .. }
                | NodeError::Tls(_)
                | NodeError::Auth(_),
            ..
        } => ExitStatus::InvalidInput,
        RunError::Node { error, .. } if error.is_etcd_directory() => ExitStatus::InvalidInput,
        _ => ExitStatus::Failure,
    };
    Failure::new(exit_status, error.message())
}
