//! A replica's state between steps. Each table has its own file and knows nothing of the replica that holds it.

pub(crate) mod bundle;
pub(crate) mod early;
pub(crate) mod flights;
pub(crate) mod following;
pub(crate) mod haste;
pub(crate) mod held;
pub(crate) mod image;
pub(crate) mod keeping;
pub(crate) mod life;
pub(crate) mod office;
pub(crate) mod pace;
pub(crate) mod peers;
pub(crate) mod pending;
pub(crate) mod reads;
pub(crate) mod shortest;
pub(crate) mod spacing;
pub(crate) mod suspended;
pub(crate) mod terms;
pub(crate) mod transfers;
pub(crate) mod window;
