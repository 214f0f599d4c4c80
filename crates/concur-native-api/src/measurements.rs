//! The `Measurements` service, and the summaries with which native requests are measured.
//!
//! A survey needs `root` of the primary namespace, so only a member of that namespace can serve it in a protected cluster.

use crate::NativeFrontend;
use crate::access::{self, Requirement, store_of};
use bytes::Bytes;
use concur_core::Wire;
use concur_kv::{Answer, Command, Query, Reply};
use concur_kv_grpc::{ReadSummary, WriteSummary, range_fingerprint};
use concur_measure::{SURVEY_FORMAT, WINDOW_MAX};
use concur_node::GroupEntry;
use concur_proto::concur::v1 as pb;
use concur_proto::concur::v1::measurements_server::Measurements;
use std::time::Duration;
use tonic::{Request, Response, Status};

/// How long a node waits to learn from the primary namespace's members that the cluster is open.
const PROTECTION_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[tonic::async_trait]
impl Measurements for NativeFrontend {
    async fn measure(&self, request: Request<pb::MeasureRequest>) -> Result<Response<pb::MeasureReply>, Status> {
        match self.primary_member().await {
            Ok(primary) => self.authorize(&primary, &access::credentials_of(&request), Requirement::Root).await?,
            Err(_) if self.shared.directory.query_protection(PROTECTION_QUERY_TIMEOUT).await == Some(false) => {}
            Err(status) => return Err(status),
        }
        let pb::MeasureRequest { window_ms, namespace } = request.into_inner();
        let window = if window_ms == 0 { WINDOW_MAX } else { Duration::from_millis(window_ms.into()) };
        let survey = self.shared.surveyor.survey(window, Some(namespace.as_str()).filter(|name| !name.is_empty())).await;
        let survey = survey.ok_or_else(|| Status::unavailable("this node is stopping, or one of its threads does not respond"))?;
        Ok(Response::new(pb::MeasureReply { survey: (SURVEY_FORMAT, survey).to_bytes() }))
    }
}

/// Summarises a client's command, unless it is one of a store that writes no key.
pub(crate) fn summarize_command(group: &GroupEntry, command: &Bytes) -> Option<WriteSummary> {
    match store_of(group) {
        Some(_) if Command::is_encoded_key_write(command) => WriteSummary::of(&Command::from_bytes(command).ok()?),
        Some(_) => None,
        None => Some(WriteSummary::of_size(command.len())),
    }
}

pub(crate) fn summarize_query(group: &GroupEntry, query: &Bytes) -> ReadSummary {
    match store_of(group).map(|_| Query::from_bytes(query)) {
        Some(Ok(Query::Range(range))) => ReadSummary::of(&range),
        _ => ReadSummary::default(),
    }
}

/// The fingerprint of a store's encoded answer to a range query.
pub(crate) fn answer_fingerprint(answer: &Bytes) -> u64 {
    match Reply::from_bytes(answer) {
        Ok(Reply::Read(Answer::Range(range))) => range_fingerprint(range.count, range.kvs.iter().map(|kv| kv.mod_revision.0)),
        // Such an answer equals no other.
        _ => concur_node::random::random(),
    }
}
