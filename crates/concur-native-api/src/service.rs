//! `NativeService` serves the HTTP requests of the native API.

use crate::large_range::stream_range;
use crate::{NativeContext, NativeFrontend};
use concur_http::{RequestMemoryBudget, ResponseFuture};
use concur_proto::concur::v1::concur_server::ConcurServer;
use concur_proto::concur::v1::directory_server::DirectoryServer;
use concur_proto::concur::v1::measurements_server::MeasurementsServer;
use http::{HeaderValue, Request, Response};
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Code, Status};
use tower_service::Service;

const PATH_PREFIX: &str = "/concur.v1.Concur/";
const DIRECTORY_PATH_PREFIX: &str = "/concur.v1.Directory/";
const MEASUREMENTS_PATH_PREFIX: &str = "/concur.v1.Measurements/";
const DIRECTORY_REQUEST_BYTES_MAX: usize = 64 << 10;
/// How much a gRPC message may exceed the largest command.
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;
/// The metadata that tells a member's rejection from a failure in transit, for which proxies use the same codes.
const OUTCOME_HEADER: &str = "concur-outcome";

/// The native API of one node.
#[derive(Debug, Clone)]
pub struct NativeService {
    server: ConcurServer<NativeFrontend>,
    directory_server: DirectoryServer<NativeFrontend>,
    measurements_server: MeasurementsServer<NativeFrontend>,
    request_budget: RequestMemoryBudget,
}

impl NativeService {
    /// Creates the service. Other services of the listener may share `request_budget`.
    pub fn new(context: NativeContext, request_budget: RequestMemoryBudget) -> Self {
        let message_bytes_max = context.request_bytes_max + MESSAGE_OVERHEAD_BYTES;
        let frontend = NativeFrontend::new(context);
        let directory_server = DirectoryServer::new(frontend.clone()).max_decoding_message_size(DIRECTORY_REQUEST_BYTES_MAX);
        let measurements_server = MeasurementsServer::new(frontend.clone()).max_decoding_message_size(DIRECTORY_REQUEST_BYTES_MAX);
        let server = ConcurServer::new(frontend);
        Self {
            server: server.max_decoding_message_size(message_bytes_max).accept_compressed(Gzip),
            directory_server,
            measurements_server,
            request_budget,
        }
    }

    /// Whether a request is for this API.
    pub fn accepts<B>(request: &Request<B>) -> bool {
        [PATH_PREFIX, DIRECTORY_PATH_PREFIX, MEASUREMENTS_PATH_PREFIX].into_iter().any(|prefix| request.uri().path().starts_with(prefix))
    }

    /// Handles a request that this API [accepts](Self::accepts).
    pub fn handle_request(&self, request: Request<Body>) -> ResponseFuture {
        // A watch stream sends requests indefinitely, so it is exempt from the budget.
        let is_streaming = request.uri().path().strip_prefix(PATH_PREFIX) == Some("Watch");
        let request = request.map(|body| if is_streaming { body } else { Body::new(self.request_budget.wrap_body(body)) });
        let opens_session = request.uri().path().strip_prefix(PATH_PREFIX) == Some("OpenSession");
        let response = match request.uri().path() {
            path if path.starts_with(DIRECTORY_PATH_PREFIX) => self.directory_server.clone().call(request),
            path if path.starts_with(MEASUREMENTS_PATH_PREFIX) => self.measurements_server.clone().call(request),
            _ => self.server.clone().call(request),
        };
        Box::pin(async move { response.await.map(|response| mark_outcome(stream_range(response), opens_session)) })
    }
}

/// Marks a rejection. A new session's response is marked too, so that its client knows to expect the marker.
fn mark_outcome(mut response: Response<Body>, opens_session: bool) -> Response<Body> {
    let outcome = match response.headers().get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes())) {
        None if opens_session => "applied",
        None | Some(Code::Ok | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown | Code::Internal) => return response,
        Some(_) => "not-applied",
    };
    response.headers_mut().insert(OUTCOME_HEADER, HeaderValue::from_static(outcome));
    response
}
