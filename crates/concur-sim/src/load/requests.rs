//! Requests and replies between clients and replicas. If either is lost, the client retries after an election timeout. With partitions, a
//! reachable replica may be unable to reach the others, so a client that has waited two timeouts fails over to the next replica.

use crate::load::clients::Operation;
use crate::load::model::{Answer, LoadFault};
use crate::load::node::ResourceState;
use crate::load::simulation::{Event, Simulation};
use concur_core::Time;
use concur_replica::{Event as ReplicaEvent, Refused, Reply, Token};
use std::time::Duration;

impl Simulation<'_> {
    pub(super) fn begin_operation(&mut self, client: usize) {
        let reads = self.load.clients[self.pool.groups[client]].reads;
        let operation = self.pool.begin(client, self.now, reads);
        self.send_request(operation);
    }

    /// Schedules the next arrival of an open-loop client group.
    pub(super) fn schedule_arrival(&mut self, client: usize, after: Time) {
        let rate = self.load.clients[self.pool.groups[client]].rate;
        let interval = self.pool.arrival_interval(rate.expect("open-loop clients have a rate"));
        self.schedule_at(after + interval, Event::Arrival { client });
    }

    pub(super) fn retry_operation(&mut self, operation: usize, attempt: u32) {
        let Operation { answered, attempts, .. } = self.pool.operations[operation];
        if !answered && attempts == attempt {
            if self.has_partition_fault() {
                self.pool.failovers[self.pool.operations[operation].client] += 1;
            }
            self.send_request(operation);
        }
    }

    /// Sends a client's request to the nearest replica, or to the one that the client is pinned to.
    fn send_request(&mut self, operation: usize) {
        let client = self.pool.operations[operation].client;
        let clients = &self.load.clients[self.pool.groups[client]];
        let to = clients.via.or_else(|| self.nearest_replica(clients.place, client));
        let asked = &mut self.pool.operations[operation];
        asked.attempts += 1;
        asked.replica = to.unwrap_or_default();
        let delay = to.and_then(|to| Some((to, self.one_way_delay(clients.place, self.nodes[to].place)?)));
        match delay {
            Some((to, delay)) => {
                let bytes = if self.pool.operations[operation].read { 0 } else { self.load.value_bytes };
                let sent_at = self.transmit(clients.place, self.nodes[to].place, bytes, self.now);
                self.schedule_at(sent_at + delay, Event::Request { to, operation });
                if self.has_partition_fault() {
                    let attempt = self.pool.operations[operation].attempts;
                    self.schedule_at(self.now + self.load.election * 2, Event::Retry { operation, attempt });
                }
            }
            None => self.schedule_retry(operation),
        }
    }

    /// The nearest live and reachable replica. Clients are spread over equally near replicas.
    fn nearest_replica(&self, place: usize, client: usize) -> Option<usize> {
        let is_available = |&replica: &usize| self.nodes[replica].process.is_some() && !self.is_cut(place, self.nodes[replica].place);
        let distance = |replica: usize| self.load.round_trips[place][self.nodes[replica].place];
        if self.pool.failovers[client] > 0 {
            let mut all: Vec<usize> = (0..self.nodes.len()).filter(is_available).collect();
            all.sort_by_key(|&replica| distance(replica));
            return all.get(self.pool.failovers[client] % all.len().max(1)).copied();
        }
        let least = (0..self.nodes.len()).filter(is_available).map(distance).min()?;
        let mut near = (0..self.nodes.len()).filter(is_available).filter(|&replica| distance(replica) == least);
        let count = near.clone().count();
        near.nth(client % count)
    }

    fn has_partition_fault(&self) -> bool {
        self.load.troubles.iter().any(|fault| matches!(fault, LoadFault::Cut { .. }))
    }

    /// Schedules the retry of a lost request, which the client notices after an election timeout.
    pub(super) fn schedule_retry(&mut self, operation: usize) {
        let attempt = self.pool.operations[operation].attempts;
        self.schedule_at(self.now + self.load.election, Event::Retry { operation, attempt });
    }

    /// Handles a request that arrives at a replica.
    pub(super) fn handle_request(&mut self, to: usize, operation: usize) {
        if self.nodes[to].process.is_none() {
            return self.schedule_retry(operation);
        }
        let (request, bytes) = self.pool.request(operation, self.load);
        let client = self.pool.operations[operation].client;
        self.count_bytes(self.load.clients[self.pool.groups[client]].place, self.nodes[to].place, bytes);
        let process = self.nodes[to].process.as_mut().expect("the process is running");
        process.requests.push_back((ReplicaEvent::Request { token: Token(operation as u64), request }, bytes));
        self.notify_input(to);
    }

    /// Sends a replica's reply to the client.
    pub(super) fn send_reply(&mut self, replica: usize, Token(operation): Token, result: &Result<Reply, Refused>) {
        let operation = operation as usize;
        let client = self.pool.operations[operation].client;
        let (place, home) = (self.load.clients[self.pool.groups[client]].place, self.nodes[replica].place);
        let bytes = result.as_ref().map_or(0, |reply| reply.body.len());
        let sent_at = self.pass_network_card(replica, bytes);
        let sent_at = self.transmit(home, place, bytes, sent_at);
        self.count_bytes(home, place, bytes);
        match self.one_way_delay(home, place) {
            Some(delay) => self.schedule_at(sent_at + delay, Event::Reply { operation, by: replica, done: result.is_ok() }),
            None => self.schedule_retry(operation),
        }
    }

    /// Queues a reply at the load generator, which processes it once it gets a CPU. In the CPU queue, the generator has the index after the
    /// last replica.
    pub(super) fn queue_at_generator(&mut self, operation: usize, replica: usize, succeeded: bool) {
        self.generator.arrived.push((operation, replica, succeeded));
        self.wake_generator();
        self.dispatch(0);
    }

    fn wake_generator(&mut self) {
        if self.generator.cpu_state == ResourceState::Idle && !self.generator.arrived.is_empty() {
            self.generator.cpu_state = ResourceState::Queued;
            self.machines[0].processor.enqueue(self.nodes.len());
        }
    }

    /// Starts processing the replies that have arrived. The next requests are sent when that finishes.
    pub(super) fn start_generator_step(&mut self) {
        self.generator.in_progress = std::mem::take(&mut self.generator.arrived);
        self.generator.cpu_state = ResourceState::Active;
        self.machines[0].processor.acquire();
        let duration = self.load.cost.client_step + self.load.cost.client * self.generator.in_progress.len() as u64;
        let duration = Duration::from_nanos(duration);
        self.generator.busy_time += self.measured_part(duration);
        self.schedule_at(self.now + duration, Event::GeneratorDone);
    }

    pub(super) fn finish_generator_step(&mut self) {
        self.machines[0].processor.release();
        self.generator.cpu_state = ResourceState::Idle;
        for (operation, replica, succeeded) in std::mem::take(&mut self.generator.in_progress) {
            self.handle_reply(operation, replica, succeeded);
        }
        self.wake_generator();
        self.dispatch(0);
    }

    /// Handles a reply that arrives at its client.
    pub(super) fn handle_reply(&mut self, operation: usize, replica: usize, succeeded: bool) {
        let Operation { client, started_at, answered, read, .. } = self.pool.operations[operation];
        if answered {
            return; // A duplicate reply to a retried request.
        }
        if !succeeded {
            return self.schedule_retry(operation);
        }
        self.pool.operations[operation].answered = true;
        self.pool.outstanding[self.pool.groups[client]] -= 1;
        let clients = &self.load.clients[self.pool.groups[client]];
        self.completed += u64::from(self.is_measuring());
        if started_at >= self.measured_from {
            let answer = Answer {
                place: clients.place,
                client,
                read,
                asked: started_at.since(self.begins_at),
                took: self.now.since(started_at),
                by: replica,
            };
            self.result.answers.push(answer);
        }
        match started_at + self.load.cycle_min {
            _ if clients.rate.is_some() => {}
            next if next > self.now => self.schedule_at(next, Event::StartOperation { client }),
            _ => self.begin_operation(client),
        }
    }
}
