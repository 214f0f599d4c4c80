//! `Destination` tells the serving node where a snapshot will be stored, so that it can check the namespace's residency rule.

use crate::admin::connection::{Connection, RequestKind};
use crate::admin::error::{Error, ErrorKind};
use crate::error::status_failure;
use concur_base::Wire;
use std::collections::BTreeSet;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

/// The request's header with the region, which the response repeats.
const REGION_HEADER: &str = "concur-backup-region-bin";
const UNRESTRICTED_ONLY_HEADER: &str = "concur-backup-unrestricted-only";
/// The request's header that promises a [`Confirmation`](super::confirmation::Confirmation).
const CONFIRMS_HEADER: &str = "concur-backup-confirms";
const ORIGIN_HEADER: &str = "concur-backup-origin-bin";
/// The header that marks a status as a refusal by the residency rule.
const REFUSAL_HEADER: &str = "concur-residency-refusal";

/// Where a snapshot will be stored.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Destination<'a> {
    /// In this region.
    Region(&'a str),
    /// In an undeclared region, which the node refuses if the namespace has a rule.
    Undeclared,
}

/// A member's description of the snapshot that it sends. etcd and earlier releases give none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SnapshotOrigin {
    /// The namespace's name and id.
    pub(crate) namespace: Option<(String, u64)>,
    /// The ids of its members' disks.
    pub(crate) disks: BTreeSet<u64>,
}

/// Why a snapshot was not saved.
pub(crate) enum SaveError {
    /// The residency rule forbids it, for this reason.
    Refused(String),
    /// The member has no quorum.
    Stale,
    /// The member is sending another snapshot.
    Busy(Error),
    Failed(Error),
}

impl From<Error> for SaveError {
    fn from(failure: Error) -> Self {
        Self::Failed(failure)
    }
}

impl From<SaveError> for Error {
    fn from(error: SaveError) -> Self {
        match error {
            SaveError::Refused(reason) => Self::new(ErrorKind::Failed, format!("no snapshot was saved: {reason}")),
            SaveError::Stale => Self::new(
                ErrorKind::NoQuorum,
                "no reachable member has a quorum. Start the other voters, or pass --allow-stale to save a state that may lack the latest writes",
            ),
            SaveError::Busy(failure) | SaveError::Failed(failure) => failure,
        }
    }
}

impl Destination<'_> {
    /// The request of a snapshot call for this destination.
    pub(super) fn request<M>(self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        request.metadata_mut().insert(CONFIRMS_HEADER, MetadataValue::from_static("true"));
        match self {
            Self::Region(region) => drop(request.metadata_mut().insert_bin(REGION_HEADER, MetadataValue::from_bytes(region.as_bytes()))),
            Self::Undeclared => drop(request.metadata_mut().insert(UNRESTRICTED_ONLY_HEADER, MetadataValue::from_static("true"))),
        }
        request
    }

    /// Awaits a snapshot call, and returns its stream.
    pub(super) async fn open<S>(
        self,
        connection: &Connection,
        call: impl Future<Output = Result<Response<S>, Status>>,
    ) -> Result<(S, SnapshotOrigin), SaveError> {
        let response = match connection.attempt(call).await {
            Ok(response) => response,
            Err(status) if status.metadata().contains_key(REFUSAL_HEADER) => {
                let remedy = if matches!(self, Self::Undeclared) { "; pass --region with the region that will store it" } else { "" };
                return Err(SaveError::Refused(format!("{}{remedy}", status.message())));
            }
            // A member that sends another snapshot is healthy, so this is not diagnosed as its failure.
            Err(status) if status.code() == Code::ResourceExhausted => return Err(SaveError::Busy(Error::failed(status_failure(&status)))),
            Err(status) => return Err(connection.diagnose(RequestKind::Read, &status).await.into()),
        };
        if matches!(self, Self::Region(_)) && response.metadata().get_bin(REGION_HEADER).is_none() {
            let message = format!("{} runs a release that cannot check --region: upgrade it, or use another member", connection.label());
            return Err(Error::failed(message).into());
        }
        let origin = response.metadata().get_bin(ORIGIN_HEADER).and_then(|value| Wire::from_bytes(&value.to_bytes().ok()?).ok());
        let origin = origin.map(|(id, disks, name)| SnapshotOrigin { namespace: Some((name, id)), disks });
        Ok((response.into_inner(), origin.unwrap_or_default()))
    }
}
