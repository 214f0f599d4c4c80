//! State machines with typed commands, replies and state.
//!
//! Implement [`Machine`] for a struct of [`Map`]s, and pass it to [`Builder::machine`](crate::Builder::machine). Send requests with
//! `concur_client::typed::TypedClient`, or pass [`encode_command`] and [`encode_query`] to a [`Handle`](concur_node::handle::Handle) and call [`decode_reply`].

mod kind;

use crate::cluster::Cluster;
use crate::system::registry::CUSTOM_KIND;
use crate::{RunError, System};
#[doc(hidden)]
pub use concur_typed::StateField;
pub use concur_typed::{ConcurMachineState as MachineState, MachineState};
pub use concur_typed::{
    Context, Cursor, EffectId, Events, JsonRoutes, Machine, Map, Maps, Outbox, Rejection, Timers, Typed, decode_reply, encode_command,
    encode_query,
};
pub(crate) use kind::TypedKind;

impl System {
    /// Runs all members in this process, with an `M` in each namespace that is not a tree.
    ///
    /// Prefer [`System::cluster`] with [`Builder::machine`](crate::Builder::machine), which keeps stores beside the machine.
    ///
    /// # Errors
    ///
    /// The same as for [`System::concur`].
    pub async fn concur_typed<M: Machine>(&self) -> Result<Cluster<Typed<M>>, RunError> {
        self.cluster().machine::<M>(CUSTOM_KIND).start_as().await
    }

    /// Runs one member in this process, with an `M` in each namespace that is not a tree. The other members run elsewhere.
    ///
    /// Prefer [`System::member`] with [`Builder::machine`](crate::Builder::machine), which keeps stores beside the machine.
    ///
    /// # Errors
    ///
    /// The same as for [`System::node`]. It also fails if the stored state needs a later [`Machine::VERSION`].
    #[cfg(feature = "serve")]
    pub async fn node_typed<M: Machine>(&self, name: &str) -> Result<crate::RunningMember<Typed<M>>, RunError> {
        self.member(name).machine::<M>(CUSTOM_KIND).start_as().await
    }

    /// Like [`node_typed`](Self::node_typed), for a member that [joins](System::join) a running cluster.
    ///
    /// Prefer [`System::member`] with [`Builder::machine`](crate::Builder::machine) and [`Builder::join`](crate::Builder::join).
    ///
    /// # Errors
    ///
    /// The same as for [`node_typed`](Self::node_typed).
    #[cfg(feature = "serve")]
    pub async fn join_typed<M: Machine>(&self, name: &str) -> Result<crate::RunningMember<Typed<M>>, RunError> {
        self.member(name).machine::<M>(CUSTOM_KIND).join().start_as().await
    }
}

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
