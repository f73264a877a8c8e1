//! Measures the cost of the console with 100,000 devices: page load times, and throughput with and without
//! it.
//!
//! `cargo bench -p integration-tests --bench console [-- ROUNDS]`

#![expect(clippy::unwrap_used, reason = "benchmarks panic on failure")]

use std::net::SocketAddr;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use integration_tests::console::{log_in, request};
use integration_tests::process::{Process, processor_time};
use integration_tests::service::Service;

const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-under-test");
const DEVICE_SIM: &str = env!("CARGO_BIN_EXE_device-sim-under-test");
const DEVICES: u32 = 100_000;
/// The refresh interval of the overview page.
const REFRESH: Duration = Duration::from_secs(5);
/// The pages loaded in each refresh interval: the overview, and the slowest page of devices.
const OPEN_PAGES: [&str; 2] = ["", "devices?sort=waiting"];

fn main() {
    let rounds = std::env::args().skip(1).find_map(|arg| arg.parse().ok()).unwrap_or(7);
    let mut service = Service::prepare(GATEWAY).with_config("");
    restart(&mut service, true);
    let names: String = (0..DEVICES).map(|number| format!("SHOP{number:06}\n")).collect();
    std::fs::write(service.folder().join("names"), names).unwrap();
    run(&service, GATEWAY, "devices enrol --file names --out tokens --data data");

    let console = Console::log_in(&service);
    for page in ["", "devices", "devices?after=0:SHOP099000", "devices?sort=waiting", "devices?name=99999"] {
        let times = (0..21).map(|_| console.load(page).as_secs_f64() * 1e3).collect();
        println!("/console/{page}: {:.1} ms", median(times));
    }
    let (process, loads) = (service.process().id(), 100);
    let before = processor_time(process);
    OPEN_PAGES.iter().cycle().take(loads * OPEN_PAGES.len()).for_each(|page| _ = console.load(page));
    let share = (processor_time(process) - before).as_secs_f64() / loads as f64 / REFRESH.as_secs_f64();
    println!("processor time of an open console: {:.2} % of one core", share * 100.0);

    let mut ratios = Vec::new();
    for round in 0..rounds {
        let mut seconds = [0.0; 2];
        for is_open in [round % 2 == 0, round % 2 == 1] {
            service.stop();
            restart(&mut service, is_open);
            seconds[usize::from(is_open)] = deliver(&service, is_open).as_secs_f64();
        }
        println!("console off {:.2} s, open {:.2} s", seconds[0], seconds[1]);
        ratios.push(seconds[0] / seconds[1]);
    }
    println!(
        "throughput with an open console: {:.2} of that without (target: at least 0.95)",
        median(ratios)
    );
}

fn restart(service: &mut Service, console: bool) {
    let config = format!("[admin]\nconsole = {console}\n[devices]\ncount_max = 200000\n");
    std::fs::write(service.folder().join("under-test.toml"), config).unwrap();
    service.restart();
}

/// Returns the time that 200 devices take to receive 200,000 messages.
fn deliver(service: &Service, is_open: bool) -> Duration {
    let (done, waiting) = mpsc::channel::<()>();
    let console = is_open.then(|| Console::log_in(service));
    let operator = std::thread::spawn(move || {
        while let Some(console) = &console {
            OPEN_PAGES.iter().for_each(|page| _ = console.load(page));
            if waiting.recv_timeout(REFRESH) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
    });
    let (started, devices, mq) = (Instant::now(), service.devices(), service.server("DEV.APP.SVRCONN"));
    run(service, DEVICE_SIM, &format!("fleet --gateway {devices} --mq {mq} --devices 200 --messages 1000"));
    let elapsed = started.elapsed();
    drop(done);
    operator.join().unwrap();
    elapsed
}

fn run(service: &Service, program: &str, args: &str) {
    let mut command = Command::new(program);
    command.args(args.split(' ')).current_dir(service.folder());
    Process::run("load", command, service.folder(), Duration::from_secs(600)).assert_success();
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

struct Console {
    address: SocketAddr,
    cookie: String,
}

impl Console {
    fn log_in(service: &Service) -> Self {
        let token = std::fs::read_to_string(service.data().join("admin.token")).unwrap();
        Self { address: service.admin(), cookie: log_in(service.admin(), token.trim()) }
    }

    fn load(&self, page: &str) -> Duration {
        let started = Instant::now();
        let response = request(self.address, &format!("/console/{page}"), &[&self.cookie], "");
        assert_eq!(&response[9..12], "200");
        started.elapsed()
    }
}
