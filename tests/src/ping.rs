//! A bare TCP echo server and client. Benchmarks use them to measure the host's best possible round trip in
//! the same run.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

/// The sizes of a request and its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// The size of a request, in bytes.
    pub question: usize,
    /// The size of a response, in bytes.
    pub answer: usize,
}

/// Starts a server that responds to every request, with one thread per connection, and returns its address.
/// It runs until the process exits.
pub fn echo(sizes: Sizes) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let address = listener.local_addr().expect("it is bound");
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            std::thread::spawn(move || {
                let (mut question, answer) = (vec![0; sizes.question], vec![0; sizes.answer]);
                stream.set_nodelay(true).ok();
                while stream.read_exact(&mut question).is_ok() && stream.write_all(&answer).is_ok() {}
            });
        }
    });
    address
}

/// A bare TCP connection to an echo server.
#[derive(Debug)]
pub struct Ping {
    stream: TcpStream,
    question: Vec<u8>,
    answer: Vec<u8>,
}

impl Ping {
    /// Connects to an [`echo`] server that was started with the same sizes.
    pub fn connect(address: SocketAddr, sizes: Sizes) -> Self {
        let stream = TcpStream::connect(address).expect("the echo listens");
        stream.set_nodelay(true).expect("it is a socket");
        Self { stream, question: vec![0; sizes.question], answer: vec![0; sizes.answer] }
    }

    /// Sends one request and reads its response.
    pub fn round(&mut self) {
        self.stream.write_all(&self.question).expect("the echo reads");
        self.stream.read_exact(&mut self.answer).expect("the echo answers");
    }

    /// Makes round trips for the duration `span`, and returns their number.
    pub fn rounds(&mut self, span: Duration) -> usize {
        let begun = Instant::now();
        let mut rounds = 0;
        while begun.elapsed() < span {
            self.round();
            rounds += 1;
        }
        rounds
    }
}
