//! A node's part in a growth: it gives a parent's driver the directory's order, and carries out its actions.

use super::world::{CallSubject, DriverCall, Event, REQUEST_TIMEOUT, Request, Sender, World};
use concur_base::GroupId;
use concur_directory::{GrowthStage, ParentOrder, ParentPhase, ParentProgress};
use concur_kv::cross_txn::CrossReply;
use concur_kv::keyspace::growth::{GrowthAction, GrowthCommand, GrowthGoal, GrowthMilestone, GrowthOrder, GrowthReport};

impl World<'_> {
    pub(super) fn drive_growth(&mut self, parent: GroupId, member: usize) {
        let now = self.now;
        let parent_order = self.local_directory().parent_order(parent);
        let order = parent_order.as_ref().map(growth_order);
        let shard = self.shard_mut(parent);
        let replica = &mut shard.replicas[member];
        let actions = replica.driver.poll(&replica.kv, order.as_ref(), shard.id.history, now);
        let has_next_page = replica.driver.poll_delay().is_zero();
        self.cover(has_next_page, "copy in several pages");

        for action in actions {
            match action {
                GrowthAction::Propose { command, needs_current_order } => {
                    let call = self.begin_call(DriverCall { parent, member, subject: CallSubject::Proposal(command.clone()) });
                    if !needs_current_order || self.is_order_current(parent, order.as_ref()) {
                        self.send(parent, Request::Growth(vec![command]), Sender::Driver { call });
                    }
                }
                GrowthAction::Send { child, imports } => {
                    let call = self.begin_call(DriverCall { parent, member, subject: CallSubject::Child(child) });
                    let commands = imports.into_iter().map(|import| GrowthCommand::Import(Box::new(import))).collect();
                    self.send(child, Request::Growth(commands), Sender::Driver { call });
                }
                GrowthAction::Report(report) => {
                    if let Some(command) = parent_order.as_ref().and_then(|order| order.report(parent_progress(report))) {
                        self.send_to_directory(command);
                    }
                }
            }
        }
    }

    /// A child says itself that it is open, in case its parent is lost. A node looks for that only now and then.
    pub(super) fn report_opening(&mut self, child: GroupId) {
        let is_open = self.shards[&child].kv().growth_status().opened_at.is_some();
        if is_open
            && (self.variant.has_opening_reports || self.is_healed)
            && self.rng.chance(100_000)
            && let Some(command) = self.local_directory().opening_report(child)
        {
            self.send_to_directory(command);
        }
    }

    /// Passes the first reply to a call, or its timeout, to the driver.
    pub(super) fn answer_driver(&mut self, call: u64, reply: Option<CrossReply>) {
        let Some(DriverCall { parent, member, subject }) = self.driver_calls.remove(&call) else { return };
        let now = self.now;
        let driver = &mut self.shard_mut(parent).replicas[member].driver;
        match subject {
            CallSubject::Proposal(command) => driver.handle_parent_reply(command, reply, now),
            CallSubject::Child(child) => driver.handle_child_reply(child, reply, now),
        }
    }

    fn begin_call(&mut self, call: DriverCall) -> u64 {
        let id = self.next_id();
        self.driver_calls.insert(id, call);
        self.schedule_after(REQUEST_TIMEOUT, Event::DriverTimeout { call: id });
        id
    }

    fn is_order_current(&self, parent: GroupId, order: Option<&GrowthOrder>) -> bool {
        let directory = self.current_directory().filter(|directory| order.is_some() || !directory.is_paused());
        directory.is_some_and(|directory| directory.parent_order(parent).as_ref().map(growth_order).as_ref() == order)
    }
}

fn growth_order(order: &ParentOrder) -> GrowthOrder {
    let goal = match order.stage {
        GrowthStage::Copying => GrowthGoal::Copy,
        GrowthStage::Cancelling => GrowthGoal::Cancel,
        GrowthStage::Switched => GrowthGoal::Open,
    };
    let children = order.children.iter().filter(|child| child.has_started).map(|child| (child.id, child.index)).collect();
    GrowthOrder { route: order.route.id.into(), count: order.route.shard_count, goal, children }
}

fn parent_progress(report: GrowthReport) -> ParentProgress {
    let phase = match report.milestone {
        GrowthMilestone::Waiting => ParentPhase::Waiting,
        GrowthMilestone::Refused => ParentPhase::Refused,
        GrowthMilestone::Copying => ParentPhase::Copying,
        GrowthMilestone::CaughtUp => ParentPhase::CaughtUp,
        GrowthMilestone::Sealed => ParentPhase::Sealed,
        GrowthMilestone::Opened => ParentPhase::Opened,
        GrowthMilestone::Dropped => ParentPhase::Dropped,
    };
    ParentProgress { phase, copied_percent: report.copied_percent, obstacle: report.obstacle }
}
