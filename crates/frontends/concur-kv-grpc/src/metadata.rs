//! The gRPC metadata that all APIs share: timeouts, a namespace's id, and the reason and certainty of a rejection.

use concur_base::GroupId;
use concur_directory::DirectoryError;
use concur_node::GroupEntry;
use concur_proto::concur::admin::v1::rejection::Reason;
use concur_proto::metadata::{NAMESPACE_ID, NOT_APPLIED, REASON, REMEDY_NAME};
use http::HeaderMap;
use std::time::Duration;
use tonic::metadata::MetadataValue;
use tonic::{Code, Response, Status};

/// The characters that a long message keeps at each end. A status travels in a header, which some clients limit to 8 KiB.
const MESSAGE_END_CHARS: usize = 600;

/// The status of a request that had no effect, for this reason.
pub fn rejection(reason: Reason, message: impl ToString) -> Status {
    let code = match reason {
        Reason::Invalid => Code::InvalidArgument,
        Reason::NotFound | Reason::NamespaceReplaced => Code::NotFound,
        Reason::AlreadyExists => Code::AlreadyExists,
        Reason::Conflict => Code::Aborted,
        Reason::Unspecified | Reason::Impossible | Reason::NotReady | Reason::NoQuorum | Reason::NotMember | Reason::MissingConsent => {
            Code::FailedPrecondition
        }
    };
    let mut message: Vec<char> = message.to_string().chars().collect();
    if message.len() > 2 * MESSAGE_END_CHARS {
        message.splice(MESSAGE_END_CHARS..message.len() - MESSAGE_END_CHARS, ['…']);
    }
    let mut status = Status::new(code, String::from_iter(message));
    status.metadata_mut().insert(REASON, MetadataValue::from_static(reason.as_str_name()));
    not_applied(status)
}

/// The status of a request that the directory has rejected.
pub fn directory_error_status(error: DirectoryError) -> Status {
    let mut status = rejection(concur_directory::proto::error_reason(&error), &error);
    if let Some(remedy) = error.remedy() {
        status.metadata_mut().insert(REMEDY_NAME, MetadataValue::from_static(remedy.name()));
    }
    status
}

/// Marks the status of a request that certainly had no effect. A code alone proves nothing, because proxies send the same codes.
pub fn not_applied(mut status: Status) -> Status {
    status.metadata_mut().insert(NOT_APPLIED, MetadataValue::from_static("true"));
    status
}

/// The namespace id that a request names, in its metadata or in a field of its message.
pub fn requested_namespace_id(headers: &HeaderMap, field: Option<u64>) -> Result<Option<GroupId>, Status> {
    let mut id = field;
    // Requests have so few headers that a linear search is faster than hashing the name.
    for (_, value) in headers.iter().filter(|(name, _)| name.as_str() == NAMESPACE_ID) {
        let parsed = value.to_str().ok().and_then(|text| text.parse().ok()).filter(|parsed| id.is_none_or(|id| id == *parsed));
        id = Some(parsed.ok_or_else(|| rejection(Reason::Invalid, "a request may name one namespace id, as a decimal number"))?);
    }
    Ok(id.map(GroupId))
}

/// Rejects a request that names the id of another namespace.
pub fn check_namespace_id(headers: &HeaderMap, field: Option<u64>, group: &GroupEntry) -> Result<(), Status> {
    match requested_namespace_id(headers, field)? {
        Some(id) if id != group.id => Err(replaced_status(&group.name, id)),
        _ => Ok(()),
    }
}

/// The status of a request that names another id than its namespace has.
pub fn replaced_status(name: &str, GroupId(id): GroupId) -> Status {
    let message = format!("the namespace `{name}` does not have the id {id}: it was restored or recovered, or removed and created again");
    rejection(Reason::NamespaceReplaced, message)
}

/// A response that names the namespace which it concerns.
pub fn namespace_response<T>(id: GroupId, message: T) -> Response<T> {
    let mut response = Response::new(message);
    response.metadata_mut().insert(NAMESPACE_ID, id.0.into());
    response
}

/// Parses a gRPC timeout: at most eight digits and a unit.
pub fn parse_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if digits.is_empty() || digits.len() > 8 {
        return None;
    }
    let count: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(count * 3600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeout_header_is_parsed() {
        for (text, millis) in [("5S", 5000), ("250m", 250), ("2M", 120_000), ("1H", 3_600_000), ("4000u", 4), ("99999999n", 99)] {
            assert_eq!(parse_timeout(text.as_bytes()).map(|t| t.as_millis()), Some(millis), "{text}");
        }
        for text in ["", "S", "5", "5s", "123456789S", "-1S", "1.5S"] {
            assert_eq!(parse_timeout(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn another_id_is_explained_by_a_restore_first() {
        let status = replaced_status("shop", GroupId(7));
        let expected = "the namespace `shop` does not have the id 7: it was restored or recovered, or removed and created again";
        assert_eq!(status.message(), expected);
        assert_eq!(status.code(), Code::NotFound);
    }

    #[test]
    fn long_message_keeps_its_cause_and_its_remedy() {
        let status = rejection(Reason::NotReady, format!("cause {} remedy", "é".repeat(50_000)));
        assert!(status.message().len() < 2500 && status.message().starts_with("cause") && status.message().ends_with("remedy"));
    }
}
