//! `NativeService` serves the HTTP requests of the native API.

use crate::call::is_rejection;
use crate::large_range::stream_range;
use crate::large_reply::encode_large_reply;
use crate::{NativeContext, NativeFrontend};
use bytes::Bytes;
use concur_base::ErrorCause;
use concur_http::{CallFuture, DuplexStream, RequestBody, RequestMemoryBudget, Responder, ResponseFuture};
use concur_kv_grpc::{guard_call, not_applied};
use concur_proto::cause::CauseMetadata;
use concur_proto::concur::admin::v1::admin_server::AdminServer;
use concur_proto::concur::v1::concur_server::ConcurServer;
use concur_proto::concur::v1::directory_server::DirectoryServer;
use concur_proto::concur::v1::measurements_server::MeasurementsServer;
use http::{HeaderValue, Request, Response};
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Code, Status};
use tower_service::Service;

const PATH_PREFIX: &str = "/concur.v1.Concur/";
const PIPELINE_PATH: &str = "/concur.v1.Pipeline/Run";
const ADMIN_PATH_PREFIX: &str = "/concur.admin.v1.Admin/";
const DIRECTORY_PATH_PREFIX: &str = "/concur.v1.Directory/";
const MEASUREMENTS_PATH_PREFIX: &str = "/concur.v1.Measurements/";
const DIRECTORY_REQUEST_BYTES_MAX: usize = 64 << 10;
/// How much a gRPC message may exceed the largest command.
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// The native API of one node.
#[derive(Debug, Clone)]
pub struct NativeService {
    frontend: NativeFrontend,
    server: ConcurServer<NativeFrontend>,
    admin_server: AdminServer<NativeFrontend>,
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
        let admin_server =
            AdminServer::new(frontend.clone()).max_decoding_message_size(DIRECTORY_REQUEST_BYTES_MAX).accept_compressed(Gzip);
        let server = ConcurServer::new(frontend.clone());
        Self {
            frontend,
            server: server.max_decoding_message_size(message_bytes_max).accept_compressed(Gzip),
            admin_server,
            directory_server,
            measurements_server,
            request_budget,
        }
    }

    /// Whether a request is for this API.
    pub fn accepts<B>(request: &Request<B>) -> bool {
        [PATH_PREFIX, ADMIN_PATH_PREFIX, DIRECTORY_PATH_PREFIX, MEASUREMENTS_PATH_PREFIX]
            .into_iter()
            .any(|prefix| request.uri().path().starts_with(prefix))
    }

    /// Whether a request is a unary command, which no later one may overtake.
    pub fn is_command<B>(request: &Request<B>) -> bool {
        request.uri().path().strip_prefix(PATH_PREFIX) == Some("Execute")
    }

    /// Whether a request opens a pipeline.
    pub fn is_pipeline<B>(request: &Request<B>) -> bool {
        request.uri().path() == PIPELINE_PATH && concur_http::is_grpc(request)
    }

    /// The refusal of a gRPC request of any API that names another node, as a load balancer may deliver it.
    pub fn refuse_if_misdirected<B>(&self, request: &Request<B>) -> Option<Status> {
        self.frontend.refuse_if_misdirected(request.headers())
    }

    /// Starts a pipeline, which the connection's task must drive.
    pub fn start_pipeline(&self, request: Request<RequestBody>, responder: Responder) -> Option<CallFuture<'_>> {
        let (head, body) = request.into_parts();
        Some(Box::pin(crate::pipeline::serve(&self.frontend, head, DuplexStream::accept(body, responder)?)))
    }

    /// The largest body for [`call_machine`](Self::call_machine).
    pub fn json_bytes_max(&self) -> usize {
        self.frontend.shared.request_bytes_max
    }

    /// Serves a typed machine's JSON route. The request's path is `…/NAMESPACE/CALL`, and its headers are gRPC metadata.
    pub async fn call_machine(self, request: Request<Bytes>) -> Result<Response<Bytes>, Status> {
        let result = self.frontend.call_machine(request).await;
        result.map_err(|status| if is_rejection(status.code()) { not_applied(status) } else { status })
    }

    /// Handles a request that this API [accepts](Self::accepts).
    pub fn handle_request(&self, request: Request<Body>) -> ResponseFuture {
        // A web page can make a browser send any other request, with the user's certificate.
        if !concur_http::is_grpc(&request) {
            let mut response = Status::invalid_argument("the content type must be application/grpc").into_http();
            *response.status_mut() = http::StatusCode::UNSUPPORTED_MEDIA_TYPE;
            return Box::pin(std::future::ready(Ok(mark_rejection(response))));
        }
        // A watch and an upload send any number of bounded messages, so they are exempt from the budget.
        let is_streaming = request.uri().path().strip_prefix(PATH_PREFIX) == Some("Watch")
            || request.uri().path().strip_prefix(ADMIN_PATH_PREFIX) == Some("RestoreNamespace");
        let request = request.map(|body| if is_streaming { body } else { Body::new(self.request_budget.wrap_body(body)) });
        let response = match request.uri().path() {
            path if path.starts_with(ADMIN_PATH_PREFIX) => {
                let response = self.admin_server.clone().call(request);
                Box::pin(async move { response.await.map(with_standard_code) }) as ResponseFuture
            }
            path if path.starts_with(DIRECTORY_PATH_PREFIX) => self.directory_server.clone().call(request),
            path if path.starts_with(MEASUREMENTS_PATH_PREFIX) => self.measurements_server.clone().call(request),
            path if matches!(path.strip_prefix(PATH_PREFIX), Some("Watch" | "Snapshot")) => {
                guard_call(&self.frontend.shared.access, None, request, |request| self.server.clone().call(request))
            }
            _ => self.server.clone().call(request),
        };
        Box::pin(async move { response.await.map(|response| mark_rejection(stream_range(encode_large_reply(response)))) })
    }
}

/// Reports missing or wrong credentials as `Unauthenticated`. The access rules use etcd's code for them, which is `InvalidArgument`.
fn with_standard_code(mut response: Response<Body>) -> Response<Body> {
    let cause = Status::from_header_map(response.headers()).and_then(|status| ErrorCause::attached_to(&status));
    if matches!(cause, Some(ErrorCause::MissingUser | ErrorCause::InvalidToken | ErrorCause::WrongPassword)) {
        response.headers_mut().insert(Status::GRPC_STATUS, (Code::Unauthenticated as i32).into());
    }
    response
}

/// Marks an error as not applied, unless its code stands for an unknown outcome.
fn mark_rejection(mut response: Response<Body>) -> Response<Body> {
    let code = response.headers().get(Status::GRPC_STATUS).map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()));
    if is_rejection(code) {
        response.headers_mut().insert(concur_proto::metadata::NOT_APPLIED, HeaderValue::from_static("true"));
    }
    response
}
