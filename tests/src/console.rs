//! A minimal client of the web console.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

/// Sends a request and returns the whole response. The request is a POST if `form` is not empty.
pub fn request(address: SocketAddr, page: &str, headers: &[&str], form: &str) -> String {
    let method = if form.is_empty() { "GET" } else { "POST" };
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    let length = form.len();
    write!(
        stream,
        "{method} {page} HTTP/1.0\r\nHost: {address}\r\n{headers}Content-Length: {length}\r\n\r\n{form}"
    )
    .unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Returns the text between `start` and the next `end`.
#[track_caller]
pub fn between<'a>(text: &'a str, start: &str, end: char) -> &'a str {
    text.split_once(start).unwrap_or_else(|| panic!("{start} is not in {text}")).1.split(end).next().unwrap()
}

/// Logs in and returns the `Cookie` header for the new session.
pub fn log_in(address: SocketAddr, token: &str) -> String {
    let response = request(address, "/console/login", &[], &format!("token={token}"));
    format!("Cookie: {}", between(&response, "set-cookie: ", ';'))
}
