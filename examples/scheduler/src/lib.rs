//! A replicated job scheduler. Workers claim jobs, a job that times out is retried, and a webhook learns each result.

use concur::typed::{Context, Cursor, Events, Machine, MachineState, Map, Maps, Outbox, Timers};
use concur_client::typed::Effect;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const ATTEMPTS_MAX: u32 = 3;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Job {
    pub id: u64,
    pub task: String,
    pub attempt: u32,
    pub claim: String,
    pub state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum State {
    Queued,
    Running,
    Done,
    Failed,
    Removed,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Submit { task: String },
    Claim { timeout_s: u64 },
    Finish { id: u64, claim: String },
    Expire { id: u64 },
    Remove { id: u64 },
}

#[derive(Default, MachineState)]
pub struct Scheduler {
    last_id: Map<(), u64>,
    jobs: Map<u64, Job>,
    queue: Map<u64, ()>,
    timeouts: Timers<u64, Command>,
    changes: Events<Job>,
    results: Outbox<Job>,
}

impl Machine for Scheduler {
    type Command = Command;
    type Reply = Option<Job>;
    type Query = ();
    type Answer = (Vec<Job>, Cursor);

    fn introduced_in(_: &Command) -> u32 {
        1
    }

    fn maps(&mut self, maps: &mut Maps) {
        maps.add_fields(self);
    }

    fn apply(&mut self, command: Command, context: &Context) -> Option<Job> {
        let job = match command {
            Command::Submit { task } => {
                let id = self.last_id.get(&()).unwrap_or(0) + 1;
                self.last_id.insert((), id);
                Job { id, task, attempt: 0, claim: String::new(), state: State::Queued }
            }
            Command::Claim { timeout_s } => {
                let (&id, ()) = self.queue.iter().next()?;
                let job = self.jobs.get(&id)?;
                self.timeouts.set(id, Duration::from_secs(timeout_s), Command::Expire { id });

                // A restore rewinds ids and attempts, but begins a new history.
                let Cursor { history, sequence, .. } = self.changes.cursor();
                Job { attempt: job.attempt + 1, claim: format!("{history}.{sequence}"), state: State::Running, ..job }
            }
            Command::Finish { id, claim } => {
                self.timeouts.cancel(&id);
                let Some(job) = self.jobs.get(&id).filter(|job| job.state == State::Running && job.claim == claim) else {
                    // The timer may be another worker's, and the rejection restores it.
                    return context.reject(None);
                };
                Job { state: State::Done, ..job }
            }
            Command::Expire { id } => {
                let job = self.jobs.get(&id).filter(|job| job.state == State::Running)?;
                Job { state: if job.attempt < ATTEMPTS_MAX { State::Queued } else { State::Failed }, ..job }
            }
            Command::Remove { id } => Job { state: State::Removed, ..self.jobs.get(&id)? },
        };

        self.jobs.insert(job.id, job.clone());
        self.queue.remove(&job.id);
        match job.state {
            State::Queued => self.queue.insert(job.id, ()),
            State::Running => {}
            State::Done | State::Failed => _ = self.results.push(job.clone()),
            State::Removed => _ = self.jobs.remove(&job.id),
        }
        self.changes.push(job.clone());
        Some(job)
    }

    fn query(&self, (): ()) -> Self::Answer {
        (self.jobs.iter().map(|(_, job)| job).collect(), self.changes.cursor())
    }
}

/// Sends a result to an HTTP server, and then has the job removed.
pub async fn call_webhook(address: String, effect: Effect<Job>) -> Result<Option<Command>> {
    let Effect { id, token, value: job, .. } = effect;
    let request = format!("GET /?job={}&state={:?}&effect={id}&token={token} HTTP/1.0\r\n\r\n", job.id, job.state);
    let mut stream = tokio::net::TcpStream::connect(address).await?;
    stream.write_all(request.as_bytes()).await?;

    let mut response = String::new();
    stream.take(1 << 16).read_to_string(&mut response).await?;
    match response.split(' ').nth(1) {
        Some("200") => Ok(Some(Command::Remove { id: job.id })),
        _ => Err("the webhook has not accepted the result".into()),
    }
}
