//! `CallMeter` runs a handler under a [`RequestMeter`], and passes the meter's result to etcd's gRPC metrics.

use crate::metrics::{Call, Metrics};
use crate::{Etcd, LargeRange};
use concur_kv_grpc::{describe_status, start_meter};
use concur_node::requests::{CallInfo, RequestMeter};
use http::HeaderMap;
use prost::Message;
use std::pin::pin;
use tonic::{Code, Request, Response, Status};

pub(crate) const API: &str = "etcd";

pub(crate) struct CallMeter<'a> {
    pub(crate) request: RequestMeter<'a>,
    /// `None` for a call that etcd's metrics do not have.
    metrics: Option<(&'a Metrics, Call)>,
}

impl Etcd {
    pub(crate) fn meter(&self, call: Call, request: &Request<impl Message>) -> CallMeter<'_> {
        self.meter_sized(call, request.metadata().as_ref(), request.get_ref().encoded_len())
    }

    #[inline]
    pub(crate) fn meter_sized(&self, call: Call, headers: &HeaderMap, received_bytes: usize) -> CallMeter<'_> {
        self.metrics.record_start(call);
        let may_wait = matches!(call, Call::Lock | Call::Campaign | Call::Defragment | Call::Snapshot | Call::MoveLeader);
        let info = CallInfo { api: API, name: call.method(), client: None, received_bytes, may_wait };
        CallMeter { request: start_meter(&self.request_log, info, headers), metrics: Some((&self.metrics, call)) }
    }

    /// Meters a call that etcd's metrics do not count, or one message of a stream.
    pub(crate) fn meter_named(&self, name: &'static str, headers: &HeaderMap, received_bytes: usize) -> CallMeter<'_> {
        let may_wait = matches!(name, "lock_acquire" | "lock_campaign" | "lock_check" | "txn_await_turn");
        let info = CallInfo { api: API, name, client: None, received_bytes, may_wait };
        CallMeter { request: start_meter(&self.request_log, info, headers), metrics: None }
    }
}

impl CallMeter<'_> {
    pub(crate) async fn run<T: Message>(
        mut self,
        handler: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<Response<T>, Status> {
        let result = self.request.scope(pin!(handler)).await;
        self.finish(&result, response_bytes);
        result
    }

    /// Like [`run`](Self::run), for a result that is not one message.
    pub(crate) async fn run_unsized<T>(mut self, handler: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let result = self.request.scope(pin!(handler)).await;
        self.finish(&result, |_| 0);
        result
    }

    #[inline]
    pub(crate) fn finish<T>(&mut self, result: &Result<T, Status>, size: impl FnOnce(&T) -> usize) {
        let duration = self.request.finish(|record| describe_status(record, result.as_ref().map(size)));
        if let Some((metrics, call)) = self.metrics {
            metrics.record_response(call, duration, result.as_ref().err().map_or(Code::Ok, Status::code));
        }
    }
}

pub(crate) fn response_bytes(response: &Response<impl Message>) -> usize {
    response.extensions().get::<LargeRange>().map_or_else(|| response.get_ref().encoded_len(), LargeRange::data_bytes)
}
