//! View change (§4.2): view requests, promises, and choosing the next view's initial log.
//!
//! A view request is not binding. A promise is binding: a replica makes it durable before sending it, and then rejects all earlier views. Every
//! entry committed in such a view is durable at a quorum whose replicas had that view's whole log, and one of them is among the replicas
//! that promise. So the best log of a quorum, ranked by last normal view and then by length, contains every committed entry.

use super::{
    Entry, LogTransfer, Message, PRIMARY_SUSPECTED, PRIMARY_TRANSFERRED, Primary, Record, Role, SUFFIX_TRUNCATED, Timer, VIEW_JOINED,
    VIEW_PROMISED, VIEW_STARTED, View, ViewChangeState, Viewstamped,
};
use crate::LogSummary;
use concur_core::{BatchId, Context, Phase, Refusal, ReplicaId, ReplicaSet, Ticket};
use std::collections::BTreeSet;
use std::time::Duration;

impl Viewstamped {
    /// Handles the election timer. Heartbeats do not rearm it, so this first checks the time of the last contact.
    pub(super) fn handle_election_timeout(&mut self, cx: &mut Context<Self>) {
        let deadline = self.last_contact + self.election_timeout;
        match self.role {
            Role::Primary(_) => {}
            _ if !self.is_primary_down && cx.now < deadline => cx.arm(Timer::Election, deadline.since(cx.now)),
            _ => {
                cx.note(PRIMARY_SUSPECTED, None);
                let requested_view = self.view_requests.values().copied().max().unwrap_or_default().max(self.view.next());
                self.view_requests.insert(cx.config.me, requested_view);
                self.send_start_view_change(cx);
                self.election_timeout = random_election_timeout(cx);
                cx.arm(Timer::Election, self.election_timeout);
                self.check_view_change_quorum(cx);
            }
        }
    }

    /// Sends this replica's request for a view, if it has one.
    pub(super) fn send_start_view_change(&self, cx: &mut Context<Self>) {
        if let Some(&view) = self.view_requests.get(&cx.config.me) {
            // A request is not binding, so it waits for no record.
            cx.send_after(Ticket(0), cx.config.others(), Message::StartViewChange { view });
        }
    }

    /// Records a peer's request for a view. The request counts only once this replica also suspects the primary.
    pub(super) fn handle_start_view_change(&mut self, from: ReplicaId, view: View, cx: &mut Context<Self>) {
        if view <= self.view {
            return cx.send(ReplicaSet::one(from), Message::StaleView { view: self.view });
        }
        self.view_requests.insert(from, view);
        if let Some(own_request) = self.view_requests.get_mut(&cx.config.me) {
            *own_request = view.max(*own_request);
            self.check_view_change_quorum(cx);
        }
    }

    fn check_view_change_quorum(&mut self, cx: &mut Context<Self>) {
        let Some(&view) = self.view_requests.get(&cx.config.me) else { return };
        let requesters = self.view_requests.iter().filter(|(_, requested_view)| **requested_view == view).map(|(&id, _)| id).collect();
        if cx.config.quorums.is_quorum(Phase::Prepare, requesters) {
            self.promise_view(view, cx);
        }
    }

    /// Permanently leaves every earlier view, and reports the log to this view's primary.
    pub(super) fn promise_view(&mut self, view: View, cx: &mut Context<Self>) {
        assert!(view > self.view, "the view must increase");
        cx.note(VIEW_PROMISED, None);
        self.set_view(view, cx.persist(Record::View { view }), cx);
        self.view_requests.retain(|_, requested_view| *requested_view > view);
        self.view_requests.remove(&cx.config.me);
        self.role = Role::ViewChange(ViewChangeState::default());
        self.out_of_order_entries.clear();
        let timeout = random_election_timeout(cx);
        self.reset_election_timer(timeout, cx);
        self.send_do_view_change(cx);
    }

    /// Sets the view, the ticket of its promise, and its primary.
    pub(super) fn set_view(&mut self, view: View, view_ticket: Ticket, cx: &Context<Self>) {
        let voters = cx.config.voters();
        let primary = voters.iter().nth((view.0 % voters.len().max(1) as u64) as usize);
        (self.view, self.view_ticket, self.primary) = (view, view_ticket, primary.filter(|_| view > View(0)));
    }

    /// Restarts the election timeout.
    pub(super) fn reset_election_timer(&mut self, timeout: Duration, cx: &mut Context<Self>) {
        (self.last_contact, self.election_timeout, self.is_primary_down) = (cx.now, timeout, false);
        cx.arm(Timer::Election, timeout);
    }

    /// Reports this log's rank to the view's primary. The message waits until the promise and the log are durable, even if it goes to this
    /// replica itself.
    fn send_do_view_change(&self, cx: &mut Context<Self>) {
        if let Some(primary) = self.primary {
            let report = Message::DoViewChange { view: self.view, last_normal_view: self.last_normal_view, length: self.log.length() };
            cx.send(ReplicaSet::one(primary), report);
        }
    }

    /// Retries the unanswered requests of a waiting replica.
    pub(super) fn retransmit_view_change(&mut self, cx: &mut Context<Self>) {
        let Role::ViewChange(view_change) = &self.role else { return };
        if view_change.transfer.is_some() {
            self.send_get_state(cx);
        } else if self.primary != Some(cx.config.me) {
            self.send_do_view_change(cx);
        }
    }

    /// Records a replica's promise for a view whose primary is this replica.
    pub(super) fn handle_do_view_change(&mut self, from: ReplicaId, report: LogSummary, cx: &mut Context<Self>) {
        let me = cx.config.me;
        match &mut self.role {
            // The sender does not know yet that the view has started.
            Role::Primary(_) => cx.send_after(self.view_ticket, ReplicaSet::one(from), Message::StartView { view: self.view }),
            Role::ViewChange(view_change) if self.primary == Some(me) && view_change.transfer.is_none() => {
                view_change.reports.insert(from, report);
                let promised_by = view_change.reports.keys().copied().collect();
                if cx.config.quorums.is_quorum(Phase::Prepare, promised_by) {
                    // Among equal logs this replica prefers its own, which needs no transfer.
                    let best_replica = view_change.reports.iter().max_by_key(|(id, report)| (**report, **id == me)).map(|(&id, _)| id);
                    self.adopt_best_log(best_replica.expect("a quorum is not empty"), cx);
                }
            }
            _ => {}
        }
    }

    fn adopt_best_log(&mut self, best_replica: ReplicaId, cx: &mut Context<Self>) {
        if best_replica == cx.config.me {
            return self.install_view_log(self.log.length(), Vec::new(), self.commit_number, cx);
        }
        let Role::ViewChange(view_change) = &mut self.role else { return };
        view_change.transfer = Some(LogTransfer::new(best_replica));
        self.send_get_state(cx);
    }

    /// Replaces the entries from `first_position` on. The replica then holds the view's log in full, and its status is normal.
    pub(super) fn install_view_log(&mut self, first_position: u64, entries: Vec<Entry>, commit_number: u64, cx: &mut Context<Self>) {
        assert!(first_position >= self.commit_number, "committed entries must not be overwritten");
        let retained_ids: BTreeSet<BatchId> = entries.iter().filter_map(|entry| entry.value.id()).collect();
        cx.persist(Record::Start { view: self.view, first_position, entries: entries.clone() });
        let truncated_entries = self.log.truncate(first_position);
        entries.into_iter().for_each(|entry| self.log.push(entry));
        self.last_normal_view = self.view;
        self.fail_truncated_values(truncated_entries, &retained_ids, cx);
        let primary = self.primary.expect("a view that has a log has a primary");
        if primary == cx.config.me {
            self.become_primary(cx);
        } else {
            cx.note(VIEW_JOINED, None);
            self.role = Role::Backup;
            let timeout = random_election_timeout(cx);
            self.reset_election_timer(timeout, cx);
            self.send_prepare_ok(primary, cx);
        }
        self.commit_to(commit_number.min(self.log.length()), cx);
    }

    /// Starts the view as its primary.
    pub(super) fn become_primary(&mut self, cx: &mut Context<Self>) {
        assert_eq!(self.primary, Some(cx.config.me), "a view has one primary, determined by its number");
        cx.note(VIEW_STARTED, None);
        cx.disarm(Timer::Election);
        self.view_requests.clear();
        let proposed_ids = self.log.iter_from(self.commit_number).filter_map(|entry| entry.value.id()).collect();
        self.role = Role::Primary(Box::new(Primary::new(self.log.length(), cx.config.voters(), proposed_ids, cx.now)));
        // This may be sent before the primary's own copy is durable, because after a restart it no longer leads this view.
        cx.send_after(self.view_ticket, cx.config.others(), Message::StartView { view: self.view });
        self.send_prepare_ok(cx.config.me, cx);
    }

    /// Rejects truncated values as lost: they are committed only if they are resubmitted.
    pub(super) fn fail_truncated_values(&self, truncated_entries: Vec<Entry>, retained_ids: &BTreeSet<BatchId>, cx: &mut Context<Self>) {
        let lost_ids: Vec<BatchId> =
            truncated_entries.iter().filter_map(|entry| entry.value.id()).filter(|id| !retained_ids.contains(id)).collect();
        if !lost_ids.is_empty() {
            cx.note(SUFFIX_TRUNCATED, None);
        }
        for id in lost_ids {
            cx.refuse(id, Refusal::Lost);
        }
    }

    /// Handles a lost connection. If the peer is the primary, this replica requests the next view after a short random delay.
    pub(super) fn handle_peer_down(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        if self.primary == Some(id) && !matches!(self.role, Role::Primary(_)) {
            self.is_primary_down = true;
            let delay = random_duration(cx, cx.config.heartbeat);
            cx.arm(Timer::Election, delay);
        }
    }

    /// Prepares for shutdown: a primary moves to the next view whose primary is alive, and notifies the other replicas.
    pub(super) fn handle_leave(&mut self, cx: &mut Context<Self>) {
        let Role::Primary(primary) = &self.role else { return };
        let live_peers = primary.voters_where(|peer| cx.now.since(peer.last_contact) < cx.config.election).without(cx.config.me);
        let voters = cx.config.voters();
        let next_views = (1..voters.len() as u64).map(|offset| View(self.view.0.saturating_add(offset)));
        let has_live_primary =
            |view: &View| voters.iter().nth((view.0 % voters.len() as u64) as usize).is_some_and(|id| live_peers.contains(id));
        let Some(next_view) = next_views.filter(|view| *view > self.view).find(has_live_primary) else { return };
        cx.note(PRIMARY_TRANSFERRED, None);
        self.promise_view(next_view, cx);
        cx.send(cx.config.others(), Message::StaleView { view: next_view });
    }
}

/// A random timeout for the primary: one to two election timeouts.
pub(super) fn random_election_timeout(cx: &mut Context<Viewstamped>) -> Duration {
    let election_timeout = cx.config.election;
    election_timeout + random_duration(cx, election_timeout)
}

/// A random duration below `limit`.
pub(super) fn random_duration(cx: &mut Context<Viewstamped>, limit: Duration) -> Duration {
    Duration::from_nanos(cx.rng.below(u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX)))
}
