//! The service `concur.batch.v1.Batches`, which carries calls to many of this node's namespaces in one request.
//!
//! Each call becomes an in-process gRPC request to its namespace's frontend, so it has the checks, limits, metrics and errors of a single
//! call, and never leaves this node. The calls share one task.

use crate::kv::has_write;
use crate::message_reader::MessageReader;
use crate::read_levels::{LEVEL_HEADER, REVALIDATE_HEADER, TOKEN_HEADER};
use crate::{EtcdLimits, gateway};
use bytes::Bytes;
use concur_http::overload::{PUSHBACK_HEADER, unread_responses_status};
use concur_http::scheduling::response_budget;
use concur_http::{ResponseBudget, ResponseCharge, ResponseFuture};
use concur_kv_grpc::{rejection, rejection_status};
use concur_kv_service::StoreRequestError;
use concur_proto::concur::admin::v1::rejection::Reason;
use concur_proto::concur::batch::v1 as pb;
use concur_proto::etcdserverpb::ResponseHeader;
use concur_proto::metadata::{NAMESPACE, NAMESPACE_ID};
use http::{HeaderMap, HeaderValue, Uri};
use http_body_util::Full;
use pb::batches_server::Batches;
use pb::call_request::Method;
use pb::call_result::Outcome;
use prost::{DecodeError, Message};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tonic::body::Body;
use tonic::{Code, Request, Response, Status};

pub(crate) const BATCH_PATH: &str = "/concur.batch.v1.Batches/Run";

const CALLS_MAX: usize = 256;
/// As the limit on the headers of a single call.
const CALL_METADATA_BYTES_MAX: usize = 32 << 10;
/// The size that the responses of a batch share.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// A response of at most this size does not count, so that one large range displaces no vote.
const EXEMPT_BYTES: usize = 4 << 10;
/// The memory of a waiting call with such a response.
const CALL_BYTES: usize = 2 * EXEMPT_BYTES;
/// How long a call may outlast its own timeout. Its handler usually ends it first, with a more precise error.
const TIMEOUT_GRACE: Duration = Duration::from_millis(20);

/// The batch's headers that do not apply to its calls.
const BATCH_ONLY_HEADERS: [&str; 7] =
    [NAMESPACE, "grpc-metadata-concur-namespace", NAMESPACE_ID, TOKEN_HEADER, REVALIDATE_HEADER, "grpc-encoding", "content-length"];

pub(crate) struct BatchService {
    pub(crate) limits: EtcdLimits,
    /// Serves a single call in the namespace that its metadata names.
    pub(crate) route: Box<dyn Fn(http::Request<Body>) -> ResponseFuture + Send + Sync>,
}

concur_kv_grpc::grpc_service!(
    impl Batches for BatchService {
        async fn run(&self, request: Request<pb::BatchRequest>) -> Result<Response<pb::BatchResponse>, Status> {
            self.handle_batch(request, response_budget().unwrap_or_default()).await
        }
    }
);

impl BatchService {
    async fn handle_batch(
        &self,
        request: Request<pb::BatchRequest>,
        connection: ResponseBudget,
    ) -> Result<Response<pb::BatchResponse>, Status> {
        let (metadata, extensions, pb::BatchRequest { requests, calls }) = request.into_parts();
        if calls.len() > CALLS_MAX || requests.len() > CALLS_MAX {
            return Err(invalid_batch(format!("has more than {CALLS_MAX} calls or requests; split it")));
        }
        let requests = requests.into_iter().map(EncodedRequest::new).collect::<Result<Vec<_>, _>>()?;

        let mut headers = metadata.into_headers();
        let timeout = self.limits.timeout(&headers) * 3 / 4;
        for name in BATCH_ONLY_HEADERS {
            headers.remove(name);
        }
        headers.insert("grpc-timeout", header_value(&format!("{}m", timeout.as_millis().min(99_999_999)))?);
        self.check_size(&requests, &calls, &headers)?;

        // No call starts unless all are valid.
        let budget = Arc::new(BatchBudget::new(connection, calls.len())?);
        let mut pending_calls = Vec::with_capacity(calls.len());
        for call in &calls {
            let request = &requests[call.request as usize];
            let mut grpc_request = http::Request::new(Body::new(Full::new(request.frame.clone())));
            *grpc_request.method_mut() = http::Method::POST;
            *grpc_request.uri_mut() = Uri::from_static(request.path);
            *grpc_request.headers_mut() = call_headers(call, headers.clone())?;
            *grpc_request.extensions_mut() = extensions.clone();
            pending_calls.push(self.run_call(grpc_request, request.decode_response, timeout, &budget));
        }
        let mut results = futures_util::future::join_all(pending_calls).await;

        for (call, result) in calls.iter().zip(&mut results) {
            result.metadata.remove(LEVEL_HEADER);
            if call.namespace_id.is_some() {
                result.metadata.remove(NAMESPACE_ID);
            }
        }
        let mut response = Response::new(pb::BatchResponse { results });
        response.extensions_mut().insert(budget);
        Ok(response)
    }

    /// Each call decodes its request and the shared headers again, so their copies must fit into one message too.
    fn check_size(&self, requests: &[EncodedRequest], calls: &[pb::Call], headers: &HeaderMap) -> Result<(), Status> {
        let header_bytes: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
        let mut bytes = 0;
        for call in calls {
            let Some(request) = requests.get(call.request as usize) else {
                return Err(invalid_batch(format!("has a call of request {}, but only {} requests", call.request, requests.len())));
            };
            bytes += request.frame.len() + header_bytes;
        }

        let bytes_max = self.limits.message_bytes_max();
        if bytes > bytes_max {
            return Err(invalid_batch(format!("has calls of {bytes} bytes in total, but the limit is {bytes_max}; split it")));
        }
        Ok(())
    }

    async fn run_call(
        &self,
        request: http::Request<Body>,
        decode: DecodeResponse,
        timeout: Duration,
        budget: &BatchBudget,
    ) -> pb::CallResult {
        let call = async {
            let Ok(response) = (self.route)(request).await;
            read_response(response, decode, budget).await
        };
        // A namespace that is starting, and the look-up of an unknown one, do not obey the call's timeout.
        let result = tokio::time::timeout(timeout + TIMEOUT_GRACE, call).await;

        result.unwrap_or_else(|_| Err(rejection_status(StoreRequestError::TimedOut))).unwrap_or_else(|status| {
            let error = pb::CallError { code: status.code().into(), message: status.message().to_owned() };
            call_result(Outcome::Error(error), status.metadata().as_ref())
        })
    }
}

type DecodeResponse = fn(Bytes) -> Result<Outcome, DecodeError>;

/// A request in the form of a single call.
struct EncodedRequest {
    path: &'static str,
    frame: Bytes,
    decode_response: DecodeResponse,
}

impl EncodedRequest {
    fn new(request: pb::CallRequest) -> Result<Self, Status> {
        macro_rules! encode {
            ($message:ident, $path:literal, $outcome:ident) => {
                Self {
                    path: $path,
                    frame: gateway::frame_message(&$message.encode_to_vec()),
                    decode_response: |bytes| Message::decode(bytes).map(Outcome::$outcome),
                }
            };
        }

        Ok(match request.method {
            None => return Err(invalid_batch("has a request without a method that this node knows")),
            Some(Method::Txn(txn)) if has_write(&txn) => return Err(invalid_batch("has a `txn` that writes; send it as a single call")),
            Some(Method::Range(message)) => encode!(message, "/etcdserverpb.KV/Range", Range),
            Some(Method::Txn(message)) => encode!(message, "/etcdserverpb.KV/Txn", Txn),
            Some(Method::Begin(message)) => encode!(message, "/concur.txn.v1.Transactions/Begin", Begin),
            Some(Method::Prepare(message)) => encode!(message, "/concur.txn.v1.Transactions/Prepare", Prepare),
            Some(Method::Resolve(message)) => encode!(message, "/concur.txn.v1.Transactions/Resolve", Resolve),
            Some(Method::Reserve(message)) => encode!(message, "/concur.txn.v1.Transactions/Reserve", Reserve),
            Some(Method::AwaitTurn(message)) => encode!(message, "/concur.txn.v1.Transactions/AwaitTurn", AwaitTurn),
            Some(Method::Lock(message)) => encode!(message, "/concur.txn.v1.Transactions/Lock", Lock),
            Some(Method::Unlock(message)) => encode!(message, "/concur.txn.v1.Transactions/Unlock", Unlock),
            Some(Method::Release(message)) => encode!(message, "/concur.txn.v1.Transactions/Release", Release),
            Some(Method::History(message)) => encode!(message, "/concur.history.v1.Histories/History", History),
        })
    }
}

/// The memory of a batch's responses. They count as unread responses of the connection, because one slow call keeps all the others.
struct BatchBudget {
    connection: ResponseBudget,
    used_bytes: AtomicUsize,
    charges: Mutex<Vec<ResponseCharge>>,
}

impl BatchBudget {
    /// Charges the connection for each call's state and for a small response, before any call starts.
    fn new(connection: ResponseBudget, call_count: usize) -> Result<Self, Status> {
        let charge = connection.reserve(call_count * CALL_BYTES);
        let charge = charge.ok_or_else(|| rejection_status(StoreRequestError::Busy))?;
        Ok(Self { connection, used_bytes: AtomicUsize::new(0), charges: Mutex::new(vec![charge]) })
    }

    fn reserve(&self, bytes: usize) -> Result<(), Status> {
        if bytes <= EXEMPT_BYTES {
            return Ok(());
        }
        // One task polls all calls, so nothing intervenes between the load and the addition.
        if self.used_bytes.load(Ordering::Relaxed) + bytes > RESPONSE_BYTES_MAX {
            let limit = RESPONSE_BYTES_MAX >> 20;
            return Err(Status::out_of_range(format!("concur: the responses of a batch exceed {limit} MiB; send this call singly")));
        }

        let charge = self.connection.reserve(bytes).ok_or_else(unread_responses_status)?;
        self.used_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.charges.lock().unwrap_or_else(PoisonError::into_inner).push(charge);
        Ok(())
    }
}

/// Adds a call's own metadata to the batch's.
fn call_headers(call: &pb::Call, mut headers: HeaderMap) -> Result<HeaderMap, Status> {
    headers.insert(NAMESPACE, header_value(&call.namespace)?);
    if let Some(id) = call.namespace_id {
        headers.insert(NAMESPACE_ID, id.into());
    }
    if let Some(revision) = call.revalidate {
        headers.insert(REVALIDATE_HEADER, revision.into());
    }
    if let Some(token) = &call.auth_token {
        headers.insert("token", header_value(token)?);
    }

    let bytes: usize = call.read_tokens.iter().map(|token| token.len() + TOKEN_HEADER.len()).sum();
    if bytes + call.namespace.len() + call.auth_token.as_ref().map_or(0, String::len) > CALL_METADATA_BYTES_MAX {
        return Err(invalid_batch(format!("has a call with more than {CALL_METADATA_BYTES_MAX} bytes of metadata")));
    }
    for token in &call.read_tokens {
        headers.append(TOKEN_HEADER, header_value(token)?);
    }
    Ok(headers)
}

fn header_value(text: &str) -> Result<HeaderValue, Status> {
    HeaderValue::from_str(text).map_err(|_| invalid_batch("has a namespace or a token with control characters"))
}

async fn read_response(response: http::Response<Body>, decode: DecodeResponse, budget: &BatchBudget) -> Result<pb::CallResult, Status> {
    let (head, body) = response.into_parts();
    if let Some(status) = Status::from_header_map(&head.headers).filter(|status| status.code() != Code::Ok) {
        return Err(status);
    }

    // A large range is encoded on demand, so one that does not fit is never built.
    let message = MessageReader::new(body).read_only_message(|bytes| budget.reserve(bytes)).await?;
    let mut outcome = decode(message).map_err(|_| crate::unexpected_reply())?;
    shorten_headers(&mut outcome);
    Ok(call_result(outcome, &head.headers))
}

fn call_result(outcome: Outcome, headers: &HeaderMap) -> pb::CallResult {
    let metadata = headers
        .iter()
        .filter(|(name, _)| name.as_str().starts_with("concur-") || name.as_str() == PUSHBACK_HEADER)
        .map(|(name, value)| (name.as_str().to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned()));
    pb::CallResult { outcome: Some(outcome), metadata: metadata.collect() }
}

/// The ids and the term would be most of an empty range's response.
fn shorten_headers(outcome: &mut Outcome) {
    let shorten = |header: &mut Option<ResponseHeader>| {
        *header = header.map(|header| ResponseHeader { revision: header.revision, ..ResponseHeader::default() });
    };
    match outcome {
        Outcome::Range(range) => shorten(&mut range.header),
        Outcome::Txn(txn) => shorten(&mut txn.header),
        Outcome::History(history) => shorten(&mut history.header),
        Outcome::Prepare(response) => response.reads.iter_mut().for_each(|range| shorten(&mut range.header)),
        Outcome::Lock(response) => response.reads.iter_mut().for_each(|range| shorten(&mut range.header)),
        _ => {}
    }
}

fn invalid_batch(problem: impl std::fmt::Display) -> Status {
    rejection(Reason::Invalid, format!("concur: the batch {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::ErrorCause;
    use concur_proto::cause::CauseMetadata;
    use futures_util::FutureExt;

    /// The limit of a connection's unread responses.
    const CONNECTION_BYTES: usize = 512 << 20;

    fn batch_of(call_count: usize) -> Request<pb::BatchRequest> {
        let requests = vec![pb::CallRequest { method: Some(Method::Range(Default::default())) }];
        Request::new(pb::BatchRequest { requests, calls: vec![pb::Call::default(); call_count] })
    }

    #[tokio::test]
    async fn waiting_batch_counts_towards_its_connection_until_it_ends() {
        let started_count = Arc::new(AtomicUsize::new(0));
        let counter = started_count.clone();
        let never_answer = move |_: http::Request<Body>| -> ResponseFuture {
            counter.fetch_add(1, Ordering::Relaxed);
            Box::pin(std::future::pending())
        };
        let service = BatchService { limits: EtcdLimits::default(), route: Box::new(never_answer) };
        let connection = ResponseBudget::default();
        let _other_responses = connection.reserve(CONNECTION_BYTES - 3 * CALL_BYTES).unwrap();

        let mut waiting = Box::pin(service.handle_batch(batch_of(3), connection.clone()));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert_eq!(started_count.load(Ordering::Relaxed), 3);

        let refusal = service.handle_batch(batch_of(1), connection.clone()).await.unwrap_err();
        assert_eq!(ErrorCause::attached_to(&refusal), Some(ErrorCause::Overloaded));
        assert_eq!(started_count.load(Ordering::Relaxed), 3, "a refused batch starts no call");

        drop(waiting);
        assert!(service.handle_batch(batch_of(1), connection).now_or_never().is_none());
        assert_eq!(started_count.load(Ordering::Relaxed), 4);
    }
}
