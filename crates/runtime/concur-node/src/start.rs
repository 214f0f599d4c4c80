//! The I/O around the [start decision](concur_directory::StartingNode), before a node opens its data directory.
//!
//! The node polls the hosts that it knows (`census`) from a [`WaitingRoom`]. [`Enrolment`] performs the steps of a node with a list of
//! nodes, and [`StartCheck`] those of a node whose configuration names its cluster's members.

mod address_change;
mod census;
mod enrolment;
mod ensemble;
mod member_check;
mod stop_signal;
mod stored_cluster;
mod waiting_room;

pub use crate::data_dir::enrolment_record::{EnrolmentRecord, EnrolmentStage};
pub(crate) use address_change::commit_own_address;
pub(crate) use enrolment::track_retirement;
pub use enrolment::{Enrolment, EnrolmentSecurity, InitialData};
pub use ensemble::EnsembleTasks;
pub use member_check::{Clearance, StartCheck};
pub use stop_signal::StopSignal;
pub use waiting_room::WaitingRoom;
