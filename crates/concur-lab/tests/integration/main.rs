//! Integration tests of the lab.

mod advice;
mod choice;
mod closed_forms;
mod combinations;
mod enumeration;
mod failures;
mod figures;
mod gallery;
mod layouts;
mod needs;
mod neighbours;
mod node_lists;
mod objectives;
mod own_protocol;
mod pauses;
mod placement;
mod properties;
mod read_levels;
mod reports;
mod settings;
mod survival;
mod topologies;
mod two_regions;
mod verdict_table;
mod verdicts;
