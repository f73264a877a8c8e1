//! Complete `runmqsc` sessions against a running service, a stopped queue manager, and a missing one.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use integration_tests::service::Service;
use integration_tests::tools;
use pretty_assertions::assert_eq;

use crate::GATEWAY;

fn runmqsc(service: &Service, args: &[&str], script: &str) -> Output {
    session(&service.data(), service.folder(), args, script)
}

fn session(data: &Path, folder: &Path, args: &[&str], script: &str) -> Output {
    std::fs::write(folder.join("in.mqsc"), script).unwrap();
    Command::new(GATEWAY)
        .arg("runmqsc")
        .args(args)
        .arg("--data")
        .arg(data)
        .current_dir(folder)
        .stdin(Stdio::from(std::fs::File::open(folder.join("in.mqsc")).unwrap()))
        .output()
        .unwrap()
}

fn stdout_text(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

const SCRIPT: &str = "* the queues of the shop
DEFINE QLOCAL(SHOP.IN) DESCR('orders') +
  MAXDEPTH(100)
display qlocal(shop.in) descr maxdepth curdepth

def ql(SHOP.IN)
dis ql(*) where(maxdepth eq 100)
def ql(SHOP.OUT) maxdepth(-1) usage(transmit)
def chl(TO.HQ) chltype(sdr) conname('hq(1414)') xmitq(HQ) userid(shop) password('hush')
dis chl(TO.HQ) password userid
end
def ql(NOT.READ)
";

const EXPECTED: &str = "       : * the queues of the shop
     1 : DEFINE QLOCAL(SHOP.IN) DESCR('orders') +
       :   MAXDEPTH(100)
AMQ8006I: IBM MQ queue created.
     2 : display qlocal(shop.in) descr maxdepth curdepth
AMQ8409I: Display Queue details.
   QUEUE(SHOP.IN)                          TYPE(QLOCAL)
   CURDEPTH(0)                             DESCR(orders)
   MAXDEPTH(100)
       : 
     3 : def ql(SHOP.IN)
AMQ8150E: SHOP.IN already exists; use REPLACE to replace an object of the same type.
     4 : dis ql(*) where(maxdepth eq 100)
AMQ8409I: Display Queue details.
   QUEUE(SHOP.IN)                          TYPE(QLOCAL)
   MAXDEPTH(100)
     5 : def ql(SHOP.OUT) maxdepth(-1) usage(transmit)
AMQ8412E: Number out of range.
def ql(SHOP.OUT) maxdepth(-1) usage(transmit)
line 8, column 18: MAXDEPTH: -1 is not in the range 0 to 999999999
AMQ8405E: Syntax error.
def ql(SHOP.OUT) maxdepth(-1) usage(transmit)
line 8, column 31: USAGE: \"TRANSMIT\" is not one of NORMAL, XMITQ
     6 : def chl(TO.HQ) chltype(sdr) conname('hq(1414)') xmitq(HQ) userid(shop) password(******)
AMQ8014I: IBM MQ channel created.
Accepted, not enforced, as this MQ feature is not supported: PASSWORD, USERID.
     7 : dis chl(TO.HQ) password userid
AMQ8414I: Display Channel details.
   CHANNEL(TO.HQ)                          CHLTYPE(SDR)
   PASSWORD(********)                      USERID(SHOP)
     8 : end
7 MQSC commands read.
One command has a syntax error.
One valid MQSC command could not be processed.
";

#[test]
fn session_prints_expected_output() {
    let service = Service::start(GATEWAY);
    let output = runmqsc(&service, &[], SCRIPT);
    let version = env!("CARGO_PKG_VERSION");
    let banner = format!("mqe-gateway {version}\nStarting MQSC for queue manager QM1.\n\n\n");
    assert_eq!(stdout_text(&output), format!("{banner}{EXPECTED}"));
    assert_eq!((output.status.code(), output.stderr.len()), (Some(10), 0));
    assert!(!service.log().contains("hush"));
    let quiet = runmqsc(&service, &["-e", "QM1"], "dis qmgr qmname\n");
    assert_eq!(
        stdout_text(&quiet),
        format!(
            "{banner}AMQ8408I: Display Queue Manager details.\n   QMNAME(QM1)\nOne MQSC command read.\n\
             No commands have a syntax error.\nAll valid MQSC commands were processed.\n"
        )
    );
    assert_eq!(quiet.status.code(), Some(0));
}

/// Sending the same script over a client channel to the command server gives the same output.
#[test]
fn command_server_session_prints_same_output() {
    let service = Service::start(GATEWAY);
    let connect = format!("DEV.ADMIN.SVRCONN/TCP/127.0.0.1({})", service.mq().port());
    let client =
        |args: &[&str], script: &str| runmqsc(&service, &[&["--connect", &connect], args].concat(), script);
    let output = client(&[], SCRIPT);
    assert!(
        stdout_text(&output).ends_with(EXPECTED),
        "{}{}",
        stdout_text(&output),
        String::from_utf8_lossy(&output.stderr)
    );
    assert_eq!((output.status.code(), output.stderr.len()), (Some(10), 0));
    let other = client(&["-w", "5", "OTHER"], "dis qmgr\n");
    assert_eq!(other.status.code(), Some(20), "{}", stdout_text(&other));
    // With the command server stopped, `runmqsc` reports that it got no response.
    assert_eq!(client(&["-e"], "stop cmdserv\n").status.code(), Some(0));
    let silent = client(&["-w", "1"], "dis qmgr\n");
    let stderr = String::from_utf8_lossy(&silent.stderr).into_owned();
    assert!(silent.status.code() == Some(20) && stderr.contains("AMQ8416E"), "{stderr}");
    assert_eq!(runmqsc(&service, &[], "start cmdserv\n").status.code(), Some(0));
    assert_eq!(client(&[], "ping qmgr\n").status.code(), Some(0));
}

#[test]
fn verify_mode_changes_nothing() {
    let service = Service::start(GATEWAY);
    let checked = runmqsc(&service, &["-v"], "def ql(ONLY.CHECKED)\ndef ql(b) maxdepths(1)\n");
    let printed = stdout_text(&checked);
    assert_eq!(checked.status.code(), Some(10), "{printed}");
    assert!(printed.contains("One command has a syntax error.") && !printed.contains("AMQ8006"), "{printed}");
    assert!(stdout_text(&runmqsc(&service, &[], "dis ql(ONLY.CHECKED)\n")).contains("AMQ8147E"));
}

#[test]
fn can_alter_stopped_queue_manager() {
    let mut service = Service::start(GATEWAY);
    service.stop();
    let output = runmqsc(&service, &[], "def ql(WHILE.STOPPED) maxdepth(7)\ndis lsstatus(*)\n");
    assert!(stdout_text(&output).contains("AMQ8006I"), "{}", stdout_text(&output));
    service.restart();
    let printed = stdout_text(&runmqsc(&service, &[], "dis ql(WHILE.STOPPED) maxdepth\n"));
    assert!(printed.contains("MAXDEPTH(7)"), "{printed}");
}

#[test]
fn fatal_errors_exit_with_status_20() {
    let service = Service::start(GATEWAY);
    let folder = tempfile::tempdir().unwrap();
    let assert_fatal = |output: &Output, part: &str| {
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(20), "{error}");
        assert!(error.contains(part), "{part}: {error}");
    };
    assert_fatal(
        &runmqsc(&service, &["OTHER"], "dis qmgr\n"),
        "queue manager OTHER not found; this queue manager is QM1",
    );
    assert_fatal(
        &session(&folder.path().join("nothing"), folder.path(), &[], "dis qmgr\n"),
        "no queue manager found in",
    );
    assert_fatal(&runmqsc(&service, &["-f", "not-there.mqsc"], ""), "cannot read not-there.mqsc");
}

/// Definitions of every object type, with values that are tricky to quote or format.
const EVERY_KIND: &str = "DEFINE QLOCAL(K.L) DESCR('it''s + one - and ; (two)') TRIGGER NOSHARE MAXDEPTH(7)
DEFINE QMODEL(K.M) DEFTYPE(PERMDYN)
DEFINE QALIAS('k.lower') TARGET(K.L)
DEFINE QREMOTE(K.R) RNAME(X) RQMNAME(HQ) XMITQ(HQ)
DEFINE CHANNEL(K.SDR) CHLTYPE(SDR) CONNAME('a(1),b(2)') XMITQ(HQ) MSGEXIT('x(y)','z') PASSWORD('hush')
DEFINE CHANNEL(K.SVR) CHLTYPE(SVR) XMITQ(HQ)
DEFINE CHANNEL(K.RCVR) CHLTYPE(RCVR) PUTAUT(CTX)
DEFINE CHANNEL(K.RQSTR) CHLTYPE(RQSTR) CONNAME(HQ)
DEFINE CHANNEL(K.SVRCONN) CHLTYPE(SVRCONN) KAINT(AUTO) COMPHDR(NONE,SYSTEM)
DEFINE CHANNEL(K.SVRCONN) CHLTYPE(CLNTCONN) CONNAME('h(1414)')
DEFINE CHANNEL(K.CLUSSDR) CHLTYPE(CLUSSDR) CONNAME(HQ) CLUSTER(C)
DEFINE CHANNEL(K.CLUSRCVR) CHLTYPE(CLUSRCVR) CLUSTER(C)
DEFINE CHANNEL(K.AMQP) CHLTYPE(AMQP) PORT(5672)
DEFINE CHANNEL(K.MQTT) CHLTYPE(MQTT) PROTOCOL(MQTTV3,HTTP)
DEFINE PROCESS(K.P) APPLICID('C:\\x.exe') APPLTYPE(WINDOWSNT)
DEFINE NAMELIST(K.N) NAMES(A,'b')
DEFINE LISTENER(K.LSTR) TRPTYPE(TCP) PORT(24999)
DEFINE SERVICE(K.S) STARTCMD('/bin/x') STARTARG('-m +QMNAME+')
DEFINE AUTHINFO(K.A) AUTHTYPE(IDPWOS) CHCKCLNT(NONE)
DEFINE AUTHINFO(K.B) AUTHTYPE(CRLLDAP) CONNAME('h(389)')
DEFINE AUTHINFO(K.C) AUTHTYPE(OCSP) OCSPURL('http://h')
DEFINE AUTHINFO(K.D) AUTHTYPE(IDPWLDAP) BASEDNU('o=x')
DEFINE TOPIC(K.T) TOPICSTR('a/b')
DEFINE SUB(K.U) TOPICSTR('a/b') DEST(K.L)
DEFINE COMMINFO(K.I) GRPADDR('239.1.1.1')
SET CHLAUTH('K.*') TYPE(ADDRESSMAP) ADDRESS('192.0.2.*') MCAUSER('k') CHCKCLNT(REQUIRED) DESCR('it''s')
SET CHLAUTH(K.SVRCONN) TYPE(USERMAP) CLNTUSER('kay') USERSRC(NOACCESS) WARN(YES)
SET CHLAUTH(K.RCVR) TYPE(QMGRMAP) QMNAME(HQ) USERSRC(CHANNEL)
SET CHLAUTH(K.SVRCONN) TYPE(SSLPEERMAP) SSLPEER('CN=k') MCAUSER('k')
SET CHLAUTH(K.SVRCONN) TYPE(BLOCKUSER) USERLIST('a','*MQADMIN')
SET CHLAUTH('*') TYPE(BLOCKADDR) ADDRLIST('10.*','192.0.2.0-9')
SET AUTHREC PROFILE('K.**') OBJTYPE(QUEUE) PRINCIPAL('k') GROUP('kays') AUTHADD(ALLMQI)
SET AUTHREC OBJTYPE(QMGR) GROUP('kays') AUTHADD(CONNECT,ALTUSR)
SET AUTHREC PROFILE(K.P) OBJTYPE(PROCESS) PRINCIPAL('k') AUTHADD(NONE)
ALTER QMGR DESCR('of every kind') MAXHANDS(77)
SET CHLAUTH('K.*') TYPE(ADDRESSMAP) ADDRESS('10.*') USERSRC(NOACCESS) DESCR('it''s closed')
SET CHLAUTH('K.SVRCONN') TYPE(BLOCKUSER) USERLIST('eve','mallory')
SET AUTHREC PROFILE('K.**') OBJTYPE(QUEUE) GROUP('shop') AUTHADD(PUT,GET)
SET AUTHREC OBJTYPE(QMGR) PRINCIPAL('ann') AUTHADD(CONNECT)
";

#[test]
fn dump_recreates_same_objects() {
    let dump = |service: &Service, args: &[&str]| {
        let output = Command::new(GATEWAY)
            .arg("dmpmqcfg")
            .args(args)
            .arg("--data")
            .arg(service.data())
            .current_dir(service.folder())
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let mut service = Service::start(GATEWAY);
    let defined = runmqsc(&service, &[], EVERY_KIND);
    assert_eq!(defined.status.code(), Some(0), "{}", stdout_text(&defined));
    let dumped = dump(&service, &[]);
    assert!(dumped.contains("DEFINE QLOCAL('K.L')") && !dumped.contains("hush"), "{dumped}");
    for form in [&[][..], &["-o", "1line"]] {
        let other = Service::start(GATEWAY);
        let script = dump(&service, form);
        let applied = runmqsc(&other, &["-e"], &script);
        assert_eq!(applied.status.code(), Some(0), "{}", stdout_text(&applied));
        assert_eq!(dump(&other, &[]), dumped, "{form:?}");
    }
    assert_eq!(dump(&service, &["--connect", &service.server("DEV.ADMIN.SVRCONN")]), dumped);
    let one = dump(&service, &["-t", "queue", "-n", "K.L", "-o", "1line"]);
    assert_eq!((one.lines().count(), one.contains("MAXDEPTH(7)")), (2, true), "{one}");
    service.stop();
    assert_eq!(dump(&service, &[]), dumped, "the dump of a stopped queue manager");
}

#[suite::tools]
#[test]
fn terminal_supports_typeahead_history_and_editing() {
    // The alarm kills the session if the `end` command gets lost.
    const TERMINAL: &str = "import pty, signal, sys; signal.alarm(60); pty.spawn(sys.argv[1:])";
    const UP: &str = "\x1b[A";
    const LEFT: &str = "\x1b[D";
    let python = tools::program("python3");
    let service = Service::start(GATEWAY);
    let keys = service.folder().join("keys");
    std::fs::write(&keys, format!("def ql(TYPED.A)\rdef ql(TYPED.B)\r{UP}{LEFT}2\rend\r")).unwrap();
    let session = Command::new(python)
        .args(["-c", TERMINAL, GATEWAY, "runmqsc", "--data"])
        .arg(service.data())
        .env("TERM", "xterm")
        .stdin(std::fs::File::open(keys).unwrap())
        .output()
        .unwrap();
    assert!(session.status.success(), "{}", stdout_text(&session));
    let printed = stdout_text(&runmqsc(&service, &[], "dis ql(TYPED.*)\n"));
    let queues: Vec<_> = printed.split_whitespace().filter(|word| word.starts_with("QUEUE(")).collect();
    assert_eq!(queues, ["QUEUE(TYPED.A)", "QUEUE(TYPED.B)", "QUEUE(TYPED.B2)"], "{}", stdout_text(&session));
}
