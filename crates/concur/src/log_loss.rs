//! Lets the program that writes a node's diagnostic log report the lines that the log has lost.

pub use concur_node::log_loss::{ACCESS_RECORD, count_dropped_line};
