//! Finds a running member of a [`Cluster`] by its name or its region.

use crate::{Cluster, ClusterError, RunningMember, Store};
use concur_regions::canonical_name;

impl Cluster {
    /// Returns the member with this name, or else a running member in this region.
    ///
    /// # Errors
    ///
    /// [`ClusterError::NoMember`] if there is none, and [`ClusterError::Stopped`] if it has stopped.
    pub fn member_at(&self, place: &str) -> Result<&RunningMember, ClusterError> {
        let mut candidates = Vec::from_iter(self.node(place));
        for (description, member) in self.system.members.iter().zip(&self.members) {
            if !place.is_empty() && description.name != place && canonical_name(&description.region) == canonical_name(place) {
                candidates.push(member);
            }
        }

        if candidates.is_empty() {
            let members = self.members.iter().map(|member| member.name().to_owned()).collect();
            return Err(ClusterError::NoMember { place: place.into(), members });
        }
        first_running(&candidates)
    }

    /// Returns the store of the namespace `default`, as the clients of [that member](Self::member_at) use it.
    ///
    /// # Errors
    ///
    /// As for [`member_at`](Self::member_at), and [`ClusterError::NoStore`] if the member has no such store.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let cluster = concur::System::in_regions(["ireland", "tokyo", "virginia"]).concur().await?;
    /// cluster.store_at("tokyo")?.put("hello", "world").await?;
    /// assert_eq!(cluster.store_at("ireland")?.get("hello").await?.ok_or("no such key")?.value, "world");
    /// # Ok(())
    /// # }
    /// ```
    pub fn store_at(&self, place: &str) -> Result<Store, ClusterError> {
        let member = self.member_at(place)?;
        member.store("default").ok_or_else(|| ClusterError::NoStore(member.name().into()))
    }
}

pub(crate) fn first_running<'a>(members: &[&'a RunningMember]) -> Result<&'a RunningMember, ClusterError> {
    match members.iter().find(|member| member.is_running()) {
        Some(&member) => Ok(member),
        None => Err(ClusterError::Stopped(members.iter().map(|member| member.name().to_owned()).collect())),
    }
}
