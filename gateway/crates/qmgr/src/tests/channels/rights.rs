//! Tests of which channel partners may connect to a listener that other hosts can reach.

use super::*;

fn from_afar(channel: &str, requests: bool) -> PartnerCall {
    PartnerCall { exposed: true, ..call(channel, requests) }
}

#[test]
fn a_partner_from_another_machine_needs_a_record_or_a_security_exit() {
    for (script, let_in) in [
        ("ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) MCAUSER('app')", false),
        ("ALTER QMGR CHLAUTH(DISABLED)", false),
        ("SET CHLAUTH('*') TYPE(ADDRESSMAP) ADDRESS('*') USERSRC(CHANNEL) CHCKCLNT(REQUIRED)", false),
        ("SET CHLAUTH(FROM.QM2) TYPE(QMGRMAP) QMNAME(QM2) ADDRESS('10.0.0.3') USERSRC(CHANNEL)", false),
        ("SET CHLAUTH(FROM.QM2) TYPE(ADDRESSMAP) ADDRESS('10.*') MCAUSER('app')", true),
        ("ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) SCYEXIT('mine')", true),
        ("ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) SCYEXIT(' ')", false),
    ] {
        let mut qm = start();
        qm.script(script);
        assert_eq!(qm.called_by(from_afar("FROM.QM2", false)).is_ok(), let_in, "{script}");
    }
}

#[test]
fn the_refusal_of_a_stranger_has_the_command_that_lets_it_in() {
    for (channel, requests) in [("FROM.QM2", false), ("ASK.QM2", false), ("FOR.QM2", true), ("NEW", false)] {
        let mut qm = start();
        qm.script("ALTER QMGR CHAD(ENABLED)");
        assert_eq!(
            qm.called_by(from_afar(channel, requests)),
            Err(CallOutcome::Refused(CallRefusal::Blocked))
        );
        assert_eq!(qm.qm.ping_plan(name("NEW")), None, "nothing is defined for it");
        let remedy = qm.refused.pop().unwrap().remedy;
        qm.script(&remedy);
        qm.called_by(from_afar(channel, requests)).unwrap();
    }
}

#[test]
fn no_channel_is_defined_for_a_client_that_is_a_stranger_or_blocked() {
    let mut qm = start();
    qm.script(
        "ALTER QMGR CHAD(ENABLED)
         SET CHLAUTH('*') TYPE(ADDRESSMAP) ADDRESS('10.0.0.1') USERSRC(CHANNEL)
         SET CHLAUTH('*') TYPE(BLOCKADDR) ADDRLIST('10.0.0.3')",
    );
    for (host, exposed, defined) in [(1, true, true), (2, true, false), (2, false, true), (3, false, false)] {
        let found = qm.qm.auto_definition_for_client(name("NEW").channel(), [10, 0, 0, host].into(), exposed);
        assert_eq!(found.is_some(), defined, "{host} {exposed}");
    }
}

#[test]
fn a_partner_needs_a_name() {
    for text in ["", "A') MCAUSER('x", "two\nlines"] {
        let call = PartnerCall { partner: QMgrName(Chars::cut(text)), ..call("FROM.QM2", false) };
        assert_eq!(start().called_by(call), Err(CallOutcome::Refused(CallRefusal::Nameless)), "{text}");
    }
}
