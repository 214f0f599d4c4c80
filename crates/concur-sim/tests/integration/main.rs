//! Integration tests of the simulator, and of every registered protocol in it.

mod distance;
mod examination;
mod groups;
mod latency;
mod load;
mod promises;
mod published;
mod scenarios;
mod stored;
