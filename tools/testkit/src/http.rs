//! Plain HTTP/1.0 requests. Each returns the whole response, with its status line and headers.

use std::io::{Read, Write};
use std::net::TcpStream;

/// Sends a GET request.
#[track_caller]
pub fn get(address: &str, path: &str) -> String {
    get_with_headers(address, path, "")
}

/// Sends a GET request with additional header lines.
#[track_caller]
pub fn get_with_headers(address: &str, path: &str, headers: &str) -> String {
    send_request(address, &format!("GET {path} HTTP/1.0\r\n{headers}\r\n"))
}

/// Sends a POST request.
#[track_caller]
pub fn post(address: &str, path: &str, body: &str) -> String {
    post_with_headers(address, path, "", body)
}

/// Sends a POST request with additional header lines.
#[track_caller]
pub fn post_with_headers(address: &str, path: &str, headers: &str, body: &str) -> String {
    send_request(address, &format!("POST {path} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len()))
}

#[track_caller]
fn send_request(address: &str, request: &str) -> String {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(crate::TIMEOUT)).unwrap();
    socket.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}
