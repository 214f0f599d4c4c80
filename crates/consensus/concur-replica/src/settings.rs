//! The checks and updates that a configuration causes in a replica's [`Settings`].

use crate::Settings;
use crate::api::HOLD_DOWN_ELECTIONS;
use bytes::Bytes;
use concur_base::StartContext;
use concur_base::{AnyBoot, Config, Corrupt, Epoch, Mark, Rng, Shortcuts, Strategy, Time};
use concur_peers::{Configuration, GroupTimeouts, SHORTCUT_LEVEL};
use std::sync::Arc;

impl Settings {
    /// Whether a configuration from a peer is valid for `epoch`, and supported by this release.
    pub(crate) fn is_valid_configuration(&self, configuration: &Configuration, epoch: Epoch) -> bool {
        let is_supported = configuration.level <= self.feature_level_max;
        is_supported
            && configuration.epoch == epoch
            && self.find_strategy(&configuration.strategy).is_some_and(|strategy| configuration.check_strategy(&strategy).is_ok())
    }

    /// Whether the protocol could start in this valid configuration from this mark.
    pub(crate) fn can_start_protocol(&self, configuration: &Configuration, mark: &Mark<Bytes>, now: Time) -> bool {
        let Some(strategy) = self.find_strategy(&configuration.strategy) else { return false };
        let quorums = configuration.quorums(&strategy);
        let config = Arc::new(Config { epoch: configuration.epoch, quorums, ..(*self.config).clone() });
        let boot = AnyBoot { records: Vec::new(), mark: mark.clone(), first: None, fresh: false, boot: self.boot_count };
        (strategy.recover)(boot, StartContext { now, rng: Rng::new(0), config }, &mut Vec::new()).is_ok()
    }

    /// The strategy called `name`.
    pub(crate) fn find_strategy(&self, name: &str) -> Option<Strategy> {
        Some(self.strategy).filter(|strategy| strategy.traits.name == name).or_else(|| (self.strategy_lookup)(name))
    }

    /// The shortcuts of this epoch. They follow from its configuration alone, so all voters agree on them.
    pub(crate) fn shortcuts(&self) -> Shortcuts {
        if self.configuration.level < SHORTCUT_LEVEL {
            Shortcuts::None
        } else if self.strategy.has_direct_votes() {
            Shortcuts::DirectVotes
        } else {
            Shortcuts::QuorumReads
        }
    }

    /// Switches to another configuration.
    pub(crate) fn adopt_configuration(&mut self, configuration: Configuration) -> Result<(), Corrupt> {
        if configuration.level > self.feature_level_max {
            let (group_level, supported_level) = (configuration.level, self.feature_level_max);
            return Err(Corrupt::new(format!(
                "the group uses feature level {group_level}, but this binary supports only {supported_level}: upgrade to a newer release"
            )));
        }
        let name = &configuration.strategy;
        self.strategy =
            self.find_strategy(name).ok_or_else(|| Corrupt::new(format!("the configuration names an unknown strategy: {name}")))?;
        let quorums = configuration.quorums(&self.strategy);
        self.config = Arc::new(Config { epoch: configuration.epoch, quorums, ..(*self.config).clone() });
        self.configuration = Arc::new(configuration);
        self.fit_timeouts();
        Ok(())
    }

    /// Fits the timeouts to the distances between the configuration's members.
    pub(crate) fn fit_timeouts(&mut self) {
        if let Some(rule) = &self.timeout_rule {
            let GroupTimeouts { heartbeat, election } = rule.of_configuration(&self.configuration);
            self.config = Arc::new(Config { heartbeat, election, ..(*self.config).clone() });
            self.hold_down = election * HOLD_DOWN_ELECTIONS;
        }
    }

    /// Whether this replica may vote with its current disk. A disk that joined an existing group votes only if the configuration names its
    /// incarnation; otherwise an earlier disk of this member may have voted.
    pub(crate) fn may_vote(&self) -> bool {
        let is_bound = self.configuration.member(self.config.me).is_some_and(|member| member.incarnation != 0);
        (is_bound || !self.has_joined_existing) && self.configuration.may_vote(self.config.me, self.incarnation)
    }
}
