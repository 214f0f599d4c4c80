//! The fast path for Range, Put, DeleteRange and Txn, which bypasses the generated services.
//!
//! Nearly every such request is one small uncompressed message. The connection's task decodes it in place, calls the same handler as the
//! generated service (`kv`), and encodes the response into a buffer of the exact size. Both paths therefore share validation, auth,
//! metadata and metrics.
//!
//! All other requests go to the generated service unchanged: gzip, messages that span frames, malformed framing, and calls that must wait
//! for startup. Only that path needs the request memory budget and the size limit errors.
//!
//! A key-value call that has waited too long in its connection is rejected before it is decoded.

use std::future::poll_fn;
use std::ops::Deref;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use concur_proto::etcdserverpb as pb;
use prost::Message;
use tonic::body::Body;
use tonic::{Request, Response, Status};

use super::errors::translate_decode_error;
use super::frontend::EtcdFrontend;
use super::{Etcd, LargeRange, find_header, gateway};
use crate::call_meter::response_bytes;
use crate::kv::Unary;
use crate::metrics::Call;
use crate::outcome::mark_status;
use concur_http::overload::{OverloadCause, TOO_MANY_REQUESTS, overload_status};
use concur_http::scheduling::is_overdue;
use concur_http::{CallFuture, Http2Service, RequestBody, Responder, is_grpc};

impl Http2Service for EtcdFrontend {
    fn start_call(&self, request: http::Request<RequestBody>, responder: Responder) -> Option<CallFuture<'_>> {
        start_call(self, request, responder)
    }
}

/// Starts a call at a borrowed or a shared frontend.
pub(crate) fn start_call<'f, F>(frontend: F, request: http::Request<RequestBody>, responder: Responder) -> Option<CallFuture<'f>>
where
    F: Deref<Target = EtcdFrontend> + Send + 'f,
{
    let is_plain = is_grpc(&request) && find_header(request.headers(), "grpc-encoding").is_none_or(|encoding| encoding == "identity");
    let use_fast_path = is_plain && !frontend.etcd().store.serving_state().is_holding_clients();
    let kv_method = request.uri().path().strip_prefix("/etcdserverpb.KV/");
    if kv_method.is_some() && is_overdue(frontend.etcd().timeout(request.headers())) {
        let status = overload_status(OverloadCause::Backlog, TOO_MANY_REQUESTS);
        meter_overdue_call(frontend.etcd(), kv_method, request.headers(), &status);
        responder.send_error(mark_status(status));
        return None;
    }
    match kv_method.filter(|_| use_fast_path) {
        Some("Range") => start_unary::<pb::RangeRequest>(frontend, request, responder),
        Some("Put") => start_unary::<pb::PutRequest>(frontend, request, responder),
        Some("DeleteRange") => start_unary::<pb::DeleteRangeRequest>(frontend, request, responder),
        Some("Txn") => start_unary::<pb::TxnRequest>(frontend, request, responder),
        _ => start_routed(&frontend, request, responder),
    }
}

/// Such a call is not decoded, so its record has no keys and no user.
fn meter_overdue_call(etcd: &Etcd, method: Option<&str>, headers: &http::HeaderMap, status: &Status) {
    concur_kv_grpc::measure_error(&etcd.request_log, status);
    let names = [Call::Range, Call::Put, Call::Txn, Call::DeleteRange, Call::RangeStream, Call::Compact].map(Call::method);
    if let Some(name) = names.into_iter().find(|name| method == Some(name)) {
        etcd.meter_named(name, headers, 0).request.finish(|record| concur_kv_grpc::describe_status(record, Err(status)));
    }
}

/// Starts a call outside the fast path. A write must still not be overtaken by a later one.
fn start_routed(frontend: &EtcdFrontend, request: http::Request<RequestBody>, responder: Responder) -> Option<CallFuture<'static>> {
    let is_write = is_write_path(request.uri().path());
    let response = frontend.route(request.map(Body::new));
    if is_write {
        return Some(Box::pin(responder.respond_in_order(response)));
    }
    responder.spawn(response);
    None
}

/// Whether a gRPC or JSON path names a call that may write in one step.
fn is_write_path(path: &str) -> bool {
    matches!(
        gateway::find_method(path).or_else(|| path.strip_prefix('/')?.split_once('/')),
        Some(
            ("etcdserverpb.KV", "Put" | "DeleteRange" | "Txn" | "Compact")
                | ("etcdserverpb.Lease", "LeaseGrant" | "LeaseRevoke")
                | ("concur.txn.v1.Transactions", "Prepare" | "Commit" | "Reserve" | "Lock")
        )
    )
}

/// The message usually arrives with its headers. The call's future then need not hold the request.
fn start_unary<'f, Q: Unary>(
    frontend: impl Deref<Target = EtcdFrontend> + Send + 'f,
    mut request: http::Request<RequestBody>,
    responder: Responder,
) -> Option<CallFuture<'f>> {
    let bytes_max = frontend.etcd().message_bytes_max();
    if let Poll::Ready(message) = request.body_mut().poll_message(&mut Context::from_waker(Waker::noop()), bytes_max) {
        return serve_message::<Q>(frontend, request, message, responder);
    }
    Some(Box::pin(async move {
        let message = poll_fn(|cx| request.body_mut().poll_message(cx, bytes_max)).await;
        if let Some(call) = serve_message::<Q>(frontend, request, message, responder) {
            call.await;
        }
    }))
}

fn serve_message<'f, Q: Unary>(
    frontend: impl Deref<Target = EtcdFrontend> + Send + 'f,
    request: http::Request<RequestBody>,
    message: Option<Bytes>,
    mut responder: Responder,
) -> Option<CallFuture<'f>> {
    let Some(message) = message else { return start_routed(&frontend, request, responder) };
    let head = Request::from_http(request.map(drop));
    Some(Box::pin(async move {
        let received_bytes = message.len();
        let message = match Q::decode(message) {
            Ok(message) => message,
            Err(error) => return responder.send_error(translate_decode_error(Status::internal(error.to_string()))),
        };
        if let Err(status) = frontend.check_namespace_id(head.metadata().as_ref()) {
            return responder.send_error(status);
        }
        let etcd = frontend.etcd();
        let mut meter = etcd.meter_sized(Q::CALL, head.metadata().as_ref(), received_bytes);
        let result = responder.unless_cancelled(pin!(meter.request.scope(pin!(message.run(etcd, &head, &meter.request))))).await;
        let Some(result) = result else { return };
        meter.finish(&result, response_bytes);
        match result {
            Ok(result) => respond(&frontend, responder, head, result),
            Err(status) => responder.send_error(mark_status(status)),
        }
    }))
}

fn respond(frontend: &EtcdFrontend, responder: Responder, head: Request<()>, result: Response<impl Message>) {
    let (metadata, message, mut extensions) = result.into_parts();
    let mut metadata = metadata.into_headers();
    if metadata.is_empty() {
        // Reuse the request's header allocation for the response.
        metadata = head.into_parts().0.into_headers();
        metadata.clear();
    }
    frontend.add_namespace_id(&mut metadata);
    match extensions.remove::<LargeRange>().map(LargeRange::into_grpc) {
        None => responder.send_message(metadata, message),
        Some(Ok(body)) => responder.send_grpc_body(metadata, body),
        Some(Err(status)) => responder.send_error(status),
    }
}
