//! Requests and replies between clients and replicas. If either is lost, the client retries after an election timeout. With partitions, a
//! reachable replica may be unable to reach the others, so a client that has waited two timeouts fails over to the next replica.

use crate::load::clients::Operation;
use crate::load::model::{Answer, LoadFault};
use crate::load::node::ResourceState;
use crate::load::simulation::{Event, Simulation};
use concur_base::Time;
use concur_replica::{Event as ReplicaEvent, Refused, Reply, RequestId};
use std::time::Duration;

impl Simulation<'_> {
    pub(super) fn begin_operation(&mut self, client: usize) {
        let reads = self.load.clients[self.client_pool.group_of_client[client]].reads;
        let operation = self.client_pool.begin_operation(client, self.now, reads);
        self.send_request(operation);
    }

    /// Schedules the next arrival of an open-loop client group.
    pub(super) fn schedule_arrival(&mut self, client: usize, after: Time) {
        let rate = self.load.clients[self.client_pool.group_of_client[client]].rate;
        let interval = self.client_pool.arrival_interval(rate.expect("open-loop clients have a rate"));
        self.schedule_at(after + interval, Event::Arrival { client });
    }

    pub(super) fn retry_operation(&mut self, operation: usize, attempt: u32) {
        let Operation { is_completed, attempt_count, .. } = self.client_pool.operations[operation];
        if !is_completed && attempt_count == attempt {
            if self.has_partition_fault() {
                self.client_pool.failover_counts[self.client_pool.operations[operation].client] += 1;
            }
            self.send_request(operation);
        }
    }

    /// Sends a client's request to the nearest replica, or to the one that the client is pinned to.
    fn send_request(&mut self, operation: usize) {
        let client = self.client_pool.operations[operation].client;
        let clients = &self.load.clients[self.client_pool.group_of_client[client]];
        let to = clients.via.or_else(|| self.nearest_replica(clients.place, client));
        let pending = &mut self.client_pool.operations[operation];
        pending.attempt_count += 1;
        pending.replica = to.unwrap_or_default();
        let delay = to.and_then(|to| Some((to, self.one_way_delay(clients.place, self.nodes[to].place)?)));
        match delay {
            Some((to, delay)) => {
                let bytes = if self.client_pool.operations[operation].is_read { 0 } else { self.load.value_bytes };
                let sent_at = self.transmit(clients.place, self.nodes[to].place, bytes, self.now);
                self.schedule_at(sent_at + delay, Event::Request { to, operation });
                if self.has_partition_fault() {
                    let attempt = self.client_pool.operations[operation].attempt_count;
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
        if self.client_pool.failover_counts[client] > 0 {
            let mut replicas: Vec<usize> = (0..self.nodes.len()).filter(is_available).collect();
            replicas.sort_by_key(|&replica| distance(replica));
            return replicas.get(self.client_pool.failover_counts[client] % replicas.len().max(1)).copied();
        }
        let distance_min = (0..self.nodes.len()).filter(is_available).map(distance).min()?;
        let mut nearest_replicas = (0..self.nodes.len()).filter(is_available).filter(|&replica| distance(replica) == distance_min);
        let count = nearest_replicas.clone().count();
        nearest_replicas.nth(client % count)
    }

    fn has_partition_fault(&self) -> bool {
        self.load.faults.iter().any(|fault| matches!(fault, LoadFault::Cut { .. }))
    }

    /// Schedules the retry of a lost request, which the client notices after an election timeout.
    pub(super) fn schedule_retry(&mut self, operation: usize) {
        let attempt = self.client_pool.operations[operation].attempt_count;
        self.schedule_at(self.now + self.load.election, Event::Retry { operation, attempt });
    }

    /// Handles a request that arrives at a replica.
    pub(super) fn handle_request(&mut self, to: usize, operation: usize) {
        if self.nodes[to].process.is_none() {
            return self.schedule_retry(operation);
        }
        let (request, bytes) = self.client_pool.build_request(operation, self.load);
        let client = self.client_pool.operations[operation].client;
        self.count_bytes(self.load.clients[self.client_pool.group_of_client[client]].place, self.nodes[to].place, bytes);
        let request_id = RequestId(operation as u64);
        let event = if self.load.executes_everywhere && !self.client_pool.operations[operation].is_read {
            let options = concur_replica::CommandOptions { executes_everywhere: true, ..Default::default() };
            ReplicaEvent::Command { request_id, request, options }
        } else {
            ReplicaEvent::Request { request_id, request }
        };
        self.nodes[to].process.as_mut().expect("the process is running").requests.push_back((event, bytes));
        self.notify_input(to);
    }

    /// Sends a replica's reply to the client.
    pub(super) fn send_reply(&mut self, replica: usize, RequestId(operation): RequestId, result: &Result<Reply, Refused>) {
        let operation = operation as usize;
        let client = self.client_pool.operations[operation].client;
        let (place, replica_place) = (self.load.clients[self.client_pool.group_of_client[client]].place, self.nodes[replica].place);
        let bytes = result.as_ref().map_or(0, |reply| reply.body.len());
        let sent_at = self.transmit_on_network_card(replica, bytes);
        let sent_at = self.transmit(replica_place, place, bytes, sent_at);
        self.count_bytes(replica_place, place, bytes);
        match self.one_way_delay(replica_place, place) {
            Some(delay) => self.schedule_at(sent_at + delay, Event::Reply { operation, replica, succeeded: result.is_ok() }),
            None => self.schedule_retry(operation),
        }
    }

    /// Queues a reply at the load generator, which processes it once it gets a CPU. In the CPU queue, the generator has the index after the
    /// last replica.
    pub(super) fn queue_at_generator(&mut self, operation: usize, replica: usize, succeeded: bool) {
        self.generator.queued_replies.push((operation, replica, succeeded));
        self.wake_generator();
        self.dispatch_queued_work(0);
    }

    fn wake_generator(&mut self) {
        if self.generator.cpu_state == ResourceState::Idle && !self.generator.queued_replies.is_empty() {
            self.generator.cpu_state = ResourceState::Queued;
            self.machines[0].cpu.enqueue(self.nodes.len());
        }
    }

    /// Starts processing the replies that have arrived. The next requests are sent when that finishes.
    pub(super) fn start_generator_step(&mut self) {
        self.generator.current_replies = std::mem::take(&mut self.generator.queued_replies);
        self.generator.cpu_state = ResourceState::Active;
        self.machines[0].cpu.acquire();
        let duration = self.load.cost.client_step + self.load.cost.client * self.generator.current_replies.len() as u64;
        let duration = Duration::from_nanos(duration);
        self.generator.busy_time += self.measured_duration(duration);
        self.schedule_at(self.now + duration, Event::GeneratorDone);
    }

    pub(super) fn finish_generator_step(&mut self) {
        self.machines[0].cpu.release();
        self.generator.cpu_state = ResourceState::Idle;
        for (operation, replica, succeeded) in std::mem::take(&mut self.generator.current_replies) {
            self.handle_reply(operation, replica, succeeded);
        }
        self.wake_generator();
        self.dispatch_queued_work(0);
    }

    /// Handles a reply that arrives at its client.
    pub(super) fn handle_reply(&mut self, operation: usize, replica: usize, succeeded: bool) {
        let Operation { client, started_at, is_completed, is_read, .. } = self.client_pool.operations[operation];
        if is_completed {
            return; // A duplicate reply to a retried request.
        }
        if !succeeded {
            return self.schedule_retry(operation);
        }
        self.client_pool.operations[operation].is_completed = true;
        self.client_pool.outstanding_counts[self.client_pool.group_of_client[client]] -= 1;
        let clients = &self.load.clients[self.client_pool.group_of_client[client]];
        self.completed_count += u64::from(self.is_measuring());
        if started_at >= self.measurement_start {
            let answer = Answer {
                place: clients.place,
                client,
                read: is_read,
                asked: started_at.since(self.clients_start_at),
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
