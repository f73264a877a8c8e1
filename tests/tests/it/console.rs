//! The web console, tested in a browser and over plain HTTP.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use integration_tests::console::{between, log_in, request};
use integration_tests::device::Device;
use integration_tests::linked::app;
use integration_tests::mq::{as_dead_letter, persistent};
use integration_tests::peers::Peers;
use integration_tests::process::{self, Process};
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use mq_wire::{Mqmd, Reason};
use pretty_assertions::assert_eq;
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY, run_tool};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);
const MARKUP: &str = "<script>document.title='run'</script><img src=x onerror=alert(1)><b>bold</b>";

pub(crate) fn add_operator(service: &Service, name: &str, role: &str) -> String {
    run_tool(service, &["operators", "add", name, "--role", role]).trim().to_owned()
}

/// Returns the console actions recorded in an audit file, each formatted as "operator act outcome".
fn audited_actions(service: &Service, file: &str) -> Vec<String> {
    let text = std::fs::read_to_string(service.data().join(file)).unwrap();
    let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let describe = |line: Value| {
        format!("{} {} {}", line["who"]["operator"], line["act"], line["outcome"]).replace('"', "")
    };
    lines.filter(|line| line["who"]["via"] == "console").map(describe).collect()
}

/// Returns the command that runs a class of browser tests.
pub(crate) fn browser_tests(script: &str, class: &str) -> Command {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let axe = tests.join("../target/lint/node_modules/axe-core/axe.min.js");
    tools::require(axe.exists(), "the npm package axe-core");
    tools::require_python_modules("selenium");
    tools::require_programs(&["chromium", "chromedriver"]);
    let mut command = Command::new(tools::PYTHON);
    command.arg("-B").arg(tests.join("interop/python").join(script)).arg(class).env("AXE", axe);
    command
}

fn run_browser(mut browser: Command, service: &Service) -> String {
    browser
        .env("CONSOLE", format!("http://{}/console/", service.admin()))
        .env("ADMIN_TOKEN", add_operator(service, "ann", "admin"))
        .env("READER_TOKEN", add_operator(service, "helpdesk", "read-only"));
    Process::run("browser", browser, service.folder(), TIMEOUT).assert_success().stdout
}

fn enrol(service: &Service, prefix: &str, count: usize) {
    let names: String = (0..count).map(|number| format!("{prefix}{number:03}\n")).collect();
    std::fs::write(service.folder().join("names"), names).unwrap();
    run_tool(service, &["devices", "enrol", "--file", "names"]);
}

fn fleet_with_faults() -> Service {
    let mut service =
        Service::prepare(GATEWAY).with_protocols().with_config("[devices]\nonboarding = \"listed\"\n");
    service.restart();
    enrol(&service, "MANY", 120);
    enrol(&service, "TILL-", 500);
    service.mqsc("DEFINE CHANNEL(SPARE) CHLTYPE(SVRCONN)");
    let script = format!(
        "for name in STUCK MARKUP DOOMED OFF; do gw devices add $name; done && \
         gw devices pause STUCK && gw devices disable OFF --intake refuse && \
         gw groups add sale MANY020 MANY021 && echo x | gw amqsput OFFERS%/sale GATE1 --property \"mqe_replace={MARKUP}\""
    );
    crate::inputs::assert_shell(&service, &script, true, "");
    let mut mq = app(&service);
    for (devices, text) in
        [("STUCK STUCK DOOMED", "x"), ("MARKUP OFF", MARKUP), ("UNKNOWN_1 STRAY TYPO MANY_055", "parked")]
    {
        for device in devices.split(' ') {
            mq.put_one(&format!("ORDERS%{device}"), "GATE1", text).unwrap();
        }
    }
    mq.put_one("DEV.QUEUE.1", "", MARKUP).unwrap();
    let unknown = [(Reason::UNKNOWN_OBJECT_NAME, "NO.SUCH.QUEUE"); 4];
    for (reason, queue) in unknown.into_iter().chain([(Reason::Q_FULL, "DEV.QUEUE.2")]) {
        let (md, data) = as_dead_letter(reason, queue, persistent(), b"retried");
        mq.put_md("DEV.DEAD.LETTER.QUEUE", "", md, data).unwrap();
    }
    service.wait_until_transferred();
    service
}

/// A console session without a browser.
pub(crate) struct Operator {
    address: SocketAddr,
    cookie: String,
}

impl Operator {
    pub(crate) fn new(service: &Service, role: &str) -> Self {
        Self {
            address: service.admin(),
            cookie: log_in(service.admin(), &add_operator(service, "ann", role)),
        }
    }

    fn open(&self, page: &str) -> String {
        request(self.address, &format!("/console/{page}"), &[&self.cookie], "")
    }

    fn submit(&self, form: &str) -> String {
        let form = format!("{form}&csrf={}", between(&self.open("trace"), "name=\"csrf\" value=\"", '"'));
        request(self.address, "/console/act", &[&self.cookie], &form)
    }

    /// Counts the rows of a list for an action, and returns the id of the job.
    pub(crate) fn count(&self, action: &str, list: &str) -> String {
        between(&self.submit(&format!("do={action}&scope=all&list={list}")), "location: job?id=", '\r')
            .to_owned()
    }

    /// Confirms a job, and returns its page when it has finished.
    pub(crate) fn finish(&self, job: &str, options: &str) -> String {
        self.submit(&format!("do=start-job&id={job}&{options}"));
        let page = || Some(self.open(&format!("job?id={job}"))).filter(|page| page.contains("id=\"result\""));
        wait::until("the result", TIMEOUT, page)
    }
}

#[suite::browser]
#[test]
fn pages_are_accessible_in_chromium() {
    let browser = browser_tests("console_browser.py", "Appearance");
    run_browser(browser, &fleet_with_faults());
}

#[suite::browser]
#[test]
fn operator_fixes_faults_in_chromium() {
    let browser = browser_tests("console_browser.py", "Tasks");
    let service = fleet_with_faults();
    let stuck = Device::new(DEVICE_SIM, service.devices(), "STUCK", service.folder());
    let stuck = stuck.start_pull(&["--max", "3", "--wait", "300"]);
    let output = run_browser(browser, &service);

    assert!(stuck.wait(TIMEOUT).assert_success().stdout.contains("from the console"));
    assert_eq!(service.depth("DEV.DEAD.LETTER.QUEUE"), 1);
    assert_eq!(app(&service).drain("DEV.QUEUE.2")[0].data, "retried");
    for device in ["MARKUP", "UNKNOWN-1", "STRAY", "MANY099", "MANY077", "MANY055"] {
        assert_eq!(service.device(device).unwrap()["waiting"], 1, "{device}");
    }
    let token = service.folder().join("token");
    std::fs::write(&token, between(&output, "token ", '\n')).unwrap();
    let enrolled = Device::new(DEVICE_SIM, service.devices(), "SHOP-0001", service.folder());
    app(&service).put_one("ORDERS%SHOP_0001", "GATE1", "welcome").unwrap();
    enrolled
        .start_pull(&["--token-file", token.to_str().unwrap(), "--max", "1", "--wait", "300"])
        .wait(TIMEOUT)
        .assert_success();
    let actions = audited_actions(&service, "audit.jsonl");
    for act in [
        "resume-device",
        "enrol-devices",
        "purge-device",
        "revoke-device",
        "dead-letters",
        "send",
        "read-message",
        "mqsc",
    ] {
        assert!(actions.contains(&format!("ann {act} done")), "{act}: {actions:?}");
    }
}

#[test]
fn read_only_operator_is_refused() {
    let service = fleet_with_faults();
    let reader = Operator::new(&service, "read-only");
    for form in [
        "do=resume-device&device=STUCK&back=devices",
        "do=purge-device&device=STUCK&confirmed=yes",
        "do=send&to=STUCK&queue=ORDERS&data=x",
        "do=pause-device&scope=all&list=devices",
        "do=discard&scope=all&list=dead-letters",
        "do=start-job&id=1",
    ] {
        assert_eq!(&reader.submit(form)[9..12], "403", "{form}");
    }
    for page in
        ["message?device=MARKUP&id=1-1", "dead-letter?id=1-1", "queue-message?queue=DEV.QUEUE.1&id=1-1"]
    {
        assert_eq!(&reader.open(page)[9..12], "403", "{page}");
    }
    let refusal = "ann operate refused".to_owned();
    wait::until("the refusal", TIMEOUT, || {
        audited_actions(&service, "audit-access.jsonl").contains(&refusal).then_some(())
    });
}

#[test]
fn jobs_and_exports_span_batches() {
    let service = Service::start(GATEWAY);
    enrol(&service, "TILL-", 1_001);
    let admin = Operator::new(&service, "admin");
    assert!(admin.finish(&admin.count("pause-device", "devices"), "").contains("Paused 1,001 devices."));
    let export = admin.open("devices?state=paused&download=csv");
    assert_eq!((export.matches("\nTILL-").count(), export.matches("id,class,").count()), (1_001, 1));
    let page = admin.finish(&admin.count("move-device", "devices?name=till-00"), "to=GATE2");
    assert!(
        page.contains("10 devices could not be changed") && page.contains("GATE2 is not known"),
        "{page}"
    );
}

#[test]
fn jobs_skip_moved_devices_and_refuse_mistakes() {
    let peers = Peers::start(GATEWAY);
    enrol(&peers.gateways[0], "DEV", 3);
    peers.move_device(0, "DEV000 --to GATE2").assert_success();
    let admin = Operator::new(&peers.gateways[0], "admin");
    let job = admin.count("remove-from-group", "devices");
    assert!(admin.submit(&format!("do=start-job&id={job}&group=nroth")).contains("does not match any"));
    let job = admin.count("remove-device", "devices");
    assert!(admin.finish(&job, "").contains("removal of 2 devices"));
    assert!(admin.submit(&format!("do=start-job&id={job}")).contains("was not repeated"));
    assert!(
        admin.finish(&admin.count("remove-device", "devices?state=moved"), "").contains("removal of DEV000")
    );
}

#[test]
fn discard_spares_uncounted_letters() {
    let service = Service::start(GATEWAY);
    let put = || app(&service).put_one("DEV.DEAD.LETTER.QUEUE", "", "x").unwrap();
    let admin = Operator::new(&service, "admin");
    put();
    let job = admin.count("discard", "dead-letters");
    put();
    for _ in 0..2 {
        assert!(admin.finish(&job, "").contains("Discarded 1 dead letter."));
    }
    assert_eq!(service.depth("DEV.DEAD.LETTER.QUEUE"), 1);
}

#[test]
fn refreshes_are_audited_once() {
    let service = Service::start(GATEWAY);
    run_tool(&service, &["devices", "add", "PUMP7"]);
    let admin = Operator::new(&service, "admin");
    for _ in 0..3 {
        request(admin.address, "/console/device?name=PUMP7", &[&admin.cookie, "Mqe-Refresh: 1"], "");
    }
    assert_eq!(audited_actions(&service, "audit.jsonl"), ["ann list-messages done"]);
}

#[test]
fn forms_require_session_csrf_token_and_origin() {
    let service = Service::start(GATEWAY);
    run_tool(&service, &["devices", "add", "PUMP7"]);
    let (address, token) = (service.admin(), add_operator(&service, "ann", "admin"));
    let (cookie, other) = (log_in(address, &token), log_in(address, &token));
    let page = request(address, "/console/", &[&cookie], "");
    assert!(
        page.contains("content-security-policy: default-src 'none';") && !page.contains(&token),
        "{page}"
    );
    let form = format!("do=pause-device&device=PUMP7&csrf={}", between(&page, "name=\"csrf\" value=\"", '"'));
    let status = |page, headers: &[&str], form| request(address, page, headers, form)[9..12].to_owned();

    assert_eq!(status("/console/act", &[], &form), "401");
    assert_eq!(status("/console/act", &[&cookie], "do=pause-device&device=PUMP7"), "403");
    assert_eq!(status("/console/act", &[&other], &form), "403");
    assert_eq!(status("/console/act", &[&cookie, "Origin: http://127.0.0.1:1"], &form), "403");
    assert_eq!(status("/console/act", &[&cookie, "Sec-Fetch-Site: same-site"], &form), "403");
    assert_eq!(status("/v1/status", &[&cookie], ""), "401");
    assert_eq!(service.device("PUMP7").unwrap()["paused"], false);
    assert_eq!(status("/console/act", &[&cookie, &format!("Origin: http://{address}")], &form), "303");
    assert_eq!(service.device("PUMP7").unwrap()["paused"], true);

    let injected = form.replace("pause-device", "start-channel&name=A')+X('");
    assert_eq!(status("/console/act", &[&cookie], &injected), "400");
    for next in ["//example.invalid", "https://example.invalid", "x?%0d%0aA:b"] {
        let response = request(address, "/console/login", &[], &format!("token={token}&next={next}"));
        assert_eq!(between(&response, "location: ", '\r'), "./");
    }
    run_tool(&service, &["operators", "remove", "ann"]);
    assert_eq!(status("/console/", &[&cookie], ""), "401");
}

#[test]
fn finds_parked_messages_by_device_id() {
    let mut service = Service::prepare(GATEWAY).with_config("[devices]\nonboarding = \"listed\"\n");
    service.restart();
    app(&service).put_one("ORDERS%NEW_4", "GATE1", "x").unwrap();
    service.wait_until_transferred();
    assert!(run_tool(&service, &["park", "list", "--device", "NEW-4"]).contains("NEW_4"));
    let admin = Operator::new(&service, "admin");
    assert!(admin.open("parked-device?name=NEW-4").contains("ORDERS"));
    assert!(admin.submit("do=purge-parked&device=NEW-4").contains("Delete 1 message?"));
}

#[test]
fn remedies_are_commands_in_json_and_buttons_in_pages() {
    let service = crate::groups::start(&["[devices]\nonboarding = 'listed'\nlisted = ['PUMP7']\n"]);
    run_tool(&service, &["devices", "pause", "PUMP7"]);
    app(&service).put_one("ORDERS%NEW4", "GATE1", "x").unwrap();
    service.wait_until_transferred();
    let admin = Operator::new(&service, "admin");

    let paused = service.device("PUMP7").unwrap();
    assert_eq!(paused["why"][0], "it is paused; run `devices resume PUMP7`");
    assert_eq!(paused["findings"][0]["text"], "it is paused");
    let page = admin.open("device?name=PUMP7");
    assert!(page.contains("<p>It is paused.\n") && page.contains("value=\"resume-device\""), "{page}");

    for (device, fact, clause, action) in [
        ("NEW4", "device NEW4; 1 message is parked for it", ": `park release NEW4`", "release-parked"),
        ("NEW5", "device NEW5", "; create it with `devices add NEW5` or `devices enrol`", "enrol-devices"),
    ] {
        let problem: Value = serde_json::from_str(&service.get(&format!("/devices/{device}")).1).unwrap();
        assert_eq!(problem["detail"], format!("unknown {fact}{clause}"));
        let page = admin.open(&format!("device?name={device}"));
        assert!(page.contains(&format!("Unknown {fact}.<")), "{page}");
        assert_eq!(page.matches(&format!("value=\"{action}\"")).count(), 1, "{page}");
    }
}

#[test]
fn refusal_reaches_the_page_whole() {
    let service = crate::groups::start(&[
        "[[exit]]\nkind = 'size-limit'\nname = 'a: then START --now'\ndata = 'max=0'\n",
    ]);
    run_tool(&service, &["devices", "add", "PUMP7"]);
    let page = Operator::new(&service, "admin").submit("do=send&to=PUMP7&queue=ORDERS&data=xy");
    assert!(page.contains("then START --now: the message has 2 bytes, but the limit is 0"), "{page}");
}

#[test]
fn console_can_be_disabled() {
    let mut service = Service::prepare(GATEWAY).with_config("[admin]\nconsole = false\n");
    service.restart();
    assert!(request(service.admin(), "/console/login", &[], "").contains("application/problem+json"));
}

#[test]
fn dead_letters_support_paging_and_dry_run() {
    let service = Service::start(GATEWAY);
    let mut mq = app(&service);
    mq.put_md("DEV.DEAD.LETTER.QUEUE", "", Mqmd::default(), &b"\xff no header"[..]).unwrap();
    for queue in ["DEV.QUEUE.1", "DEV.QUEUE.2"] {
        let (md, data) = as_dead_letter(Reason::Q_FULL, queue, persistent(), &[b'x'; 100_000]);
        mq.put_md("DEV.DEAD.LETTER.QUEUE", "", md, data).unwrap();
    }
    let get = |path: &str| serde_json::from_str::<Value>(&service.get(path).1).unwrap();
    let (first, second) = (get("/dead-letters?limit=2"), get("/dead-letters?limit=2&after=2"));
    assert_eq!((&first["items"][0]["reason"], &first["next"]), (&Value::Null, &"2".into()));
    assert_eq!((&second["items"][0]["queue"], &second["next"]), (&"DEV.QUEUE.2".into(), &Value::Null));
    let content =
        |page: &Value| get(&format!("/dead-letters/{}", page["items"][0]["message_id"].as_str().unwrap()));
    assert_eq!(content(&first)["text"], Value::Null);
    assert_eq!(content(&second)["text"].as_str().unwrap().len(), 65_536);
    assert_eq!(service.get(&format!("/dead-letters/{}", "0".repeat(48))).0, 404);

    let bearer = format!("Authorization: Bearer {}", add_operator(&service, "ann", "admin"));
    let re_drive =
        |body| request(service.admin(), "/v1/re-drive", &[&bearer, "Content-Type: application/json"], body);
    assert!(re_drive(r#"{"dry_run": true}"#).contains("nothing was changed"));
    assert!(re_drive(r#"{"where": "ACTION(DISCARD)"}"#).contains("invalid patterns"));
    assert_eq!(service.depth("DEV.DEAD.LETTER.QUEUE"), 3);
    assert!(re_drive(r#"{"where": "DESTQ(DEV.QUEUE.2)"}"#).contains("1 put, 0 discarded, 2 left"));
}

#[test]
fn demo_serves_fleet_and_cleans_up() {
    let folder = process::folder();
    let mut command = Command::new(GATEWAY);
    command.args(["demo", "--serve", "--devices", "10"]);
    let mut demo = Process::start("demo", command, folder.path());
    let mut output = String::new();
    while !output.contains("Ctrl-C") {
        output += &(demo.line(TIMEOUT).unwrap() + "\n");
    }
    let address = between(&output, "http://", '/').parse().unwrap();
    let cookie = log_in(address, between(&output, "#token=", '\n'));
    let page = |page: &str| request(address, &format!("/console/{page}"), &[&cookie], "");
    for (name, text) in [
        ("device?name=SHOP0007", "It is paused"),
        ("dead-letters", "SHOP0003"),
        ("device?name=PUMP0001", "Delivered</span>"),
        ("parked", "KIOSK1"),
        ("deliveries", "PRICES%"),
    ] {
        wait::until(text, TIMEOUT, || page(name).contains(text).then_some(()));
    }
    while !demo.line(TIMEOUT).unwrap().contains(r#""event":"connected""#) {}
    demo.terminate();
    demo.wait(TIMEOUT).assert_success();
    assert!(!Path::new(between(&output, "--data ", '\n')).exists());
}

#[test]
fn overview_sets_aside_a_blocking_message() {
    let service = crate::groups::start(&[]);
    service.mqsc("DEFINE QLOCAL(CLOSED) PUT(DISABLED)");
    let post = || crate::http::call(&service, "POST queues/CLOSED", &[], "stuck").status;
    assert_eq!(post(), 503);
    let id = crate::exits::set_aside::wait_for_blocking(&service, "device");
    let operator = Operator::new(&service, "admin");
    for page in ["", "device?name=DEV-1"].map(|path| operator.open(path)) {
        assert!(page.contains("Set aside") && page.contains(&id), "{page}");
    }
    let page = operator.submit(&format!("do=set-aside&id={id}&confirmed=yes"));
    assert!(!page.contains("role=\"alert\""), "{page}");
    assert_eq!((post(), service.depth("DEV.DEAD.LETTER.QUEUE")), (201, 1));
}

#[test]
fn help_leads_to_the_installed_manual() {
    // A hard link needs the program's own file system.
    let prefix = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let program = prefix.path().join("bin/mqe-gateway");
    std::fs::create_dir(prefix.path().join("bin")).unwrap();
    std::fs::hard_link(GATEWAY, &program).unwrap();
    let service = Service::start(program.to_str().unwrap());
    let get = |page: &str| request(service.admin(), &format!("/console/{page}"), &[], "");
    let cookie = log_in(service.admin(), &add_operator(&service, "ann", "read-only"));
    let parked = request(service.admin(), "/console/parked", &[&cookie], "");
    let link = between(&parked, "id=\"help\" href=\"", '"').replace("&#x2f;", "/");
    assert_eq!(link, "manual/guide/dead-letters.html");
    assert!(get(&link).contains("location: ../../no-manual\r\n"));
    assert!(get("no-manual").contains("The manual is not installed"));

    let share = prefix.path().join("share/mqe-gateway");
    std::fs::create_dir_all(share.join("manual/guide")).unwrap();
    std::fs::write(share.join(&link), "<h1>Dead letters</h1>").unwrap();
    std::fs::write(share.join("outside.txt"), "outside").unwrap();
    let page = get(&link);
    assert!(page.ends_with("<h1>Dead letters</h1>"), "{page}");
    assert!(
        page.contains("content-security-policy: sandbox ") && !page.contains("allow-same-origin"),
        "{page}"
    );
    for name in ["guide/other.html", "../outside.txt", "%2e%2e%2foutside.txt"] {
        assert!(get(&format!("manual/{name}")).starts_with("HTTP/1.0 404"), "{name}");
    }
}
