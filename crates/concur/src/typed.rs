//! State machines with typed commands, replies and state.
//!
//! Implement [`Machine`] for a struct of [`Map`]s, and pass it to [`Builder::machine`](crate::Builder::machine). Send requests with
//! `concur_client::typed::TypedClient`, or pass [`encode_command`] and [`encode_query`] to a [`Handle`](concur_node::handle::Handle) and call [`decode_reply`].

mod kind;

#[doc(hidden)]
pub use concur_typed::StateField;
pub use concur_typed::{ConcurMachineState as MachineState, MachineState};
pub use concur_typed::{
    Context, Cursor, EffectId, Events, JsonRoutes, Machine, Map, Maps, Outbox, Rejection, Timers, Typed, decode_reply, encode_command,
    encode_query,
};
pub(crate) use kind::TypedKind;

impl crate::Registry {
    /// Adds a kind of namespace that replicates an `M`.
    #[must_use]
    pub fn machine<M: Machine>(self, name: &'static str) -> Self {
        self.kind(name, TypedKind::<M>::new(None), Typed::<M>::validate)
    }

    /// Like [`machine`](Self::machine), and serves the machine's [`JsonRoutes`] on the client addresses.
    #[must_use]
    pub fn machine_with_json<M: Machine>(self, name: &'static str, routes: JsonRoutes<M>) -> Self {
        self.kind(name, TypedKind::new(Some(routes)), Typed::<M>::validate)
    }
}
