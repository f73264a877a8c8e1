//! Compatibility with IBM MQ administration: configuration dumps from Windows and from 9.4, default objects,
//! and the options of IBM's tools.

use std::fs;

use integration_tests::service::Service;

use crate::inputs::assert_shell;
use crate::{GATEWAY, mqsc, run_tool, set_user};

const DUMP: &str = "\
ALTER QMGR AUTHEVSC(ALLCONNS) OTELPCTL(MANUAL) OTELTRAC(OFF) MONACLS(OFF) SUITEB(128_BIT,192_BIT) FORCE
DEFINE QALIAS('WORKS.+QMNAME+') TARGET('WORKS.IN') CAPEXPRY(NOLIMIT) OTELPCTL(QMGR) OTELTRAC(ON) REPLACE
DEFINE QLOCAL(WORKS.IN) LIKE(SYSTEM.BROKER.CONTROL.QUEUE) OTELTRAC(QMGR) REPLACE
DEFINE CHANNEL(SYSTEM.ADMIN.SVRCONN) CHLTYPE(SVRCONN) COMPMSG(LZ4FAST,NONE)
DEFINE LISTENER('SYSTEM.DEFAULT.LISTENER.NETBIOS') TRPTYPE(NETBIOS) LOCLNAME('WORKS') ADAPTER(1) NTBNAMES(2) +
   SESSIONS(3) COMMANDS(4) REPLACE
DEFINE LISTENER(L2) TRPTYPE(SPX) SOCKET(5)
DEFINE LISTENER(L3) TRPTYPE(LU62) TPNAME('TP')
DEFINE SERVICE(S) STARTCMD('+MQ_INSTALL_PATH+/bin/s') STARTARG('-m +QMNAME+')
DEFINE SUB('JMS:QM1:till:prices') TOPICSTR('prices') DEST(WORKS.IN)
SET CHLAUTH(WORKS) TYPE(ADDRESSMAP) ADDRESS('*.example.com') USERSRC(CHANNEL)
SET AUTHREC PROFILE('WORKS.**') PRINCIPAL('night.worker@WORKS') OBJTYPE(QUEUE) AUTHADD(GET)
";

#[test]
fn dump_loads_and_reports_unsupported_attributes() {
    let mut service = Service::prepare(GATEWAY).with_args(&["--mqsc", "dump.mqsc"]);
    fs::write(service.folder().join("dump.mqsc"), DUMP).unwrap();
    service.restart();
    let notes = assert_shell(&service, "gw check --mqsc dump.mqsc", true, "OTELTRAC is stored and displayed");
    assert!(notes.contains("PRINCIPAL('night.worker@WORKS') can never match"), "{notes}");
    service.wait_until_problem("host names are not resolved");
    let dump = run_tool(&service, &["dmpmqcfg", "-m", "QM1", "-a", "-o", "1line"]);
    let kept = "AUTHEVSC(ALLCONNS) SUITEB(128_BIT,192_BIT) QALIAS('WORKS.QM1') OTELTRAC(ON) COMPMSG(LZ4FAST,NONE) ADAPTER(1) \
                LOCLNAME('WORKS') NTBNAMES(2) SESSIONS(3) COMMANDS(4) SOCKET(5) TPNAME('TP') +QMNAME+' night.worker@WORKS";
    for part in kept.split_whitespace() {
        assert!(dump.contains(part), "{part}");
    }
    let other = Service::start(GATEWAY);
    let loaded = mqsc(&other, &dump);
    assert!(
        loaded.lines().any(|line| line.contains("not supported:") && line.contains("OTELTRAC")),
        "{loaded}"
    );
    assert_eq!(run_tool(&other, &["dmpmqcfg", "-o", "1line"]), dump);
    // The long name must not be truncated, because it would then match another user.
    for name in ["night.worker", "night.worker@WORKS"] {
        let output = run_tool(&other, &["dspmqaut", "-n", "WORKS.IN", "-t", "q", "-p", name]);
        assert_eq!(output.lines().count(), 1, "{output}");
    }
    assert!(
        other.try_mqsc("DEFINE CHANNEL(SYSTEM.ADMIN.SVRCONN) CHLTYPE(SVRCONN)").0.contains("already exists")
    );
}

#[test]
fn tools_accept_ibm_mq_options() {
    let service = Service::start(GATEWAY);
    set_user(&service, "add", "ann", "open-sesame");
    let client =
        format!("\"DEFINE CHANNEL(DEV.ADMIN.SVRCONN) CHLTYPE(CLNTCONN) CONNAME('{}')\"", service.mq());
    let admin = format!("MQSERVER='{}'", service.server("DEV.ADMIN.SVRCONN"));
    for (line, part) in [
        (
            "gw setmqaut -m QM1 -n 'SHOP.**' -t q -g shop -all +allmqi -get -set -setall",
            "completed successfully",
        ),
        (
            "gw dspmqaut -n SHOP.IN -t queue -g shop",
            "SHOP.IN:\n\tbrowse\n\tinq\n\tput\n\tpassall\n\tpassid\n\tsetid\n",
        ),
        ("gw dmpmqaut -g shop", "entity type: group\nauthority:   browse inq put"),
        (
            "gw dmpmqcfg -n 'SHOP*' -o setmqaut",
            "setmqaut -m QM1 -n 'SHOP.**' -t queue -g 'shop' -all +browse +inq",
        ),
        ("gw setmqaut -n 'SHOP.**' -t q -g shop -remove && gw dmpmqaut -g shop | wc -l", "0\n"),
        ("gw dmpmqcfg -x chlauth -o 2line | grep -c DEFINE; true", "0\n"),
        (&format!("gw dmpmqcfg -a -z -t prcs -c {client}"), "SYSTEM.DEFAULT.PROCESS"),
        (
            &format!("printf 'open-sesame\\nPING QMGR\\n' | {admin} gw runmqsc -c -u ann QM1"),
            "One MQSC command read",
        ),
        ("gw dspmq -n -o status -o standby", "STATUS(Running) STANDBY("),
        ("gw mqrc -r 2268", "MQRC_CLUSTER_PUT_INHIBITED"),
        ("gw mqrc AMQ8006I", "queue created"),
    ] {
        assert_shell(&service, line, true, part);
    }
    assert_shell(&service, "gw setmqaut -t qmgr -p '\"ann\"' +connect", false, "can never match");
}
