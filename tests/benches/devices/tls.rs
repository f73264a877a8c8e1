//! Measures the cost of mutual TLS 1.3: on established connections, per handshake compared with mosquitto, in
//! a reconnection storm, and in memory.

use std::sync::Arc;
use std::time::{Duration, Instant};

use integration_tests::service::{Service, free_address};
use integration_tests::swarm::{self, Lean, SENDERS, Secure};
use integration_tests::tls::Pki;

use crate::brokers::Kind;
use crate::{AT_A_TIME, BYTES, GATEWAY, MESSAGES, ROUNDS, Rounds, WINDOW, budget, fleet, idle_memory};

/// The pause between two timed confirms.
const PROBE_PAUSE: Duration = Duration::from_millis(1);
const PROBE_BACKLOG: usize = 5_000;

pub(crate) async fn run(count: usize, install: bool) {
    println!(
        "{count} devices with mutual TLS 1.3 and ECDSA P-256, {MESSAGES} messages of {BYTES} bytes each, {AT_A_TIME} at a time"
    );
    let (pki, numbers) = (Pki::default(), Vec::from_iter(0..count));
    let secure = |number| Secure { connector: pki.connector(&swarm::name(number)), resumes: false };
    let identities: Arc<[Secure]> = (0..=count).map(secure).collect();
    let config = format!("{}[devices]\ntls = true\nrequire_certificate = true\n", pki.section());
    let mut service = Service::prepare(GATEWAY).with_config(&config);
    service.restart();
    let mut devices = Lean::many(&service, &numbers, WINDOW);
    devices.iter_mut().zip(&*identities).for_each(|(device, tls)| device.tls = Some(tls.clone()));

    let devices = established(&mut service, &numbers, devices).await;
    let devices = handshakes(&mut service, &numbers, devices, (&pki, &identities), install).await;
    let mut probe = Lean::many(&service, &[count], 1).remove(0);
    probe.tls = Some(identities[count].clone());
    let devices = storm(&service, (count, probe), devices).await;
    let [calm, peak] = idle_memory(&mut service, &numbers, devices).await;
    println!("  an idle TLS device: {calm:.1} KiB of resident memory ({peak:.1} at the peak)");
}

async fn established(service: &mut Service, numbers: &[usize], devices: Vec<Lean>) -> Vec<Lean> {
    let (plain, plain_id, plain_devices) = fleet(numbers).await;
    let id = service.process().id();
    let mut sides = [(&plain, plain_id, plain_devices), (&*service, id, devices)];
    let mut rounds = <[Rounds; 2]>::default();
    for (_, _, devices) in &mut sides {
        *devices = swarm::take(std::mem::take(devices), AT_A_TIME, 0).await;
    }
    for _ in 0..ROUNDS {
        for ((service, id, devices), rounds) in sides.iter_mut().zip(&mut rounds) {
            swarm::feed(service, numbers, MESSAGES, BYTES).await;
            *devices = rounds.time(*id, swarm::take(std::mem::take(devices), AT_A_TIME, MESSAGES)).await;
        }
    }
    let all = numbers.len() * MESSAGES;
    let ratio = rounds[0].each(all)[0] / rounds[1].each(all)[0];
    println!("{}", rounds[0].row("connected, plain", all));
    println!("{}; {ratio:.2} x; {}", rounds[1].row("connected, TLS", all), budget(ratio >= 0.8, "0.8 x"));
    swarm::drain(std::mem::take(&mut sides[1].2), AT_A_TIME, 0).await
}

async fn handshakes(
    service: &mut Service,
    numbers: &[usize],
    mut devices: Vec<Lean>,
    (pki, identities): (&Pki, &Arc<[Secure]>),
    install: bool,
) -> Vec<Lean> {
    let (address, folder, id) = (free_address(), pki.folder().display(), service.process().id());
    let listener = format!(
        "listener {} 127.0.0.1\ncafile {folder}/ca.pem\ncertfile {folder}/server.pem\nkeyfile {folder}/server.key\n\
         crlfile {folder}/crl.pem\nrequire_certificate true\n",
        address.port()
    );
    let mosquitto = Kind::Mosquitto.start(install, &listener).await;
    if let Some((broker, _)) = mosquitto {
        swarm::each(numbers.to_vec(), AT_A_TIME, move |device| broker.register(device)).await;
    }
    let [mut full, mut resumed, mut theirs] = <[Rounds; 3]>::default();
    let set_resumes = |devices: &mut [Lean], resumes| {
        devices.iter_mut().filter_map(|device| device.tls.as_mut()).for_each(|tls| tls.resumes = resumes);
    };
    // Connect once, so that each device receives its first session ticket.
    set_resumes(&mut devices, true);
    devices = swarm::drain(devices, AT_A_TIME, 0).await;
    for _ in 0..3 {
        for (rounds, resumes) in [(&mut resumed, true), (&mut full, false)] {
            set_resumes(&mut devices, resumes);
            swarm::feed(service, numbers, MESSAGES, BYTES).await;
            devices = rounds.time(id, swarm::drain(devices, AT_A_TIME, MESSAGES)).await;
        }
        let Some((broker, (process, _))) = &mosquitto else { continue };
        let (broker, identities) = (*broker, Arc::clone(identities));
        let senders = (0..SENDERS).map(|sender| swarm::share(numbers, sender, MESSAGES));
        swarm::each(senders, SENDERS, move |share| broker.feed(share, BYTES)).await;
        let drain = move |device: usize| {
            let tls = identities[device].clone();
            async move { broker.drain_over(swarm::connect(address, Some(&tls)).await, device, MESSAGES).await }
        };
        theirs.time(process.id(), swarm::each(numbers.to_vec(), AT_A_TIME, drain)).await;
    }
    let all = numbers.len() * MESSAGES;
    let count = service.metric("mqe_tls_handshakes_resumed_total");
    println!("{}; {count} of {} resumed", resumed.row("resumed handshake", all), 3 * numbers.len());
    println!("{}", full.row("full handshake", all));
    if mosquitto.is_none() {
        println!("  mosquitto is not installed: give the word `install`, as root");
        return devices;
    }
    let ratio = theirs.each(all)[0] / full.each(all)[0];
    let row = theirs.row("the same, mosquitto", all);
    println!("{row}; the gateway is {ratio:.2} x as fast; {}", budget(ratio >= 1.0, "1 x"));
    devices
}

/// Times the confirms of one connected device, first alone and then while all other devices run full
/// handshakes at once.
async fn storm(service: &Service, (number, mut probe): (usize, Lean), mut devices: Vec<Lean>) -> Vec<Lean> {
    let (count, mut quiet, mut stormy) = (devices.len(), Vec::new(), Vec::new());
    let mut confirm = async |times: &mut Vec<Duration>| {
        times.push(probe.time_confirm().await);
        tokio::time::sleep(PROBE_PAUSE).await;
    };
    let mut lasted = Duration::ZERO;
    for _ in 0..3 {
        swarm::feed(service, &[number], PROBE_BACKLOG, 64).await;
        for _ in 0..PROBE_BACKLOG / 10 {
            confirm(&mut quiet).await;
        }
        let begun = Instant::now();
        let crowd = std::thread::spawn(move || {
            // Lower the priority, because production devices do not compete for the gateway's CPUs.
            rustix::process::nice(19).unwrap();
            swarm::runtime().block_on(swarm::drain(devices, count, 0))
        });
        for _ in (PROBE_BACKLOG / 10..PROBE_BACKLOG).take_while(|_| !crowd.is_finished()) {
            confirm(&mut stormy).await;
        }
        devices = crowd.join().unwrap();
        lasted += begun.elapsed() / 3;
    }
    let samples = stormy.len();
    let [quiet, stormy] = [quiet, stormy].map(|mut times| {
        times.sort_unstable();
        times[times.len() * 99 / 100]
    });
    let ratio = stormy.div_duration_f64(quiet);
    println!(
        "  p99 of a confirm: {quiet:.2?} quiet, {stormy:.2?} during {count} concurrent handshakes ({lasted:.2?} each time, \
         {samples} confirms); {ratio:.2} x; {}",
        budget(ratio <= 3.0, "3 x")
    );
    devices
}
