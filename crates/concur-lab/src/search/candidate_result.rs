//! A simulated candidate and the statistics of its runs.

use crate::model::distribution::{Distribution, Sample, mean, standard_error};
use crate::model::fault::Fault;
use crate::model::placements::RankedCandidate;
use crate::model::search_space::{SearchSpace, score};
use crate::model::trial::Trial;
use crate::search::choice::{choose, is_noticeable};
use concur::Objective;

/// A score that is worse by less than this share, or by less than [`TIE_MS`], is a tie.
const TIE_SHARE: f64 = 0.01;
const TIE_MS: f64 = 1.0;
/// A gain below this share may not appear on real machines, and does not justify a more complex system.
pub(crate) const MODEL_ERROR: f64 = 0.1;

/// A simulated candidate.
#[derive(Debug, Clone, PartialEq, serde::Serialize)]
pub struct CandidateResult {
    /// The candidate, with its latencies by the closed forms.
    pub ranked: RankedCandidate,
    /// Its healthy runs, one for each seed.
    pub now: Vec<Trial>,
    /// Its runs under each fault, one for each seed. A loss that is not its worst may have only the first seed.
    pub after: Vec<(Fault, Vec<Trial>)>,
}

impl CandidateResult {
    pub(crate) fn new(ranked: RankedCandidate) -> Self {
        Self { ranked, now: Vec::new(), after: Vec::new() }
    }

    /// The [`score`](crate::score()) of each seed.
    pub fn scores(&self) -> Vec<f64> {
        self.now.iter().enumerate().map(|(seed, trial)| score(trial.scored_ms(), self.worst_ms_of_seed(seed))).collect()
    }

    /// The two parts of its [`score`](Self::score): the scored time while healthy, and after its worst failure.
    pub(crate) fn score_parts(&self) -> [f64; 2] {
        let worst_ms = Vec::from_iter((0..self.now.len()).map(|seed| self.worst_ms_of_seed(seed)));
        [mean_of(&self.now, Trial::scored_ms), mean(&worst_ms)]
    }

    /// The scored time of one seed under the worst failure, or the healthy one if no failure was simulated.
    fn worst_ms_of_seed(&self, seed: usize) -> f64 {
        let under_fault_ms = self.scored_fault().and_then(|(_, trials)| trials.get(seed).or(trials.last())).map(Trial::scored_ms);
        let worst_ms = under_fault_ms.into_iter().chain(self.now[0].zone_loss_ms).reduce(f64::max);
        worst_ms.unwrap_or_else(|| self.now[seed].scored_ms())
    }

    /// The worst fault for the objective.
    pub(crate) fn scored_fault(&self) -> Option<&(Fault, Vec<Trial>)> {
        self.after.iter().max_by(|(_, a), (_, b)| mean_of(a, Trial::scored_ms).total_cmp(&mean_of(b, Trial::scored_ms)))
    }

    /// The cost of its nodes and traffic, in US dollars a month.
    pub fn monthly_cost(&self) -> f64 {
        mean_of(&self.now, |trial| trial.monthly_cost)
    }

    /// Whether its healthy p99 latency exceeds the scenario's `p99_max`.
    pub(crate) fn misses_p99(&self, space: &SearchSpace<'_>) -> bool {
        space.p99_max.is_some_and(|limit| self.quantile_ms(0.99) > crate::model::text::to_ms(limit))
    }

    /// The mean score, by which candidates are ranked.
    pub fn score(&self) -> f64 {
        mean(&self.scores())
    }

    /// The standard error of the score.
    pub fn standard_error(&self) -> f64 {
        standard_error(&self.scores())
    }

    /// The healthy mean latency in ms, over all seeds.
    pub fn mean_ms(&self) -> f64 {
        mean_of(&self.now, |trial| trial.mean_ms)
    }

    /// The fault with the highest mean latency, and the runs under it.
    pub fn worst_fault(&self) -> Option<&(Fault, Vec<Trial>)> {
        let latency_ms = |trials: &[Trial]| mean_of(trials, |trial| trial.mean_ms);
        self.after.iter().max_by(|(_, a), (_, b)| latency_ms(a).total_cmp(&latency_ms(b)))
    }

    /// The mean latency in ms under the worst fault, or the healthy one if no fault was simulated.
    pub fn mean_under_fault_ms(&self) -> f64 {
        self.worst_fault().map_or_else(|| self.mean_ms(), |(_, trials)| mean_of(trials, |trial| trial.mean_ms))
    }

    /// A quantile of the healthy latency in ms, with each region counted by its share of clients.
    pub fn quantile_ms(&self, share: f64) -> f64 {
        if self.now.iter().all(|trial| trial.samples.is_empty()) {
            let latencies_ms = self.now.iter().flat_map(|trial| &trial.latencies_ms);
            let samples: Vec<Sample> =
                latencies_ms.map(|&latency_ms| Sample { latency_ms, weight: 1.0, place: 0, is_read: false }).collect();
            return Distribution::new(&samples).quantile_ms(share);
        }
        self.distribution(|_| true).quantile_ms(share)
    }

    /// The distribution of some of the healthy samples.
    pub(crate) fn distribution(&self, is_included: impl Fn(&Sample) -> bool) -> Distribution {
        Distribution::new(self.now.iter().flat_map(|trial| &trial.samples).filter(|sample| is_included(sample)))
    }

    /// Whether it gains [noticeably](is_noticeable) over `other`, and by more than the variation between seeds.
    pub(crate) fn beats(&self, other: &Self, objective: Objective) -> bool {
        is_noticeable(objective, self.score(), other.score()) && !other.is_as_good_as(self)
    }

    /// Whether it is worse than `other` by no more than a standard error or a tie, over the seeds that both ran with.
    pub(crate) fn is_as_good_as(&self, other: &Self) -> bool {
        let differences: Vec<f64> = self.scores().iter().zip(other.scores()).map(|(own_score, other)| own_score - other).collect();
        mean(&differences) <= standard_error(&differences).max(tie_margin_ms(other.score()))
    }
}

/// The index of the result that the lab [chooses](choose). The results are sorted by their scores.
pub(crate) fn choose_result(space: &SearchSpace<'_>, results: &[&CandidateResult]) -> usize {
    let candidates = Vec::from_iter(results.iter().map(|result| &result.ranked.candidate));
    choose(space, &candidates, |a, b| results[a].beats(results[b], space.objective()))
}

/// The largest difference from a latency that counts as a tie.
pub(crate) fn tie_margin_ms(latency_ms: f64) -> f64 {
    (latency_ms * TIE_SHARE).max(TIE_MS)
}

/// The mean of one statistic over several runs.
pub(crate) fn mean_of(trials: &[Trial], statistic: impl Fn(&Trial) -> f64) -> f64 {
    mean(&trials.iter().map(statistic).collect::<Vec<_>>())
}
