//! IBM's JMS client sends an update to shops of all protocols, over links that break and through kills and a takeover.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use integration_tests::cutting::{Course, CuttingLink};
use integration_tests::device::Device;
use integration_tests::ha::{Node, Role};
use integration_tests::jms::Api;
use integration_tests::mqtt::{Client, QoS, connect};
use integration_tests::postgres::Cluster;
use integration_tests::service::Service;
use integration_tests::swarm::Payload;
use integration_tests::{tools, wait};
use tokio::sync::watch;

use crate::groups::wait_for_copies;
use crate::large_messages::{expect_notice, raise_mq_limits, sha256};
use crate::{DEVICE_SIM, GATEWAY};

const KILLS: u64 = 3;
const TIMEOUT: Duration = Duration::from_secs(1_200);

/// Runs curl against the gateway, whatever host the URL names. Returns the status and `Mq-Uid` if it succeeds.
fn curl(link: &CuttingLink, args: &[&str]) -> Option<(u16, String)> {
    let mut command = Command::new("curl");
    command.args(["-fs", "--noproxy", "*", "--connect-to", &format!("::{}", link.address)]);
    let output = command.args(["-w", "%{http_code} %header{mq-uid}"]).args(args).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    output.status.success().then(|| (text[..3].parse().unwrap(), text[4..].to_owned()))
}

/// Downloads with `curl -C -` and confirms. Returns the digest of the file.
fn download_with_curl(link: &CuttingLink, shop: &str, url: &str, folder: &Path) -> String {
    let file = folder.join(shop);
    let (_, uid) = wait::until("the download", TIMEOUT, || {
        curl(link, &["-C", "-", "-o", file.to_str().unwrap(), url]).filter(|(status, _)| *status != 204)
    });
    let message = format!("http://gateway/v1/devices/{shop}/messages/{uid}");
    wait::until("the confirm", TIMEOUT, || curl(link, &["-X", "DELETE", &message]));
    sha256(&fs::read(file).unwrap())
}

fn download_natively(link: &CuttingLink, shop: &str, folder: &Path) -> String {
    let output = folder.join(shop);
    let args = ["--max", "1", "--wait", "600", "--output-dir", output.to_str().unwrap()];
    Device::new(DEVICE_SIM, link.address, shop, folder).start_pull(&args).wait(TIMEOUT).assert_success();
    let files = Vec::from_iter(fs::read_dir(output).unwrap().map(|file| file.unwrap().path()));
    assert_eq!(files.len(), 1, "{shop}");
    sha256(&fs::read(&files[0]).unwrap())
}

#[suite::tools]
#[test]
fn update_reaches_every_shop_once() {
    let java = super::client(Api::Javax);
    tools::require_programs(&["curl"]);
    let cluster = Cluster::start(0);
    let length: u64 = tools::count(100_000_000, 20_000_000);
    let shops = Vec::from_iter((0..tools::count(50, 3)).map(|number| format!("SHOP{number}")));
    let config = format!(
        "[devices]\nlisted = {shops:?}\nmessage_bytes_max = 104857600\n[http]\npublic_url = 'http://gateway'\n\
         [ha]\nlease_ms = 4000"
    );
    let mut nodes =
        ["a", "b"].map(|name| Node::new(Service::prepare(GATEWAY).with_protocols(), &cluster, name, &config));
    nodes[0].start();
    nodes[0].wait_until(Role::Active);
    raise_mq_limits(&nodes[0]);
    let folder = integration_tests::process::folder();
    let folder = folder.path();
    let update = Payload::Binary(length as usize).generate();
    let file = folder.join("update");
    fs::write(&file, &update).unwrap();
    super::run(java, &nodes[0], Vec::new(), "Update", &["UPDATES%/all", file.to_str().unwrap()]);
    wait_for_copies(&nodes[0], shops.len() as u64);

    // The links stall a little after the point of each fault, so that every fault interrupts every download.
    let fault_at = |fault: u64| length * (fault + 1) / (KILLS + 3);
    let courses_to =
        |node: &Node, bytes_max| [node.devices(), node.http()].map(|gateway| Course { gateway, bytes_max });
    let courses = courses_to(&nodes[0], fault_at(0) + length / 10).map(watch::Sender::new);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let links = Vec::from_iter((0..shops.len()).map(|number| {
        let course = courses[usize::from(number % 3 > 0)].subscribe();
        CuttingLink::start(&runtime, course, tools::count(5_000_000, 2_000_000) + number * 7_919)
    }));
    let url_of = |(number, shop): (usize, &String)| match number % 3 {
        0 => None,
        1 => Some(format!("http://gateway/v1/devices/{shop}/messages/next?wait=5")),
        _ => Some(expect_notice(&mut Client::connect_and_subscribe(&nodes[0], shop, QoS::AtLeastOnce)).url),
    };
    let urls = Vec::from_iter(shops.iter().enumerate().map(url_of));
    std::thread::scope(|scope| {
        let downloads = Vec::from_iter(shops.iter().zip(&links).zip(&urls).map(|((shop, link), url)| {
            scope.spawn(move || match url {
                Some(url) => download_with_curl(link, shop, url, folder),
                None => download_natively(link, shop, folder),
            })
        }));
        for fault in 0..=KILLS {
            let has_advanced = || links.iter().all(|link| link.sent_bytes() >= fault_at(fault)).then_some(());
            wait::until("progress", TIMEOUT, has_advanced);
            let is_takeover = fault == KILLS;
            if is_takeover {
                nodes[1].start();
                nodes[1].wait_until(Role::Standby);
                nodes[0].destroy();
            } else {
                nodes[0].kill();
                nodes[0].start();
            }
            let active = &mut nodes[usize::from(is_takeover)];
            active.wait_until(Role::Active);
            let bytes_max = if is_takeover { u64::MAX } else { fault_at(fault + 1) + length / 10 };
            courses
                .iter()
                .zip(courses_to(active, bytes_max))
                .for_each(|(sender, course)| _ = sender.send_replace(course));
        }
        let digest = sha256(&update);
        downloads.into_iter().for_each(|download| assert_eq!(download.join().unwrap(), digest));
    });

    wait_for_copies(&nodes[1], 0);
    assert_eq!(nodes[1].status()["area"]["ends"]["delivered"], shops.len());
    assert_eq!(nodes[1].depth("DEV.DEAD.LETTER.QUEUE"), 0);
    Client::connect(&nodes[1], connect("SHOP2", false), true).sync();
    for (protocol, name) in ["native", "HTTP", "MQTT"].into_iter().enumerate() {
        let own = || links.iter().skip(protocol).step_by(3);
        let ratio = own().map(CuttingLink::sent_bytes).max().unwrap() as f64 / length as f64;
        println!(
            "{name}: at most {ratio:.3} times the size, at least {} cuts",
            own().map(CuttingLink::cuts).min().unwrap()
        );
        assert!(ratio <= 1.2 && own().all(|link| link.cuts() > 0), "{name}: {ratio}");
    }
}
