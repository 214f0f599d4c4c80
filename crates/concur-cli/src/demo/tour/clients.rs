//! [`Clients`] is the load of `concur demo --global`. It outlasts the tour, so that the console keeps showing requests.

use super::{AcknowledgedWrites, KEY_PREFIX, WRITER_PAUSE};
use crate::demo::client::Client;
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// It is long, so that a slow machine does not drive clients out of their regions.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client avoids its own node after a failure.
const FAILOVER_TIME: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The pause between a client's writes after the tour.
const IDLE_PAUSE: Duration = Duration::from_millis(200);

/// Clients that write until the demo ends. Each uses its own node whenever that responds.
#[derive(Default)]
pub(super) struct Clients {
    pub(super) acknowledged_writes: AcknowledgedWrites,
    has_stopped_recording: Cell<bool>,
    /// The number and the total latency of the writes since the last [`Self::take_mean_ms`].
    latencies: Cell<(u32, Duration)>,
}

impl Clients {
    /// Starts one client for each of `home_nodes`, which are indices into `ports`.
    pub(super) fn start(ports: &[u16], home_nodes: &[usize]) -> Rc<Self> {
        let clients = Rc::new(Self::default());
        for (client_index, &home_node) in home_nodes.iter().enumerate() {
            let connections = ports.iter().map(|&port| Client::new(port, WRITE_TIMEOUT)).collect();
            tokio::task::spawn_local(clients.clone().write(client_index, home_node, connections));
        }
        clients
    }

    /// From now on, each client slowly overwrites one key, so that the number of keys stays bounded.
    pub(super) fn stop_recording(&self) {
        self.has_stopped_recording.set(true);
    }

    /// The mean latency of the writes since the last call, if there were any.
    pub(super) fn take_mean_ms(&self) -> Option<f64> {
        let (count, total) = self.latencies.take();
        Some(total.checked_div(count)?.as_secs_f64() * 1e3)
    }

    async fn write(self: Rc<Self>, client_index: usize, home_node: usize, mut connections: Vec<Client>) {
        let (mut node_index, mut failed_at) = (home_node, Instant::now());
        for sequence_number in 0..u64::MAX {
            let (is_recorded, started_at) = (!self.has_stopped_recording.get(), Instant::now());
            if failed_at.elapsed() > FAILOVER_TIME {
                node_index = home_node;
            }
            let key = if is_recorded { format!("{KEY_PREFIX}{client_index}/{sequence_number:08}") } else { format!("load/{client_index}") };
            let value = format!("{client_index}-{sequence_number}");
            let pause = match connections[node_index].put(&key, &value).await {
                Ok(_) if is_recorded => {
                    self.acknowledged_writes.borrow_mut().insert(key.into(), value.into());
                    self.latencies.update(|(count, total)| (count + 1, total + started_at.elapsed()));
                    WRITER_PAUSE
                }
                Ok(_) => IDLE_PAUSE,
                // The write was not acknowledged, so it may or may not be applied.
                Err(_) => {
                    (node_index, failed_at) = ((node_index + 1) % connections.len(), Instant::now());
                    RETRY_PAUSE
                }
            };
            tokio::time::sleep(pause).await;
        }
    }
}
