//! One namespace, through whichever member answers.

use crate::error::{ClientError, Verdict, judge, said};
use crate::members::{Members, Place, Speaks};
use crate::past::Past;
use crate::retry::{Budget, backoff};
use crate::session::{Numbered, Sessions};
use bytes::Bytes;
use concur_core::{Freshness, Level, OtherHistory, ReadToken};
use concur_proto::concur::v1 as pb;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

/// Options of a client. Write a literal that ends in `..Options::default()`, or begin with [`Options::new`].
#[derive(Debug, Clone)]
pub struct Options {
    /// The members, each as `host:port`, or `https://host:port` for TLS. The client uses the first that answers.
    pub endpoints: Vec<String>,
    /// The namespace; if empty, the default one.
    pub namespace: String,
    /// The token of a user, if the cluster has authentication enabled. `Authenticate` of the etcd API returns it.
    pub token: String,
    /// The timeout of a request, with all its attempts.
    pub timeout: Duration,
    /// The timeout of one attempt, after which the client tries another member.
    pub attempt_time_max: Duration,
    /// The wait before the first retry. It doubles with each retry.
    pub backoff_min: Duration,
    /// The longest wait before a retry.
    pub backoff_max: Duration,
    /// The retry budget: how many retries may be made at once. Every five requests and every tenth of a second add one.
    pub retries_max: u32,
    /// How many commands may be in flight. More wait for their turn.
    pub in_flight_max: usize,
    /// The largest answer that the client accepts.
    pub answer_bytes_max: usize,
    /// TLS: the trusted authorities and the client certificate.
    pub dialer: concur_tls::Dialer,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            endpoints: vec!["127.0.0.1:2379".into()],
            namespace: String::new(),
            token: String::new(),
            timeout: Duration::from_secs(5),
            attempt_time_max: Duration::from_secs(2),
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_secs(1),
            retries_max: 100,
            in_flight_max: 1024,
            answer_bytes_max: 256 << 20,
            dialer: concur_tls::Dialer::default(),
        }
    }
}

impl Options {
    /// The defaults with these members.
    pub fn new<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Self {
        Self { endpoints: endpoints.into_iter().map(Into::into).collect(), ..Self::default() }
    }
}

/// What a caller asks of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReadOptions {
    /// The level; if `None`, the `reads` of the namespace.
    pub level: Option<Freshness>,
    /// Whether a member may answer at the level `eventual` if it cannot serve the level in time.
    pub degrade: bool,
}

/// How fresh an answer is, and who gave it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamp {
    /// The level served; [`Level::Eventual`] stands for every level below strong.
    pub level: Level,
    /// The namespace.
    pub namespace: String,
    /// The epoch of the configuration in which it was served.
    pub epoch: u64,
    /// How many commands the answering member had applied.
    pub position: u64,
    /// The ID of the member that answered.
    pub node: u64,
    /// The member's name.
    pub name: String,
    /// Its region, or empty.
    pub region: String,
}

/// An answer and its freshness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamped<T> {
    /// The answer.
    pub value: T,
    /// Its freshness.
    pub stamp: Stamp,
}

/// A client of one namespace. Clones share the session, the connections and the budget, and what they have seen.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) members: Members,
    sessions: Sessions,
    pub(crate) past: Past,
    budget: Budget,
    turns: Semaphore,
}

/// The metadata by which a read leaves its level to the namespace, and by which the answer names it.
const LEVEL: &str = "concur-level";

/// How much longer than an attempt's time to wait for the member to say that it was up.
const GRACE: Duration = Duration::from_millis(200);

impl Client {
    /// Creates a client, which connects with its first request. Must be called on a tokio runtime.
    pub fn open(options: Options) -> Result<Self, ClientError> {
        if options.timeout.is_zero() || options.attempt_time_max.is_zero() || options.in_flight_max == 0 {
            return Err(ClientError::Options("`timeout`, `attempt_time_max` and `in_flight_max` must be greater than zero".into()));
        }
        let shared = Shared {
            members: Members::new(&options.endpoints, &options.token, options.attempt_time_max, &options.dialer)?,
            sessions: Sessions::new(),
            past: Past::default(),
            budget: Budget::new(options.retries_max),
            turns: Semaphore::new(options.in_flight_max.min(Semaphore::MAX_PERMITS)),
            options,
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Applies a command to the namespace's state machine exactly once, even if the client has to send it again.
    pub async fn execute(&self, command: Bytes) -> Result<Stamped<Bytes>, ClientError> {
        let deadline = Instant::now() + self.shared.options.timeout;
        let turn = tokio::time::timeout_at(deadline.into(), self.shared.turns.acquire()).await;
        let _turn =
            turn.map_err(|_| ClientError::NotDone("other commands in flight took all of `in_flight_max` until the timeout".into()))?;
        loop {
            let numbered = self.number(deadline).await?;
            match self.send(&numbered, &command, deadline).await? {
                Sent::Answered(reply) => return self.stamped(reply.reply, reply.stamp).map(|(stamped, _)| stamped),
                Sent::NoSession => self.shared.sessions.lost(numbered.session),
                Sent::OtherHistory => self.shared.past.void(),
            }
        }
    }

    /// Reads from the namespace's state machine, at a [`Level`] or a [`Freshness`]. The answer is never older than that.
    pub async fn read(&self, level: impl Into<Freshness>, query: Bytes) -> Result<Stamped<Bytes>, ClientError> {
        self.read_with(ReadOptions { level: Some(level.into()), degrade: false }, query).await.map(|(stamped, _)| stamped)
    }

    /// Reads, and takes an older answer if the member cannot give a fresh one within an attempt. Returns the level served too.
    pub async fn read_or_older(&self, level: impl Into<Freshness>, query: Bytes) -> Result<(Stamped<Bytes>, Freshness), ClientError> {
        self.read_with(ReadOptions { level: Some(level.into()), degrade: true }, query).await
    }

    /// What this client has seen and written. It can be handed on as text; whoever gives it to [`Client::see`] misses nothing of it.
    pub fn token(&self) -> ReadToken {
        self.shared.past.token()
    }

    /// From now on, reads at the levels `causal` and `monotonic` see at least what this token names.
    pub fn see(&self, token: &ReadToken) -> Result<(), OtherHistory> {
        self.shared.past.join(token)
    }

    /// Forgets what this client has seen. Needed after the cluster was restored: until then, reads that rest on it are refused.
    pub fn forget(&self) {
        self.shared.past.forget();
    }

    /// Reads as `options` say; with the default ones, at the namespace's level. Returns the level served too.
    pub async fn read_with(&self, options: ReadOptions, query: Bytes) -> Result<(Stamped<Bytes>, Freshness), ClientError> {
        let level = options.level.unwrap_or(Freshness::Strong);
        let deadline = Instant::now() + self.shared.options.timeout;
        let mut tries = Tries::new(&self.shared, deadline, false);
        loop {
            let mut request = Request::new(pb::ReadRequest {
                namespace: self.shared.options.namespace.clone(),
                level: wire_level(level) as i32,
                // The namespace's level may rest on the token.
                token: self.shared.past.of_read(options.level.unwrap_or(Freshness::Causal)),
                staleness_ms_max: if let Freshness::Bounded(age) = level { u32::try_from(age.as_millis()).unwrap_or(u32::MAX) } else { 0 },
                query: query.clone(),
                deadline_ms: tries.attempt_ms()?,
                degrade: options.degrade,
            });
            if options.level.is_none() {
                request.metadata_mut().insert(LEVEL, MetadataValue::from_static("namespace"));
            }
            match tries.attempt(async |mut member| member.read(request).await).await {
                Ok(response) => {
                    let level = response.metadata().get(LEVEL).and_then(|text| text.to_str().ok()?.parse().ok()).unwrap_or(level);
                    let reply = response.into_inner();
                    let (stamped, served) = self.stamped(reply.answer, reply.stamp)?;
                    // A member of an earlier release serves what it does not know strongly, and says so.
                    return Ok((stamped, if wire_level(level) == served { level } else { of_wire(served) }));
                }
                Err(status) => tries.failed(&status).await?,
            }
        }
    }

    /// The status of each member, by its endpoint.
    pub async fn status(&self) -> Vec<(String, Result<pb::StatusReply, ClientError>)> {
        let mut all = Vec::new();
        let time_max = self.shared.options.attempt_time_max;
        for (address, mut member) in self.shared.members.all(self.shared.options.answer_bytes_max) {
            let answer = tokio::time::timeout(time_max, member.status(pb::StatusRequest {})).await;
            let said = match answer {
                Ok(Ok(reply)) => Ok(reply.into_inner()),
                Ok(Err(status)) => Err(ClientError::NotDone(said(&status))),
                Err(_) => Err(ClientError::NotDone("no answer in time".into())),
            };
            all.push((address.to_owned(), said));
        }
        all
    }

    /// A number in an open session; opens one if there is none.
    async fn number(&self, deadline: Instant) -> Result<Numbered<'_>, ClientError> {
        let sessions = &self.shared.sessions;
        loop {
            if let Ok(numbered) = sessions.number() {
                return Ok(numbered);
            }
            let _one = sessions.opening.lock().await;
            if sessions.number().is_err() {
                self.open_session(deadline).await?;
            }
        }
    }

    async fn open_session(&self, deadline: Instant) -> Result<(), ClientError> {
        // That a session is open changes nothing for anybody: another may be opened.
        let mut tries = Tries::new(&self.shared, deadline, false);
        loop {
            // Draw a new id for each attempt. An unanswered attempt may be decided much later, after a session with that id has ended, and
            // would reopen it with no record of its applied commands.
            let (namespace, session) = (self.shared.options.namespace.clone(), self.shared.sessions.drawn());
            let request = pb::OpenSessionRequest { namespace, session, deadline_ms: tries.attempt_ms()? };
            match tries.attempt(async |mut member| member.open_session(request).await).await {
                Ok(_) => {
                    self.shared.sessions.opened(session);
                    return Ok(());
                }
                Err(status) => tries.failed(&status).await?,
            }
        }
    }

    async fn send(&self, numbered: &Numbered<'_>, command: &Bytes, deadline: Instant) -> Result<Sent, ClientError> {
        let mut tries = Tries::new(&self.shared, deadline, true);
        loop {
            let request = pb::ExecuteRequest {
                namespace: self.shared.options.namespace.clone(),
                session: numbered.session,
                number: numbered.number,
                command: command.clone(),
                deadline_ms: tries.attempt_ms()?,
                received_below: numbered.received_below(),
                token: self.shared.past.of_write(),
            };
            match tries.attempt(async |mut member| member.execute(request).await).await {
                Ok(reply) => return Ok(Sent::Answered(reply.into_inner())),
                Err(status) if judge(&status) == Verdict::NoSession && !tries.maybe_done => return Ok(Sent::NoSession),
                Err(status) if judge(&status) == Verdict::OtherHistory && !tries.maybe_done => return Ok(Sent::OtherHistory),
                Err(status) => tries.failed(&status).await?,
            }
        }
    }
}

/// What became of a command.
enum Sent {
    Answered(pb::ExecuteReply),
    NoSession,
    OtherHistory,
}

/// The attempts of one request.
pub(crate) struct Tries<'s> {
    shared: &'s Shared,
    deadline: Instant,
    /// Whether what is asked has an effect.
    effect: bool,
    /// Whether an attempt may have been applied.
    maybe_done: bool,
    attempts: u32,
    /// How many members said that others have the namespace.
    elsewhere: usize,
    place: Option<Place>,
    last: String,
}

impl<'s> Tries<'s> {
    pub(crate) fn new(shared: &'s Shared, deadline: Instant, effect: bool) -> Self {
        shared.budget.earn();
        let last = "the timeout was over before the first attempt".to_owned();
        Self { shared, deadline, effect, maybe_done: false, attempts: 0, elsewhere: 0, place: None, last }
    }

    /// How long the next attempt may take; an error if no time is left.
    fn attempt_ms(&self) -> Result<u32, ClientError> {
        let left = self.deadline.saturating_duration_since(Instant::now()).min(self.shared.options.attempt_time_max);
        match u32::try_from(left.as_millis()) {
            Ok(0) => Err(self.given_up()),
            Ok(millis) => Ok(millis),
            Err(_) => Ok(u32::MAX),
        }
    }

    /// Asks the current member.
    async fn attempt<T>(&mut self, ask: impl AsyncFnOnce(Speaks) -> Result<Response<T>, Status>) -> Result<Response<T>, Status> {
        let (place, member) = self.shared.members.current(self.shared.options.answer_bytes_max);
        self.place = Some(place);
        let time_max = self.deadline.saturating_duration_since(Instant::now()).min(self.shared.options.attempt_time_max) + GRACE;
        match tokio::time::timeout(time_max, ask(member)).await {
            Ok(answer) => answer,
            Err(_) => Err(Status::deadline_exceeded("no answer in time")),
        }
    }

    /// Looks at what went wrong; waits until it is time to try again, or gives up.
    pub(crate) async fn failed(&mut self, status: &Status) -> Result<(), ClientError> {
        let verdict = judge(status);
        let at = self.place.map_or("", |place| self.shared.members.address(place));
        self.last = format!("{at}: {}", said(status));
        self.maybe_done |= self.effect && verdict == Verdict::Unknown;
        self.elsewhere += usize::from(verdict == Verdict::Elsewhere);
        let nowhere = self.elsewhere >= self.shared.members.len();
        if matches!(verdict, Verdict::Refused | Verdict::NoSession | Verdict::OtherHistory) || nowhere {
            // This attempt was refused, but an earlier one may still be applied.
            return Err(if self.maybe_done { self.given_up() } else { ClientError::Refused(said(status)) });
        }
        if let Some(place) = self.place.filter(|_| verdict != Verdict::Busy) {
            self.shared.members.leave(place);
        }
        let wait = backoff(self.attempts, self.shared.options.backoff_min, self.shared.options.backoff_max);
        self.attempts += 1;
        if Instant::now() + wait >= self.deadline || !self.shared.budget.spend() {
            return Err(self.given_up());
        }
        tokio::time::sleep(wait).await;
        Ok(())
    }

    /// Notes whom is spoken to.
    pub(crate) fn speaks_to(&mut self, place: Place) {
        self.place = Some(place);
    }

    fn given_up(&self) -> ClientError {
        let last = self.last.clone();
        if self.maybe_done { ClientError::Unknown(last) } else { ClientError::NotDone(last) }
    }
}

fn wire_level(level: Freshness) -> pb::Level {
    match level {
        Freshness::Strong => pb::Level::Strong,
        Freshness::Bounded(_) => pb::Level::Bounded,
        Freshness::Causal => pb::Level::Causal,
        Freshness::Monotonic => pb::Level::Monotonic,
        Freshness::ReadYourWrites => pb::Level::ReadYourWrites,
        Freshness::Eventual => pb::Level::Eventual,
    }
}

/// The level that a member served though another was asked for: a weaker one that was allowed, or the strongest.
fn of_wire(level: pb::Level) -> Freshness {
    if level == pb::Level::Strong { Freshness::Strong } else { Freshness::Eventual }
}

impl Client {
    /// Notes what an answer shows. Returns it with its stamp, and the level served.
    fn stamped(&self, value: Bytes, stamp: Option<pb::Stamp>) -> Result<(Stamped<Bytes>, pb::Level), ClientError> {
        let pb::Stamp { level, namespace, epoch, position, node, region, name, token } =
            stamp.ok_or(ClientError::Malformed("the stamp is missing"))?;
        self.shared.past.learn(&token);
        let served = pb::Level::try_from(level).unwrap_or(pb::Level::Eventual);
        let level = if served == pb::Level::Strong { Level::Strong } else { Level::Eventual };
        Ok((Stamped { value, stamp: Stamp { level, namespace, epoch, position, node, name, region } }, served))
    }
}
