//! `FullDisks` tracks which members have run out of disk space.
//!
//! A full member rejects its own clients' writes, but must still log those of the other members. If no quorum can do without it, these would
//! use up its spare log segments, and then not even a deletion or a lease renewal could commit. All members therefore reject them.

use crate::api::Output;
use crate::context::Context;
use concur_base::{Phase, ReplicaId, ReplicaSet, Time};
use concur_network::Body;
use std::collections::BTreeMap;

/// A full member repeats its report once per election timeout. A report expires after this many.
const REPORT_LIFETIME_ELECTIONS: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct FullDisks {
    is_own_full: bool,
    /// When this replica reports its disk next; `None` if there is nothing to report.
    report_at: Option<Time>,
    /// When the report of each full peer expires.
    expiry_by_peer: BTreeMap<ReplicaId, Time>,
}

impl FullDisks {
    pub(crate) fn set_own_full(&mut self, is_full: bool, now: Time) {
        if std::mem::replace(&mut self.is_own_full, is_full) != is_full {
            self.report_at = Some(now);
        }
    }

    /// Reports this replica's disk if that is due, and drops expired reports.
    pub(crate) fn report_if_due(&mut self, cx: &Context, out: &mut Output) {
        self.expiry_by_peer.retain(|_, expires_at| cx.now < *expires_at);
        if self.report_at.is_some_and(|report_at| cx.now >= report_at) && cx.handles_gray_failures() {
            self.report_at = self.is_own_full.then(|| cx.now + cx.settings.config.election);
            cx.send_body(cx.other_members(), true, Body::DiskSpace { is_full: self.is_own_full }, out);
        }
    }

    pub(crate) fn handle_report(&mut self, from: ReplicaId, is_full: bool, cx: &Context) {
        if is_full {
            self.expiry_by_peer.insert(from, cx.now + cx.settings.config.election * REPORT_LIFETIME_ELECTIONS);
        } else {
            self.expiry_by_peer.remove(&from);
        }
    }

    pub(crate) fn members(&self, cx: &Context) -> ReplicaSet {
        self.expiry_by_peer.keys().copied().chain(self.is_own_full.then(|| cx.me())).collect()
    }

    /// Whether the connected voters form a quorum, but only with a peer whose disk is full.
    pub(crate) fn is_quorum_out_of_space(&self, cx: &Context) -> bool {
        if self.expiry_by_peer.is_empty() {
            return false;
        }
        let (config, full_peers) = (&cx.settings.config, self.expiry_by_peer.keys().copied().collect::<ReplicaSet>());
        let connected_voters = config.voters().minus(cx.disconnected_members);
        let is_quorum = |voters| config.quorums.is_quorum(Phase::Accept, voters);
        is_quorum(connected_voters) && !is_quorum(connected_voters.minus(full_peers))
    }
}
