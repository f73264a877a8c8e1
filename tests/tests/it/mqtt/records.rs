//! The size of the TLS records that a client with small buffers is sent.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread::{self, JoinHandle};

use integration_tests::service::free_address;
use integration_tests::tls::Pki;
use integration_tests::tools;

use super::clients::run;
use super::{send, start};

/// The most that encryption adds to a record in TLS 1.2 or 1.3.
const OVERHEAD_BYTES: usize = 24;

/// Relays one connection. Returns the port, and a thread that yields the size of the server's largest record.
fn measure_records(server: SocketAddr) -> (u16, JoinHandle<usize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let relay = move || {
        let (client, _) = listener.accept().unwrap();
        let server = TcpStream::connect(server).unwrap();
        thread::scope(|scope| {
            // Errors are ignored, because either end may close first.
            scope.spawn(|| {
                let _ = std::io::copy(&mut &client, &mut &server);
                let _ = server.shutdown(Shutdown::Both);
            });
            let mut largest = 0;
            let mut header = [0; 5];
            while (&server).read_exact(&mut header).is_ok() {
                let mut body = vec![0; u16::from_be_bytes([header[3], header[4]]).into()];
                largest = largest.max(body.len());
                let _ = (&server).read_exact(&mut body);
                let _ = (&client).write_all(&[&header, &body[..]].concat());
            }
            largest
        })
    };
    (port, thread::spawn(relay))
}

#[suite::tools]
#[test]
fn class_and_listener_limit_tls_records() {
    tools::require_programs(&["mosquitto_sub"]);
    let pki = Pki::default();
    let [usual, small] = [(); 2].map(|()| free_address());
    let service = start(&format!(
        "{}[[class]]\nname = 'small'\npattern = 'DEV2'\ntls_record_bytes_max = 2048\n\
         [[listener]]\nname = 'usual'\nlisten = '{usual}'\ntls = true\n\
         [[listener]]\nname = 'small'\nlisten = '{small}'\ntls = true\ntls_record_bytes_max = 512\n",
        pki.config_section()
    ));
    let text = "x".repeat(20_000);
    for (id, listener, limit) in [("DEV1", usual, 16_384), ("DEV2", usual, 2048), ("DEV3", small, 512)] {
        send(&service, id, &[&text]);
        let (port, largest) = measure_records(listener);
        let ca = pki.file("ca.pem");
        let line =
            format!("mosquitto_sub -h 127.0.0.1 -p {port} --cafile {} -i {id} -q 1 -t # -C 1", ca.display());
        assert_eq!(run(&service, &line, &[]).trim_end(), text);
        let largest = largest.join().unwrap();
        assert!((limit..=limit + OVERHEAD_BYTES).contains(&largest), "{id}: {largest}");
    }
}
