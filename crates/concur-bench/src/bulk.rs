//! Writes many keys quickly, in transactions of many puts.

use std::time::{Duration, Instant};

use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::request_op::Request;
use concur_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::pace::{CALL_WITHIN, channels};
use crate::workload::{Operation, Operations, Shape};
use crate::{BenchError, Endpoint, load};

/// etcd's default limit of operations in a transaction.
const PUTS_MAX: usize = 128;
/// Bytes of values in a transaction: below etcd's default limit of a request.
const TXN_BYTES_MAX: usize = 1 << 20;
const WRITERS: usize = 16;
const RETRY_AFTER: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct Written {
    /// The revision of the last transaction.
    pub(crate) revision: i64,
    /// Transactions that failed and were sent again.
    pub(crate) retries: u64,
}

/// Writes `count` keys, at even distances in the key space.
pub(crate) fn write(endpoints: &[Endpoint], shape: &Shape, count: u64) -> Result<Written, BenchError> {
    load::runtime()?.block_on(async {
        let channels = channels(endpoints)?;
        let mut writers: JoinSet<_> =
            (0..WRITERS).map(|writer| write_share(channels[writer % channels.len()].clone(), shape.clone(), writer, count)).collect();
        let mut all = Written::default();
        while let Some(share) = writers.join_next().await {
            let share = share.map_err(|_| BenchError::Failed("a client of the generator panicked".into()))??;
            all = Written { revision: all.revision.max(share.revision), retries: all.retries + share.retries };
        }
        Ok(all)
    })
}

async fn write_share(channel: Channel, shape: Shape, writer: usize, count: u64) -> Result<Written, BenchError> {
    let puts = (TXN_BYTES_MAX / shape.value_bytes.max(1)).clamp(1, PUTS_MAX);
    let (mut client, mut operations, mut written) =
        (KvClient::new(channel), Operations::new(&shape, count, writer as u64), Written::default());
    let mut put = |number: u64| {
        let Operation { key, value, .. } = operations.filling(number * (shape.keys / count));
        RequestOp { request: Some(Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })) }
    };
    for first in ((writer * puts) as u64..count).step_by(WRITERS * puts) {
        let began = Instant::now();
        written.revision = loop {
            let success = (first..count).take(puts).map(&mut put).collect();
            match client.txn(TxnRequest { success, ..TxnRequest::default() }).await {
                Ok(answer) => break answer.into_inner().header.map_or(0, |header| header.revision),
                Err(status) if began.elapsed() > 2 * CALL_WITHIN || status.code() == tonic::Code::InvalidArgument => {
                    return Err(BenchError::Failed(format!("writing {count} keys failed at number {first}: {}", status.message())));
                }
                Err(_) => written.retries += 1,
            }
            tokio::time::sleep(RETRY_AFTER).await;
        };
    }
    Ok(written)
}
