//! Tests of the directory's requests, commands and planner, on a model of a cluster.

mod apply;
mod audit;
mod bootstrap;
mod conditional;
mod directory_recovery;
mod erasure_trace;
mod interrupted_recovery;
mod keyspaces;
mod life_cycle;
mod lineage;
mod model;
mod node_list;
mod operators;
mod pending_orders;
mod planner;
mod preferred_voters;
mod quorum_orders;
mod receipt_logs;
mod receipts;
mod recovery;
mod start;
mod succession;
mod validation;
mod voter_order;
mod votes;
