//! The views of one namespace's usage and requests. They alone can contain keys and users, which they discard on arrival unless
//! `--show-keys` is set.

use super::html::{Html, Selection, command, depth_buttons, element, link, prose, table, text};
use super::sources::Source;
use crate::health::insight::tables::{RECORD_HEADER, USAGE_HEADER, record_cells, top_cells, top_header, usage_rows};
use crate::health::top_requests::{SAMPLE_ABOVE_PER_SECOND, TopBy, TopRequests};
use crate::terminal::exit::CliResult;
use concur_client::admin::{Admin, ClusterMeasurements, UsageRequest};
use concur_client::admin::{RequestEvent, RequestStream, RequestsRequest};
use concur_directory::shard_names::keyspace_of_shard;
use concur_proto::concur::admin::v1::RequestRecord;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::time::Instant;

const PAGE_ROWS: usize = 25;
const RECORD_ROWS: usize = 10;
const OPERATIONS_MAX: usize = 4;
const GAPS_MAX: usize = 16;
/// A node accepts few subscriptions, and `concur requests` needs one too.
const OPEN_VIEWS_MAX: usize = 4;
const SCAN_INTERVAL: Duration = Duration::from_secs(30);
const RECEIVE_PERIOD: Duration = Duration::from_secs(1);

/// It is gone once no tab shows its view.
type ViewSource = Weak<Source<Html>>;

pub(super) struct Insight {
    admin: Admin,
    show_keys: bool,
    open_views: RefCell<BTreeMap<(View, Target), ViewSource>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum View {
    Usage { depth: u32 },
    Requests,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    name: String,
    is_keyspace: bool,
}

/// A subscription, and the calls and gaps that remain on the page.
struct RequestFeed {
    stream: RequestStream,
    show_keys: bool,
    top: TopRequests,
    latest: Vec<RequestRecord>,
    slowest: Vec<RequestRecord>,
    /// The last of each member.
    gaps: BTreeMap<String, Html>,
}

impl Insight {
    pub(super) fn new(admin: &Admin, show_keys: bool) -> Self {
        // The page reports on subscriptions, so the terminal need not.
        Self { admin: admin.clone().with_listener(|_| {}), show_keys, open_views: RefCell::default() }
    }

    /// Offers the namespaces until the filter is the whole name of one, because a scan is costly and an access to a tenant is audited.
    pub(super) fn render(&self, view: View, measurements: &ClusterMeasurements, selection: &Selection) -> String {
        let (view_name, title, controls) = match view {
            View::Usage { depth } => ("usage", "Usage of", depth_buttons(depth)),
            View::Requests => ("requests", "Requests to", Html::default()),
        };
        let command = |it: &Target| command(&format!("{view_name} --{}", if it.is_keyspace { "keyspace" } else { "namespace" }), &it.name);
        let targets = matching_targets(measurements, selection);
        let Some(target) = targets.iter().find(|target| selection.is_exactly(&target.name)) else {
            let (page, pager) = selection.page(&targets, PAGE_ROWS);
            let rows = page.iter().map(|target| vec![link(view_name, &target.name), command(target)]);
            return format!("<h1>{title} which namespace?</h1><div>{pager}</div>{}", table(&["Namespace or keyspace", "Command"], rows));
        };

        let content = match self.open(view, target).map(|source| source.read()).map(|reading| (reading.error, reading.value)) {
            None => element("p", "warn", format!("Waiting for another tab: at most {OPEN_VIEWS_MAX} can show usage or requests.")),
            Some((Some(error), _)) => element("p", "problems", error),
            Some((None, None)) => element("p", "muted", "Waiting for the members."),
            Some((None, Some(html))) => Html::clone(&html),
        };
        let hint = prose(if self.show_keys { "" } else { "Keys and users are hidden without `concur console --show-keys`." });
        let heading = element("h1", "", format!("{title} {}", target.name));
        format!("{heading}<p>{} has more options. {hint}</p>{controls}<div class=\"{view_name}\">{content}</div>", command(target))
    }

    /// The source that all tabs with this view share, unless too many others are open.
    fn open(&self, view: View, target: &Target) -> Option<Rc<Source<Html>>> {
        let (mut open_views, key) = (self.open_views.borrow_mut(), (view, target.clone()));
        open_views.retain(|_, source| source.strong_count() > 0);
        if !open_views.contains_key(&key) && open_views.len() < OPEN_VIEWS_MAX {
            open_views.insert(key.clone(), self.start(view, target.clone()));
        }
        open_views.get(&key)?.upgrade()
    }

    fn start(&self, view: View, target: Target) -> ViewSource {
        let (admin, show_keys) = (self.admin.clone(), self.show_keys);
        if let View::Usage { depth } = view {
            return Source::start_temporary(async move || scan(&admin, &target, depth, show_keys).await, |_| SCAN_INTERVAL);
        }

        let mut working_feed = None;
        let fetch = async move || {
            let mut feed = match working_feed.take() {
                Some(feed) => feed,
                None => RequestFeed::open(&admin, &target, show_keys).await?,
            };
            feed.receive_period().await?;
            Ok(working_feed.insert(feed).render())
        };
        Source::start_temporary(fetch, |_| Duration::ZERO)
    }
}

/// A keyspace stands for its shards, unless the filter names one.
fn matching_targets(measurements: &ClusterMeasurements, selection: &Selection) -> Vec<Target> {
    let target = |name| {
        let keyspace = keyspace_of_shard(name).filter(|_| !selection.is_exactly(name));
        Target { name: keyspace.unwrap_or(name).into(), is_keyspace: keyspace.is_some() }
    };
    let mut targets = Vec::from_iter(measurements.namespaces().into_keys().map(target).filter(|it| selection.matches([it.name.as_str()])));
    targets.dedup();
    targets
}

async fn scan(admin: &Admin, target: &Target, depth: u32, show_keys: bool) -> CliResult<Html> {
    let request = UsageRequest { namespace: target.name.clone(), depth, limit: PAGE_ROWS as u32, ..Default::default() };
    let mut usage =
        if target.is_keyspace { admin.keyspace_admin(&target.name).await?.usage(&request).await? } else { admin.usage(&request).await? };
    if !show_keys {
        usage.groups.iter_mut().zip(1..).for_each(|(group, rank)| group.prefix = format!("(prefix {rank})").into());
    }

    let note = format!("Scanned every {} seconds. A compaction frees the history.", SCAN_INTERVAL.as_secs());
    Ok(Html::from_iter([text_table(&USAGE_HEADER, usage_rows(&usage)), element("p", "muted", note)]))
}

impl RequestFeed {
    async fn open(admin: &Admin, target: &Target, show_keys: bool) -> CliResult<Self> {
        let filter =
            RequestsRequest { namespace: target.name.clone(), sample_above_per_second: SAMPLE_ABOVE_PER_SECOND, ..Default::default() };
        let stream = if target.is_keyspace {
            admin.keyspace_admin(&target.name).await?.requests(filter).await?
        } else {
            admin.requests(filter).await?
        };
        Ok(Self { stream, show_keys, top: TopRequests::new(TopBy::Client), latest: Vec::new(), slowest: Vec::new(), gaps: BTreeMap::new() })
    }

    async fn receive_period(&mut self) -> CliResult {
        let deadline = Instant::now() + RECEIVE_PERIOD;
        while let Some(event) = crate::health::insight::next_before(&mut self.stream, Some(deadline)).await? {
            match event {
                RequestEvent::Records { records, .. } => records.into_iter().for_each(|record| self.add(record)),
                RequestEvent::Gap(gap) if self.gaps.len() < GAPS_MAX || self.gaps.contains_key(&gap.member) => {
                    self.gaps.insert(gap.member.clone(), element("small", "warn", gap.to_string()));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn add(&mut self, mut record: RequestRecord) {
        if !self.show_keys {
            record = RequestRecord { user: String::new(), operations: Vec::new(), omitted_operations: 0, lease: 0, ..record };
        }
        record.omitted_operations += record.operations.len().saturating_sub(OPERATIONS_MAX) as u64;
        record.operations.truncate(OPERATIONS_MAX);

        self.top.add(&record);
        keep_highest(&mut self.slowest, record.clone(), |record| record.duration_us);
        keep_highest(&mut self.latest, record, |record| record.time_us);
    }

    fn render(&self) -> Html {
        // A stalled watch transfers nothing, so its rank may be low.
        let rows = self.top.rows().into_iter().enumerate().filter(|(rank, row)| *rank < RECORD_ROWS || row.lag > 0).take(PAGE_ROWS);
        Html::from_iter([
            self.gaps.values().cloned().collect(),
            element("h2", "", "Top clients since this view opened"),
            text_table(&top_header(TopBy::Client), rows.map(|(_, row)| top_cells(&row, self.stream.elapsed())).collect()),
            element("h2", "", "Slowest calls"),
            text_table(&RECORD_HEADER, self.slowest.iter().map(record_cells).collect()),
            element("h2", "", "Latest calls"),
            text_table(&RECORD_HEADER, self.latest.iter().map(record_cells).collect()),
        ])
    }
}

fn keep_highest(records: &mut Vec<RequestRecord>, record: RequestRecord, rank: fn(&RequestRecord) -> u64) {
    records.push(record);
    records.sort_by_key(|record| Reverse(rank(record)));
    records.truncate(RECORD_ROWS);
}

/// A table of the command line, with its header in sentence case.
fn text_table(header: &[impl AsRef<str>], rows: Vec<Vec<String>>) -> Html {
    if rows.is_empty() {
        return element("p", "muted", "None.");
    }
    let sentence_case = |name: &str| name[..1].to_owned() + &name[1..].to_lowercase().replace("(utc)", "(UTC)");
    let header = Vec::from_iter(header.iter().map(|name| sentence_case(name.as_ref())));
    table(&header, rows.iter().map(|cells| cells.iter().map(text).collect()))
}
