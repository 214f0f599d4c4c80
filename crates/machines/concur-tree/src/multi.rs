//! A multi is validated and applied in slices, so that a long one does not block the thread.

use crate::pending_writes::{Multi, ValidationState};
use crate::validation::{Validator, WRITE_COST_NS};
use crate::{Identity, Outcome, SessionId, Tree, Write};
use std::collections::VecDeque;

/// The estimated time of one slice.
const SLICE_NS: usize = 8_000_000;

impl Multi {
    pub(crate) fn begin(tree: &mut Tree, writes: Vec<Write>, identities: Vec<Identity>, session: Option<SessionId>, time_ms: u64) -> Self {
        tree.take_zxid();
        let validation = ValidationState::new(tree, true);
        Self { writes: writes.into(), mutations: VecDeque::new(), outcomes: Vec::new(), validation, identities, session, time_ms }
    }

    /// Runs one slice. Returns the outcome once the multi is complete.
    pub(crate) fn advance(&mut self, tree: &mut Tree) -> Option<Outcome> {
        let slice_end_ns = tree.work_ns + SLICE_NS;
        while tree.work_ns < slice_end_ns {
            if let Some(write) = self.writes.pop_front() {
                let result =
                    Validator { tree, identities: &self.identities, session: self.session, state: &mut self.validation }.validate(write);
                tree.work_ns += std::mem::take(&mut self.validation.work_ns);
                match result {
                    Ok(mutation) => self.mutations.push_back(mutation),
                    Err(error) => return Some(Outcome::MultiFailed { index: self.mutations.len() as u32, error }),
                }
            } else if let Some(mutation) = self.mutations.pop_front() {
                self.outcomes.push(tree.mutate(mutation, &self.identities, self.time_ms));
            } else {
                tree.soft_quota_violations += u64::from(self.validation.exceeds_soft_quota);
                return Some(Outcome::Multi(std::mem::take(&mut self.outcomes)));
            }
            tree.work_ns += WRITE_COST_NS;
        }
        None
    }
}
