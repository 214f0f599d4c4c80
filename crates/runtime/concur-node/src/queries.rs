//! The short requests that nodes send to each other's peer addresses, outside the streams between their replicas.
//!
//! A running node sends a [`PeerQuery`](peer_query::PeerQuery) with its [`PeerClient`], and [`catalog`] defines each one. A node that has
//! not started yet sends the queries of [`enrolment`]. One [`QueryRouter`] serves both kinds, and `node/query_routes.rs` gives it the
//! handlers.
//!
//! Earlier releases are peers, so a query's path, headers and encoding never change. `peer.proto` specifies them.

pub(crate) mod catalog;
mod client;
pub(crate) mod enrolment;
mod peer_query;
mod router;
#[cfg(test)]
mod tests;

pub(crate) use client::{PeerClient, QueryConnection};
pub(crate) use router::{QueryRouter, QueryService};
