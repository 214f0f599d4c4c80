//! Applies [`ErasureCommand`]s, in slices like other [large commands](crate::incremental_apply).

use super::{ErasureCommand, ErasureJob, ErasureMatch, ErasureQueue, ErasureReply, ErasureRequest, QueuedErasure, Selection};
use crate::erasure::Removal;
use crate::incremental_apply::SLICE_KEYS_MAX;
use crate::kv::Obstacle;
use crate::{Account, Author, Command, Kv, KvError, LeaseId, Op, Ordering, Revision};
use bytes::Bytes;
use concur_base::{ApplyStep, Wire};

impl Kv {
    /// The erasures with a deadline that the store still tracks.
    pub fn erasure_queue(&self) -> &ErasureQueue {
        &self.erasure_queue
    }

    /// What an erasure would do now: its counts, and the first spared keys.
    pub fn preview_erasure(&self, request: ErasureRequest) -> (QueuedErasure, Vec<Bytes>) {
        let mut erasure = QueuedErasure { request: request.clone(), ..QueuedErasure::default() };
        let mut spared_keys = Vec::new();
        if request.selection != Selection::HistoryOnly {
            for (key, version) in self.store.range(&request.key, &request.range_end, None) {
                erasure.select(key, version.revision, &mut spared_keys);
            }
        }
        (erasure, spared_keys)
    }

    /// What a new erasure would find. One that repeats another, or that expects no live key, is never at fault.
    pub fn match_request(&self, request: &ErasureRequest) -> ErasureMatch {
        let is_repetition = request.repeats != 0 || self.erasure_queue.find(request.id).is_some();
        if is_repetition || request.selection != Selection::All {
            return ErasureMatch::Versions;
        }
        self.match_erasure(&request.key, &request.range_end)
    }

    /// Refuses an undeletion of keys that a queued erasure covers, as the purge will. An undeletion is a writing transaction that begins by
    /// counting its keys at a past revision.
    pub(crate) fn check_undeletion(&self, command: &Command) -> Result<(), KvError> {
        let Command::Txn(txn) = command else { return Ok(()) };
        let Some(Op::Range(guard)) = txn.success.first() else { return Ok(()) };
        if !guard.count_only || guard.revision <= Revision::CURRENT || txn.is_read_only() {
            return Ok(());
        }

        let mut later_erasures = self.erasure_queue.unpurged().filter(|erasure| erasure.revision > guard.revision);
        let is_erased = later_erasures.any(|erasure| erasure.request.overlaps(&guard.key, &guard.range_end));
        if is_erased { Err(KvError::Compacted) } else { Ok(()) }
    }

    pub(crate) fn begin_erasure_command(&mut self, command: ErasureCommand, time_ms: u64) -> ApplyStep {
        self.store.begin_command();
        self.set_origin(Author::Erasure, time_ms);
        let job = match command {
            ErasureCommand::Queue(account, request) => match self.admit_erasure(account, request, time_ms) {
                Ok(job) => job,
                Err(step) => return step,
            },
            ErasureCommand::Purge(number) => match self.begin_purge(number) {
                Some(job) => job,
                None => return self.finish_erasure_command(&ErasureReply::Done),
            },
            ErasureCommand::Release(number) => {
                self.erasure_queue.release(number);
                return self.finish_erasure_command(&ErasureReply::Done);
            }
            ErasureCommand::Postpone(duration_ms) => {
                self.erasure_queue.postpone(time_ms.saturating_add(duration_ms));
                return self.finish_erasure_command(&ErasureReply::Done);
            }
            ErasureCommand::Redate(now_ms) => {
                self.erasure_queue.redate(now_ms);
                return self.finish_erasure_command(&ErasureReply::Done);
            }
        };
        self.erasure_job = Some(Box::new(job));
        ApplyStep::Pending
    }

    /// Returns the job of a new erasure, or else the command's result.
    fn admit_erasure(&mut self, account: Account, request: ErasureRequest, time_ms: u64) -> Result<ErasureJob, ApplyStep> {
        // Permissions, locks, fences and alarms treat it like a plain erasure.
        let erase = Box::new(Command::Erase { key: request.key.clone(), range_end: request.range_end.clone() });
        match self.begin_command(&Command::As { asker: account, command: erase }) {
            Ok(_) => {}
            Err(Obstacle::Lock(keys)) => return Err(ApplyStep::Blocked(keys)),
            // An erasure from before the growth still gets its first reply.
            Err(Obstacle::Error(KvError::ShardGrowing | KvError::ShardSplit)) if self.erasure_queue.find(request.id).is_some() => {}
            Err(obstacle) => return Err(self.finish_erasure_command(&ErasureReply::Refused(obstacle.into_error()))),
        }

        let status = self.erasure_queue.status();
        if let Some(first) = self.erasure_queue.find(request.id) {
            let is_same_range = first.request.key == request.key && first.request.range_end == request.range_end;
            let is_repetition = first.request.selection == request.selection && (is_same_range || first.number <= status.purged_number);
            let reply = if is_repetition { ErasureReply::Queued(first.clone(), Vec::new()) } else { ErasureReply::IdReused };
            return Err(self.finish_erasure_command(&reply));
        }
        if !self.erasure_queue.has_room() {
            return Err(self.finish_erasure_command(&ErasureReply::QueueFull));
        }

        let next_key = request.key.clone();
        let erasure = QueuedErasure { number: status.last_number.saturating_add(1), request, queued_ms: time_ms, ..Default::default() };
        Ok(ErasureJob::Delete { erasure, next_key, spared_keys: Vec::new() })
    }

    /// Returns `None` if those erasures are purged already.
    fn begin_purge(&mut self, number: u64) -> Option<ErasureJob> {
        let revision = self.erasure_queue.unpurged().rfind(|erasure| erasure.number <= number)?.revision;
        let ranges = self.erasure_queue.mark_purged(number);
        self.forget_ranges(&ranges);

        if self.store.ordering == Ordering::PerKey {
            return Some(ErasureJob::PurgeTombstones(Vec::new()));
        }
        if self.store.timeline.is_started() {
            return Some(ErasureJob::RemoveVersions(Removal::begin(ranges, &mut self.store)));
        }
        if revision > self.store.compacted_revision {
            self.store.compact(revision);
        }
        Some(ErasureJob::FinishCompaction)
    }

    /// Runs one slice of a job.
    pub(crate) fn advance_erasure_job(&mut self, job: ErasureJob) -> ApplyStep {
        let rest = match job {
            ErasureJob::Delete { mut erasure, next_key, mut spared_keys } => {
                match self.delete_selected(&mut erasure, &next_key, &mut spared_keys) {
                    Some(next_key) => Some(ErasureJob::Delete { erasure, next_key, spared_keys }),
                    None => return self.queue_erasure(erasure, spared_keys),
                }
            }
            ErasureJob::RemoveVersions(mut removal) => {
                let is_complete = removal.advance(&mut self.store, SLICE_KEYS_MAX);
                (!is_complete).then_some(ErasureJob::RemoveVersions(removal))
            }
            ErasureJob::FinishCompaction => {
                self.continue_compaction(SLICE_KEYS_MAX);
                self.is_compacting().then_some(ErasureJob::FinishCompaction)
            }
            ErasureJob::PurgeTombstones(from) => self.purge_tombstones_from(&from, SLICE_KEYS_MAX).map(ErasureJob::PurgeTombstones),
        };
        let Some(rest) = rest else {
            self.store.drop_compacted_empty_revisions();
            return self.finish_erasure_command(&ErasureReply::Done);
        };

        self.encode_changes();
        self.erasure_job = Some(Box::new(rest));
        ApplyStep::Pending
    }

    /// Deletes or spares one slice of the live keys from `from` on. Returns the next key, if there is one.
    fn delete_selected(&mut self, erasure: &mut QueuedErasure, from: &[u8], spared_keys: &mut Vec<Bytes>) -> Option<Bytes> {
        if erasure.request.selection == Selection::HistoryOnly {
            return None;
        }
        let live_keys = self.store.range(from, &erasure.request.range_end, None).take(SLICE_KEYS_MAX + 1);
        let mut keys: Vec<_> = live_keys.map(|(key, version)| (Bytes::copy_from_slice(key), version.revision)).collect();
        let next_key = if keys.len() > SLICE_KEYS_MAX { keys.pop().map(|(key, _)| key) } else { None };

        for (key, mod_revision) in keys {
            if erasure.select(&key, mod_revision, spared_keys) {
                let lease = self.store.write(&key, None);
                self.leases.reattach_key(&key, lease, LeaseId::NONE);
            }
        }
        next_key
    }

    fn queue_erasure(&mut self, mut erasure: QueuedErasure, spared_keys: Vec<Bytes>) -> ApplyStep {
        self.store.commit_revision();
        if self.store.ordering == Ordering::Total {
            self.store.commit_empty_revision();
            self.is_summary_dirty = true;
        }
        erasure.revision = self.store.revision;
        self.erasure_queue.push(erasure.clone());
        self.finish_erasure_command(&ErasureReply::Queued(erasure, spared_keys))
    }

    /// Only nodes propose these commands, and without a session, so no reply is retained.
    fn finish_erasure_command(&mut self, reply: &ErasureReply) -> ApplyStep {
        self.end_command(false);
        self.non_renewal_count += 1;
        ApplyStep::Done { client_reply: reply.to_bytes(), session_reply: Bytes::new() }
    }
}

impl QueuedErasure {
    /// Counts a live key, and returns whether the erasure deletes it.
    fn select(&mut self, key: &[u8], mod_revision: Revision, spared_keys: &mut Vec<Bytes>) -> bool {
        let is_spared = matches!(self.request.selection, Selection::WrittenUpTo(revision) if mod_revision > revision);
        if !is_spared {
            self.key_count += 1;
            return true;
        }

        self.spared_count += 1;
        if spared_keys.len() < ErasureRequest::SPARED_KEYS_MAX {
            spared_keys.push(Bytes::copy_from_slice(key));
        }
        false
    }
}
