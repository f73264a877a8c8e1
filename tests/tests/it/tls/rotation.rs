//! The main use case with mutual TLS on every hop, while every certificate and the CA itself are replaced.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use integration_tests::{remote, swarm, tools, wait};
use mqe_device::{Connector, Device, DeviceOptions};
use tokio::sync::watch;

use super::*;
use crate::interop::java;
use crate::{mqsc, run_tool};

const DEVICES: usize = 40;
const SUITE: &str = "TLS_AES_128_GCM_SHA256";

fn device_name(number: usize) -> String {
    format!("DEV{number:05}")
}

fn message_number(text: &str) -> usize {
    text.split(':').next().unwrap().parse().unwrap()
}

fn messages_per_device() -> usize {
    tools::count(40, 4)
}

/// Runs one device, which replies to every message. Even-numbered devices keep one connection, and
/// odd-numbered ones reconnect every fifth message. The last quarter of the messages is read only after the
/// rotation.
async fn run_device(
    number: usize,
    options: DeviceOptions,
    tls: Connector,
    replied: Arc<AtomicUsize>,
    mut rotated: watch::Receiver<bool>,
) {
    let open = async || Device::open_with(options.clone(), Some(tls.clone())).await.unwrap();
    let mut device = open().await;
    for index in 0..messages_per_device() {
        rotated.wait_for(|done| *done || index < messages_per_device() * 3 / 4).await.unwrap();
        if number % 2 == 1 && index % 5 == 4 {
            device.close(TIMEOUT).await.unwrap();
            device = open().await;
        }
        let request = device.next(TIMEOUT).await.unwrap().unwrap_or_else(|| panic!("{:?}", device.status()));
        let text = String::from_utf8(request.message.payload.to_vec()).unwrap();
        assert_eq!(message_number(&text), number + index * DEVICES);
        device.answer(&[request.uid], vec![request.reply(text).unwrap()]).await.unwrap();
        replied.fetch_add(1, Ordering::Relaxed);
    }
    assert_eq!(device.flush(TIMEOUT).await.unwrap().open, 0);
    assert!(device.try_next().is_none());
    assert!(number % 2 == 1 || device.status().sessions == 1, "the rotation dropped a connection");
    assert!(device.close(TIMEOUT).await.unwrap());
}

/// Replaces the CA and all certificates in the order that the manual prescribes, and returns the new PKI.
fn rotate(pki: &Pki, services: [&Service; 2]) -> Pki {
    let reload = || services.map(|service| run_tool(service, &["reload"]));
    let replace = |from: &str, to: &str| std::fs::rename(pki.file(from), pki.file(to)).unwrap();
    let read = |name: &str| std::fs::read_to_string(pki.file(name)).unwrap();
    let new = Pki::default();
    std::os::unix::fs::symlink(new.folder(), pki.file("new")).unwrap();
    std::fs::write(pki.file("both.pem"), read("ca.pem") + &read("new/ca.pem")).unwrap();
    replace("both.pem", "ca.pem");
    reload();
    for stem in (0..DEVICES)
        .map(device_name)
        .inspect(|name| drop(new.ca.client(name).unwrap()))
        .chain(["server".to_owned()])
    {
        replace(&format!("new/{stem}.pem"), &format!("{stem}.pem"));
        replace(&format!("new/{stem}.key"), &format!("{stem}.key"));
    }
    reload();
    std::fs::copy(pki.file("new/ca.pem"), pki.file("only.pem")).unwrap();
    replace("only.pem", "ca.pem");
    reload();
    new
}

#[suite::java]
#[test]
fn delivery_is_exactly_once_during_rotation() {
    let java = java();
    tools::require_programs(&["openssl"]);
    let pki = Pki::default();
    let section: String = pki
        .config_section()
        .lines()
        .filter(|line| !line.starts_with("crl"))
        .flat_map(|line| [line, "\n"])
        .collect();
    let config =
        format!("{section}[queue_manager]\ntls = true\nrequire_tls = true\n[gateway]\nname = 'GATEHQ'\n");
    let mut hq = Service::prepare(GATEWAY).with_names("QM1", "GATEHQ").with_config(&config);
    hq.restart();
    mqsc(&hq, remote::DEFINITIONS);
    alter_app_channel(&hq, "SSLCIPH(ANY_TLS13) SSLPEER('CN=java')");
    hq.mqsc("ALTER CHANNEL(DEV.ADMIN.SVRCONN) CHLTYPE(SVRCONN) SSLCIPH(ANY_TLS13) SSLPEER('CN=localhost')");
    let gateway_config =
        format!("{section}[gateway]\nlocal = false\n[devices]\ntls = true\nrequire_certificate = true\n");
    let mut gateway = remote::gateway(GATEWAY, &hq, "tls = true", &gateway_config);
    gateway.restart();
    let fleet = |pki: &Pki, args: String| {
        let args: Vec<String> = args.split(' ').map(str::to_owned).collect();
        java.start_with(&pki.java_options(SUITE, Some("java")), "Fleet", &args, hq.folder())
    };
    let messages = DEVICES * messages_per_device();
    let (port, old_connector) = (hq.mq().port(), pki.connector("DEV99999"));
    let putter = fleet(&pki, format!("put {port} {DEVICES} {messages} 20 500"));

    let (replied, (rotation_done, rotated)) = (Arc::new(AtomicUsize::new(0)), watch::channel(false));
    let address = gateway.devices().to_string();
    let device = |number| {
        (
            number,
            DeviceOptions::new(&address, device_name(number).parse().unwrap()),
            pki.connector(&device_name(number)),
        )
    };
    let (devices, progress) = (Vec::from_iter((0..DEVICES).map(device)), Arc::clone(&replied));
    let new = std::thread::scope(|scope| {
        let run = move |(number, options, tls)| {
            run_device(number, options, tls, Arc::clone(&progress), rotated.clone())
        };
        scope.spawn(|| swarm::runtime().block_on(swarm::map_concurrent(devices, DEVICES, run)));
        wait::until("the first replies", TIMEOUT, || {
            (replied.load(Ordering::Relaxed) > messages / 10).then_some(())
        });
        let (done, new) = (rotation_done, rotate(&pki, [&hq, &gateway]));
        done.send(true).unwrap();
        new
    });
    putter.wait(TIMEOUT).assert_success();

    let replies = fleet(&new, format!("answers {port} DEV.QUEUE.1 {messages} 60000"))
        .wait(TIMEOUT)
        .assert_success()
        .stdout;
    let mut numbers: Vec<usize> = replies.lines().map(message_number).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..messages));
    wait::until("an empty device store", TIMEOUT, || {
        (gateway.status()["area"]["messages"] == 0).then_some(())
    });
    for queue in ["GATE1", "DEV.QUEUE.1", "DEV.DEAD.LETTER.QUEUE", "SYSTEM.DEAD.LETTER.QUEUE"] {
        assert_eq!(hq.depth(queue), 0, "{queue}");
    }
    let log = gateway.log();
    assert!(
        !log.split_once("certificates reloaded").unwrap().1.contains("RETRYING"),
        "the rotation interrupted the source"
    );
    swarm::runtime().block_on(async {
        let options = DeviceOptions::new(&address, "DEV99999".parse().unwrap());
        let mut stale = Device::open_with(options, Some(old_connector)).await.unwrap();
        stale.until(TIMEOUT, |status| status.trouble.is_some()).await.unwrap();
        assert_contains(&stale.status().trouble.unwrap(), "does not trust the CA");
    });
}
