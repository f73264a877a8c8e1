//! Measures the cost of mutual TLS 1.3: on established connections, per handshake compared with mosquitto, in
//! a reconnection storm, and in memory.

use std::sync::Arc;
use std::time::{Duration, Instant};

use integration_tests::broker::{Addressing, Broker, Mosquitto};
use integration_tests::service::{Service, free_address};
use integration_tests::swarm::{self, ClientTls, MinimalDevice, Payload};
use integration_tests::tls::Pki;

use crate::{
    BYTES, CONCURRENCY, GATEWAY, MESSAGES, ROUNDS, RoundTimings, WINDOW, format_target_result, idle_memory,
    start_fleet,
};

/// The pause between two timed confirms.
const PROBE_PAUSE: Duration = Duration::from_millis(1);
const PROBE_BACKLOG: usize = 5_000;

pub(crate) async fn run(count: usize) {
    println!(
        "{count} devices with mutual TLS 1.3 and ECDSA P-256, {MESSAGES} messages of {BYTES} bytes each, {CONCURRENCY} at a time"
    );
    let (pki, numbers) = (Pki::default(), Vec::from_iter(0..count));
    let secure =
        |number| ClientTls { connector: pki.connector(&swarm::device_name(number)), resume_sessions: false };
    let identities: Arc<[ClientTls]> = (0..=count).map(secure).collect();
    let config = format!("{}[devices]\ntls = true\nrequire_certificate = true\n", pki.config_section());
    let mut service = Service::prepare(GATEWAY).with_config(&config);
    service.restart();
    let mut devices = MinimalDevice::create_many(&service, &numbers, WINDOW);
    devices.iter_mut().zip(&*identities).for_each(|(device, tls)| device.tls = Some(tls.clone()));

    let devices = measure_established_connections(&mut service, &numbers, devices).await;
    let devices = measure_handshakes(&mut service, &numbers, devices, &pki, &identities).await;
    let mut probe = MinimalDevice::create_many(&service, &[count], 1).remove(0);
    probe.tls = Some(identities[count].clone());
    let devices = measure_handshake_storm(&service, count, probe, devices).await;
    let [idle, peak] = idle_memory(&mut service, &numbers, devices).await;
    println!("  an idle TLS device: {idle:.1} KiB of resident memory ({peak:.1} at the peak)");
}

async fn measure_established_connections(
    service: &mut Service,
    numbers: &[usize],
    devices: Vec<MinimalDevice>,
) -> Vec<MinimalDevice> {
    let (plain, plain_id, plain_devices) = start_fleet(numbers).await;
    let id = service.process().id();
    let mut sides = [(&plain, plain_id, plain_devices), (&*service, id, devices)];
    let mut rounds = <[RoundTimings; 2]>::default();
    for (_, _, devices) in &mut sides {
        *devices = swarm::receive(std::mem::take(devices), CONCURRENCY, 0).await;
    }
    for _ in 0..ROUNDS {
        for ((service, id, devices), rounds) in sides.iter_mut().zip(&mut rounds) {
            swarm::put_backlog(service, numbers, MESSAGES, BYTES).await;
            *devices = rounds.time(*id, swarm::receive(std::mem::take(devices), CONCURRENCY, MESSAGES)).await;
        }
    }
    let total = numbers.len() * MESSAGES;
    let ratio = rounds[0].micros_per_op(total)[0] / rounds[1].micros_per_op(total)[0];
    println!("{}", rounds[0].row("connected, plain", total));
    println!(
        "{}; {ratio:.2} x; {}",
        rounds[1].row("connected, TLS", total),
        format_target_result(ratio >= 0.8, "0.8 x")
    );
    swarm::drain(std::mem::take(&mut sides[1].2), CONCURRENCY, 0).await
}

async fn measure_handshakes(
    service: &mut Service,
    numbers: &[usize],
    mut devices: Vec<MinimalDevice>,
    pki: &Pki,
    identities: &Arc<[ClientTls]>,
) -> Vec<MinimalDevice> {
    let (address, folder, id) = (free_address(), pki.folder().display(), service.process().id());
    let listener = format!(
        "listener {} 127.0.0.1\ncafile {folder}/ca.pem\ncertfile {folder}/server.pem\nkeyfile {folder}/server.key\n\
         crlfile {folder}/crl.pem\nrequire_certificate true\n",
        address.port()
    );
    let mosquitto = Mosquitto::start(&listener);
    if let Some(mosquitto) = &mosquitto {
        mosquitto.broker.register(numbers, CONCURRENCY).await;
    }
    let [mut full, mut resumed, mut mosquitto_rounds] = <[RoundTimings; 3]>::default();
    let set_resumes = |devices: &mut [MinimalDevice], resumes| {
        devices
            .iter_mut()
            .filter_map(|device| device.tls.as_mut())
            .for_each(|tls| tls.resume_sessions = resumes);
    };
    // Connect once, so that each device receives its first session ticket.
    set_resumes(&mut devices, true);
    devices = swarm::drain(devices, CONCURRENCY, 0).await;
    for _ in 0..3 {
        for (rounds, resumes) in [(&mut resumed, true), (&mut full, false)] {
            set_resumes(&mut devices, resumes);
            swarm::put_backlog(service, numbers, MESSAGES, BYTES).await;
            devices = rounds.time(id, swarm::drain(devices, CONCURRENCY, MESSAGES)).await;
        }
        let Some(Mosquitto { broker, process, .. }) = &mosquitto else { continue };
        broker.publish_backlog(numbers, MESSAGES, Payload::Binary(BYTES), Addressing::Broker).await;
        let identities = Arc::clone(identities);
        let drain = move |device: usize| {
            let tls = identities[device].clone();
            async move { Broker(address).drain(device, MESSAGES, Some(&tls)).await }
        };
        mosquitto_rounds
            .time(process.id(), swarm::map_concurrent(numbers.to_vec(), CONCURRENCY, drain))
            .await;
    }
    let total = numbers.len() * MESSAGES;
    let count = service.metric("mqe_tls_handshakes_resumed_total");
    println!("{}; {count} of {} resumed", resumed.row("resumed handshake", total), 3 * numbers.len());
    println!("{}", full.row("full handshake", total));
    if mosquitto.is_none() {
        return devices;
    }
    let ratio = mosquitto_rounds.micros_per_op(total)[0] / full.micros_per_op(total)[0];
    let row = mosquitto_rounds.row("the same, mosquitto", total);
    println!("{row}; the gateway is {ratio:.2} x as fast; {}", format_target_result(ratio >= 1.0, "1 x"));
    devices
}

/// Times the confirms of one connected device, first alone and then while all other devices run full
/// handshakes at once.
async fn measure_handshake_storm(
    service: &Service,
    number: usize,
    mut probe: MinimalDevice,
    mut devices: Vec<MinimalDevice>,
) -> Vec<MinimalDevice> {
    let (count, mut quiet, mut in_storm) = (devices.len(), Vec::new(), Vec::new());
    let mut confirm = async |times: &mut Vec<Duration>| {
        times.push(probe.time_confirm().await);
        tokio::time::sleep(PROBE_PAUSE).await;
    };
    let mut storm_time = Duration::ZERO;
    for _ in 0..3 {
        swarm::put_backlog(service, &[number], PROBE_BACKLOG, 64).await;
        for _ in 0..PROBE_BACKLOG / 10 {
            confirm(&mut quiet).await;
        }
        let started = Instant::now();
        let storm_thread = std::thread::spawn(move || {
            // Lower the priority, because production devices do not compete for the gateway's CPUs.
            rustix::process::nice(19).unwrap();
            swarm::runtime().block_on(swarm::drain(devices, count, 0))
        });
        for _ in (PROBE_BACKLOG / 10..PROBE_BACKLOG).take_while(|_| !storm_thread.is_finished()) {
            confirm(&mut in_storm).await;
        }
        devices = storm_thread.join().unwrap();
        storm_time += started.elapsed() / 3;
    }
    let samples = in_storm.len();
    let [quiet, in_storm] = [quiet, in_storm].map(|mut times| {
        times.sort_unstable();
        times[times.len() * 99 / 100]
    });
    let ratio = in_storm.div_duration_f64(quiet);
    println!(
        "  p99 of a confirm: {quiet:.2?} quiet, {in_storm:.2?} during {count} concurrent handshakes ({storm_time:.2?} each time, \
         {samples} confirms); {ratio:.2} x; {}",
        format_target_result(ratio <= 3.0, "3 x")
    );
    devices
}
