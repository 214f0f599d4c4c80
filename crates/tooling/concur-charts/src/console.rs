//! The parts of this crate with which `concur console` draws its pages.

pub use crate::cluster_map::{ClusterMap, ClusterSite, NodeMarker};
pub use crate::latency_history::LatencyHistory;

/// The style sheet of all drawings.
pub fn drawing_css() -> String {
    crate::stylesheet::drawing_css()
}

/// Escapes a text for HTML, and keeps its writing direction from affecting its surroundings.
pub fn escape(text: &str) -> String {
    crate::text::escape(&crate::text::bidi_isolate(text))
}
