//! Tests of which channel partners may connect to a listener that other hosts can reach.

use super::*;

fn exposed_listener_request(channel: &str, requests: bool) -> PartnerConnectRequest {
    PartnerConnectRequest { exposed: true, ..partner_request(channel, requests) }
}

#[test]
fn remote_partner_needs_chlauth_or_security_exit() {
    for (script, is_admitted) in [
        ("ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) MCAUSER('app')", false),
        ("ALTER QMGR CHLAUTH(DISABLED)", false),
        ("SET CHLAUTH('*') TYPE(ADDRESSMAP) ADDRESS('*') USERSRC(CHANNEL) CHCKCLNT(REQUIRED)", false),
        ("SET CHLAUTH(FROM.QM2) TYPE(QMGRMAP) QMNAME(QM2) ADDRESS('10.0.0.3') USERSRC(CHANNEL)", false),
        ("SET CHLAUTH(FROM.QM2) TYPE(ADDRESSMAP) ADDRESS('10.*') MCAUSER('app')", true),
        ("ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) SCYEXIT('mine')", true),
        ("ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) SCYEXIT(' ')", false),
    ] {
        let mut qm = setup();
        qm.script(script);
        assert_eq!(
            qm.accept_partner_request(exposed_listener_request("FROM.QM2", false)).is_ok(),
            is_admitted,
            "{script}"
        );
    }
}

#[test]
fn suggested_command_admits_refused_partner() {
    for (channel, requests) in [("FROM.QM2", false), ("ASK.QM2", false), ("FOR.QM2", true), ("NEW", false)] {
        let mut qm = setup();
        qm.script("ALTER QMGR CHAD(ENABLED)");
        assert_eq!(
            qm.accept_partner_request(exposed_listener_request(channel, requests)),
            Err(PartnerConnectOutcome::Refused(PartnerConnectError::Blocked))
        );
        assert_eq!(qm.qm.ping_plan(name("NEW")), None, "no channel is auto-defined for a refused partner");
        let remedy = qm.refused.pop().unwrap().remedy;
        qm.script(&remedy);
        qm.accept_partner_request(exposed_listener_request(channel, requests)).unwrap();
    }
}

#[test]
fn no_auto_definition_for_unauthorized_client() {
    let mut qm = setup();
    qm.script(
        "ALTER QMGR CHAD(ENABLED)
         SET CHLAUTH('*') TYPE(ADDRESSMAP) ADDRESS('10.0.0.1') USERSRC(CHANNEL)
         SET CHLAUTH('*') TYPE(BLOCKADDR) ADDRLIST('10.0.0.3')
         SET CHLAUTH('*') TYPE(ADDRESSMAP) ADDRESS('10.0.0.4') USERSRC(NOACCESS)",
    );
    for (host, exposed, defined) in
        [(1, true, true), (2, true, false), (2, false, true), (3, false, false), (4, false, false)]
    {
        let found = qm.qm.auto_definition_for_client(name("NEW").channel(), [10, 0, 0, host].into(), exposed);
        assert_eq!(found.is_some(), defined, "{host} {exposed}");
    }
}

#[test]
fn invalid_partner_name_is_rejected() {
    for text in ["", "A') MCAUSER('x", "two\nlines"] {
        let call = PartnerConnectRequest {
            partner: QMgrName(Chars::truncated(text)),
            ..partner_request("FROM.QM2", false)
        };
        assert_eq!(
            setup().accept_partner_request(call),
            Err(PartnerConnectOutcome::Refused(PartnerConnectError::Nameless)),
            "{text}"
        );
    }
}
