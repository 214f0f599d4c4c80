//! `DigestComparison` finds the members whose state differs from the majority's, from the digests that they report in the log.
//!
//! The reports and the verdict are replicated. The [own report](DigestComparison::own_report) describes one copy of the state instead, and
//! is stored with it. A diverged state therefore stays marked after a restart, and in a copy of its data directory.

use concur_base::{BatchId, Epoch, GroupId, ReplicaId, ReplicaSet, wire_enum, wire_struct};
use std::collections::BTreeMap;

/// The upper half of a [layered version](Digest::layered_version).
const LAYERED_MARKER: u32 = 0xd6e5;

/// The latest round of a group's comparison, and the verdict so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DigestComparison {
    /// The group and the history whose members have reported.
    history: (GroupId, Epoch),
    /// The batch at which the members computed their digests.
    round: BatchId,
    reports: BTreeMap<ReplicaId, DigestReport>,
    diverged_members: ReplicaSet,
    disputed_members: ReplicaSet,
    own_report: DigestReport,
}

/// A state machine's digest. Only digests of one version are comparable, unless both are [layered](Self::layered_version).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    /// See [`StateMachine::digest_version`](concur_base::StateMachine::digest_version).
    pub version: u32,
    /// See [`StateMachine::digest`](concur_base::StateMachine::digest).
    pub hash: u64,
}

/// One member's result in a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DigestReport {
    /// `None` if its state machine has no digest version.
    digest: Option<Digest>,
    trust: Trust,
}

/// Whether a copy of the state counts towards a majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Trust {
    #[default]
    Trusted,
    /// It came from a snapshot during a dispute. It would only repeat its source's vote.
    Copied,
    /// It has differed from a majority.
    Diverged,
}

wire_struct!(DigestComparison { history, round, reports, diverged_members, disputed_members, own_report });
wire_struct!(Digest { version, hash });
wire_struct!(DigestReport { digest, trust });
wire_enum!(Trust { 0 => Trusted, 1 => Copied, 2 => Diverged });

impl DigestComparison {
    /// Starts a round, in which this copy has `digest`. The previous verdict holds until the new reports replace it.
    pub fn begin_round(previous: Option<Self>, history: (GroupId, Epoch), round: BatchId, digest: Option<Digest>) -> Self {
        let verdict = previous.map(|previous| (previous.diverged_members, previous.disputed_members, previous.own_report.trust));
        let (diverged_members, disputed_members, trust) = verdict.unwrap_or_default();
        Self { history, round, reports: BTreeMap::new(), diverged_members, disputed_members, own_report: DigestReport { digest, trust } }
    }

    /// Records a member's report, and updates the verdict. Returns whether this completed the round's majority.
    pub fn record_report(&mut self, member: ReplicaId, round: BatchId, report: DigestReport, voters: ReplicaSet) -> bool {
        if round != self.round {
            // A member that always lags by a round has compared its digest with that round's majority itself.
            if report.trust == Trust::Diverged {
                self.diverged_members.insert(member);
            }
            return false;
        }
        let had_majority = self.majority_report(voters).is_some();
        self.reports.insert(member, report);
        let majority = self.majority_report(voters);
        let judge = |report: &DigestReport| match majority.and_then(|majority| report.matches(&majority)) {
            Some(true) => Trust::Trusted,
            Some(false) => Trust::Diverged,
            None => report.trust,
        };
        self.own_report.trust = judge(&self.own_report);
        let silent_members = self.diverged_members.minus(self.members_with(|_| true));
        self.diverged_members = silent_members.union(self.members_with(|report| judge(report) == Trust::Diverged));
        let is_serving = |report: &DigestReport| judge(report) != Trust::Diverged;
        let is_contradicted =
            |report: &DigestReport| self.reports.values().any(|other| is_serving(other) && report.matches(other) == Some(false));
        let contradicted_members = self.members_with(|report| is_serving(report) && is_contradicted(report));
        self.disputed_members = if majority.is_some() { ReplicaSet::EMPTY } else { self.disputed_members.union(contradicted_members) };
        majority.is_some() && !had_majority
    }

    /// The round and the report that the member with this copy must log, unless the log has them.
    pub fn own_report(&self, me: ReplicaId) -> Option<(BatchId, DigestReport)> {
        let is_logged = self.reports.get(&me) == Some(&self.own_report) && self.diverged_members.contains(me) == self.is_diverged();
        (!is_logged).then_some((self.round, self.own_report))
    }

    /// Records that this copy is another member's snapshot.
    pub fn record_copy(&mut self) {
        if self.own_report.trust == Trust::Trusted && !self.disputed_members.is_empty() {
            self.own_report.trust = Trust::Copied;
        }
    }

    /// Forgets former members, whose ids are reused.
    pub fn retain_members(&mut self, members: ReplicaSet) {
        self.reports.retain(|id, _| members.contains(*id));
        self.diverged_members = self.diverged_members.intersection(members);
        self.disputed_members = Some(self.disputed_members.intersection(members)).filter(|rest| rest.len() > 1).unwrap_or_default();
    }

    /// The group and the history to which the verdict applies.
    pub fn history(&self) -> (GroupId, Epoch) {
        self.history
    }

    /// Whether this copy differs from a majority.
    pub fn is_diverged(&self) -> bool {
        self.own_report.trust == Trust::Diverged
    }

    /// The members that are known to differ from a majority.
    pub fn diverged_members(&self) -> ReplicaSet {
        self.diverged_members
    }

    /// The members that differ from each other while no majority agrees.
    pub fn disputed_members(&self) -> ReplicaSet {
        self.disputed_members
    }

    /// A report whose digest more than half of the voters have independently, or that all voters have.
    fn majority_report(&self, voters: ReplicaSet) -> Option<DigestReport> {
        self.reports.values().copied().find(|candidate| {
            let count = |trust| self.members_with(|report| *report == DigestReport { trust, ..*candidate }).intersection(voters).len();
            2 * count(Trust::Trusted) > voters.len() || count(Trust::Trusted) + count(Trust::Copied) == voters.len()
        })
    }

    fn members_with(&self, predicate: impl Fn(&DigestReport) -> bool) -> ReplicaSet {
        self.reports.iter().filter(|(_, report)| predicate(report)).map(|(&id, _)| id).collect()
    }
}

impl Digest {
    /// The version of a *layered* digest, whose hash has an upper half that is equal in all versions.
    pub fn layered_version(version: u16) -> u32 {
        LAYERED_MARKER << 16 | u32::from(version)
    }

    fn common_layer(self) -> Option<u64> {
        (self.version >> 16 == LAYERED_MARKER).then_some(self.hash >> 32)
    }
}

impl DigestReport {
    /// Whether two digests are equal; `None` if they are not comparable.
    fn matches(&self, other: &Self) -> Option<bool> {
        let (own, other) = self.digest.zip(other.digest)?;
        if own.version == other.version {
            return Some(own.hash == other.hash);
        }
        // An equal layer must not acquit a member that has diverged elsewhere.
        (own.common_layer()? != other.common_layer()?).then_some(false)
    }
}

#[cfg(test)]
mod tests {
    use super::Trust::{Copied, Diverged, Trusted};
    use super::*;
    use concur_base::BootCount;

    /// Runs a round among three voters and any observers, as member 0 sees it. A report is a version, a hash and a trust.
    fn run_round(previous: Option<DigestComparison>, reports: &[(u32, u64, Trust)]) -> DigestComparison {
        let round = BatchId { origin: ReplicaId(0), boot: BootCount(1), number: 0 };
        let report = |&(version, hash, trust): &(u32, u64, Trust)| DigestReport { digest: Some(Digest { version, hash }), trust };
        let mut comparison = DigestComparison::begin_round(previous, Default::default(), round, report(&reports[0]).digest);
        for (id, report) in (0..).zip(reports.iter().map(report)) {
            comparison.record_report(ReplicaId(id), round, report, ReplicaSet::first(3));
        }
        comparison
    }

    fn verdict(comparison: &DigestComparison) -> (bool, usize, usize) {
        (comparison.is_diverged(), comparison.diverged_members().len(), comparison.disputed_members().len())
    }

    #[test]
    fn only_an_independent_majority_of_voters_stops_a_member() {
        let check = |second, third| verdict(&run_round(None, &[(1, 7, Trusted), second, third, (1, 8, Trusted)]));
        assert_eq!(check((1, 8, Trusted), (1, 8, Trusted)), (true, 1, 0));
        assert_eq!(check((1, 7, Trusted), (1, 8, Trusted)), (false, 2, 0));
        assert_eq!(check((1, 8, Trusted), (1, 9, Trusted)), (false, 0, 4));
        assert_eq!(check((1, 8, Trusted), (1, 8, Copied)), (false, 0, 4));
        assert_eq!(check((1, 8, Trusted), (1, 8, Diverged)), (false, 1, 3));
    }

    #[test]
    fn different_versions_are_not_compared() {
        assert_eq!(verdict(&run_round(None, &[(1, 7, Trusted), (2, 8, Trusted), (2, 8, Trusted)])), (false, 0, 0));
    }

    #[test]
    fn common_layer_of_different_versions_convicts_but_never_acquits() {
        let [old, new] = [1, 2].map(Digest::layered_version);
        let check = |hash, trust| verdict(&run_round(None, &[(old, 8, Trusted), (old, 8, Trusted), (new, hash, trust)])).1;
        assert_eq!([check(7, Trusted), check(1 << 32, Trusted), check(8, Diverged)], [0, 1, 1]);
    }

    #[test]
    fn verdict_holds_until_the_digests_agree() {
        let diverged = run_round(None, &[(1, 7, Trusted), (1, 8, Trusted), (1, 8, Trusted)]);
        let undecided = run_round(Some(diverged), &[(1, 9, Diverged), (1, 9, Trusted)]);
        assert_eq!(verdict(&undecided), (true, 1, 0));
        assert_eq!(verdict(&run_round(Some(undecided), &[(1, 9, Diverged), (1, 9, Trusted), (1, 9, Trusted)])), (false, 0, 0));
        let disputed = run_round(None, &[(1, 7, Trusted), (1, 8, Trusted)]);
        assert_eq!(verdict(&run_round(Some(disputed), &[(1, 7, Trusted), (1, 7, Copied), (1, 7, Copied)])), (false, 0, 0));
    }
}
