//! [`Comparison`] sets the predictions of one system under several strategies side by side.

use crate::apply::page::Page;
use crate::{DecisionMaking, Finding, Latency, Link, Prediction, RoundTripSource, RoundTrips, Severity, System, ValidationError};
use concur_regions::canonical_name;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// The predictions of one system under several strategies; see [`System::compare`]. It displays as a table of write latencies.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Comparison {
    /// Each strategy that can run the system, with its prediction, in the order in which they were given.
    pub predictions: Vec<(DecisionMaking, Prediction)>,
    /// The strategies under which the system is invalid, for example because they do not allow its quorums.
    pub excluded: Vec<(DecisionMaking, ValidationError)>,
}

impl System {
    /// Predicts the write latency at each voter under each of these strategies. Nothing runs: like [`predict`](Self::predict), it
    /// computes the latencies of an idle system from the round trips between its regions.
    ///
    /// Unlike `predict`, it also estimates the round trips of regions that are named after [cities and countries](concur_regions::places).
    ///
    /// A strategy with a leader assumes the one that [`lead`](Self::lead) prefers, or else the best-placed voter. The table names it.
    ///
    /// # Errors
    ///
    /// Fails if the system is invalid under every strategy. A strategy that fails alone is [`excluded`](Comparison::excluded).
    ///
    /// # Examples
    ///
    /// ```
    /// use concur::{DecisionMaking, System};
    ///
    /// let system = System::in_regions(["ireland", "tokyo", "virginia"]);
    /// let comparison = system.compare([DecisionMaking::RAFT, DecisionMaking::EPAXOS])?;
    /// println!("{comparison}");
    ///
    /// let (_, raft) = &comparison.predictions[0];
    /// assert_eq!(raft.leader.as_deref(), Some("virginia"));
    ///
    /// // Every protocol.
    /// println!("{}", system.compare(concur::strategies().iter().copied())?);
    /// # Ok::<(), concur::ValidationError>(())
    /// ```
    pub fn compare(&self, strategies: impl IntoIterator<Item = impl Into<DecisionMaking>>) -> Result<Comparison, ValidationError> {
        let mut predictions = Vec::new();
        let mut excluded = Vec::new();
        for strategy in strategies {
            let decision_making = strategy.into();
            let system = Self { decision_making, ..self.clone() };
            let mut prediction = match system.validate() {
                // A prediction would recommend quorums with which the protocol may be wrong.
                Ok(report) if report.warnings.iter().any(is_about_quorums) => {
                    let findings = report.warnings.into_iter().filter(is_about_quorums);
                    let findings = findings.map(|finding| Finding { severity: Severity::Error, ..finding }).collect();
                    excluded.push((decision_making, ValidationError { findings }));
                    continue;
                }
                Ok(report) => report.prediction,
                Err(error) => {
                    excluded.push((decision_making, error));
                    continue;
                }
            };
            if prediction.source.is_none()
                && let Some((links, source)) = self.links_between_places()
            {
                prediction = Prediction { source: Some(source), ..Self { links, ..system }.predict() };
            }
            predictions.push((decision_making, prediction));
        }
        if predictions.is_empty() && !excluded.is_empty() {
            return Err(excluded.swap_remove(0).1);
        }
        Ok(Comparison { predictions, excluded })
    }

    /// A link for each pair of the members' regions, and the least reliable source. `None` unless all round trips are known.
    fn links_between_places(&self) -> Option<(Vec<Link>, RoundTripSource)> {
        let round_trips = RoundTrips::new(&self.links).with_places();
        let regions = BTreeSet::from_iter(self.members.iter().map(|member| canonical_name(&member.region)));
        let mut links = self.links.clone();
        let mut source = None;
        for &from in &regions {
            for &to in regions.iter().filter(|&&to| from < to) {
                let round_trip = round_trips.between(from, to)?;
                links.push(Link { between: (from.into(), to.into()), round_trip: round_trip.time });
                source = source.max(Some(round_trip.source));
            }
        }
        Some((links, source?))
    }
}

/// The last line has no line break.
impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((_, first)) = self.predictions.first() else {
            return f.write_str("There is no strategy to compare.");
        };
        let mut page = Page::default();
        let Some(source) = first.source else {
            page.paragraph(0, "No latency is predicted: that needs voters in several regions, and the round trips between all of them.");
            self.write_exclusions(&mut page);
            return page.fmt(f);
        };

        let mut header = vec!["write latency".to_owned(), "leader".to_owned()];
        header.extend(first.latencies.iter().map(|latency| latency.member.clone()));
        let mut rows = vec![header];
        for (strategy, prediction) in &self.predictions {
            let name = strategy.0.traits.name;
            let leader = prediction.leader.as_deref().unwrap_or("none");
            rows.push(row(name, leader, prediction, |latency| latency.usual));
            if prediction.latencies.iter().any(|latency| latency.collided != latency.usual) {
                rows.push(row(&format!("{name}, in a conflict"), leader, prediction, |latency| latency.collided));
            }
        }

        page.table(0, &rows);
        page.paragraph(0, &format!("Predicted from round trips {source}."));
        if self.predictions.iter().any(|(_, prediction)| prediction.leader.is_some() && !prediction.leader_preferred) {
            page.paragraph(0, "The best-placed leader is assumed. Another voter may lead, unless you set `lead`.");
        }
        self.write_exclusions(&mut page);
        page.fmt(f)
    }
}

impl Comparison {
    fn write_exclusions(&self, page: &mut Page) {
        for (strategy, error) in &self.excluded {
            let errors = error.findings.iter().filter(|finding| finding.severity == Severity::Error);
            let reasons: Vec<&str> = errors.map(|finding| finding.what.as_str()).collect();
            page.paragraph(0, &format!("{} cannot run this system: {}.", strategy.0.traits.name, reasons.join("; ")));
        }
    }
}

/// Whether a warning says that the system replaces a protocol's own quorums by sizes or regions.
fn is_about_quorums(warning: &Finding) -> bool {
    warning.code == "C022"
}

fn row(label: &str, leader: &str, prediction: &Prediction, latency_of: fn(&Latency) -> Duration) -> Vec<String> {
    let mut cells = vec![label.to_owned(), leader.to_owned()];
    for latency in &prediction.latencies {
        let milliseconds = latency_of(latency).as_secs_f64() * 1e3;
        cells.push(format!("{milliseconds:.0} ms"));
    }
    cells
}
