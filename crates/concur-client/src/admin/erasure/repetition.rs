//! Repeats the erasures that a restore or a recovery has undone.
//!
//! The audit log says in which namespaces each receipt is open, and which keys were written later. The caller knows the keys. The
//! directory closes a receipt when it records the repetition.

use super::within::EraseWithinOptions;
use crate::admin::error::{Error, ErrorKind, Result};
use crate::admin::handle::Admin;
use crate::directory::{ClusterView, DirectoryRequest};
use crate::error::texts::Cause;
use bytes::Bytes;
use concur_directory::{History, Origin, RequestInternals, keyspace_of_shard};
use concur_kv::keyspace::KeyspaceMap;
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The number of repetitions that run at once.
const CONCURRENT_REPETITIONS_MAX: usize = 8;
/// The maximum number of receipts in one statement.
const STATED_RECEIPTS_MAX: usize = 16_384;
/// How long repetitions without a deadline wait for their purges. The delay doubles, because each look reads the whole audit log.
const PURGE_WAIT_MAX: Duration = Duration::from_secs(60);
const PURGE_DELAY_MIN: Duration = Duration::from_secs(1);

/// The keys that an application has kept with a receipt.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErasedKeys {
    /// The receipt's id.
    pub receipt: u64,
    /// The first key.
    pub key: Bytes,
    /// The end of the range, or empty for one key.
    pub range_end: Bytes,
    /// Whether no key may be deleted. The audit log knows that for every receipt that it has.
    pub is_history_only: bool,
}

/// Options of [`Admin::repeat_erasures`]. Start with the default, and set its fields.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RepetitionOptions {
    /// The deadline of the purge and the scrubs; by default, ten minutes. If the call takes less than a quarter of it, one scrub serves all.
    /// With zero, the call waits until the keys have left the history, so that a later backup lacks them.
    pub within: Duration,
    /// The only namespace or keyspace in which to repeat them; `None` for all.
    pub scope: Option<String>,
    /// Whether to also repeat the receipts that the audit log lacks, in namespaces that were restored or recovered. This needs `scope`.
    /// Where no gap names a period of unknown erasures, every key is spared unless `is_unconditional` is set.
    /// **Pass only the erasures of that period**: the keys of an earlier one may have been written again before the backup.
    pub includes_unlisted: bool,
    /// Whether to also delete the keys that were written after the restore. A store that is ordered per key cannot tell them apart.
    pub is_unconditional: bool,
    /// Whether the user states that the requests have every key that these people have ever had. A receipt then closes even if its
    /// repetition finds no key. It stays open if it has no request, or spares a key.
    pub is_complete: bool,
    /// Whether to only count the keys.
    pub dry_run: bool,
}

/// The result of [`Admin::repeat_erasures`].
#[derive(Debug, Clone, Default)]
#[must_use = "some repetitions may have failed, or left their receipts open"]
#[non_exhaustive]
pub struct RepetitionReport {
    /// The outcome of each request, in their order.
    pub repetitions: Vec<Repetition>,
    /// The receipts that are open afterwards, each with its namespaces. After a dry run, those that would stay open.
    pub open_receipts: BTreeMap<u64, BTreeSet<String>>,
    /// Those of them whose erasures have deleted no key, and only purged history.
    pub history_only_receipts: BTreeSet<u64>,
}

/// The outcome of repeating one erasure.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Repetition {
    /// The namespaces in which it was repeated. There are none if no restore has undone it for these keys.
    pub namespaces: Vec<String>,
    /// Whether it has only purged history.
    pub is_history_only: bool,
    /// The number of deleted keys.
    pub key_count: u64,
    /// The number of keys that stay, because they were written after the restore.
    pub spared_count: u64,
    /// The first of those keys.
    pub spared_keys: Vec<Bytes>,
    /// The namespaces in which it has failed.
    pub failed: BTreeMap<String, Error>,
}

/// One request's part in one namespace.
struct Part {
    request_index: usize,
    key: Bytes,
    range_end: Bytes,
    options: EraseWithinOptions,
}

/// What a repetition may delete in one namespace.
struct Target<'a> {
    namespace: &'a str,
    revision: u64,
    is_history_only: bool,
}

impl ErasedKeys {
    /// A range of keys, as it was passed to the erasure.
    pub fn new(receipt: u64, key: impl Into<Bytes>, range_end: impl Into<Bytes>) -> Self {
        Self { receipt, key: key.into(), range_end: range_end.into(), is_history_only: false }
    }
}

impl Default for RepetitionOptions {
    fn default() -> Self {
        Self {
            within: Duration::from_secs(600),
            scope: None,
            includes_unlisted: false,
            is_unconditional: false,
            is_complete: false,
            dry_run: false,
        }
    }
}

impl Admin {
    /// Repeats the erasures whose receipts a restore or a recovery has reopened, and ignores the others, so `requests` may be all that the
    /// application has ever made. It spares the keys that were written after the restore. The user must be an `admin`.
    ///
    /// A receipt stays open if its repetition spares a key or finds none, because the person may have had other keys at that time.
    ///
    /// # Errors
    ///
    /// Fails if the audit log cannot be read, the options are invalid, or a purge that is due at once has not happened within a minute.
    /// The failure of one repetition is in the report.
    pub async fn repeat_erasures(&self, requests: &[ErasedKeys], options: &RepetitionOptions) -> Result<RepetitionReport> {
        let (entries, view) = self.audit_entries().await?;
        let history = History::replay(entries);
        check_scope(&history, &view, options)?;
        let lacks_revision = restored_namespaces(&history, &view, options).iter().any(|name| !history.unknown_erasures.contains_key(*name));
        if options.includes_unlisted && lacks_revision && !options.is_unconditional {
            self.connector.warn(
                "the restore has no open gap that tells restored keys from later ones, so the keys of unlisted receipts are only \
                 listed; check them, and add --unconditional to delete them",
            );
        }
        let parts = self.plan_repetitions(requests, &history, &view, options).await?;

        let run = async |part: &Part| Box::pin(self.erase_within(part.key.clone(), part.range_end.clone(), &part.options)).await;
        let calls = Vec::from_iter(parts.iter().map(run));
        let results: Vec<_> = stream::iter(calls).buffered(CONCURRENT_REPETITIONS_MAX).collect().await;

        let queued_ids = BTreeSet::from_iter(results.iter().flatten().map(|erasure| erasure.id));
        let mut repetitions = vec![Repetition::default(); requests.len()];
        for (part, result) in parts.iter().zip(results) {
            let repetition = &mut repetitions[part.request_index];
            let namespace = part.options.namespace.clone().unwrap_or_default();
            match result {
                Ok(erasure) => {
                    repetition.namespaces.push(namespace);
                    repetition.is_history_only = part.options.history_only;
                    repetition.key_count += erasure.key_count;
                    repetition.spared_count += erasure.spared_count;
                    repetition.spared_keys.extend(erasure.spared_keys);
                }
                Err(error) => _ = repetition.failed.insert(namespace, error),
            }
        }

        let history = if options.dry_run { history } else { self.history_after(&queued_ids, options).await? };
        let mut open_receipts = find_open_receipts(&history, options);
        if options.dry_run {
            take_settled_receipts(&mut open_receipts, requests, &repetitions, options);
        } else if options.is_complete {
            self.record_absence(&take_settled_receipts(&mut open_receipts, requests, &repetitions, options)).await?;
        }

        let is_history_only = |id: &u64, name: &String| history.revivals[name][id].undone.is_history_only;
        let history_only = open_receipts.iter().filter(|(id, names)| names.iter().all(|name| is_history_only(id, name)));
        let history_only_receipts = history_only.map(|(id, _)| *id).collect();
        Ok(RepetitionReport { repetitions, open_receipts, history_only_receipts })
    }

    /// The receipts that restores and recoveries have reopened, each with its namespaces. `scope` selects a namespace or a keyspace.
    ///
    /// # Errors
    ///
    /// Fails if the audit log cannot be read.
    pub async fn reopened_receipts(&self, scope: Option<&str>) -> Result<BTreeMap<u64, BTreeSet<String>>> {
        let options = RepetitionOptions { scope: scope.map(String::from), ..RepetitionOptions::default() };
        Ok(find_open_receipts(&History::replay(self.audit_entries().await?.0), &options))
    }

    /// Records the user's statement that the keys of these [reopened receipts](Self::reopened_receipts) are absent, which closes them.
    /// Returns the namespaces of each.
    ///
    /// # Errors
    ///
    /// As for [`send`](Self::send). Fails, and records nothing, if one of them is not open in `scope`.
    pub async fn declare_keys_absent(&self, receipts: &BTreeSet<u64>, scope: Option<&str>) -> Result<BTreeMap<u64, BTreeSet<String>>> {
        let mut open = self.reopened_receipts(scope).await?;
        if let Some(id) = receipts.iter().find(|id| !open.contains_key(id)) {
            return Err(Error::invalid(format!(
                "nothing was recorded: the receipt {id:x} awaits no repetition; see `concur audit receipt`"
            )));
        }

        open.retain(|id, _| receipts.contains(id));
        self.record_absence(&open).await?;
        Ok(open)
    }

    /// Reads the audit log after these erasures, and after their purges if those are due at once.
    async fn history_after(&self, ids: &BTreeSet<u64>, options: &RepetitionOptions) -> Result<History> {
        let started_at = Instant::now();
        loop {
            let history = History::replay(self.audit_entries().await?.0);
            let mut receipts = history.namespaces.values().flat_map(|namespace| &namespace.erasures);
            let awaits_purge = options.within.is_zero() && receipts.any(|receipt| ids.contains(&receipt.id) && receipt.purged_ms.is_none());
            if !awaits_purge {
                return Ok(history);
            }

            if started_at.elapsed() > PURGE_WAIT_MAX {
                let reason = "the keys are deleted, but still in the history, so a new backup has them; see `concur status`";
                return Err(Error::new(ErrorKind::Unhealthy, reason));
            }
            tokio::time::sleep(started_at.elapsed().max(PURGE_DELAY_MIN)).await;
        }
    }

    async fn record_absence(&self, receipts: &BTreeMap<u64, BTreeSet<String>>) -> Result {
        let mut by_namespace = BTreeMap::<&str, Vec<u64>>::new();
        for (&id, namespaces) in receipts {
            for namespace in namespaces {
                by_namespace.entry(namespace).or_default().push(id);
            }
        }

        for (namespace, ids) in by_namespace {
            for chunk in ids.chunks(STATED_RECEIPTS_MAX) {
                self.send(DirectoryRequest::declare_keys_absent(namespace, chunk.to_vec())).await?;
            }
        }
        Ok(())
    }

    async fn plan_repetitions(
        &self,
        requests: &[ErasedKeys],
        history: &History,
        view: &ClusterView,
        options: &RepetitionOptions,
    ) -> Result<Vec<Part>> {
        let restored = restored_namespaces(history, view, options);
        let mut maps = BTreeMap::<&str, KeyspaceMap>::new();
        for keyspace in BTreeSet::from_iter(restored.iter().filter_map(|name| keyspace_of_shard(name))) {
            maps.insert(keyspace, self.keyspace_admin(keyspace).await?.map);
        }

        let erased = history.namespaces.values().flat_map(|namespace| &namespace.erasures).map(|receipt| receipt.id);
        let listed_receipts = BTreeSet::from_iter(erased.chain(history.revivals.values().flat_map(BTreeMap::keys).copied()));

        let mut parts = Vec::new();
        for (request_index, request) in requests.iter().enumerate() {
            let is_unlisted = options.includes_unlisted && !listed_receipts.contains(&request.receipt);
            for target in restored.iter().filter_map(|name| find_target(history, name, request.receipt, is_unlisted)) {
                let map = keyspace_of_shard(target.namespace).and_then(|keyspace| maps.get(keyspace));
                for (key, range_end) in clip_to_namespace(request, target.namespace, map) {
                    parts.push(Part { request_index, key, range_end, options: target.to_options(request, options) });
                }
            }
        }
        Ok(parts)
    }
}

impl Target<'_> {
    fn to_options(&self, request: &ErasedKeys, options: &RepetitionOptions) -> EraseWithinOptions {
        let mut erase = EraseWithinOptions::new(options.within);
        erase.namespace = Some(self.namespace.into());
        erase.repeats = Some(request.receipt);
        erase.history_only = self.is_history_only || request.is_history_only;
        erase.spare_after_revision = (!options.is_unconditional && !erase.history_only).then_some(self.revision);
        erase.dry_run = options.dry_run;
        erase
    }
}

fn check_scope(history: &History, view: &ClusterView, options: &RepetitionOptions) -> Result {
    let Some(scope) = &options.scope else {
        let reason = "--unlisted needs the --namespace or the --keyspace in which those erasures were made";
        return if options.includes_unlisted { Err(Error::invalid(reason)) } else { Ok(()) };
    };

    if view.namespace(scope).is_none() && view.keyspace(scope).is_none() {
        return Err(
            Error::invalid(format!("there is no namespace or keyspace `{}`", scope.escape_debug())).with_cause(Cause::UnknownNamespace)
        );
    }
    if options.includes_unlisted && restored_namespaces(history, view, options).is_empty() {
        return Err(Error::invalid(format!("{scope} was neither restored nor recovered; use `concur erase` for each erasure")));
    }
    Ok(())
}

fn is_in_scope(namespace: &str, options: &RepetitionOptions) -> bool {
    options.scope.as_deref().is_none_or(|scope| namespace == scope || keyspace_of_shard(namespace) == Some(scope))
}

/// The namespaces with a gap, and for unlisted receipts all restored ones. If a restore has failed, the name may belong to a new namespace, whose keys must stay.
fn restored_namespaces<'a>(history: &'a History, view: &ClusterView, options: &RepetitionOptions) -> BTreeSet<&'a str> {
    let is_restored = |name: &&str| {
        let namespace = view.namespace(name).and_then(|namespace| history.namespaces.get(&namespace.id.0));
        namespace.is_some_and(|namespace| namespace.origin == Origin::Restored || !namespace.recoveries_ms.is_empty())
    };
    let all_names = history.namespaces.values().map(|namespace| &namespace.name).filter(|_| options.includes_unlisted);
    let names = history.revivals.keys().chain(history.unknown_erasures.keys()).chain(all_names).map(String::as_str);
    names.filter(|name| is_in_scope(name, options)).filter(is_restored).collect()
}

fn find_target<'a>(history: &History, namespace: &'a str, receipt: u64, is_unlisted: bool) -> Option<Target<'a>> {
    if is_unlisted {
        let revision = history.unknown_erasures.get(namespace).map_or(0, |unknown| unknown.revision);
        return Some(Target { namespace, revision, is_history_only: false });
    }
    let revival = history.revivals.get(namespace)?.get(&receipt).filter(|revival| revival.closed_ms.is_none())?;
    Some(Target { namespace, revision: revival.undone.revision, is_history_only: revival.undone.is_history_only })
}

/// The parts of a request's range that a namespace may have. `map` is that of its keyspace.
fn clip_to_namespace(request: &ErasedKeys, namespace: &str, map: Option<&KeyspaceMap>) -> Vec<(Bytes, Bytes)> {
    let Some(map) = map else { return vec![(request.key.clone(), request.range_end.clone())] };
    let ranges = map.split(&request.key, &request.range_end).into_iter();
    ranges.filter(|range| range.shard == namespace).map(|range| (range.key, range.range_end)).collect()
}

fn find_open_receipts(history: &History, options: &RepetitionOptions) -> BTreeMap<u64, BTreeSet<String>> {
    let mut open = BTreeMap::<_, BTreeSet<_>>::new();
    for (name, revivals) in history.revivals.iter().filter(|(name, _)| is_in_scope(name, options)) {
        for (&id, _) in revivals.iter().filter(|(_, revival)| revival.closed_ms.is_none()) {
            open.entry(id).or_default().insert(name.clone());
        }
    }
    open
}

/// Takes the open receipts that the repetitions settle, each with those namespaces.
fn take_settled_receipts(
    open: &mut BTreeMap<u64, BTreeSet<String>>,
    requests: &[ErasedKeys],
    repetitions: &[Repetition],
    options: &RepetitionOptions,
) -> BTreeMap<u64, BTreeSet<String>> {
    let outcomes = || requests.iter().map(|request| request.receipt).zip(repetitions);
    let has_problem = |repetition: &Repetition| repetition.spared_count > 0 || !repetition.failed.is_empty();
    let doubtful = BTreeSet::from_iter(outcomes().filter(|(_, repetition)| has_problem(repetition)).map(|(id, _)| id));

    let mut settled = BTreeMap::<_, BTreeSet<_>>::new();
    for (id, repetition) in outcomes().filter(|(id, _)| !doubtful.contains(id)) {
        let Some(namespaces) = open.get_mut(&id) else { continue };
        if repetition.key_count > 0 || repetition.is_history_only || options.is_complete {
            // A receipt from a keyspace's copy is open in every shard of the source, although one key is in only one.
            let keyspaces = BTreeSet::from_iter(repetition.namespaces.iter().filter_map(|name| keyspace_of_shard(name)));
            let is_settled = |name: &String| {
                repetition.namespaces.contains(name)
                    || (options.is_complete && keyspace_of_shard(name).is_some_and(|it| keyspaces.contains(it)))
            };
            let (taken, rest): (BTreeSet<_>, _) = std::mem::take(namespaces).into_iter().partition(is_settled);
            *namespaces = rest;
            settled.entry(id).or_default().extend(taken);
        }
    }
    open.retain(|_, namespaces| !namespaces.is_empty());
    settled
}
