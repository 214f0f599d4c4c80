//! The JSON routes of typed machines.
//!
//! A route only translates. The machine's codec encodes the body, and the handlers of `OpenSession`, `Execute` and `Read` then serve it,
//! with all their checks.

use crate::call::CallContext;
use crate::{LEVEL_HEADER, NativeFrontend, level_to_proto};
use bytes::Bytes;
use concur_access::MachineRequest;
use concur_base::{ErrorCause, Level, ReadToken, Wire};
use concur_kv_grpc::{denial_status, parse_timeout};
use concur_node::random::random_id;
use concur_node::{JsonCall, JsonCodec, JsonReply};
use concur_proto::cause::CauseMetadata;
use concur_proto::concur::v1 as pb;
use concur_proto::concur::v1::concur_server::Concur;
use concur_proto::metadata::NAMESPACE_ID;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use std::str::FromStr;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::metadata::MetadataMap;

const PATH_PREFIX: &str = "/v3/concur/machine/";
const TOKEN_HEADER: &str = "concur-token";
/// A translation of at least this many bytes runs on a blocking thread, because this thread may also send heartbeats.
const LARGE_TRANSLATION_BYTES: usize = 64 << 10;

impl NativeFrontend {
    pub(crate) async fn call_machine(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Status> {
        let (head, json) = request.into_parts();
        let route = Route::parse(&head)?;
        let mut context = CallContext::new(MetadataMap::from_headers(head.headers), &head.extensions);
        let codec = self.find_json_codec(&route.namespace, &context).await?;

        let Some(call) = route.call else { return self.open_json_session(route, context.metadata, head.extensions).await };
        let request_codec = codec.clone();
        let request = translate(json.len(), move || request_codec.encode_request(call, &json)).await?;
        let request = request.map_err(Status::invalid_argument)?;

        // A cursor is valid only in a state that is at least as recent.
        if call == JsonCall::Events {
            context.metadata.remove(LEVEL_HEADER);
        }
        let result = match call {
            JsonCall::Command => self.handle_execute(&context, route.execute_request(request.clone())).await?,
            JsonCall::Query | JsonCall::Events => {
                let read = self.handle_read(&context, route.read_request(request.clone(), &context.metadata)?).await?;
                read.ok_or_else(|| Status::internal("a unary read was declined"))?.result
            }
        };

        let payload = result.payload.clone();
        let reply = translate(payload.len(), move || codec.decode_reply(call, &request, &payload)).await;
        match reply.and_then(|reply| reply.map_err(Status::unimplemented)) {
            Ok(reply) => Ok(json_response(reply, &result)),
            Err(status) if call == JsonCall::Command => Err(lost_reply_status(&status)),
            Err(status) => Err(status),
        }
    }

    /// A decoder's errors describe the machine's types, so only a user of the namespace gets to the codec.
    async fn find_json_codec(&self, namespace: &str, context: &CallContext) -> Result<Arc<dyn JsonCodec>, Status> {
        let group = self.find_group(namespace).await?;
        let Some(codec) = group.machine_service().and_then(|machine| machine.json_codec()) else {
            return Err(Status::unimplemented(format!(
                "the namespace `{namespace}` has no JSON routes at this member: register its machine with `machine_with_json`"
            )));
        };

        self.shared.access.authorize_machine(&group, &context.credentials, MachineRequest::OpenSession).await.map_err(denial_status)?;
        Ok(codec)
    }

    /// The member draws the id, so that no caller repeats one. It is a string, because JavaScript would round the number.
    async fn open_json_session(
        &self,
        route: Route,
        metadata: MetadataMap,
        extensions: http::Extensions,
    ) -> Result<Response<Bytes>, Status> {
        let session = random_id();
        let request = pb::OpenSessionRequest { namespace: route.namespace, session, deadline_ms: route.deadline_ms };
        let (metadata, ..) = self.open_session(tonic::Request::from_parts(metadata, extensions, request)).await?.into_parts();

        let mut response = Response::new(Bytes::from(format!(r#"{{"session":"{session}"}}"#)));
        *response.headers_mut() = metadata.into_headers();
        Ok(response)
    }
}

/// The parts of a request's URL and headers that the native API has as fields.
#[derive(Default)]
struct Route {
    namespace: String,
    /// `None` opens a session.
    call: Option<JsonCall>,
    session: u64,
    number: u64,
    received_below: u64,
    deadline_ms: u32,
    token: Bytes,
}

impl Route {
    fn parse(head: &Parts) -> Result<Self, Status> {
        let names = head.uri.path().strip_prefix(PATH_PREFIX).and_then(|path| path.split_once('/'));
        let (namespace, call) = match names {
            Some((namespace, "session")) => (namespace, None),
            Some((namespace, "execute")) => (namespace, Some(JsonCall::Command)),
            Some((namespace, "query")) => (namespace, Some(JsonCall::Query)),
            Some((namespace, "events")) => (namespace, Some(JsonCall::Events)),
            _ => {
                let message = format!("expected {PATH_PREFIX}NAMESPACE/CALL, with the call session, execute, query or events");
                return Err(ErrorCause::UnknownPath.attach(Status::not_found(message)));
            }
        };

        let mut route = Self { namespace: namespace.into(), call, ..Self::default() };
        route.read_parameters(head.uri.query().unwrap_or_default())?;
        if let Some(token) = parse_header::<ReadToken>(&head.headers, TOKEN_HEADER, "a token of an earlier response")? {
            route.token = token.to_bytes();
        }
        if let Some(text) = head.headers.get("grpc-timeout") {
            let timeout =
                parse_timeout(text.as_bytes()).ok_or_else(|| Status::invalid_argument("grpc-timeout: expected 500m or the like"))?;
            route.deadline_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).max(1);
        }
        Ok(route)
    }

    /// It ignores nothing, because a command with a mistyped session would be applied again in each retry.
    fn read_parameters(&mut self, query: &str) -> Result<(), Status> {
        let usage = || {
            Status::invalid_argument(
                "only `execute` has parameters: `session` and `number`, which are positive and go together, and `received_below`",
            )
        };

        for parameter in query.split_terminator('&') {
            let (name, value) = parameter.split_once('=').ok_or_else(usage)?;
            let field = match name {
                "session" => &mut self.session,
                "number" => &mut self.number,
                "received_below" => &mut self.received_below,
                _ => return Err(usage()),
            };
            *field = value.parse().map_err(|_| usage())?;
        }

        let is_command_of_session = self.call == Some(JsonCall::Command) && self.session != 0 && self.number != 0;
        if query.is_empty() || is_command_of_session { Ok(()) } else { Err(usage()) }
    }

    fn execute_request(self, command: Bytes) -> pb::ExecuteRequest {
        let Self { namespace, session, number, received_below, deadline_ms, token, .. } = self;
        pb::ExecuteRequest { namespace, session, number, command, deadline_ms, received_below, token }
    }

    fn read_request(self, query: Bytes, metadata: &MetadataMap) -> Result<pb::ReadRequest, Status> {
        let expected = "strong, bounded=2s, causal, monotonic, read-your-writes or eventual";
        let level = parse_header(metadata.as_ref(), LEVEL_HEADER, expected)?.unwrap_or(Level::Strong);
        let level = if metadata.contains_key(TOKEN_HEADER) { level } else { level.without_token() };
        let staleness_ms_max = if let Level::Bounded(age) = level { u32::try_from(age.as_millis()).unwrap_or(u32::MAX) } else { 0 };

        let Self { namespace, deadline_ms, token, .. } = self;
        Ok(pb::ReadRequest { namespace, level: level_to_proto(level) as i32, token, staleness_ms_max, query, deadline_ms, degrade: false })
    }
}

fn parse_header<T: FromStr>(headers: &HeaderMap, name: &str, expected: &str) -> Result<Option<T>, Status> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    let parsed = value.to_str().ok().and_then(|text| text.parse().ok());
    parsed.map(Some).ok_or_else(|| Status::invalid_argument(format!("{name}: expected {expected}")))
}

/// A translation takes several times the memory of its input, so large ones take turns.
async fn translate<T: Send + 'static>(size_bytes: usize, run: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    static LARGE_TRANSLATIONS: Semaphore = Semaphore::const_new(2);

    if size_bytes < LARGE_TRANSLATION_BYTES {
        return Ok(run());
    }
    let permit = LARGE_TRANSLATIONS.acquire().await;
    let translation = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        run()
    });
    translation.await.map_err(|_| Status::unavailable("the node is stopping"))
}

fn json_response(reply: JsonReply, result: &pb::CallResult) -> Response<Bytes> {
    let (status, json) = match reply {
        JsonReply::Served(json) => (StatusCode::OK, json),
        JsonReply::Rejected(json) => (StatusCode::UNPROCESSABLE_ENTITY, json),
    };
    let mut response = Response::new(Bytes::from(json));
    *response.status_mut() = status;

    response.headers_mut().insert(NAMESPACE_ID, result.namespace_id().into());
    let token = result.stamp.as_ref().and_then(|stamp| ReadToken::from_bytes(&stamp.token).ok());
    if let Some(token) = token.and_then(|token| HeaderValue::try_from(token.to_string()).ok()) {
        response.headers_mut().insert(TOKEN_HEADER, token);
    }
    response
}

/// The status of a command whose reply cannot be sent. Its code must not be one that is marked as not applied.
fn lost_reply_status(cause: &Status) -> Status {
    ErrorCause::WriteApplied.attach(Status::internal(format!("the write was applied, but its reply cannot be sent: {}", cause.message())))
}
