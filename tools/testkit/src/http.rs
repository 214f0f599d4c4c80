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

/// Sends a request such as `GET /livez`. The response is empty if the server does not listen, or closes the connection.
pub fn try_request(address: &str, line: &str, body: &str) -> String {
    let mut response = String::new();
    let _ = exchange(address, &format!("{line} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()), &mut response);
    response
}

#[track_caller]
fn send_request(address: &str, request: &str) -> String {
    let mut response = String::new();
    exchange(address, request, &mut response).unwrap();
    response
}

fn exchange(address: &str, request: &str, response: &mut String) -> std::io::Result<usize> {
    let mut socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(crate::TIMEOUT))?;
    socket.write_all(request.as_bytes())?;
    socket.read_to_string(response)
}
