mod executor;
mod lock;
mod mock_site;
mod planner;
mod ssh;

use super::Consent;

#[test]
fn consents_survive_their_text_form() {
    for text in [
        "retire:db4",
        "rejoin:db4",
        "empty-cluster",
        "outage:@directory",
        "client-certificates",
        "lower:limits.request_bytes_max",
        "tolerance:default",
        "residency:orders=oregon",
    ] {
        assert_eq!(text.parse::<Consent>().unwrap().to_string(), text);
    }
    for text in ["", "retire", "retire:", "outage:", "client-certificates:db1", "all"] {
        assert!(text.parse::<Consent>().unwrap_err().to_string().contains("retire:NODE"), "{text}");
    }
}
