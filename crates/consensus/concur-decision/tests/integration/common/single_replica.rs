//! `SingleReplica` is one protocol instance with its context, stepped by hand.

use super::test_protocol::{Setup, TestProtocol, config, replica_id};
use concur_base::*;
use std::sync::Arc;

pub(crate) struct SingleReplica<P: Protocol> {
    pub(crate) protocol: P,
    cx: Context<P>,
}

impl<P: TestProtocol> SingleReplica<P> {
    /// Starts replica `i` from records, without an applied state.
    pub(crate) fn new(setup: &Setup, i: usize, records: Vec<P::Record>) -> Self {
        Self::recover(setup, i, records, Mark::start(Epoch(0))).expect("the replica recovers from the records")
    }

    pub(crate) fn recover(setup: &Setup, i: usize, records: Vec<P::Record>, mark: Mark<P::Order>) -> Result<Self, Corrupt> {
        let mut cx = Context::new(Time(0), Rng::new(1), Arc::new(config::<P>(setup, i)));
        let protocol = P::recover(Boot { records, mark, first: None, fresh: false, boot: BootCount(1) }, &mut cx)?;
        cx.take_effects();
        Ok(Self { protocol, cx })
    }

    pub(crate) fn step(&mut self, input: Input<P>) -> Vec<Effect<P>> {
        self.protocol.step(input, &mut self.cx);
        self.cx.take_effects()
    }

    pub(crate) fn receive(&mut self, from: usize, message: P::Message) -> Vec<Effect<P>> {
        self.step(Input::Receive { from: replica_id(from), message })
    }

    /// Delivers a message, and returns the messages sent in response.
    pub(crate) fn responses_to(&mut self, from: usize, message: P::Message) -> Vec<P::Message> {
        sent_messages(&self.receive(from, message))
    }
}

pub(crate) fn sent_messages<P: Protocol>(effects: &[Effect<P>]) -> Vec<P::Message> {
    let message = |effect: &Effect<P>| match effect {
        Effect::Send { message, .. } | Effect::Solicit { message, .. } => Some(message.clone()),
        _ => None,
    };
    effects.iter().filter_map(message).collect()
}
