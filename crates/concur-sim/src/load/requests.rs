//! Requests and answers between clients and replicas. If either is lost, the client retries after an election timeout. Where links may be
//! cut, a reachable replica need not reach the others, so a client that has waited two timeouts turns to the next replica.

use crate::load::clients::Operation;
use crate::load::model::{Answer, Trouble};
use crate::load::node::Turn;
use crate::load::system::{System, Thing};
use concur_core::Time;
use concur_replica::{Event, Refused, Reply, Token};
use std::time::Duration;

impl System<'_> {
    pub(super) fn begin_operation(&mut self, client: usize) {
        let reads = self.load.clients[self.crowd.groups[client]].reads;
        let operation = self.crowd.begin(client, self.now, reads);
        self.ask(operation);
    }

    /// The next operation of clients that do not wait for answers.
    pub(super) fn come(&mut self, client: usize, after: Time) {
        let rate = self.load.clients[self.crowd.groups[client]].rate;
        let pause = self.crowd.pause(rate.expect("only those come that have a rate"));
        self.at(after + pause, Thing::Come { client });
    }

    pub(super) fn ask_again(&mut self, operation: usize, attempt: u32) {
        let Operation { answered, attempts, .. } = self.crowd.operations[operation];
        if !answered && attempts == attempt {
            if self.may_be_cut() {
                self.crowd.turned[self.crowd.operations[operation].client] += 1;
            }
            self.ask(operation);
        }
    }

    /// A client sends its request to the nearest replica, or to the one that it is bound to.
    fn ask(&mut self, operation: usize) {
        let client = self.crowd.operations[operation].client;
        let clients = &self.load.clients[self.crowd.groups[client]];
        let to = clients.via.or_else(|| self.nearest(clients.place, client));
        let asked = &mut self.crowd.operations[operation];
        asked.attempts += 1;
        asked.at = to.unwrap_or_default();
        let way = to.and_then(|to| Some((to, self.way(clients.place, self.nodes[to].place)?)));
        match way {
            Some((to, way)) => {
                let bytes = if self.crowd.operations[operation].read { 0 } else { self.load.value_bytes };
                let left = self.transmit(clients.place, self.nodes[to].place, bytes, self.now);
                self.at(left + way, Thing::Request { to, operation });
                if self.may_be_cut() {
                    let attempt = self.crowd.operations[operation].attempts;
                    self.at(self.now + self.load.election * 2, Thing::Again { operation, attempt });
                }
            }
            None => self.lose(operation),
        }
    }

    /// The nearest replica that lives and can be reached. Clients take turns among those at one distance.
    fn nearest(&self, place: usize, client: usize) -> Option<usize> {
        let lives = |&replica: &usize| self.nodes[replica].process.is_some() && !self.is_cut(place, self.nodes[replica].place);
        let distance = |replica: usize| self.load.round_trips[place][self.nodes[replica].place];
        if self.crowd.turned[client] > 0 {
            let mut all: Vec<usize> = (0..self.nodes.len()).filter(lives).collect();
            all.sort_by_key(|&replica| distance(replica));
            return all.get(self.crowd.turned[client] % all.len().max(1)).copied();
        }
        let least = (0..self.nodes.len()).filter(lives).map(distance).min()?;
        let mut near = (0..self.nodes.len()).filter(lives).filter(|&replica| distance(replica) == least);
        let count = near.clone().count();
        near.nth(client % count)
    }

    fn may_be_cut(&self) -> bool {
        self.load.troubles.iter().any(|trouble| matches!(trouble, Trouble::Cut { .. }))
    }

    /// Nobody will answer: the client notices after an election timeout.
    pub(super) fn lose(&mut self, operation: usize) {
        let attempt = self.crowd.operations[operation].attempts;
        self.at(self.now + self.load.election, Thing::Again { operation, attempt });
    }

    /// A request arrives at a replica.
    pub(super) fn request(&mut self, to: usize, operation: usize) {
        if self.nodes[to].process.is_none() {
            return self.lose(operation);
        }
        let (request, bytes) = self.crowd.request(operation, self.load);
        let client = self.crowd.operations[operation].client;
        self.count(self.load.clients[self.crowd.groups[client]].place, self.nodes[to].place, bytes);
        let process = self.nodes[to].process.as_mut().expect("it runs");
        process.requests.push_back((Event::Request { token: Token(operation as u64), request }, bytes));
        self.offered(to);
    }

    /// A replica answers.
    pub(super) fn reply(&mut self, by: usize, Token(operation): Token, result: &Result<Reply, Refused>) {
        let operation = operation as usize;
        let client = self.crowd.operations[operation].client;
        let (place, home) = (self.load.clients[self.crowd.groups[client]].place, self.nodes[by].place);
        let bytes = result.as_ref().map_or(0, |reply| reply.body.len());
        let left = self.leave(by, bytes);
        let left = self.transmit(home, place, bytes, left);
        self.count(home, place, bytes);
        match self.way(home, place) {
            Some(way) => self.at(left + way, Thing::Answer { operation, by, done: result.is_ok() }),
            None => self.lose(operation),
        }
    }

    /// An answer arrives at the clients' program, which handles it as soon as it has a processor. On the processor it is the one after the
    /// replicas.
    pub(super) fn arrive_at_program(&mut self, operation: usize, by: usize, done: bool) {
        self.program.came.push((operation, by, done));
        self.wake_program();
        self.work(0);
    }

    fn wake_program(&mut self) {
        if self.program.turn == Turn::Idle && !self.program.came.is_empty() {
            self.program.turn = Turn::Waits;
            self.machines[0].processor.ask(self.nodes.len());
        }
    }

    /// The clients' program handles what came, and asks again when that is done.
    pub(super) fn handle_answers(&mut self) {
        self.program.handled = std::mem::take(&mut self.program.came);
        self.program.turn = Turn::Works;
        self.machines[0].processor.begin();
        let took = self.load.cost.client_step + self.load.cost.client * self.program.handled.len() as u64;
        let took = Duration::from_nanos(took);
        self.program.worked += self.measured_part(took);
        self.at(self.now + took, Thing::Handled);
    }

    pub(super) fn handled(&mut self) {
        self.machines[0].processor.end();
        self.program.turn = Turn::Idle;
        for (operation, by, done) in std::mem::take(&mut self.program.handled) {
            self.answer(operation, by, done);
        }
        self.wake_program();
        self.work(0);
    }

    /// An answer arrives at its client.
    pub(super) fn answer(&mut self, operation: usize, by: usize, done: bool) {
        let Operation { client, asked, answered, read, .. } = self.crowd.operations[operation];
        if answered {
            return; // It was asked twice.
        }
        if !done {
            return self.lose(operation);
        }
        self.crowd.operations[operation].answered = true;
        self.crowd.outstanding[self.crowd.groups[client]] -= 1;
        let clients = &self.load.clients[self.crowd.groups[client]];
        self.answered += u64::from(self.measures());
        if asked >= self.measured_from {
            let answer = Answer { place: clients.place, client, read, asked: asked.since(self.begins_at), took: self.now.since(asked), by };
            self.measured.answers.push(answer);
        }
        match asked + self.load.cycle_min {
            _ if clients.rate.is_some() => {}
            next if next > self.now => self.at(next, Thing::Begin { client }),
            _ => self.begin_operation(client),
        }
    }
}
