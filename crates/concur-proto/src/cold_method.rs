//! Serves and calls the cold methods: the unary methods that `tools/protogen` does not list as hot.
//!
//! tonic's code for a call is generic over the two messages, so the compiler would emit a copy for each of about 140 methods. Here the
//! messages are boxed, and all cold methods share one copy. A call costs a few more allocations, and no copy of a message's bytes. Framing,
//! size limits and compression remain tonic's.

use std::any::Any;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tonic::client::GrpcService;
use tonic::codec::{Codec, DecodeBuf, Decoder, EnabledCompressionEncodings, EncodeBuf, Encoder};
use tonic::codegen::{Body, BoxFuture, StdError, http};
use tonic::server::UnaryService;
use tonic::{GrpcMethod, Request, Response, Status};

/// A generated server's settings.
pub(crate) struct ServerSettings {
    pub(crate) accept_compression_encodings: EnabledCompressionEncodings,
    pub(crate) send_compression_encodings: EnabledCompressionEncodings,
    pub(crate) max_decoding_message_size: Option<usize>,
    pub(crate) max_encoding_message_size: Option<usize>,
}

type MethodFuture<'a, Output> = Pin<Box<dyn Future<Output = Result<Response<Output>, Status>> + Send + 'a>>;
type HttpFuture = BoxFuture<http::Response<tonic::body::Body>, Infallible>;

/// Answers a request with a method of a service.
pub(crate) fn serve<Service, Input, Output, B>(
    service: Arc<Service>,
    method: fn(&Service, Request<Input>) -> MethodFuture<'_, Output>,
    settings: ServerSettings,
    request: http::Request<B>,
) -> HttpFuture
where
    Service: Send + Sync + 'static,
    Input: Message + Default + 'static,
    Output: Message + 'static,
    B: Body<Error: Into<StdError> + Send> + Send + 'static,
{
    let handler = Handler(Box::new(move |request| {
        let service = Arc::clone(&service);
        Box::pin(async move {
            let response = method(&service, request.map(BoxedMessage::downcast)).await?;
            Ok(response.map(BoxedMessage::new))
        })
    }));
    serve_boxed(handler, BoxedCodec::decoding::<Input>(), settings, request)
}

fn serve_boxed<B>(handler: Handler, codec: BoxedCodec, settings: ServerSettings, request: http::Request<B>) -> HttpFuture
where
    B: Body<Error: Into<StdError> + Send> + Send + 'static,
{
    let mut grpc = tonic::server::Grpc::new(codec)
        .apply_compression_config(settings.accept_compression_encodings, settings.send_compression_encodings)
        .apply_max_message_size_config(settings.max_decoding_message_size, settings.max_encoding_message_size);
    Box::pin(async move { Ok(grpc.unary(handler, request).await) })
}

/// Calls the method at `path`, which has the form `/SERVICE/METHOD`.
pub(crate) async fn call<T>(
    client: &mut tonic::client::Grpc<T>,
    path: &'static str,
    mut request: Request<BoxedMessage>,
    codec: BoxedCodec,
) -> Result<Response<BoxedMessage>, Status>
where
    T: GrpcService<tonic::body::Body>,
    T::ResponseBody: Body<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
{
    client.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))?;

    let (service, method) = path[1..].split_once('/').expect("a generated path names a service and a method");
    request.extensions_mut().insert(GrpcMethod::new(service, method));
    client.unary(request, http::uri::PathAndQuery::from_static(path), codec).await
}

/// A message of any type.
pub(crate) struct BoxedMessage(Box<dyn AnyMessage>);

impl BoxedMessage {
    pub(crate) fn new<M: Message + 'static>(message: M) -> Self {
        Self(Box::new(message))
    }

    pub(crate) fn downcast<M: 'static>(self) -> M {
        let message: Box<dyn Any> = self.0;
        *message.downcast().expect("a method's codec decodes the type that the method expects")
    }
}

trait AnyMessage: Any + Send + Sync {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message + 'static> AnyMessage for M {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) {
        self.encode(buffer).expect("the buffer grows as needed");
    }
}

/// Encodes any message, and decodes those of one type. Its errors are those of `tonic_prost::ProstCodec`.
#[derive(Clone, Copy)]
pub(crate) struct BoxedCodec {
    decode: fn(&mut DecodeBuf<'_>) -> Result<BoxedMessage, prost::DecodeError>,
}

impl BoxedCodec {
    pub(crate) fn decoding<M: Message + Default + 'static>() -> Self {
        Self { decode: |buffer| Ok(BoxedMessage::new(M::decode(buffer)?)) }
    }
}

impl Codec for BoxedCodec {
    type Encode = BoxedMessage;
    type Decode = BoxedMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for BoxedCodec {
    type Item = BoxedMessage;
    type Error = Status;

    fn encode(&mut self, message: BoxedMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.encode_into(buffer);
        Ok(())
    }
}

impl Decoder for BoxedCodec {
    type Item = BoxedMessage;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<BoxedMessage>, Status> {
        (self.decode)(buffer).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

struct Handler(Box<dyn Fn(Request<BoxedMessage>) -> MethodFuture<'static, BoxedMessage> + Send>);

impl UnaryService<BoxedMessage> for Handler {
    type Response = BoxedMessage;
    type Future = MethodFuture<'static, BoxedMessage>;

    fn call(&mut self, request: Request<BoxedMessage>) -> Self::Future {
        (self.0)(request)
    }
}
