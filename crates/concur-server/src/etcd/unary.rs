//! Range, Put, DeleteRange and Txn without the generated services.
//!
//! Nearly every such request is one small uncompressed message. The connection's task decodes it where it lies, calls what the generated service
//! calls (`kv`), and encodes the answer into a buffer of its size. So both ways have the same checks, users, metadata and metrics.
//!
//! Any other request goes to the generated service unchanged: gzip, messages in several frames, broken framing, and calls that have to wait for
//! the node's start. The intake budget and the refusals of sizes are there, once.

use std::future::poll_fn;
use std::pin::pin;

use concur_proto::etcdserverpb as pb;
use prost::Message;
use tonic::body::Body;
use tonic::{Request, Response, Status};

use super::errors::of_a_message;
use super::front::Front;
use super::{Etcd, Large, find_header};
use crate::metrics::Call;
use crate::serve::{Calling, Direct, Received, Responder, is_grpc};

impl Direct for Front {
    fn begin(&self, request: http::Request<Received>, responder: Responder) -> Option<Calling<'_>> {
        let is_plain = is_grpc(&request) && find_header(request.headers(), "grpc-encoding").is_none_or(|encoding| encoding == "identity");
        let is_short = is_plain && !self.etcd().store.pulse().holds_clients();
        match request.uri().path().strip_prefix("/etcdserverpb.KV/").filter(|_| is_short) {
            Some("Range") => Some(call::<pb::RangeRequest>(self, request, responder)),
            Some("Put") => Some(call::<pb::PutRequest>(self, request, responder)),
            Some("DeleteRange") => Some(call::<pb::DeleteRangeRequest>(self, request, responder)),
            Some("Txn") => Some(call::<pb::TxnRequest>(self, request, responder)),
            _ => {
                responder.spawn(self.route(request.map(Body::new)));
                None
            }
        }
    }
}

fn call<Q: Unary>(front: &Front, mut request: http::Request<Received>, mut responder: Responder) -> Calling<'_> {
    Box::pin(async move {
        let etcd = front.etcd();
        let message = poll_fn(|cx| request.body_mut().poll_message(cx, etcd.message_bytes_max())).await;
        let message = match message.map(Q::decode) {
            Some(Ok(message)) => message,
            Some(Err(error)) => return responder.refuse(of_a_message(Status::internal(error.to_string()))),
            None => return responder.spawn(front.route(request.map(Body::new))),
        };
        let head = Request::from_http(request.map(drop));
        let began = etcd.metrics.began(Q::CALL);
        let Some(answer) = responder.unless_cancelled(pin!(message.run(etcd, &head))).await else { return };
        etcd.metrics.answered(Q::CALL, began, &answer);
        match answer {
            Ok(answer) => respond(responder, head, answer),
            Err(status) => responder.refuse(status),
        }
    })
}

fn respond(responder: Responder, head: Request<()>, answer: Response<impl Message>) {
    let (metadata, message, mut extensions) = answer.into_parts();
    let mut metadata = metadata.into_headers();
    if metadata.is_empty() {
        // The answer's headers use the memory of the request's.
        metadata = head.into_parts().0.into_headers();
        metadata.clear();
    }
    match extensions.remove::<Large>().map(Large::into_grpc) {
        None => responder.message(metadata, &message),
        Some(Ok(slices)) => responder.body(metadata, slices),
        Some(Err(status)) => responder.refuse(status),
    }
}

/// The message of a call that is served here.
trait Unary: Message + Default + 'static {
    const CALL: Call;
    type Answer: Message;

    fn run(self, etcd: &Etcd, head: &Request<()>) -> impl Future<Output = Result<Response<Self::Answer>, Status>> + Send;
}

macro_rules! unary {
    ($($call:ident: $run:ident($request:ident) -> $answer:ident;)*) => {$(
        impl Unary for pb::$request {
            const CALL: Call = Call::$call;
            type Answer = pb::$answer;

            fn run(self, etcd: &Etcd, head: &Request<()>) -> impl Future<Output = Result<Response<pb::$answer>, Status>> + Send {
                etcd.$run(head, self)
            }
        }
    )*};
}

unary! {
    Range: do_range(RangeRequest) -> RangeResponse;
    Put: do_put(PutRequest) -> PutResponse;
    DeleteRange: do_delete(DeleteRangeRequest) -> DeleteRangeResponse;
    Txn: do_txn(TxnRequest) -> TxnResponse;
}
