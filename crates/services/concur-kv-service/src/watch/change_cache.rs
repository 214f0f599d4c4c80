//! Builds the [`Change`]s of records, once for all watchers that see the same form of them.

use super::Change;
use concur_kv::{Kv, Record, Revision, RevisionInfo};
use std::sync::Arc;

/// How much a watcher learns about the revision of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RevisionDetail {
    None,
    WithoutName,
    Full,
}

/// The forms of one record's change.
pub(super) struct ChangeCache<'a> {
    pub(super) record: &'a Record,
    /// By [`RevisionDetail`], and by whether the change has the previous value.
    forms: [[Option<Arc<Change>>; 2]; 3],
}

/// Builds the changes of one watcher, which come in the order of their revisions.
pub(super) struct ChangeBuilder<'a> {
    kv: &'a Kv,
    with_previous: bool,
    detail: RevisionDetail,
    /// The latest look-up in the timeline, which the changes of one revision share.
    latest_info: Option<(Revision, Option<Arc<RevisionInfo>>)>,
}

impl<'a> ChangeCache<'a> {
    pub(super) fn new(record: &'a Record) -> Self {
        Self { record, forms: Default::default() }
    }

    pub(super) fn get(&mut self, builder: &mut ChangeBuilder<'_>) -> Arc<Change> {
        let form = &mut self.forms[builder.detail as usize][usize::from(builder.with_previous)];
        form.get_or_insert_with(|| builder.build(self.record)).clone()
    }
}

impl<'a> ChangeBuilder<'a> {
    pub(super) fn new(kv: &'a Kv, with_previous: bool, detail: RevisionDetail) -> Self {
        Self { kv, with_previous, detail, latest_info: None }
    }

    pub(super) fn build(&mut self, record: &Record) -> Arc<Change> {
        let previous = if self.with_previous { self.kv.previous(record) } else { None };
        Change::new(record, previous, self.revision_info(record.revision()))
    }

    fn revision_info(&mut self, revision: Revision) -> Option<Arc<RevisionInfo>> {
        if self.detail == RevisionDetail::None {
            return None;
        }
        if let Some((latest_revision, info)) = &self.latest_info
            && *latest_revision == revision
        {
            return info.clone();
        }

        let info = self.kv.revision_info(revision).map(|mut info| {
            if self.detail == RevisionDetail::WithoutName {
                info.author = info.author.without_name();
            }
            Arc::new(info)
        });
        self.latest_info = Some((revision, info.clone()));
        info
    }
}
