//! The handler of every [query](crate::queries) that a running node answers.

use crate::directory::DirectoryHandle;
use crate::queries::QueryRouter;
use crate::queries::enrolment::EnrolmentGuard;
use crate::surveyor::Surveyor;

pub(super) fn build_router(directory: &DirectoryHandle, surveyor: &Surveyor) -> QueryRouter {
    let node = &directory.0.node;
    let guard = EnrolmentGuard {
        has_node_list: node.config.listing.is_some(),
        link_cluster_id: node.local_identity.link_cluster_id,
        cluster_token: node.config.cluster_token.clone(),
    };

    QueryRouter::new(guard)
        .route(surveyor, Surveyor::handle_measurements_query)
        .route(surveyor, Surveyor::handle_status_query)
        .route(directory, DirectoryHandle::handle_protection_query)
        .route(directory, DirectoryHandle::handle_protection_survey_query)
        .route(directory, DirectoryHandle::handle_directory_report_query)
        .route(directory, DirectoryHandle::handle_recovery_order)
        .route(directory, DirectoryHandle::handle_recoveries_query)
        .route(directory, DirectoryHandle::handle_settings_query)
        .route(directory, DirectoryHandle::handle_group_call_query)
        .route(directory, DirectoryHandle::handle_import_query)
        .route(directory, DirectoryHandle::handle_clock_query)
        .route_presence(directory, DirectoryHandle::presence)
        .route_enrolment(directory, DirectoryHandle::handle_announce_query)
        .route_enrolment(directory, DirectoryHandle::handle_authentication_query)
        .route_enrolment(directory, DirectoryHandle::handle_node_state_query)
        .route_enrolment(directory, DirectoryHandle::handle_connection_query)
        .route_enrolment(directory, DirectoryHandle::handle_move_query)
}
