//! The server's own commands, which record the group's history, the settings and the ensemble in the tree.

use super::Server;
use super::connection::Connection;
use super::context::{MaintenanceTask, Proposal};
use crate::{CloseReason, Effect};
use concur_tree::{Command, Tree};

/// One command is in flight at a time. A task is repeated only after a tick, so a command without effect cannot flood the log.
#[derive(Default)]
pub(super) struct Maintenance {
    /// Settings are proposed once, so that members with different settings do not keep overwriting each other.
    pub(super) has_new_settings: bool,
    is_inflight: bool,
    finished_since_tick: Option<MaintenanceTask>,
    /// The history in which the current connections were served.
    served_history: Option<u64>,
}

impl Maintenance {
    pub(super) fn handle_reply(&mut self, task: MaintenanceTask) {
        self.is_inflight = false;
        self.finished_since_tick = Some(task);
    }

    pub(super) fn handle_refusal(&mut self, task: MaintenanceTask) {
        self.has_new_settings |= task == MaintenanceTask::Settings;
        self.handle_reply(task);
    }

    pub(super) fn handle_tick(&mut self) {
        self.finished_since_tick = None;
    }

    pub(super) fn needs_ticks(&self) -> bool {
        self.finished_since_tick.is_some()
    }
}

impl Server {
    pub(super) fn maintain(&mut self, tree: &Tree, out: &mut Vec<Effect>) {
        let is_serving = self.is_serving(tree);
        let served_history = tree.history().filter(|_| is_serving);
        if std::mem::replace(&mut self.maintenance.served_history, served_history) != served_history {
            self.close_where(CloseReason::NotServing, out, Connection::has_begun_handshake);
        }
        let (maintenance, member) = (&mut self.maintenance, &self.shared.member);
        if !member.is_serving || maintenance.is_inflight {
            return;
        }
        let new_settings = member.settings.as_ref().filter(|&settings| maintenance.has_new_settings && settings != tree.settings());
        maintenance.has_new_settings = new_settings.is_some();
        let (task, command) = if !is_serving {
            (MaintenanceTask::History, Command::RecordHistory(member.history))
        } else if let Some(settings) = new_settings {
            (MaintenanceTask::Settings, Command::Configure(settings.clone()))
        } else if tree.ensemble_epoch() < Some(member.epoch) {
            (MaintenanceTask::Ensemble, Command::PublishEnsemble { epoch: member.epoch, text: member.ensemble.clone() })
        } else {
            return;
        };
        if maintenance.finished_since_tick != Some(task) {
            maintenance.is_inflight = true;
            maintenance.has_new_settings &= task != MaintenanceTask::Settings;
            self.shared.propose(&command, Proposal::Maintenance(task), out);
        }
    }
}
