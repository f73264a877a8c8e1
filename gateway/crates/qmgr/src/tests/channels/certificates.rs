//! Tests of certificates as credentials on a listener that other hosts can reach.

use std::sync::Arc;

use mq_wire::Reason;

use super::*;

fn session(peer: &str) -> Arc<TlsSession> {
    Arc::new(TlsSession { suite: 0x1301, peer: peer.to_owned(), issuer: "CN=Shop CA".to_owned() })
}

/// Connects a client without a password, and returns the user that it acts as.
fn connect_client(qm: &mut Qm, peer: Option<&str>) -> Result<String, Reason> {
    if let Some(peer) = peer {
        qm.qm.connection_secured(ConnId(qm.next + 1), session(peer));
    }
    let (channel, address) = (name("TILLS").channel(), [10, 0, 0, 2].into());
    let origin = ConnectionOrigin { channel, address, login: Login::None, exposed: true, exit_user: None };
    qm.try_connect("app", ConnectionKind::Channel(origin))
        .map(|conn| qm.qm.connections[&conn].user.to_string())
}

#[test]
fn mapped_certificate_replaces_password() {
    let mut qm = setup();
    qm.script(
        "DEFINE CHANNEL(TILLS) CHLTYPE(SVRCONN) SSLCIPH(ANY)
         SET AUTHREC OBJTYPE(QMGR) PRINCIPAL('till', 'boss', 'app') AUTHADD(CONNECT)
         SET CHLAUTH(TILLS) TYPE(ADDRESSMAP) ADDRESS('10.*') MCAUSER('app')
         SET CHLAUTH(TILLS) TYPE(SSLPEERMAP) SSLPEER('CN=till*') SSLCERTI('CN=Shop CA') MCAUSER('till')
         SET CHLAUTH(TILLS) TYPE(SSLPEERMAP) SSLPEER('CN=till0') MCAUSER('boss')
         SET CHLAUTH(TILLS) TYPE(SSLPEERMAP) SSLPEER('CN=till9') USERSRC(NOACCESS)
         SET CHLAUTH(TILLS) TYPE(SSLPEERMAP) SSLPEER('CN=guest') SSLCERTI('CN=Other CA') MCAUSER('till')
         SET CHLAUTH(TILLS) TYPE(SSLPEERMAP) SSLPEER('CN=nameless') USERSRC(CHANNEL)
         SET CHLAUTH(TILLS) TYPE(SSLPEERMAP) SSLPEER('CN=twice') MCAUSER('till') CHCKCLNT(REQUIRED)",
    );
    let mut qm = qm.restart();
    for peer in [None, Some(""), Some("CN=till9"), Some("CN=guest"), Some("CN=nameless"), Some("CN=twice")] {
        assert_eq!(connect_client(&mut qm, peer), Err(Reason::NOT_AUTHORIZED), "{peer:?}");
    }
    assert_eq!(connect_client(&mut qm, Some("CN=till1,O=Shop")).unwrap(), "till");
    assert_eq!(qm.statuses("TILLS) ALL", Attribute::SSLPEER), ["CN=till1,O=Shop"]);
    assert_eq!(qm.statuses("TILLS) ALL", Attribute::SSLCERTI), ["CN=Shop CA"]);
    assert_eq!(qm.statuses("TILLS) ALL", Attribute::SSLCIPH), ["TLS_AES_128_GCM_SHA256"]);
    assert_eq!(connect_client(&mut qm, Some("CN=till0")).unwrap(), "boss");
    let check = qm
        .mqsc("DISPLAY CHLAUTH(TILLS) MATCH(RUNCHECK) ADDRESS('10.0.0.2') CLNTUSER('x') SSLPEER('CN=till0')");
    assert!(mqsc::print_outcome(&check).contains("MCAUSER(boss)"), "{check:?}");
}

#[test]
fn partner_is_admitted_by_matching_sslpeer() {
    for (script, is_admitted) in [
        ("ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) SSLCIPH(ANY)", false),
        ("ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) SSLPEER('CN=qm2')", false),
        ("ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) SSLCIPH(ANY) SSLPEER('CN=qm3')", false),
        ("ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) SSLCIPH(ANY) SSLPEER('CN=qm2')", true),
        ("SET CHLAUTH(FROM.QM2) TYPE(SSLPEERMAP) SSLPEER('CN=qm2') USERSRC(CHANNEL)", true),
    ] {
        let mut qm = setup();
        qm.script(script);
        let call = PartnerConnectRequest { exposed: true, ..partner_request("FROM.QM2", false) };
        let tls = Some(session("CN=qm2"));
        let outcome =
            qm.run_step(|qm, now, batch, out| qm.channel_called_with_tls(now, &call, tls, batch, out));
        assert_eq!(matches!(outcome, PartnerConnectOutcome::Accepted { .. }), is_admitted, "{script}");
    }
}

#[test]
fn invalid_sslciph_and_sslpeer_are_rejected() {
    let mut qm = setup();
    for command in [
        "ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) SSLCIPH(TLS_RSA_WITH_AES_128_CBC_SHA256)",
        "DEFINE CHANNEL(NEW) CHLTYPE(SVRCONN) SSLPEER('qm2')",
    ] {
        assert!(matches!(qm.mqsc(command), Outcome::Failed(mqsc::Refusal::Attribute { .. })), "{command}");
    }
    assert!(
        mqsc::read_command("SET CHLAUTH(NEW) TYPE(SSLPEERMAP) SSLPEER('XX=qm2') USERSRC(NOACCESS)").is_err()
    );
}
