//! Bulk loading of keys, in transactions of many puts.

use std::time::{Duration, Instant};

use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::request_op::Request;
use concur_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::paced_puts::{CALL_TIMEOUT, open_channels};
use concur_bench::workload::{Operation, OperationGenerator, WorkloadSpec};
use concur_bench::{BenchError, Endpoint, load};

/// etcd's default limit on operations per transaction.
const TXN_PUTS_MAX: usize = 128;
/// Maximum total value size per transaction, below etcd's default request size limit.
const TXN_BYTES_MAX: usize = 1 << 20;
const WRITER_COUNT: usize = 16;
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct BulkLoadResult {
    /// The revision of the last transaction.
    pub(crate) revision: i64,
    /// The number of failed transactions that were retried.
    pub(crate) retry_count: u64,
}

/// Writes `key_count` keys, evenly spaced across the key space.
pub(crate) fn load_keys(endpoints: &[Endpoint], spec: &WorkloadSpec, key_count: u64) -> Result<BulkLoadResult, BenchError> {
    load::build_runtime()?.block_on(async {
        let channels = open_channels(endpoints)?;
        let mut writers: JoinSet<_> = (0..WRITER_COUNT)
            .map(|writer| load_partition(channels[writer % channels.len()].clone(), spec.clone(), writer, key_count))
            .collect();
        let mut total = BulkLoadResult::default();
        while let Some(writer_result) = writers.join_next().await {
            let writer_result = writer_result.map_err(|_| BenchError::MeasurementFailed("a load generator client panicked".into()))??;
            total = BulkLoadResult {
                revision: total.revision.max(writer_result.revision),
                retry_count: total.retry_count + writer_result.retry_count,
            };
        }
        Ok(total)
    })
}

async fn load_partition(channel: Channel, spec: WorkloadSpec, writer: usize, key_count: u64) -> Result<BulkLoadResult, BenchError> {
    let puts_per_txn = (TXN_BYTES_MAX / spec.value_bytes.max(1)).clamp(1, TXN_PUTS_MAX);
    let (mut client, mut operations, mut result) =
        (KvClient::new(channel), OperationGenerator::new(&spec, key_count, writer as u64), BulkLoadResult::default());
    let mut build_put = |number: u64| {
        let Operation { key, value, .. } = operations.populate_operation(number * (spec.key_count / key_count));
        RequestOp { request: Some(Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })) }
    };
    for first_key in ((writer * puts_per_txn) as u64..key_count).step_by(WRITER_COUNT * puts_per_txn) {
        let started_at = Instant::now();
        result.revision = loop {
            let success = (first_key..key_count).take(puts_per_txn).map(&mut build_put).collect();
            match client.txn(TxnRequest { success, ..TxnRequest::default() }).await {
                Ok(response) => break response.into_inner().header.map_or(0, |header| header.revision),
                Err(status) if started_at.elapsed() > 2 * CALL_TIMEOUT || status.code() == tonic::Code::InvalidArgument => {
                    return Err(BenchError::MeasurementFailed(format!(
                        "loading {key_count} keys failed at key {first_key}: {}",
                        status.message()
                    )));
                }
                Err(_) => result.retry_count += 1,
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };
    }
    Ok(result)
}
