//! Confirmations implement the execution policy `everywhere`: the reply to a command waits until the other members have applied it.
//!
//! When a step has applied such commands, their replica starts a *round*: it sends its applied frontier to every other member, which
//! responds once it has applied as much. A round covers all earlier rounds, so only the latest is ever retransmitted. This adds the round
//! trip to the farthest member to a write's latency.
//!
//! The wait is bounded by one election timeout, and a reply names the members that have not confirmed. A member is not waited for while its
//! connection is down, or while it is more than that bound behind. So a hung or lagging member delays writes once, not continuously.
//!
//! The policy belongs to the replica that a client uses. Every replica responds, whatever its own policy, and no replicated state is
//! involved. A retry in a session commits again as a duplicate, and so gets a new round.

mod responder;
mod waiter;

pub(crate) use responder::Responder;
pub(crate) use waiter::Waiter;

/// The two sides of the exchange.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    pub(crate) waiter: Waiter,
    pub(crate) responder: Responder,
}
