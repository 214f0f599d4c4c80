//! Measures the per-command cost of the data path, with a single replica and instant durability.
//!
//! `cargo run --release -p concur-replica --example speed`

use bytes::Bytes;
use concur_base::*;
use concur_replica::*;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A state machine that only counts commands.
struct Counter(u64);

impl StateMachine for Counter {
    fn footprint(&self, command: &[u8]) -> Footprint {
        Footprint::write(Bytes::copy_from_slice(&command[..8]))
    }
    fn apply(&mut self, _: &Bytes, _: &ApplyContext) -> Bytes {
        self.0 += 1;
        Bytes::new()
    }
    fn query(&self, _: &[u8]) -> Bytes {
        Bytes::new()
    }
    fn changes(&mut self) -> Vec<Change> {
        Vec::new()
    }
    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(std::iter::empty())
    }
    fn load(&mut self, _: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        Ok(())
    }
    fn digest(&self) -> u64 {
        self.0
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}

fn start_replica(strategy: Strategy, out: &mut Output) -> Replica<Counter> {
    let config = Config {
        group: GroupId(1),
        epoch: Epoch(0),
        me: ReplicaId(0),
        quorums: (strategy.quorums)(ReplicaSet::first(1)),
        heartbeat: Duration::from_millis(100),
        election: Duration::from_secs(1),
        window_max: 64,
        message_bytes_max: 1 << 20,
        retained_bytes_max: 1 << 20,
    };
    let settings = Settings::new(Arc::new(config), strategy, BootCount(1));
    Replica::start(settings, RecoveredState::default(), Counter(0), Time(1), 1, Rng::new(1), out)
        .expect("a replica without stored state starts")
}

/// Keeps `client_count` commands in flight, simulates the disk, and returns the time per command in microseconds.
fn measure_command_cost_us(strategy: Strategy, client_count: u64, has_session: bool) -> f64 {
    let (mut out, mut now) = (Output::default(), Time(1));
    let mut replica = start_replica(strategy, &mut out);
    let position = |number| {
        has_session.then_some(SessionPosition { session: SessionId(3), number, received_below: number.saturating_sub(client_count) })
    };
    let timeout = Duration::from_secs(60);
    replica.offer(Event::Request { request_id: RequestId(0), request: Request::OpenSession { session: SessionId(3), timeout } });
    let round_count = 400_000 / client_count.max(4);
    let mut started_at = Instant::now();
    for round in 0..=round_count {
        if round > 0 {
            for client in 0..client_count {
                let number = round * client_count + client;
                let mut body = vec![0; 256];
                body[..8].copy_from_slice(&number.to_le_bytes());
                let request = Request::Command { session: position(number), body: body.into(), timeout };
                replica.offer(Event::Request { request_id: RequestId(number), request });
            }
        }
        let mut reply_count = 0;
        while reply_count < if round == 0 { 1 } else { client_count } {
            now = now + Duration::from_micros(if round == 0 { 100_000 } else { 10 });
            replica.step(now, now.0 / 1_000_000, &mut out);
            reply_count += out.replies.len() as u64;
            let stored_frontier = out.write_batch.take().map(|write_batch| write_batch.mark.frontier);
            let last_ticket = out.last_ticket;
            let has_records = !out.records.is_empty();
            out.clear();
            if has_records {
                replica.offer(Event::RecordsDurable(last_ticket));
            }
            stored_frontier.into_iter().for_each(|frontier| replica.offer(Event::StateStored(frontier)));
        }
        if round == 0 {
            started_at = Instant::now();
        }
    }
    assert_eq!(replica.machine().0, round_count * client_count);
    started_at.elapsed().as_secs_f64() * 1e6 / (round_count * client_count) as f64
}

fn main() {
    for &strategy in concur_decision::registry() {
        for has_session in [false, true] {
            let costs: Vec<String> =
                [1, 16, 256].map(|client_count| format!("{:.2}", measure_command_cost_us(strategy, client_count, has_session))).to_vec();
            let session_label = if has_session { "in a session" } else { "without a session" };
            println!("{:<10} {session_label}: µs per command at 1, 16 and 256 clients: {}", strategy.traits.name, costs.join(", "));
        }
    }
}
