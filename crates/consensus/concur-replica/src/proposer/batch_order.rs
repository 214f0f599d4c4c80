//! FIFO order of one member's commands: they are applied in arrival order, however many batches are in flight.
//!
//! A client that pipelines commands relies on that order, whether it uses one connection, one session or the library. So do the replica's
//! own commands that depend on each other. The protocols do not preserve it: a value may move to another slot, a slot may become a no-op,
//! and the first of two forwarded batches may be lost or rejected.
//!
//! A batch therefore names its predecessors ([`Item::AfterBatch`]), and takes effect only once they are applied. If it commits too early,
//! every replica skips it, and its proposer resubmits it:
//!
//! ```text
//!   r2 proposes   7    8 after 7    9 after 8
//!   decided       8 ✗  7 ✓    9 ✗   8 ✓  9 ✓         7 moved to a later slot: 8, and so 9, came too early
//! ```
//!
//! The set of applied batches is replicated state, and a batch conflicts with its predecessors, so all replicas skip the same batches. In a
//! total order a batch names only its direct predecessor, which names its own. In a partial order it names all in-flight batches that it
//! conflicts with; commands on different keys are unordered there.
//!
//! A batch proposed while no other is in flight has no predecessors. Below feature level [`BATCH_ORDER_LEVEL`] a replica has one batch in
//! flight at a time.
//!
//! Commands that a client sends concurrently to different members are not ordered, and neither are commands in different [lanes](Lane).

use super::Proposer;
use super::lane::Lane;
use crate::api::{Output, RequestId};
use crate::batch_item::Item;
use crate::context::Context;
use concur_base::{BatchId, Footprint, Ordering, Time, Wire};

/// The first feature level at which batches name their predecessors.
pub(crate) const BATCH_ORDER_LEVEL: u32 = 2;

impl Proposer {
    /// Prepends an item for each in-flight batch that must precede a batch with this footprint.
    pub(super) fn prepend_predecessors(
        &self,
        lane: Lane,
        footprint: &Footprint,
        commands: &mut Vec<u8>,
        waiting_clients: &mut Vec<Option<(RequestId, Time)>>,
        cx: &Context,
    ) {
        if cx.settings.configuration.level < BATCH_ORDER_LEVEL {
            return;
        }
        let predecessors_max = if cx.settings.order == Ordering::Total { 1 } else { usize::MAX };
        let conflicting_batches = self.inflight.batches(lane).rev().filter(|(_, batch)| batch.value.footprint().interferes(footprint));
        let (mut prefix, mut predecessor_count) = (Vec::new(), 0);
        for (number, _) in conflicting_batches.take(predecessors_max) {
            Item::AfterBatch { number }.put(&mut prefix);
            predecessor_count += 1;
        }
        commands.splice(0..0, prefix);
        waiting_clients.splice(0..0, std::iter::repeat_n(None, predecessor_count));
    }

    /// Skips a batch that committed before a predecessor. Its proposer resubmits it.
    pub(crate) fn skip_out_of_order_batch(&mut self, id: BatchId, cx: &Context, out: &mut Output) {
        assert!(
            cx.settings.feature_level_max >= BATCH_ORDER_LEVEL,
            "batches must not name predecessors before every member's release supports that"
        );
        out.trace_notes.push(("batch committed out of order", None));
        if cx.is_local(id) {
            self.inflight.resubmit_out_of_order(id.number, cx.now);
        }
    }
}
