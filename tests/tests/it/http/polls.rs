//! Long polls that are abandoned, or that overlap requests from another address.

use super::*;

/// Returns the connection of a poll that is waiting in the gateway.
fn waiting_poll(service: &Service) -> TcpStream {
    // The poll that arrives second ends the other one.
    let mut polls = Vec::from([(); 2].map(|()| begin_request(service, "GET messages/next?wait=60", &[], "")));
    polls.iter().for_each(|poll| poll.set_nonblocking(true).unwrap());
    let has_ended = |poll: &TcpStream| poll.peek(&mut [0]).is_ok();
    let ended = wait::until("a response", Duration::from_secs(60), || polls.iter().position(has_ended));
    let poll = polls.remove(1 - ended);
    poll.set_nonblocking(false).unwrap();
    poll
}

#[test]
fn abandoned_poll_takes_no_message() {
    let service = start("");
    let mut poll = waiting_poll(&service);
    poll.shutdown(Shutdown::Write).unwrap();
    assert_eq!(poll.read(&mut [0]).unwrap(), 0);
    // The session handles this request after the end of the poll.
    assert_eq!(call(&service, "POST queues/DEV.QUEUE.1", &[], "up").status, 201);
    send(&service, "DEV_1", &["one"]);
    assert_eq!(service.device("DEV-1").unwrap()["in_doubt"], 0);
    assert_eq!(get_next_message(&service).body, "one");
}

/// Only Linux has a second loopback address by default.
#[cfg(target_os = "linux")]
#[suite::tools]
#[test]
fn addresses_share_a_session() {
    integration_tests::tools::require_programs(&["curl"]);
    let service = start("");
    let poll = waiting_poll(&service);
    let url = format!("http://{}/v1/devices/DEV-1/queues/Q@DEV_1", service.http());
    let args = ["--noproxy", "*", "-fsS", "--interface", "127.0.0.2", "-d", "one", &url];
    assert!(std::process::Command::new("curl").args(args).status().unwrap().success());
    assert_eq!(read_response(poll).body, "one");
}
