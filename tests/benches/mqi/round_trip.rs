//! Measures the overhead of sequential MQI calls over a bare TCP round trip.

use std::path::Path;
use std::time::{Duration, Instant};

use integration_tests::java::Java;
use integration_tests::mq::Mq;
use integration_tests::ping::{PacketSizes, PingClient, start_echo_server};
use integration_tests::relay::CapturingProxy;
use integration_tests::service::Service;
use mq_wire::{GetOptions, Mqmd, OpenOptions, Persistence, PutOptions};

use crate::{SAMPLE_TIME, median};

const BODY_BYTES: usize = 256;
const SAMPLES: usize = 9;
const QUEUE: &str = "DEV.QUEUE.1";
const JAVA_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn run() {
    let service = Service::start(env!("CARGO_BIN_EXE_mqe-gateway-measured"));
    let (put_sizes, get_sizes) = sizes(&service);
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let handle = app.open(QUEUE, "", OpenOptions::INPUT_SHARED | OpenOptions::OUTPUT).unwrap();
    let mut put_ping = PingClient::connect(start_echo_server(put_sizes), put_sizes);
    let mut get_ping = PingClient::connect(start_echo_server(get_sizes), get_sizes);
    for _ in 0..1_000 {
        put_and_get(&mut app, handle);
    }
    let (mut puts, mut gets, mut put_pings, mut get_pings) =
        <(Vec<f64>, Vec<f64>, Vec<f64>, Vec<f64>)>::default();
    for _ in 0..SAMPLES {
        put_pings.push(micros(SAMPLE_TIME, put_ping.round_trips_for(SAMPLE_TIME)));
        get_pings.push(micros(SAMPLE_TIME, get_ping.round_trips_for(SAMPLE_TIME)));
        let (mut put, mut get, mut calls) = (Duration::ZERO, Duration::ZERO, 0);
        while put + get < 2 * SAMPLE_TIME {
            let (one, other) = put_and_get(&mut app, handle);
            (put, get, calls) = (put + one, get + other, calls + 1);
        }
        puts.push(micros(put, calls));
        gets.push(micros(get, calls));
    }
    app.disconnect().unwrap();
    print("MQPUT", "mq-client", put_sizes, median(puts), median(put_pings));
    print("MQGET", "mq-client", get_sizes, median(gets), median(get_pings));
}

pub(crate) fn run_java() {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("interop-bench");
    std::fs::create_dir_all(&folder).unwrap();
    let java = Java::prepare(&folder);
    let service = Service::start(env!("CARGO_BIN_EXE_mqe-gateway-measured"));
    let (put_sizes, get_sizes) = java_sizes(&java, &service);
    let (put_echo, get_echo) = (start_echo_server(put_sizes), start_echo_server(get_sizes));
    let numbers = [service.mq().port().into(), put_echo.port().into(), put_sizes.request, put_sizes.response]
        .into_iter()
        .chain([get_echo.port().into(), get_sizes.request, get_sizes.response, BODY_BYTES, SAMPLES]);
    let args: Vec<String> = numbers.map(|number| number.to_string()).collect();
    let finished =
        java.run_for_benchmark("RoundTrip", &args, service.folder(), JAVA_TIMEOUT).assert_success();
    let values: Vec<f64> = finished.stdout.split_whitespace().map(|value| value.parse().unwrap()).collect();
    let [put, put_ping, get, get_ping] = values[..] else {
        panic!("expected four numbers: {}", finished.stdout)
    };
    print("MQPUT", "IBM's classes for Java", put_sizes, put, put_ping);
    print("MQGET", "IBM's classes for Java", get_sizes, get, get_ping);
}

fn print(call: &str, client: &str, sizes: PacketSizes, call_micros: f64, ping_micros: f64) {
    println!(
        "{call}, {BODY_BYTES} bytes, non-persistent, by {client}: {call_micros:.1} us; TCP ping-pong of {} and {} bytes: \
         {ping_micros:.1} us; {:.2} ping-pongs",
        sizes.request,
        sizes.response,
        call_micros / ping_micros
    );
}

fn micros(time: Duration, count: usize) -> f64 {
    time.as_secs_f64() * 1e6 / count as f64
}

fn message() -> Mqmd {
    Mqmd { persistence: Persistence::NOT_PERSISTENT, ..Mqmd::default() }
}

fn put_and_get(app: &mut Mq, handle: i32) -> (Duration, Duration) {
    let started = Instant::now();
    app.put(handle, message(), PutOptions::NO_SYNCPOINT, vec![b'x'; BODY_BYTES]).unwrap();
    let put = started.elapsed();
    app.get(handle, GetOptions::NO_SYNCPOINT, Duration::ZERO).unwrap().unwrap();
    (put, started.elapsed() - put)
}

/// Measures the sizes on the wire of a put and a get with mq-client.
fn sizes(service: &Service) -> (PacketSizes, PacketSizes) {
    const CALLS: usize = 100;
    let relay = CapturingProxy::start(service.mq(), &service.folder().join("sizes.pcap")).unwrap();
    let text = format!("DEV.APP.SVRCONN/TCP/127.0.0.1({})", relay.address().port());
    let mut app = Mq::connect(&mq_client::ConnectOptions::parse(&text).unwrap()).unwrap();
    let handle = app.open(QUEUE, "", OpenOptions::INPUT_SHARED | OpenOptions::OUTPUT).unwrap();
    let mut measure = |call: &mut dyn FnMut(&mut Mq)| {
        let (up, down) = relay.bytes();
        for _ in 0..CALLS {
            call(&mut app);
        }
        let (up_after, down_after) = relay.bytes();
        PacketSizes { request: (up_after - up) / CALLS, response: (down_after - down) / CALLS }
    };
    let put = measure(&mut |app| {
        app.put(handle, message(), PutOptions::NO_SYNCPOINT, vec![b'x'; BODY_BYTES]).unwrap();
    });
    let get = measure(&mut |app| {
        app.get(handle, GetOptions::NO_SYNCPOINT, Duration::ZERO).unwrap().unwrap();
    });
    app.disconnect().unwrap();
    (put, get)
}

/// Measures the sizes on the wire with IBM's classes, from the difference between a run with many calls and
/// one with few.
fn java_sizes(java: &Java, service: &Service) -> (PacketSizes, PacketSizes) {
    const FEW: usize = 10;
    const MANY: usize = 1_010;
    let relay = CapturingProxy::start(service.mq(), &service.folder().join("java-sizes.pcap")).unwrap();
    let bytes = |call: &str, count: usize| {
        let (up, down) = relay.bytes();
        let args =
            [call.to_owned(), relay.address().port().to_string(), BODY_BYTES.to_string(), count.to_string()];
        java.run("RoundTrip", &args, service.folder(), JAVA_TIMEOUT).assert_success();
        let (up_after, down_after) = relay.bytes();
        (up_after - up, down_after - down)
    };
    let call_sizes = |call: &str| {
        let ((few_up, few_down), (many_up, many_down)) = (bytes(call, FEW), bytes(call, MANY));
        let per_call = |few: usize, many: usize| (many - few) / (MANY - FEW);
        PacketSizes { request: per_call(few_up, many_up), response: per_call(few_down, many_down) }
    };
    (call_sizes("put"), call_sizes("get"))
}
