//! State machines with typed commands, replies and state.
//!
//! Implement [`Machine`] for a struct of [`Map`]s, and start it with [`System::concur_typed`] or `System::node_typed`. Send requests with
//! `concur_client::typed::TypedClient`, or pass [`encode_command`] and [`encode_query`] to a [`Handle`](concur_node::handle::Handle) and call [`decode_reply`].

mod kind;

use crate::assembly::{CUSTOM_KIND, StateMachineSource};
use crate::cluster::Cluster;
use crate::{RunError, System};
use concur_node::Kinds;
pub use concur_typed::{Context, Machine, Map, Maps, Rejection, Typed, decode_reply, encode_command, encode_query};
pub(crate) use kind::TypedKind;

impl System {
    /// Runs all members in this process, with an `M` in each namespace that is not a tree.
    ///
    /// # Errors
    ///
    /// The same as for [`System::concur`].
    pub async fn concur_typed<M: Machine>(&self) -> Result<Cluster<Typed<M>>, RunError> {
        self.start_all(typed_source::<M>()).await
    }

    /// Runs one member in this process, with an `M` in each namespace that is not a tree. The other members run elsewhere.
    ///
    /// # Errors
    ///
    /// The same as for [`System::node`]. It also fails if the stored state needs a later [`Machine::VERSION`].
    #[cfg(feature = "serve")]
    pub async fn node_typed<M: Machine>(&self, name: &str) -> Result<crate::RunningMember<Typed<M>>, RunError> {
        self.start_single_member(name, typed_source::<M>(), false).await
    }

    /// Like [`node_typed`](Self::node_typed), for a member that [joins](System::join) a running cluster.
    ///
    /// # Errors
    ///
    /// The same as for [`node_typed`](Self::node_typed).
    #[cfg(feature = "serve")]
    pub async fn join_typed<M: Machine>(&self, name: &str) -> Result<crate::RunningMember<Typed<M>>, RunError> {
        self.with_all_members_voting().start_single_member(name, typed_source::<M>(), true).await
    }
}

impl crate::Registry {
    /// Adds a kind of namespace that replicates an `M`.
    #[must_use]
    pub fn machine<M: Machine>(self, name: &'static str) -> Self {
        self.kind(name, TypedKind::<M>(PhantomData))
    }
}

fn typed_source<M: Machine>() -> StateMachineSource {
    StateMachineSource::Custom(Kinds::new(CUSTOM_KIND, TypedKind::<M>::new()))
}
