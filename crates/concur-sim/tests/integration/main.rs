//! Integration tests of the simulator, and of every registered protocol in it.

mod conformance;
mod counters;
mod groups;
mod latency;
mod load;
mod locks;
mod namespaces;
mod overload;
mod published_results;
mod scenarios;
mod simulator;
mod stored_index;
mod thrifty;
mod tree;
mod wide_area;
