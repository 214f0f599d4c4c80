//! The `Measurements` service.
//!
//! A survey needs `root` of the primary namespace, so only a member of that namespace can serve it in a protected cluster.

use crate::NativeFrontend;
use crate::access::{self, Requirement};
use concur_core::Wire;
use concur_measure::{SURVEY_FORMAT, WINDOW_MAX};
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
