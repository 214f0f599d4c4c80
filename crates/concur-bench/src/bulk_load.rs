//! Bulk loading of keys, in transactions of many puts.

use std::time::{Duration, Instant};

use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::request_op::Request;
use concur_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::paced_puts::{CALL_TIMEOUT, open_channels};
use crate::workload::{Operation, OperationGenerator, WorkloadSpec};
use crate::{BenchError, Endpoint, load};

/// etcd's default limit on operations per transaction.
const PUTS_MAX: usize = 128;
/// Maximum total value size per transaction, below etcd's default request size limit.
const TXN_BYTES_MAX: usize = 1 << 20;
const WRITERS: usize = 16;
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct BulkLoadResult {
    /// The revision of the last transaction.
    pub(crate) revision: i64,
    /// The number of failed transactions that were retried.
    pub(crate) retries: u64,
}

/// Writes `count` keys, evenly spaced across the key space.
pub(crate) fn load_keys(endpoints: &[Endpoint], spec: &WorkloadSpec, count: u64) -> Result<BulkLoadResult, BenchError> {
    load::runtime()?.block_on(async {
        let channels = open_channels(endpoints)?;
        let mut writers: JoinSet<_> =
            (0..WRITERS).map(|writer| load_partition(channels[writer % channels.len()].clone(), spec.clone(), writer, count)).collect();
        let mut total = BulkLoadResult::default();
        while let Some(partial) = writers.join_next().await {
            let partial = partial.map_err(|_| BenchError::Failed("a load generator client panicked".into()))??;
            total = BulkLoadResult { revision: total.revision.max(partial.revision), retries: total.retries + partial.retries };
        }
        Ok(total)
    })
}

async fn load_partition(channel: Channel, spec: WorkloadSpec, writer: usize, count: u64) -> Result<BulkLoadResult, BenchError> {
    let puts = (TXN_BYTES_MAX / spec.value_bytes.max(1)).clamp(1, PUTS_MAX);
    let (mut client, mut operations, mut written) =
        (KvClient::new(channel), OperationGenerator::new(&spec, count, writer as u64), BulkLoadResult::default());
    let mut put = |number: u64| {
        let Operation { key, value, .. } = operations.fill_operation(number * (spec.keys / count));
        RequestOp { request: Some(Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })) }
    };
    for first in ((writer * puts) as u64..count).step_by(WRITERS * puts) {
        let started_at = Instant::now();
        written.revision = loop {
            let success = (first..count).take(puts).map(&mut put).collect();
            match client.txn(TxnRequest { success, ..TxnRequest::default() }).await {
                Ok(response) => break response.into_inner().header.map_or(0, |header| header.revision),
                Err(status) if started_at.elapsed() > 2 * CALL_TIMEOUT || status.code() == tonic::Code::InvalidArgument => {
                    return Err(BenchError::Failed(format!("loading {count} keys failed at key {first}: {}", status.message())));
                }
                Err(_) => written.retries += 1,
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };
    }
    Ok(written)
}
