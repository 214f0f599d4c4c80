//! `Reservations` keeps a function's turn while the function runs, and releases it when it is dropped.

use crate::Client;
use concur_base::Footprint;
use concur_kv::cross_txn::{Age, CrossCommand, CrossReply};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIME_MAX: Duration = Duration::from_secs(2);
/// A function that hangs must not keep the others waiting for ever.
const TURN_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) struct Reservations {
    pub(super) age: Age,
    pub(super) renewals: Vec<(Client, CrossCommand)>,
}

impl Reservations {
    /// The reserved keys, by namespace.
    pub(super) fn keys(&self) -> BTreeMap<String, Footprint> {
        self.renewals.iter().filter_map(|(client, command)| Some((client.namespace().into(), command.part()?.footprint()))).collect()
    }

    /// Returns once the last renewal has ended too, so that it cannot overtake the release.
    pub(super) async fn renew_during<T>(&self, run: impl Future<Output = T>, deadline: Instant) -> T {
        let (is_running, mut has_ended) = oneshot::channel::<()>();
        let run = async move {
            let _is_running = is_running;
            run.await
        };

        let deadline = deadline.min(Instant::now() + TURN_TIME_MAX);
        let renew = async {
            while tokio::time::timeout(RENEWAL_INTERVAL, &mut has_ended).await.is_err() && Instant::now() < deadline {
                let calls = self.renewals.iter().map(|(client, command)| client.execute_cross(command, Instant::now() + CALL_TIME_MAX));
                // Keeping the other stores' keys would spread an outage.
                if !join_all(Vec::from_iter(calls)).await.iter().all(|result| matches!(result, Ok((CrossReply::Done { .. }, _)))) {
                    return;
                }
            }
        };
        tokio::join!(run, renew).0
    }
}

impl Drop for Reservations {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        for (client, _) in self.renewals.drain(..) {
            let release = CrossCommand::Release { age: self.age };
            runtime.spawn(async move { client.execute_cross(&release, Instant::now() + CALL_TIME_MAX).await });
        }
    }
}
