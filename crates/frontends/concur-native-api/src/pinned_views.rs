//! `PinnedViews` keeps the states of a backup's cut until they are saved. The engine's file grows meanwhile, so every view expires.

use concur_base::GroupId;
use concur_store::engine::StateView;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tonic::Status;

/// The most views of one store. A further one replaces the oldest.
const VIEWS_PER_STORE_MAX: usize = 8;
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) type SharedView = Arc<Mutex<StateView>>;

/// The views of one node, oldest first.
#[derive(Default)]
pub(crate) struct PinnedViews(Mutex<Vec<PinnedView>>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ViewId {
    pub(crate) group: GroupId,
    pub(crate) cut: u64,
    pub(crate) attempt: u32,
}

struct PinnedView {
    id: ViewId,
    view: SharedView,
    expires_at: Instant,
    must_drop: Box<dyn FnMut() -> bool + Send>,
}

impl PinnedView {
    fn is_valid(&mut self) -> bool {
        Instant::now() < self.expires_at && !(self.must_drop)()
    }
}

impl PinnedViews {
    /// Keeps a view for `ttl`, or until `must_drop` holds. A delayed or repeated request never replaces a view.
    pub(crate) fn pin(self: &Arc<Self>, id: ViewId, view: StateView, ttl: Duration, must_drop: impl FnMut() -> bool + Send + 'static) {
        let (mut views, is_same_cut) = (self.lock(), |other: ViewId| (other.group, other.cut) == (id.group, id.cut));
        if views.iter().any(|pinned| is_same_cut(pinned.id) && pinned.id.attempt >= id.attempt) {
            return;
        }
        views.retain(|pinned| !is_same_cut(pinned.id));
        let excess = views.iter().rev().map(|pinned| pinned.id).filter(|other| other.group == id.group).nth(VIEWS_PER_STORE_MAX - 1);
        views.retain(|pinned| Some(pinned.id) != excess);
        views.push(PinnedView { id, view: Arc::new(Mutex::new(view)), expires_at: Instant::now() + ttl, must_drop: Box::new(must_drop) });
        let views = Arc::downgrade(self);
        tokio::spawn(async move {
            while views.upgrade().is_some_and(|views| views.retain(id, PinnedView::is_valid)) {
                tokio::time::sleep(EXPIRY_CHECK_INTERVAL).await;
            }
        });
    }

    /// Keeps a view for `ttl` from now. Fails if it has ended, unless `ttl` is zero.
    pub(crate) fn renew(&self, id: ViewId, ttl: Duration) -> Result<(), Status> {
        let is_kept = self.retain(id, |pinned| {
            pinned.expires_at = Instant::now() + ttl;
            pinned.is_valid()
        });
        if is_kept || ttl.is_zero() { Ok(()) } else { Err(missing_cut()) }
    }

    /// The view that a snapshot's metadata names. The error's code makes a client try the other members.
    pub(crate) fn get(&self, group: GroupId, cut: &str) -> Result<SharedView, Status> {
        let parse = |(cut, attempt)| {
            Some(ViewId { group, cut: u64::from_str_radix(cut, 16).ok()?, attempt: u32::from_str_radix(attempt, 16).ok()? })
        };
        let id = cut.split_once('-').and_then(parse).filter(|id| self.retain(*id, PinnedView::is_valid));
        let view = self.lock().iter().find(|pinned| Some(pinned.id) == id).map(|pinned| pinned.view.clone());
        view.ok_or_else(missing_cut)
    }

    /// Drops a view unless `keep` holds, and returns whether it remains.
    fn retain(&self, id: ViewId, keep: impl Fn(&mut PinnedView) -> bool) -> bool {
        let mut views = self.lock();
        views.retain_mut(|pinned| pinned.id != id || keep(pinned));
        views.iter().any(|pinned| pinned.id == id)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<PinnedView>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn missing_cut() -> Status {
    Status::unavailable("the member lacks the cut, which ends with its --ttl, a restart, an erasure or a full disk; make a new cut")
}
