//! A replica's state between steps. Each data structure has its own file, and is independent of the replica that owns it.

pub(crate) mod bundler;
pub(crate) mod command_queue;
pub(crate) mod deferred_send;
pub(crate) mod feed_receiver;
pub(crate) mod feed_window;
pub(crate) mod flush_state;
pub(crate) mod future_epoch_buffer;
pub(crate) mod held_message;
pub(crate) mod inflight;
pub(crate) mod leader_tenure;
pub(crate) mod lifecycle;
pub(crate) mod peers;
pub(crate) mod pipeline_pacer;
pub(crate) mod read_queue;
pub(crate) mod stored_state;
pub(crate) mod suspended_batch;
pub(crate) mod term_state;
pub(crate) mod tick_state;
pub(crate) mod transfers;
pub(crate) mod windowed_min;
