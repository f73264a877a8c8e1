//! Measures operators' work on 100,000 devices: a bulk action, and open consoles with a follower.

use std::process::Command;
use std::time::{Duration, Instant};

use integration_tests::linked::app;
use integration_tests::process::{Process, processor_time};
use integration_tests::service::Service;
use integration_tests::{console, wait};

use crate::table::{Measure, Side, Table};
use crate::{program, scaled};

const DEVICES: usize = 100_000;
const TIMEOUT: Duration = Duration::from_secs(300);
/// The interval between the messages that arrive while the consoles are open.
const PUT_INTERVAL: Duration = Duration::from_millis(100);
const MIXED_PAGES: [&str; 10] = [
    "overview",
    "overview",
    "overview",
    "devices",
    "devices?sort=waiting",
    "devices?state=attention",
    "device?name=DEV000001",
    "device?name=DEV000002",
    "dead-letters",
    "groups",
];

pub(crate) async fn run(table: &mut Table) {
    let config = "[[class]]\nname = 'shops'\npattern = 'DEV*'\n[[group]]\nname = 'north'\npattern = 'DEV01*'";
    let mut service = Service::prepare(&program()).with_config(config);
    service.restart();
    let bulk = scaled(DEVICES / 10);
    shell(&service, &format!("seq -f DEV%06g {} | gw devices enrol --file - >/dev/null", scaled(DEVICES)));
    shell(&service, &format!("seq -f NEW%05g {bulk} >new; gw devices enrol --file new >/dev/null"));

    let pause = ("gw devices resume 'NEW*' --yes", "gw devices pause 'NEW*' --yes");
    let enrol = ("gw devices remove 'NEW*' --yes >/dev/null", "gw devices enrol --file new >/dev/null");
    let mut sides =
        [Side { name: "pause by pattern", state: pause }, Side { name: "enrol from a file", state: enrol }];
    let round = async |(prepare, measured): &mut (&str, &str)| {
        shell(&service, prepare);
        let started = Instant::now();
        shell(&service, measured);
        vec![(started.elapsed().as_secs_f64() * 1e3).into()]
    };
    table.rotate(&[Measure("A command on 10,000 devices", "ms")], &mut sides, round).await;

    shell(&service, enrol.0);
    shell(&service, "echo prices | gw send /all PRICES; seq 1000 | gw amqsput NOWHERE GATE1");
    wait::until("the copies", TIMEOUT, || {
        (service.status()["area"]["messages"] == scaled(DEVICES)).then_some(())
    });
    let searches =
        Vec::from_iter((0..10).map(|digit| format!("devices?name={digit}&sort=oldest&state=waiting")));
    let mut sides = [
        Side { name: "ten mixed consoles and a follower", state: MIXED_PAGES.map(str::to_owned).into() },
        Side { name: "ten different searches and a follower", state: searches },
        Side { name: "nobody watches", state: Vec::new() },
    ];
    let watch = async |pages: &mut Vec<String>| {
        // The application's client blocks, and has a runtime of its own.
        vec![std::thread::scope(|scope| scope.spawn(|| watch(&mut service, pages)).join().unwrap())]
    };
    table
        .once(
            &[Measure("100,000 devices with a backlog, and 10 puts a second", "% of a core")],
            &mut sides,
            watch,
        )
        .await;
}

fn command(service: &Service, line: &str) -> Command {
    let mut command = Command::new("sh");
    command
        .args(["-ec", &format!(r#"gw() {{ "$0" "$@" --data "$DATA"; }}; {line}"#), &program()])
        .current_dir(service.folder());
    command.env("DATA", service.data());
    command
}

pub(crate) fn shell(service: &Service, line: &str) {
    let output = command(service, line).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
}

/// Refreshes each page as its script does. Returns the share of a core that the service and the follower use.
fn watch(service: &mut Service, pages: &[String]) -> f64 {
    let id = service.process().id();
    let token = std::fs::read_to_string(service.data().join("admin.token")).unwrap();
    let mut consoles = Vec::from_iter(pages.iter().zip(0..).map(|(page, number)| {
        let (cookie, path) = (console::log_in(service.admin(), token.trim()), format!("/console/{page}"));
        let html = console::request(service.admin(), &path, &[&cookie], "");
        // Spread the refreshes, because simultaneous ones could share work.
        (Duration::from_millis(500) * number, cookie, path, html)
    }));
    let follow = || {
        Process::start(
            "follower",
            command(service, r#"exec "$0" trace --follow --data "$DATA" >/dev/null"#),
            service.folder(),
        )
    };
    let follower = (!pages.is_empty()).then(follow);
    let used = || {
        processor_time(id)
            + follower.as_ref().map_or(Duration::ZERO, |follower| processor_time(follower.id()))
    };
    let (mut app, started, before) = (app(service), Instant::now(), used());
    for step in 1..=scaled(600) as u32 {
        app.put_one(&format!("ORDERS%DEV{step:06}"), "GATE1", "order").unwrap();
        for (due, cookie, path, html) in consoles.iter_mut().filter(|(due, ..)| *due <= started.elapsed()) {
            let cursor = format!("Mqe-Cursor: {}", console::between(html, "data-cursor=\"", '"'));
            *html = console::request(service.admin(), path, &[cookie, "Mqe-Refresh: 1", &cursor], "");
            assert!(html.starts_with("HTTP/1.0 200"), "{html}");
            *due += Duration::from_secs_f64(console::between(html, "data-refresh=\"", '"').parse().unwrap());
        }
        wait::pause((PUT_INTERVAL * step).saturating_sub(started.elapsed()));
    }
    assert!(follower.iter().all(|follower| follower.log().trim_end().ends_with("Ctrl-C to stop")));
    100.0 * (used() - before).div_duration_f64(started.elapsed())
}
