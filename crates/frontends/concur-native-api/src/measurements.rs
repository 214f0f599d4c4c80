//! The `Measurements` service.

use crate::NativeFrontend;
use crate::access;
use concur_access::AdminScope;
use concur_base::Wire;
use concur_kv_grpc::denial_status;
use concur_measure::{SURVEY_FORMAT, WINDOW_MAX};
use concur_proto::concur::v1 as pb;
use concur_proto::concur::v1::measurements_server::Measurements;
use std::time::Duration;
use tonic::{Request, Response, Status};

concur_kv_grpc::grpc_service!(
    impl Measurements for NativeFrontend {
        async fn measure(&self, request: Request<pb::MeasureRequest>) -> Result<Response<pb::MeasureReply>, Status> {
            self.shared.access.authorize_cluster(&access::credentials_of(&request), AdminScope::View).await.map_err(denial_status)?;
            let pb::MeasureRequest { window_ms, namespace } = request.into_inner();
            let window = if window_ms == 0 { WINDOW_MAX } else { Duration::from_millis(window_ms.into()) };
            let survey = self.shared.surveyor.survey(window, Some(namespace.as_str()).filter(|name| !name.is_empty())).await;
            let survey = survey.ok_or_else(|| Status::unavailable("this node is stopping, or one of its threads does not respond"))?;
            let mut response = Response::new(pb::MeasureReply { survey: (SURVEY_FORMAT, survey).to_bytes() });
            // The survey's format is fixed, because every release must read it.
            response.metadata_mut().insert("concur-feature-level", self.shared.surveyor.feature_level().await.into());
            Ok(response)
        }
    }
);
