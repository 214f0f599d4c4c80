//! Rewrites tonic's clients and servers so that cold methods go through `concur-proto`'s `cold_method` module.
//!
//! Only the bodies of functions change. The rewrite relies on the layout of tonic's output, and panics if it misses a marker.

use protox::prost_reflect::prost_types::FileDescriptorSet;
use std::fs;
use std::ops::Range;
use std::path::Path;

/// The unary methods that keep their own copy of tonic's code, which saves a few allocations in each call. Streams always keep theirs.
const HOT_METHODS: [&str; 11] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.KV/Txn",
    "/concur.v1.Concur/Execute",
    "/concur.v1.Concur/Read",
    "/concur.lock.v1.Locks/KeepAlive",
    "/concur.txn.v1.Transactions/Begin",
    "/concur.txn.v1.Transactions/Prepare",
    "/concur.txn.v1.Transactions/Commit",
    "/concur.txn.v1.Transactions/Resolve",
];

/// Rewrites the files in `directory`, which were generated from `set`.
pub(crate) fn rewrite(set: &FileDescriptorSet, directory: &Path) {
    let mut hot_count = 0;
    for file in &set.file {
        let generated = directory.join(format!("{}.rs", file.package()));
        let mut text = fs::read_to_string(&generated).expect("generated text");
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                if HOT_METHODS.contains(&path.as_str()) {
                    hot_count += 1;
                } else if !method.client_streaming() && !method.server_streaming() {
                    rewrite_client(&mut text, &path);
                    rewrite_server(&mut text, &path);
                }
            }
        }
        fs::write(&generated, text).expect("the generated file is writable");
    }
    assert_eq!(hot_count, HOT_METHODS.len(), "HOT_METHODS names a method that no .proto declares");
}

/// Replaces the body of the client's method.
fn rewrite_client(text: &mut String, path: &str) {
    // The client precedes the server, so the first mention of the path is in this body.
    let mention = text.find(&format!("\"{path}\"")).expect("the client names the path");
    let signature = text[..mention].rfind("pub async fn ").expect("the path is in a method");
    let output = &text[find_between(text, signature, "tonic::Response<", ">")];
    let new_body = format!(
        r#"
            use crate::cold_method::{{BoxedCodec, BoxedMessage, call}};
            let path = "{path}";
            let request = request.into_request().map(BoxedMessage::new);
            let codec = BoxedCodec::decoding::<{output}>();
            let response = call(&mut self.inner, path, request, codec).await?;
            Ok(response.map(BoxedMessage::downcast))"#
    );
    let body = find_between(text, signature, "> {", "\n        }\n");
    text.replace_range(body, &new_body);
}

/// Replaces the body of the server's match arm.
fn rewrite_server(text: &mut String, path: &str) {
    let body = find_between(text, 0, &format!("\"{path}\" => {{"), "\n                }\n");
    let method = &text[find_between(text, body.start, "<T as ", "(")];
    let new_body = format!(
        r#"
                    let settings = crate::cold_method::ServerSettings {{
                        accept_compression_encodings: self.accept_compression_encodings,
                        send_compression_encodings: self.send_compression_encodings,
                        max_decoding_message_size: self.max_decoding_message_size,
                        max_encoding_message_size: self.max_encoding_message_size,
                    }};
                    crate::cold_method::serve(
                        self.inner.clone(),
                        |inner, request| <T as {method}(inner, request),
                        settings,
                        req,
                    )"#
    );
    text.replace_range(body, &new_body);
}

/// The range between the first `opening` after `offset` and the next `closing`.
fn find_between(text: &str, offset: usize, opening: &str, closing: &str) -> Range<usize> {
    let find = |from: usize, marker: &str| from + text[from..].find(marker).unwrap_or_else(|| panic!("tonic's output lacks {marker:?}"));
    let start = find(offset, opening) + opening.len();
    start..find(start, closing)
}
