//! `Destination` tells the serving node where a snapshot will be stored, so that it can check the namespace's residency rule.

use crate::connection::{Connection, RequestKind};
use crate::exit::{ExitStatus, Failure};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

/// The request's header with the region, which the response repeats.
const REGION_HEADER: &str = "concur-backup-region-bin";
const UNRESTRICTED_ONLY_HEADER: &str = "concur-backup-unrestricted-only";
/// The header that marks a status as a refusal by the residency rule.
const REFUSAL_HEADER: &str = "concur-residency-refusal";

/// Where a snapshot will be stored.
#[derive(Debug, Clone, Copy)]
pub(super) enum Destination<'a> {
    /// In this region.
    Region(&'a str),
    /// In an undeclared region, whatever the namespace's rule is.
    Undeclared,
    /// In an undeclared region, unless the namespace has a rule.
    UnrestrictedOnly,
}

/// Why a snapshot was not saved.
pub(super) enum SaveError {
    /// The residency rule forbids it, for this reason.
    Refused(String),
    /// The member has no quorum.
    Stale,
    Failed(Failure),
}

impl From<Failure> for SaveError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<SaveError> for Failure {
    fn from(error: SaveError) -> Self {
        match error {
            SaveError::Refused(reason) => Self::new(ExitStatus::Failure, format!("no snapshot was saved: {reason}")),
            SaveError::Stale => Self::new(
                ExitStatus::NoQuorum,
                "no reachable member has a quorum. Start the other voters, or pass --allow-stale to save a state that may lack the latest writes",
            ),
            SaveError::Failed(failure) => failure,
        }
    }
}

impl Destination<'_> {
    /// Makes a snapshot call for this destination, and returns its stream.
    pub(super) async fn request<M, S>(
        self,
        connection: &Connection,
        message: M,
        call: impl AsyncFnOnce(Request<M>) -> Result<Response<S>, Status>,
    ) -> Result<S, SaveError> {
        let mut request = Request::new(message);
        match self {
            Self::Region(region) => drop(request.metadata_mut().insert_bin(REGION_HEADER, MetadataValue::from_bytes(region.as_bytes()))),
            Self::UnrestrictedOnly => drop(request.metadata_mut().insert(UNRESTRICTED_ONLY_HEADER, MetadataValue::from_static("true"))),
            Self::Undeclared => {}
        }
        let mut refusal = None;
        let call = async {
            let is_refusal = |status: &Status| status.metadata().contains_key(REFUSAL_HEADER);
            call(request).await.inspect_err(|status| refusal = is_refusal(status).then(|| status.message().to_owned()))
        };
        let result = connection.call_with_metadata(RequestKind::Read, call).await;
        let response = result.map_err(|failure| refusal.map_or(SaveError::Failed(failure), SaveError::Refused))?;
        if matches!(self, Self::Region(_)) && response.metadata().get_bin(REGION_HEADER).is_none() {
            let message = format!("{} runs a release that cannot check --region: upgrade it, or use another member", connection.endpoint);
            return Err(Failure::new(ExitStatus::Failure, message).into());
        }
        Ok(response.into_inner())
    }
}
