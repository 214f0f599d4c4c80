//! The search: it simulates the model's best candidates, chooses among them, and builds the system that runs the chosen ones.

pub(crate) mod baseline;
pub(crate) mod candidate_result;
pub(crate) mod choice;
pub(crate) mod comparison;
pub(crate) mod curve;
pub(crate) mod departures;
pub(crate) mod deployment;
pub(crate) mod evaluation;
pub(crate) mod layout;
pub(crate) mod namespaces;
pub(crate) mod neighbours;
pub(crate) mod node_list;
pub(crate) mod picks;
pub(crate) mod recommended_survival;
pub(crate) mod result;
pub(crate) mod rivals;
pub(crate) mod spread;
pub(crate) mod steps;
pub(crate) mod successive_halving;
pub(crate) mod topology;
pub(crate) mod two_regions;
pub(crate) mod volume;
