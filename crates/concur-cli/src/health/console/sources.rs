//! The console's data. Each [`Source`] is fetched in the background, once for all tabs, and only while a page asks for it.
//! The exception is the survey, which the history asks for every ten seconds.

use super::advice::AdviceSummary;
use super::history::History;
use super::overview::{Listing, Namespace, WINDOW};
use super::residency::AuditSummary;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use concur_client::admin::{Admin, ClusterMeasurements};
use concur_client::directory::DirectoryRequest;
use concur_lab::advice::{Advice, Scope, advise};
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Notify;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A visible page asks every second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// A survey waits three seconds for a node that does not respond.
const SURVEY_TIME_MAX: Duration = Duration::from_millis(3200);
/// An assessment waits as long, and so do the calls to a silent node and to its witnesses.
const LISTING_TIME_MAX: Duration = Duration::from_secs(10);
const ADVICE_INTERVAL: Duration = Duration::from_secs(10);
const ADVICE_WINDOW: Duration = Duration::from_secs(60);

pub(super) struct Sources {
    pub(super) measurements: Rc<Source<ClusterMeasurements>>,
    pub(super) listing: Rc<Source<Listing>>,
    pub(super) audit: Rc<Source<AuditSummary>>,
    pub(super) advice: Rc<Source<AdviceSummary>>,
    pub(super) history: Rc<RefCell<History>>,
    /// Whether the cluster has refused a survey since its last successful one, as it does once the operator is removed.
    pub(super) is_refused: Rc<Cell<bool>>,
}

/// The latest result of a repeated request.
pub(super) struct Source<T> {
    value: RefCell<Option<(Rc<T>, Instant)>>,
    error: RefCell<Option<String>>,
    demand: Notify,
    keep_alive: Notify,
}

/// What a source has at one moment.
pub(super) struct Reading<T> {
    pub(super) value: Option<Rc<T>>,
    pub(super) age: Option<Duration>,
    /// Why the latest request failed.
    pub(super) error: Option<String>,
}

impl Sources {
    pub(super) fn start(admin: &Admin) -> Self {
        let [measurer, lister, auditor, advisor] = std::array::from_fn(|_| admin.clone());
        let (history, is_refused) = (Rc::default(), Rc::default());
        Self {
            measurements: start_surveys(measurer, Rc::clone(&history), Rc::clone(&is_refused)),
            history,
            is_refused,
            listing: start_listings(lister),
            audit: Source::start(
                async move || {
                    let (entries, view) = auditor.audit_entries().await?;
                    Ok(AuditSummary::of(entries, view.has_directory, view.failure_domains()))
                },
                audit_interval,
            ),
            advice: start_advice(advisor),
        }
    }
}

fn start_listings(admin: Admin) -> Rc<Source<Listing>> {
    let mut has_node_finding = false;
    let list = async move || {
        // `health` takes one call while all nodes report. Otherwise it would only delay the full status.
        let assess = async { if has_node_finding { admin.status().await.map(|status| status.health) } else { admin.health().await } };
        let (view, health) = tokio::try_join!(admin.send(DirectoryRequest::list()), assess)?;
        has_node_finding = health.findings.iter().any(|finding| !finding.node.is_empty());
        Ok(Listing::of(&view, &health))
    };
    Source::start(list, listing_interval)
}

fn start_advice(admin: Admin) -> Rc<Source<AdviceSummary>> {
    let mut previous = AdviceSummary::default();
    let advise = async move || {
        previous = previous.followed_by(compute_advice(&admin).await?);
        Ok(previous.clone())
    };
    Source::start(advise, |_| ADVICE_INTERVAL)
}

fn start_surveys(admin: Admin, history: Rc<RefCell<History>>, is_refused: Rc<Cell<bool>>) -> Rc<Source<ClusterMeasurements>> {
    let survey = async move || {
        let result = admin.measure(WINDOW, None).await;
        is_refused.set(result.as_ref().is_err_and(|error| is_refused.get() || !error.is_transient()));
        let measurements = result?;
        let node_regions = Vec::from_iter(measurements.nodes.iter().map(|node| node.region.as_str()));
        history.borrow_mut().record(SystemTime::now(), &Namespace::measured(&measurements), &node_regions);
        Ok(measurements)
    };
    let source = Source::start(survey, survey_interval);

    let shared = source.clone();
    tokio::task::spawn_local(async move {
        loop {
            shared.demand.notify_one();
            tokio::time::sleep(WINDOW).await;
        }
    });
    source
}

/// A survey costs more with every namespace, so a large cluster is asked less often.
fn survey_interval(measurements: &ClusterMeasurements) -> Duration {
    Duration::from_millis(800 + measurements.rules.len().min(4096) as u64)
}

fn listing_interval(listing: &Listing) -> Duration {
    Duration::from_millis(1000 + 3 * listing.namespaces.len() as u64)
}

/// Each reading takes the whole log, so a long one is read less often.
fn audit_interval(audit: &AuditSummary) -> Duration {
    Duration::from_millis((1000 + audit.entry_count.unwrap_or(0)).min(30_000))
}

impl Reading<Listing> {
    /// Whether the next listing is overdue.
    pub(super) fn is_stale(&self) -> bool {
        self.value.as_ref().zip(self.age).is_none_or(|(value, age)| age > listing_interval(value) + LISTING_TIME_MAX)
    }
}

impl Reading<ClusterMeasurements> {
    /// Whether the next survey is overdue, as when the node that answers for the cluster hangs.
    pub(super) fn is_stale(&self) -> bool {
        self.value.as_ref().zip(self.age).is_none_or(|(value, age)| age > survey_interval(value) + SURVEY_TIME_MAX)
    }
}

/// The simulations run on another thread, so that the other views stay live.
async fn compute_advice(admin: &Admin) -> CliResult<Advice> {
    let measurements = admin.measure(ADVICE_WINDOW, None).await?;
    let advice = tokio::task::spawn_blocking(move || advise(&measurements, Scope::default())).await;
    advice.map_err(|error| Failure::new(ExitStatus::Failure, error.to_string()))
}

impl<T: 'static> Source<T> {
    /// `interval` gives the shortest pause after a result.
    pub(super) fn start(fetch: impl AsyncFnMut() -> CliResult<T> + 'static, interval: fn(&T) -> Duration) -> Rc<Self> {
        let source = Self::new();
        tokio::task::spawn_local(source.clone().poll(fetch, interval));
        source
    }

    /// Starts a source that ends soon after its last reader has left. That drops its value, `fetch` and a request in progress.
    pub(super) fn start_temporary(fetch: impl AsyncFnMut() -> CliResult<T> + 'static, interval: fn(&T) -> Duration) -> Weak<Self> {
        let source = Self::new();
        let (handle, polling) = (Rc::downgrade(&source), tokio::task::spawn_local(source.clone().poll(fetch, interval)));
        tokio::task::spawn_local(async move {
            while tokio::time::timeout(IDLE_TIMEOUT, source.keep_alive.notified()).await.is_ok() {}
            polling.abort();
        });
        handle
    }

    fn new() -> Rc<Self> {
        Rc::new(Self { value: RefCell::default(), error: RefCell::default(), demand: Notify::new(), keep_alive: Notify::new() })
    }

    async fn poll(self: Rc<Self>, mut fetch: impl AsyncFnMut() -> CliResult<T>, interval: fn(&T) -> Duration) {
        loop {
            self.demand.notified().await;
            let result = fetch().await;
            let pause = result.as_ref().map_or(RETRY_INTERVAL, interval);
            let result = result.map(|value| self.value.replace(Some((Rc::new(value), Instant::now()))));
            self.error.replace(result.err().map(Failure::into_message));
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns the latest result at once, and asks for the next.
    pub(super) fn read(&self) -> Reading<T> {
        self.demand.notify_one();
        self.keep_alive.notify_one();
        let (value, age) = self.value.borrow().as_ref().map(|(value, at)| (value.clone(), at.elapsed())).unzip();
        Reading { value, age, error: self.error.borrow().clone() }
    }
}
