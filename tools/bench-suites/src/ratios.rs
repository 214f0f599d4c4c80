//! Paired ratios, for comparing two systems on a machine whose speed varies.
//!
//! The systems run in the order A B B A A B B A and so on, so that drift in the machine's speed affects both equally. Each pair of adjacent
//! runs gives one ratio. Reports quote the median ratio with the minimum and maximum.

use serde::Serialize;

/// Returns the order in which the systems run in a round. Rounds and systems are numbered from 0.
pub(crate) fn run_order(round: usize, system_count: usize) -> impl Iterator<Item = usize> {
    (0..system_count).map(move |index| if round.is_multiple_of(2) { index } else { system_count - 1 - index })
}

/// One metric of both systems over all rounds, with its ratios.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct PairedMetric {
    /// The median of the system under test.
    pub(crate) ours: f64,
    /// The median of the baseline.
    pub(crate) theirs: f64,
    /// The median of the per-round ratios `ours / theirs`.
    pub(crate) ratio: f64,
    /// The smallest ratio.
    pub(crate) ratio_min: f64,
    /// The largest ratio.
    pub(crate) ratio_max: f64,
    /// The ratios in round order.
    pub(crate) ratios: Vec<f64>,
}

/// Pairs the rounds in which both systems have a value. Returns `None` if there is no such round.
pub(crate) fn pair_metric(rounds: impl IntoIterator<Item = (Option<f64>, Option<f64>)>) -> Option<PairedMetric> {
    let pairs: Vec<(f64, f64)> =
        rounds.into_iter().filter_map(|(ours, theirs)| ours.zip(theirs)).filter(|(_, theirs)| *theirs > 0.0).collect();
    let ratios: Vec<f64> = pairs.iter().map(|(ours, theirs)| ours / theirs).collect();
    Some(PairedMetric {
        ours: median(pairs.iter().map(|(ours, _)| *ours))?,
        theirs: median(pairs.iter().map(|(_, theirs)| *theirs))?,
        ratio: median(ratios.iter().copied())?,
        ratio_min: ratios.iter().copied().reduce(f64::min)?,
        ratio_max: ratios.iter().copied().reduce(f64::max)?,
        ratios,
    })
}

/// Returns the median, or `None` if there are no values.
pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let upper_middle = *values.get(values.len() / 2)?;
    if values.len().is_multiple_of(2) { Some((values[values.len() / 2 - 1] + upper_middle) / 2.0) } else { Some(upper_middle) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_order_alternates_between_rounds() {
        let runs: Vec<usize> = (0..3).flat_map(|round| run_order(round, 3)).collect();
        assert_eq!(runs, [0, 1, 2, 2, 1, 0, 0, 1, 2]);
    }

    #[test]
    fn median_handles_odd_even_and_empty_inputs() {
        assert_eq!(median([]), None);
        assert_eq!(median([3.0]), Some(3.0));
        assert_eq!(median([5.0, 1.0, 3.0]), Some(3.0));
        assert_eq!(median([4.0, 1.0, 3.0, 100.0]), Some(3.5));
    }

    #[test]
    fn ratio_is_the_median_of_per_round_ratios() {
        let rounds = [(10.0, 5.0), (100.0, 10.0), (30.0, 20.0)].map(|(ours, theirs)| (Some(ours), Some(theirs)));
        let paired = pair_metric(rounds).unwrap();
        assert_eq!((paired.ours, paired.theirs, paired.ratio), (30.0, 10.0, 2.0));
        assert_eq!((paired.ratio_min, paired.ratio_max), (1.5, 10.0));
        assert_eq!(paired.ratios, [2.0, 10.0, 1.5]);
    }

    #[test]
    fn rounds_with_a_missing_value_are_skipped() {
        assert_eq!(pair_metric([(Some(1.0), None), (None, Some(2.0)), (Some(1.0), Some(0.0))]), None);
        assert_eq!(pair_metric([(Some(1.0), None), (Some(4.0), Some(2.0))]).unwrap().ratios, [2.0]);
    }
}
