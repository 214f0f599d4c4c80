//! Tests that `concur-proto`'s shared code for cold methods behaves like tonic's own.
//!
//! The health service has one of each with the same messages: `Check` is cold, and `Watch` is a stream, which keeps tonic's code.

use bytes::Bytes;
use concur_proto::grpc::health::v1::health_client::HealthClient;
use concur_proto::grpc::health::v1::health_server::{Health, HealthServer};
use concur_proto::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse};
use http_body_util::Full;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::task::{Context, Poll};
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::Service;
use tonic::{Code, GrpcMethod, Request, Response, Status};

/// A frame whose message ends inside its first field.
const MALFORMED_FRAME: &[u8] = &[0, 0, 0, 0, 1, 0x0a];

#[tokio::test]
async fn size_limits_apply_to_cold_methods() {
    // The request has 7 bytes, and the response has 2.
    let server = || HealthServer::new(NameLength);
    let client = || HealthClient::new(server());
    let sufficient = HealthClient::new(server().max_decoding_message_size(7).max_encoding_message_size(2));
    assert_eq!(call_both(sufficient, "store").await, Ok(5));

    let limited_clients = [
        HealthClient::new(server().max_decoding_message_size(6)),
        HealthClient::new(server().max_encoding_message_size(1)),
        client().max_encoding_message_size(6),
        client().max_decoding_message_size(1),
    ];
    for limited in limited_clients {
        assert_eq!(call_both(limited, "store").await, Err(Code::OutOfRange));
    }
}

#[tokio::test]
async fn compression_settings_apply_to_cold_methods() {
    let plain_server = HealthServer::new(NameLength);
    assert_eq!(call_both(HealthClient::new(plain_server.clone()).send_compressed(Gzip), "store").await, Err(Code::Unimplemented));

    let server = plain_server.accept_compressed(Gzip).send_compressed(Gzip).max_decoding_message_size(100);
    let mut client = HealthClient::new(server).send_compressed(Gzip).accept_compressed(Gzip);
    let response = client.check(HealthCheckRequest { service: "store".into() }).await.expect("the call succeeds");
    assert_eq!(response.metadata().get("grpc-encoding").expect("the response is compressed"), "gzip");
    assert_eq!(response.get_ref().status, 5);

    // This request exceeds the limit only after its decompression.
    assert_eq!(call_both(client, &"x".repeat(1000)).await, Err(Code::ResourceExhausted));
}

#[tokio::test]
async fn malformed_requests_to_cold_methods_get_tonics_errors() {
    let truncated_frame = &MALFORMED_FRAME[..5];
    let invalid_compression_flag = &[2, 0, 0, 0, 0];
    for body in [MALFORMED_FRAME, truncated_frame, invalid_compression_flag, &[]] {
        let cold = send_body("Check", body).await;
        assert_eq!(cold.code(), Code::Internal, "{body:?}");
        assert_eq!(cold.to_string(), send_body("Watch", body).await.to_string());
    }
}

#[tokio::test]
async fn malformed_response_to_a_cold_method_gives_tonics_error() {
    assert_eq!(call_both(HealthClient::new(MalformedResponder), "store").await, Err(Code::Internal));
}

#[tokio::test]
async fn interceptor_sees_the_name_of_a_cold_method() {
    let reject_with_name = |request: Request<()>| {
        let name = request.extensions().get::<GrpcMethod>().expect("the request names its method");
        Err(Status::aborted(format!("{} {}", name.service(), name.method())))
    };
    let mut client = HealthClient::with_interceptor(HealthServer::new(NameLength), reject_with_name);
    let status = client.check(HealthCheckRequest::default()).await.expect_err("the interceptor rejects the call");
    assert_eq!(status.message(), "grpc.health.v1.Health Check");
}

/// Calls `Check` and `Watch`, and asserts that they give the same answer, or the same code and message.
async fn call_both<T>(mut client: HealthClient<T>, service: &str) -> Result<i32, Code>
where
    T: Service<http::Request<tonic::body::Body>, Response = http::Response<tonic::body::Body>, Error = Infallible>,
{
    let request = HealthCheckRequest { service: service.into() };
    let cold = client.check(request.clone()).await.map(Response::into_inner);
    let streamed = match client.watch(request).await {
        Ok(stream) => stream.into_inner().message().await.map(|first| first.expect("the stream has a response")),
        Err(status) => Err(status),
    };

    let describe = |status: &Status| (status.code(), status.message().to_owned());
    assert_eq!(cold.as_ref().map_err(describe), streamed.as_ref().map_err(describe));
    cold.map(|response| response.status).map_err(|status| status.code())
}

/// Sends an invalid body to a method, and returns the server's error.
async fn send_body(method: &str, body: &'static [u8]) -> Status {
    let request = http::Request::post(format!("/grpc.health.v1.Health/{method}")).body(Full::new(Bytes::from_static(body)));
    let Ok(response) = HealthServer::new(NameLength).call(request.expect("the request is valid")).await;
    Status::from_header_map(response.headers()).expect("the call fails at once")
}

/// A health service whose status is the length of the requested name.
struct NameLength;

#[tonic::async_trait]
impl Health for NameLength {
    type WatchStream = tokio_stream::Once<Result<HealthCheckResponse, Status>>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        Ok(Response::new(HealthCheckResponse { status: request.get_ref().service.len() as i32 }))
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        Ok(self.check(request).await?.map(|response| tokio_stream::once(Ok(response))))
    }
}

/// A server that answers every request with `MALFORMED_FRAME`.
struct MalformedResponder;

impl Service<http::Request<tonic::body::Body>> for MalformedResponder {
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Request<tonic::body::Body>) -> Self::Future {
        let body = Full::new(Bytes::from_static(MALFORMED_FRAME));
        ready(Ok(http::Response::new(tonic::body::Body::new(body))))
    }
}
