//! The clients against a bucket that fails in the ways of real ones. `retry` tests the default limits in virtual time.

use crate::bucket::PART_BYTES;
use crate::mock_bucket::{FAST_RETRIES, MockBucket, Request, Response, head, open_endpoint};
use crate::retry::RetryLimits;
use concur_backup::BackupStorage;
use concur_testkit::{CERTIFICATES, free_address};
use std::io::{self, ErrorKind, Read};
use std::time::Duration;

/// A slow machine only adds attempts.
const SHORT_TIMEOUT: RetryLimits = RetryLimits { attempt_timeout: Duration::from_millis(300), ..FAST_RETRIES };
const UPLOAD_STARTED: &str = "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>";
const UPLOAD_COMPLETED: &str = "<CompleteMultipartUploadResult><ETag>joined</ETag></CompleteMultipartUploadResult>";

fn put(storage: &dyn BackupStorage, size_bytes: usize) -> io::Result<Option<String>> {
    storage.put("backup/object", &mut io::repeat(0).take(size_bytes as u64))
}

fn has_checksum(request: &Request) -> bool {
    request.headers.contains_key("x-amz-checksum-sha256")
}

#[test]
fn upload_outlasts_errors_and_broken_and_stalled_connections() {
    let bucket = MockBucket::start(|request| match request.repetition {
        0 => Response::Stall(String::new()),
        1 => Response::Close(String::new()),
        2 => Response::new(502, "<html>Bad Gateway</html>"),
        3 => Response::new(429, ""),
        4 => Response::error(400, "RequestTimeout"),
        5..20 => Response::error(503, "SlowDown"),
        _ => Response::new(200, ""),
    });

    assert_eq!(put(&*bucket.open(SHORT_TIMEOUT, &[]), 10).unwrap().as_deref(), Some("tag"));
}

#[test]
fn download_resumes_after_a_broken_and_a_stalled_connection() {
    let bucket = MockBucket::start(|request| {
        let range = request.headers.get("range");
        let start = range.map_or(0, |range| range.trim_start_matches("bytes=").trim_end_matches('-').parse().unwrap());
        let status = if range.is_some() { 206 } else { 200 };
        let text = head(status, 9 - start, &format!("Content-Range: bytes {start}-8/9\r\n")) + &"abcdefghi"[start..start + 3];
        if start == 3 { Response::Stall(text) } else { Response::Close(text) }
    });

    let download = bucket.open(SHORT_TIMEOUT, &[]).get("backup/object").unwrap();
    assert_eq!(io::read_to_string(download).unwrap(), "abcdefghi");
    assert_eq!(bucket.requests().pop().unwrap().headers["if-match"], "\"tag\"");
}

#[test]
fn listing_repeats_only_the_failed_page() {
    let bucket = MockBucket::start(|request| {
        let page = |name: &str, more: &str| {
            let entry = format!("<CommonPrefixes><Prefix>series/{name}/</Prefix></CommonPrefixes>");
            Response::new(200, &format!("<ListBucketResult>{more}{entry}</ListBucketResult>"))
        };
        match (request.line.contains("continuation-token"), request.repetition) {
            (false, _) => page("first", "<NextContinuationToken>next</NextContinuationToken>"),
            (true, 0) => Response::new(503, ""),
            (true, _) => page("second", ""),
        }
    });

    let names = bucket.open(FAST_RETRIES, &[]).list("").unwrap();
    assert_eq!(Vec::from_iter(names.keys()), ["first", "second"]);
    assert_eq!(bucket.requests().len(), 3);
    assert!(bucket.requests()[0].line.contains("prefix=series%2F"));
}

#[test]
fn multipart_upload_outlasts_a_failed_part_and_a_lost_completion() {
    let bucket = MockBucket::start(|request| match (request.line.split(' ').next(), request.repetition) {
        _ if request.line.contains("?uploads") => Response::new(200, UPLOAD_STARTED),
        (Some("PUT"), 0) => Response::error(500, "InternalError"),
        (Some("PUT"), _) => Response::new(200, ""),
        (Some("POST"), 0) => Response::error(200, "InternalError"),
        (Some("POST"), 1) => Response::Close(String::new()),
        (Some("POST"), _) => Response::error(404, "NoSuchUpload"),
        _ => Response::Close(head(200, PART_BYTES + 1, "")),
    });

    assert_eq!(put(&*bucket.open(FAST_RETRIES, &[]), PART_BYTES + 1).unwrap().as_deref(), Some("tag"));
    assert!(bucket.requests().pop().unwrap().line.starts_with("HEAD"));
}

#[test]
fn conditional_put_is_repeated_after_a_conflict_until_it_has_lost() {
    let bucket = MockBucket::start(|request| match request.repetition {
        0 => Response::error(409, "ConditionalRequestConflict"),
        _ => Response::error(412, "PreconditionFailed"),
    });

    let error = bucket.open(FAST_RETRIES, &[]).create("rounds/0", b"{}").unwrap_err();
    assert!(error.to_string().contains("PreconditionFailed"), "{error}");
    assert_eq!(bucket.requests().len(), 2);
}

#[test]
fn lasting_refusals_fail_at_once_and_name_their_cause() {
    // The key is the response.
    let bucket = MockBucket::start(|request| {
        let segments = Vec::from_iter(request.line.split([' ', '/']));
        Response::error(segments[4].parse().unwrap(), segments[5])
    });
    let storage = bucket.open(FAST_RETRIES, &[]);

    let cases = [
        ("403/SignatureDoesNotMatch", ErrorKind::PermissionDenied, "the credentials are wrong"),
        ("403/RequestTimeTooSkewed", ErrorKind::Other, "this machine's clock"),
        ("403/InvalidObjectState", ErrorKind::Unsupported, "it is archived"),
        ("404/NoSuchBucket", ErrorKind::NotFound, "NoSuchBucket: A reason"),
        ("501/NotImplemented", ErrorKind::Other, "NotImplemented: A reason"),
    ];
    for (key, kind, start) in cases {
        let error = storage.get(key).err().expect(key);
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().starts_with(start), "{error}");
        assert!(!error.to_string().contains("secret"), "{error}");
    }
    assert_eq!(bucket.requests().len(), cases.len());
}

#[test]
fn closed_port_is_not_taken_for_an_outage() {
    let limits = RetryLimits { first_response_wait: Duration::from_millis(10), ..FAST_RETRIES };
    let storage = open_endpoint(&format!("http://{}", free_address()), limits, &[]);

    let error = put(&*storage, 10).unwrap_err().to_string();
    assert!(error.contains("refused") && error.ends_with("check the endpoint's address"), "{error}");
}

#[test]
fn bucket_with_object_lock_gets_checksums_after_its_first_refusal() {
    let bucket = MockBucket::start(|request| match request.line.starts_with("PUT") {
        true if has_checksum(request) => Response::new(200, ""),
        true => Response::error(400, "InvalidRequest"),
        false if request.line.contains("?uploads") => Response::new(200, UPLOAD_STARTED),
        false => Response::new(200, UPLOAD_COMPLETED),
    });
    let storage = bucket.open(FAST_RETRIES, &[]);

    put(&*storage, 10).unwrap();
    storage.create("rounds/0", b"{}").unwrap();
    put(&*storage, PART_BYTES).unwrap();
    let uploads = bucket.requests().into_iter().filter(|request| request.line.starts_with("PUT"));
    assert_eq!(Vec::from_iter(uploads.map(|request| has_checksum(&request))), [false, true, true, true]);
}

#[test]
fn bucket_that_refuses_checksums_gets_none_after_an_unrelated_refusal() {
    let bucket = MockBucket::start(|request| match request.repetition {
        _ if has_checksum(request) => Response::error(400, "InvalidArgument"),
        0 => Response::error(400, "InvalidRequest"),
        _ => Response::new(200, ""),
    });
    let storage = bucket.open(FAST_RETRIES, &[]);

    let error = put(&*storage, 10).unwrap_err();
    assert_eq!(error.to_string(), "InvalidRequest: A reason; and with a checksum: InvalidArgument: A reason");
    put(&*storage, 10).unwrap();
}

#[test]
fn deletion_needs_no_bulk_call_and_outlasts_an_error() {
    let bucket = MockBucket::start(|request| match request.repetition {
        _ if !request.line.starts_with("DELETE /bucket/series/backup/object ") => Response::error(501, "NotImplemented"),
        0 => Response::error(503, "SlowDown"),
        _ => Response::new(204, ""),
    });
    let storage = bucket.open(FAST_RETRIES, &[]);

    storage.delete("backup/object").unwrap();
    assert!(!storage.has_kept_deleted_versions());
}

#[test]
fn denied_deletion_is_told_from_other_failures() {
    let bucket = MockBucket::start(|_| Response::error(403, "AccessDenied"));

    assert_eq!(bucket.open(FAST_RETRIES, &[]).delete("backup/object").unwrap_err().kind(), ErrorKind::PermissionDenied);
}

#[test]
fn google_deletion_outlasts_an_error_and_names_a_retention_policy() {
    let bucket = MockBucket::start(|request| match request.repetition {
        _ if !request.line.starts_with("DELETE ") => Response::error(501, "NotImplemented"),
        0 => Response::error(503, "ServiceUnavailable"),
        1 => Response::new(204, ""),
        _ => Response::error(403, "RetentionPolicyNotMet"),
    });
    let storage = bucket.open_as_google();

    storage.delete("backup/object").unwrap();
    let error = storage.delete("backup/object").unwrap_err();
    assert!(error.to_string().starts_with("the bucket protects it"), "{error}");
}

#[test]
fn azure_deletion_reads_the_status_inside_its_batch() {
    let bucket = MockBucket::start(|request| {
        let status = [503, 500, 202, 409, 403, 404][request.repetition];
        let part = format!("Content-Type: application/http\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status} A reason.\r\n\r\n");
        let body = format!("--batch\r\n{part}\r\n--batch--\r\n");
        Response::Close(head(202, body.len(), "Content-Type: multipart/mixed; boundary=batch\r\n") + &body)
    });
    let storage = bucket.open_as_azure();

    storage.delete("backup/object").unwrap();
    for start in ["the bucket protects it", "the credentials are wrong"] {
        let error = storage.delete("backup/object").unwrap_err();
        assert!(error.to_string().starts_with(start), "{error}");
    }
    assert_eq!(storage.delete("backup/object").unwrap_err().kind(), ErrorKind::NotFound);
}

#[test]
fn lasting_outage_is_told_from_the_refusal_of_one_object() {
    let bucket = MockBucket::start(|_| Response::error(503, "SlowDown"));
    let storage = bucket.open(RetryLimits { outage_max: Duration::ZERO, ..FAST_RETRIES }, &[]);

    assert_eq!(storage.delete("backup/object").unwrap_err().kind(), ErrorKind::TimedOut);
}

#[test]
fn bucket_with_object_lock_reports_the_versions_that_a_deletion_leaves() {
    let bucket = MockBucket::start(|request| match request.line.split(' ').next() {
        Some("PUT") if has_checksum(request) => Response::new(200, ""),
        Some("PUT") => Response::error(400, "InvalidRequest"),
        Some("DELETE") => Response::Close(head(204, 0, "x-amz-delete-marker: true\r\n")),
        _ => Response::Close(head(404, 0, "x-amz-delete-marker: true\r\n")),
    });
    let storage = bucket.open(FAST_RETRIES, &[]);

    put(&*storage, 10).unwrap();
    assert!(storage.get("backup/hidden").is_err());
    assert!(!storage.has_kept_deleted_versions());

    storage.delete("backup/object").unwrap();
    assert!(storage.has_kept_deleted_versions());
}

#[test]
fn private_ca_is_trusted_once_it_is_named() {
    let bucket = MockBucket::start_with_tls("server", |_| Response::new(200, ""));

    let error = put(&*bucket.open(FAST_RETRIES, &[]), 10).unwrap_err().to_string();
    assert!(error.contains("AWS_CA_BUNDLE") && !error.contains("attempts"), "{error}");
    put(&*bucket.open(FAST_RETRIES, &[("AWS_CA_BUNDLE", &format!("{CERTIFICATES}/ca.pem"))]), 10).unwrap();
}

#[test]
fn self_signed_ca_certificate_is_refused_with_a_remedy() {
    let bucket = MockBucket::start_with_tls("tls", |_| Response::new(200, ""));
    let storage = bucket.open(FAST_RETRIES, &[("AWS_CA_BUNDLE", &format!("{CERTIFICATES}/tls.crt"))]);

    let error = put(&*storage, 10).unwrap_err().to_string();
    assert!(error.contains("basicConstraints=CA:FALSE") && !error.contains("attempts"), "{error}");
}
