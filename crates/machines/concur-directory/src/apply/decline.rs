//! [`Decline`] explains why a change needs consent to lower a namespace's fault tolerance.

use super::{Consent, Risk, Tolerance};

/// A namespace's fault tolerance around the first step that lowers it, and at both ends of the whole change.
pub(super) struct Decline {
    pub(super) at_start: Tolerance,
    pub(super) before: Tolerance,
    pub(super) after: Tolerance,
    pub(super) at_end: Tolerance,
}

impl Decline {
    pub(super) fn describe(&self, name: &str) -> String {
        let Self { at_start, before, after, at_end } = *self;
        if at_end.covers(before) {
            format!("while its members change, {name} survives {}", describe_change(before, after))
        } else if at_end.covers(at_start) {
            format!("partway through its move, {name} survives the loss of {before}; at the end, it survives {}", describe_losses(at_end))
        } else {
            format!("{name} will survive {}", describe_change(at_start, at_end))
        }
    }
}

/// The tolerance before and after the first change that lowers it. A namespace needs consent for any such change.
pub(super) fn first_decline(tolerances: &[Tolerance]) -> Option<(Tolerance, Tolerance)> {
    tolerances.array_windows().map(|&[before, after]| (before, after)).find(|(before, after)| !after.covers(*before))
}

/// The risk of a namespace that has these tolerances one after the other.
pub(super) fn decline_risk(name: &str, tolerances: &[Tolerance]) -> Option<Risk> {
    let (before, after) = first_decline(tolerances)?;
    let decline = Decline { at_start: *tolerances.first()?, before, after, at_end: *tolerances.last()? };
    Some(Risk { consent: Consent::Tolerance(name.into()), reason: decline.describe(name) })
}

fn describe_change(old: Tolerance, new: Tolerance) -> String {
    if new == Tolerance::default() {
        format!("no failure, whereas it otherwise survives the loss of {old}")
    } else {
        format!("the loss of {new}, instead of {old}")
    }
}

fn describe_losses(tolerance: Tolerance) -> String {
    if tolerance == Tolerance::default() { tolerance.to_string() } else { format!("the loss of {tolerance}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: Tolerance = Tolerance { nodes: 0, zones: 0, regions: 0 };
    const NODE: Tolerance = Tolerance { nodes: 1, zones: 0, regions: 0 };
    const REGION: Tolerance = Tolerance { nodes: 1, zones: 1, regions: 1 };

    fn describe([at_start, before, after, at_end]: [Tolerance; 4]) -> String {
        Decline { at_start, before, after, at_end }.describe("carts")
    }

    #[test]
    fn tolerance_of_an_intermediate_placement_is_not_called_the_present_one() {
        assert_eq!(
            describe([NODE, REGION, NODE, NODE]),
            "partway through its move, carts survives the loss of 1 node or 1 region; \
             at the end, it survives the loss of 1 node, but no region"
        );
    }

    #[test]
    fn lasting_and_temporary_declines_differ() {
        assert_eq!(
            describe([REGION, REGION, NODE, NONE]),
            "carts will survive no failure, whereas it otherwise survives the loss of 1 node or 1 region"
        );
        assert_eq!(
            describe([REGION, REGION, NODE, REGION]),
            "while its members change, carts survives the loss of 1 node, but no region, instead of 1 node or 1 region"
        );
    }
}
