//! `NativeService` serves the HTTP requests of the native API.

use crate::large_range::stream_range;
use crate::{NativeContext, NativeFrontend};
use concur_http::{RequestMemoryBudget, ResponseFuture};
use concur_kv_service::auth::Authenticator;
use concur_proto::concur::v1::concur_server::ConcurServer;
use http::Request;
use std::sync::Arc;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tower_service::Service;

const PATH_PREFIX: &str = "/concur.v1.Concur/";
/// How much a gRPC message may exceed the largest command.
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// The native API of one node.
#[derive(Debug, Clone)]
pub struct NativeService {
    server: ConcurServer<NativeFrontend>,
    request_budget: RequestMemoryBudget,
}

impl NativeService {
    /// Creates the service. Other services of the listener may share `request_budget`.
    pub fn new(context: NativeContext, authenticator: Arc<Authenticator>, request_budget: RequestMemoryBudget) -> Self {
        let message_bytes_max = context.request_bytes_max + MESSAGE_OVERHEAD_BYTES;
        let server = ConcurServer::new(NativeFrontend::new(context, authenticator));
        Self { server: server.max_decoding_message_size(message_bytes_max).accept_compressed(Gzip), request_budget }
    }

    /// Whether a request is for this API.
    pub fn accepts<B>(request: &Request<B>) -> bool {
        request.uri().path().starts_with(PATH_PREFIX)
    }

    /// Handles a request that this API [accepts](Self::accepts).
    pub fn handle_request(&self, request: Request<Body>) -> ResponseFuture {
        // A watch stream sends requests indefinitely, so it is exempt from the budget.
        let is_streaming = request.uri().path().strip_prefix(PATH_PREFIX) == Some("Watch");
        let request = request.map(|body| if is_streaming { body } else { Body::new(self.request_budget.wrap_body(body)) });
        let response = self.server.clone().call(request);
        Box::pin(async move { response.await.map(stream_range) })
    }
}
