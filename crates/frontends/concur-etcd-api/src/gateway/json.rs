//! Converts between protobuf messages and JSON, using their descriptors.

use bytes::{Bytes, BytesMut};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use prost_reflect::{DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, SerializeOptions};
use std::io::Write;
use tonic::Status;

/// The largest message that is decoded at once. A decoded list of small keys takes dozens of times the memory of its encoding.
const PIECE_BYTES_MAX: usize = 64 << 10;

type ConversionResult<T> = Result<T, Box<dyn std::error::Error>>;

/// Parses one JSON object into an encoded message. Empty input is an empty message.
pub(super) fn parse_message(descriptor: &MessageDescriptor, json: &[u8]) -> Result<Vec<u8>, Status> {
    if json.trim_ascii().is_empty() {
        return Ok(Vec::new());
    }
    let mut reader = serde_json::Deserializer::from_slice(json);
    let message = deserialize(descriptor, &mut reader)?;
    reader.end().map_err(|error| invalid_json_status(&error))?;
    Ok(message.encode_to_vec())
}

/// Removes and parses the first JSON object in the buffer. Returns `None` if it is incomplete.
pub(super) fn take_next_message(descriptor: &MessageDescriptor, buffer: &mut BytesMut) -> Result<Option<Vec<u8>>, Status> {
    let mut values = serde_json::Deserializer::from_slice(buffer).into_iter::<serde_json::Value>();
    let consumed_bytes = match values.next() {
        None => return Ok(None),
        Some(Err(error)) if error.is_eof() => return Ok(None),
        Some(Err(error)) => return Err(invalid_json_status(&error)),
        Some(Ok(_)) => values.byte_offset(),
    };
    parse_message(descriptor, &buffer.split_to(consumed_bytes)).map(Some)
}

fn deserialize(
    descriptor: &MessageDescriptor,
    reader: &mut serde_json::Deserializer<serde_json::de::SliceRead<'_>>,
) -> Result<DynamicMessage, Status> {
    let options = DeserializeOptions::new().deny_unknown_fields(is_concur_message(descriptor));
    DynamicMessage::deserialize_with_options(descriptor.clone(), reader, &options).map_err(|error| match error.to_string() {
        // The parser quotes only the name of a field, or of an enum's value.
        text if is_concur_message(descriptor) && text.starts_with("unrecognized") => {
            let fields: Vec<_> = descriptor.fields().map(|field| field.name().to_owned()).collect();
            Status::invalid_argument(format!("{text:.200}; the fields of {} are [{}]", descriptor.name(), fields.join(", ")))
        }
        _ => invalid_json_status(&error),
    })
}

/// Whether a message belongs to one of Concur's own services, rather than to etcd's.
pub(super) fn is_concur_message(descriptor: &MessageDescriptor) -> bool {
    descriptor.package_name().starts_with("concur.")
}

fn is_admin_message(descriptor: &MessageDescriptor) -> bool {
    descriptor.package_name() == "concur.admin.v1"
}

/// The parser's message about a field quotes its contents, which may be a key, a value or a password.
fn invalid_json_status(error: &serde_json::Error) -> Status {
    let cause = match error.is_data() {
        true => format!("a field has the wrong type, or bytes are not in base64, at line {} column {}", error.line(), error.column()),
        false => error.to_string(),
    };
    Status::invalid_argument(format!("the request is not valid JSON for this call: {cause}"))
}

/// Converts an encoded message to JSON. A large text has little spare capacity, because the budget for responses counts only its length.
pub(super) fn to_json(descriptor: &MessageDescriptor, message: Bytes) -> Result<String, Status> {
    let conversion_error = |error: &dyn std::fmt::Display| Status::internal(format!("cannot convert the response to JSON: {error}"));
    // Base64 adds a third.
    let mut out = Vec::with_capacity(message.len() / 8 * 11 + 128);
    write_message(descriptor, message, &mut out).map_err(|error| conversion_error(&error))?;

    // mimalloc does not shrink a block that stays half full, so only a copy frees the rest.
    if out.len() > PIECE_BYTES_MAX && out.capacity() > out.len() / 8 * 9 {
        out = out.as_slice().to_vec();
    }
    String::from_utf8(out).map_err(|error| conversion_error(&error))
}

/// Writes a large message field by field. The administration service also writes absent fields, which takes the whole message.
fn write_message(descriptor: &MessageDescriptor, mut message: Bytes, out: &mut Vec<u8>) -> ConversionResult<()> {
    if message.len() <= PIECE_BYTES_MAX || is_admin_message(descriptor) {
        return write_piece(descriptor, message, out);
    }

    out.push(b'{');
    while !message.is_empty() {
        let (number, entries) = take_field(&mut message)?;
        let field = descriptor.get_field(number).filter(|field| !field.is_map());
        if let Some(field) = field
            && let Kind::Message(nested) = field.kind()
        {
            let (opening, closing) = if field.is_list() { ("[", "]") } else { ("", "") };
            write!(out, "\"{}\":{opening}", field.name())?;
            write_nested_messages(&nested, entries, out)?;
            write!(out, "{closing},")?;
            continue;
        }

        let mut object = Vec::new();
        write_piece(descriptor, entries, &mut object)?;
        if let [b'{', member @ .., b'}'] = &object[..]
            && !member.is_empty()
        {
            out.extend_from_slice(member);
            out.push(b',');
        }
    }
    out.pop_if(|last| *last == b',');
    out.push(b'}');
    Ok(())
}

/// Removes the entries of a message's first field, which every encoder here writes together. Also returns the field's number.
fn take_field(message: &mut Bytes) -> ConversionResult<(u32, Bytes)> {
    let mut rest = &message[..];
    let (number, wire_type) = decode_key(&mut &*rest)?;
    while !rest.is_empty() && decode_key(&mut &*rest)? == (number, wire_type) {
        decode_key(&mut rest)?;
        skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
    }
    let length = message.len() - rest.len();
    Ok((number, message.split_to(length)))
}

fn write_nested_messages(descriptor: &MessageDescriptor, mut entries: Bytes, out: &mut Vec<u8>) -> ConversionResult<()> {
    while !entries.is_empty() {
        let ((_, wire_type), mut message) = (decode_key(&mut entries)?, Bytes::new());
        prost::encoding::bytes::merge(wire_type, &mut message, &mut entries, DecodeContext::default())?;
        write_message(descriptor, message, out)?;
        out.extend((!entries.is_empty()).then_some(b','));
    }
    Ok(())
}

fn write_piece(descriptor: &MessageDescriptor, message: Bytes, out: &mut Vec<u8>) -> ConversionResult<()> {
    let message = DynamicMessage::decode(descriptor.clone(), message)?;
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .stringify_64_bit_integers(true)
        .skip_default_fields(!is_admin_message(descriptor));
    Ok(message.serialize_with_options(&mut serde_json::Serializer::new(out), &options)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_proto::etcdserverpb as pb;
    use prost_reflect::DescriptorPool;

    fn descriptor_of(name: &str) -> MessageDescriptor {
        DescriptorPool::decode(concur_proto::DESCRIPTORS).unwrap().get_message_by_name(&format!("etcdserverpb.{name}")).unwrap()
    }

    fn parse_range(json: &str) -> pb::RangeRequest {
        pb::RangeRequest::decode(&parse_message(&descriptor_of("RangeRequest"), json.as_bytes()).unwrap()[..]).unwrap()
    }

    #[test]
    fn requests_parse_in_all_client_formats() {
        let expected = pb::RangeRequest { key: "foo".into(), range_end: "fop".into(), revision: 7, sort_order: 2, ..Default::default() };
        for json in [
            r#"{"key":"Zm9v","range_end":"Zm9w","revision":"7","sort_order":"DESCEND"}"#,
            r#"{"key":"Zm9v","rangeEnd":"Zm9w","revision":7,"sortOrder":2,"unknown":[1]}"#,
        ] {
            assert_eq!(parse_range(json), expected, "{json}");
        }
        assert_eq!(parse_range(""), pb::RangeRequest::default());
        for invalid_json in ["{", "[]", r#"{"key":"*"}"#, r#"{"revision":"x"}"#, "{} {}", r#"{"revision":"99999999999999999999"}"#] {
            let error = parse_message(&descriptor_of("RangeRequest"), invalid_json.as_bytes()).unwrap_err();
            assert_eq!(error.code(), tonic::Code::InvalidArgument, "{invalid_json}");
        }
        let deeply_nested_json = format!("{}1{}", r#"{"success":[{"request_txn":"#.repeat(1000), "}]}".repeat(1000));
        assert!(parse_message(&descriptor_of("TxnRequest"), deeply_nested_json.as_bytes()).is_err());
    }

    #[test]
    fn only_concurs_own_requests_refuse_unknown_fields() {
        let pool = DescriptorPool::decode(concur_proto::DESCRIPTORS).unwrap();
        for (message, json, field) in [
            ("concur.txn.v1.CommitRequest", r#"{"id":"1","part":{"compares":[{"key":"aw=="}]}}"#, "compares"),
            ("concur.txn.v1.CommitRequest", r#"{"guard":{"ttl":[]}}"#, "ttl"),
            ("concur.lock.v1.AcquireRequest", r#"{"name":"a","wait":0}"#, "wait"),
        ] {
            let error = parse_message(&pool.get_message_by_name(message).unwrap(), json.as_bytes()).unwrap_err();
            assert!(error.message().contains(&format!("'{field}'")), "{error:?}");
        }
        assert!(parse_message(&descriptor_of("TxnRequest"), br#"{"compares":[]}"#).is_ok());
    }

    #[test]
    fn txn_oneof_fields_are_parsed() {
        let json = r#"{"compare":[{"target":"VALUE","key":"Zm9v","value":"YmFy"},{"result":"EQUAL","target":"MOD","mod_revision":"0"}],
            "success":[{"requestPut":{"key":"Zm9v","value":"YmFy"}},{"request_range":{"key":"Zm9v"}}]}"#;
        let txn = pb::TxnRequest::decode(&parse_message(&descriptor_of("TxnRequest"), json.as_bytes()).unwrap()[..]).unwrap();
        assert_eq!((txn.compare.len(), txn.success.len()), (2, 2));
        assert_eq!(txn.compare[0].target_union, Some(pb::compare::TargetUnion::Value("bar".into())));
        assert_eq!(txn.compare[1].target_union, Some(pb::compare::TargetUnion::ModRevision(0)));
        assert!(matches!(txn.success[0].request, Some(pb::request_op::Request::RequestPut(_))));
    }

    #[test]
    fn responses_match_etcd_json() {
        let header = Some(pb::ResponseHeader { cluster_id: u64::MAX, member_id: 2, revision: 3, raft_term: 4 });
        let kv = concur_proto::mvccpb::KeyValue {
            key: "foo".into(),
            value: "bar".into(),
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            lease: 0,
        };
        let response = pb::RangeResponse { header, kvs: vec![kv], more: false, count: 1 };
        let json = to_json(&descriptor_of("RangeResponse"), response.encode_to_vec().into()).unwrap();
        assert_eq!(
            json,
            r#"{"header":{"cluster_id":"18446744073709551615","member_id":"2","revision":"3","raft_term":"4"},"kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"3","version":"2","value":"YmFy"}],"count":"1"}"#
        );
        let grant_response = pb::LeaseGrantResponse { header: None, id: 5, ttl: 60, error: String::new() };
        assert_eq!(
            to_json(&descriptor_of("LeaseGrantResponse"), grant_response.encode_to_vec().into()).unwrap(),
            r#"{"ID":"5","TTL":"60"}"#
        );
        let alarm = pb::AlarmResponse { header: None, alarms: vec![pb::AlarmMember { member_id: 1, alarm: 1 }] };
        assert_eq!(
            to_json(&descriptor_of("AlarmResponse"), alarm.encode_to_vec().into()).unwrap(),
            r#"{"alarms":[{"memberID":"1","alarm":"NOSPACE"}]}"#
        );
    }

    #[test]
    fn conversion_in_pieces_equals_the_whole_and_keeps_no_spare_capacity() {
        let kv = |bytes| concur_proto::mvccpb::KeyValue { value: vec![7; bytes].into(), version: bytes as i64, ..Default::default() };
        let kvs = [0, PIECE_BYTES_MAX].into_iter().chain([1; 1000]).map(kv).collect();
        let range = pb::RangeResponse { header: Some(Default::default()), kvs, more: true, count: 3 };
        let op = pb::ResponseOp { response: Some(pb::response_op::Response::ResponseRange(range)) };
        let message = Bytes::from(pb::TxnResponse { header: None, succeeded: true, responses: vec![op; 2] }.encode_to_vec());

        let (descriptor, mut whole) = (descriptor_of("TxnResponse"), Vec::new());
        write_piece(&descriptor, message.clone(), &mut whole).unwrap();
        let json = to_json(&descriptor, message).unwrap();
        assert!(json.as_bytes() == whole);
        assert_eq!(json.capacity(), json.len());
    }

    #[test]
    fn stream_objects_are_parsed_incrementally() {
        let (descriptor, mut buffer, mut messages) = (descriptor_of("LeaseKeepAliveRequest"), BytesMut::new(), Vec::new());
        for byte in br#"{"ID":"1"}  {"ID":2}"# {
            buffer.extend_from_slice(&[*byte]);
            messages.extend(take_next_message(&descriptor, &mut buffer).unwrap());
        }
        let ids = messages.iter().map(|message| pb::LeaseKeepAliveRequest::decode(&message[..]).unwrap().id);
        assert_eq!(ids.collect::<Vec<_>>(), [1, 2]);
        assert!(take_next_message(&descriptor, &mut BytesMut::from("]")).is_err());
    }
}
