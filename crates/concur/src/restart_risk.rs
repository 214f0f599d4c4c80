//! Lets the program that runs a node report that the node would not start again.

pub use concur_node::restart_risk::set_unusable_file;
