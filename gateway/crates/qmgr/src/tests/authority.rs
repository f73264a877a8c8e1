//! Authorization tests. Each row of the tables in `tests/cases/authority` runs on its own queue manager. For
//! each refusal, the test also applies the remedy that is suggested to the operator, and checks that it is
//! sufficient.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use super::harness::*;
use crate::*;
use mq_wire::*;
use mqsc::{Attribute, Outcome};

/// Three users: `ann` is in the group `orders`, `adam` is an administrator, and `bob` is in no group.
#[derive(Debug)]
struct TestAccounts;

impl Accounts for TestAccounts {
    fn groups(&self, user: &UserId) -> Vec<String> {
        match user.text().as_ref() {
            "ann" => vec!["orders".to_owned()],
            "adam" => vec!["mqm".to_owned()],
            _ => Vec::new(),
        }
    }

    fn is_defined(&self, user: &UserId) -> bool {
        ["ann", "adam", "bob"].contains(&user.text().as_ref())
    }

    fn is_empty(&self) -> bool {
        false
    }

    fn version(&self) -> u64 {
        1
    }
}

/// A table row whose cells are accessed by column name.
struct Row {
    heading: Vec<String>,
    cells: Vec<String>,
}

impl Row {
    fn get(&self, column: &str) -> &str {
        let index = self.heading.iter().position(|name| name == column).unwrap();
        self.cells.get(index).map_or("", String::as_str)
    }
}

/// Runs each row of a table with `run_row`, which returns the outcome. Checks the outcome and the logged
/// refusal.
fn check_table(name: &str, mut run_row: impl FnMut(&mut Qm, &Row) -> String) {
    let file = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../tests/cases/authority").join(name);
    let text = fs::read_to_string(&file).unwrap();
    let mut lines = text.lines().map(|line| line.split('\t').map(str::to_owned).collect::<Vec<_>>());
    let heading = lines.next().unwrap();
    let (mut failures, mut ids) = (Vec::new(), BTreeSet::new());
    for cells in lines {
        let row = Row { heading: heading.clone(), cells };
        let id = row.get("id").to_owned();
        assert!(ids.insert(id.clone()), "duplicate row id {id}");
        let mut qm = Qm::with_settings(Settings {
            dev_objects: row.get("objects") == "dev",
            accounts: Arc::new(TestAccounts),
            ..settings()
        });
        for command in row.get("commands").split(" ;; ").filter(|command| !command.is_empty()) {
            let outcome = qm.mqsc(command);
            assert!(matches!(outcome, Outcome::Done { .. }), "{id}: {command}: {outcome:?}");
        }
        // Restart first, to check that the rules are durable.
        let mut qm = qm.restart();
        let found = run_row(&mut qm, &row);
        let (outcome, rule) = (row.get("outcome"), row.get("rule"));
        let logged = qm.refused.last().map_or_else(String::new, ToString::to_string);
        if found != outcome || !logged.contains(rule) {
            failures.push(format!("{id}: {found} ({logged}), not {outcome} ({rule})"));
            continue;
        }
        if let Err(error) = try_remedy(&mut qm, &row, &found, &mut run_row) {
            failures.push(format!("{id}: {error}"));
        }
    }
    assert!(ids.len() > 10, "{}", ids.len());
    assert!(failures.is_empty(), "{name}:\n{}", failures.join("\n"));
}

/// Applies the suggested remedy for each successive refusal, until access is granted.
fn try_remedy(
    qm: &mut Qm,
    row: &Row,
    found: &str,
    run_row: &mut impl FnMut(&mut Qm, &Row) -> String,
) -> Result<(), Box<dyn Error>> {
    let (mut found, mut tried) = (found.to_owned(), Vec::new());
    while found == "2035" {
        let remedy =
            qm.refused.last().map(|refused| refused.remedy.clone()).ok_or("no refusal was logged")?;
        // Other remedies, such as supplying a password or using another name, are not commands.
        if !remedy.starts_with("SET ") {
            return Ok(());
        }
        if tried.contains(&remedy) {
            return Err(format!("the remedy had no effect: {remedy}").into());
        }
        let outcome = qm.mqsc(&remedy);
        if !matches!(outcome, Outcome::Done { .. }) {
            return Err(format!("{remedy}: {outcome:?}").into());
        }
        tried.push(remedy);
        found = run_row(qm, row);
    }
    Ok(())
}

fn connect_client(qm: &mut Qm, row: &Row) -> Result<ConnId, Reason> {
    let login = match row.get("login") {
        "" => Login::None,
        "unknown" => Login::Unknown,
        "right" => Login::Right,
        "wrong" => Login::Wrong,
        other => panic!("{other}"),
    };
    let origin = ConnectionOrigin {
        channel: ChannelName::new(row.get("channel")).unwrap(),
        address: row.get("address").parse().unwrap(),
        login,
        exposed: row.get("listener") == "exposed",
        exit_user: None,
    };
    qm.try_connect(row.get("user"), ConnectionKind::Channel(origin))
}

#[test]
fn connect_decisions_match_table() {
    check_table("connect.tsv", |qm, row| match connect_client(qm, row) {
        Ok(conn) => qm.qm.connections[&conn].user.to_string(),
        Err(reason) => reason.0.to_string(),
    });
}

#[test]
fn authorev_enables_not_authorized_events() {
    let mut qm = Qm::with_settings(Settings { accounts: Arc::new(TestAccounts), ..settings() });
    let refuse = |qm: &mut Qm| {
        let conn = qm.connect_as(Rights::User(Chars::truncated("bob")));
        assert_eq!(
            qm.try_open(conn, "", "DEV.QUEUE.1", OpenOptions::OUTPUT).unwrap_err(),
            Reason::NOT_AUTHORIZED
        );
        let origin = ConnectionOrigin {
            channel: ChannelName::new("SYSTEM.DEF.SVRCONN").unwrap(),
            address: [127, 0, 0, 1].into(),
            login: Login::None,
            exposed: false,
            exit_user: None,
        };
        qm.try_connect("eve", ConnectionKind::Channel(origin)).unwrap_err();
        let command = mqsc::read_command("CLEAR QLOCAL(DEV.QUEUE.1)").unwrap();
        qm.run_step(|qm, now, batch, out| qm.run_as(Chars::truncated("bob"), now, &command, batch, out));
        qm.advance(0);
    };
    refuse(&mut qm);
    qm.script("ALTER QMGR AUTHOREV(ENABLED)");
    refuse(&mut qm);
    let logged = super::events::drain_events(&mut qm, "QMGR");
    // MQRQ_OPEN_NOT_AUTHORIZED, MQRQ_CONN_NOT_AUTHORIZED and MQRQ_CMD_NOT_AUTHORIZED, each with its user.
    let expected = [(" 1020=2", "=bob"), (" 1020=1", "=eve"), (" 1020=4", "=bob")];
    assert_eq!(logged.len(), expected.len(), "{logged:?}");
    for (event, (qualifier, user)) in logged.iter().zip(expected) {
        assert!(event.starts_with("2035") && event.contains(qualifier) && event.contains(user), "{event}");
    }
}

#[test]
fn chlauth_applies_to_channel_partners() {
    let check = |rules: &str, expected: Option<&str>| {
        let mut qm = Qm::new();
        qm.script(&format!("DEFINE CHANNEL(IN) CHLTYPE(RCVR)\n{rules}"));
        let call = PartnerConnectRequest {
            channel: ChannelName::new("IN").unwrap(),
            partner: QMgrName::new("QM2").unwrap(),
            connection: "192.0.2.7".to_owned(),
            exposed: false,
            requests: false,
            wrap: 999_999_999,
            exit_user: None,
        };
        let user = match qm.run_step(|qm, now, batch, out| qm.channel_called(now, &call, batch, out)) {
            PartnerConnectOutcome::Accepted { attributes, .. } => {
                Some(attributes.text(Attribute::MCAUSER).unwrap_or_default().to_owned())
            }
            PartnerConnectOutcome::Refused(PartnerConnectError::Blocked) => None,
            other => panic!("{other:?}"),
        };
        assert_eq!(user.as_deref(), expected, "{rules}");
        assert_eq!(qm.refused.len(), usize::from(expected.is_none()), "{rules}");
    };
    check("", Some(""));
    check("ALTER CHANNEL(IN) CHLTYPE(RCVR) MCAUSER('shop')", Some("shop"));
    check("ALTER CHANNEL(IN) CHLTYPE(RCVR) MCAUSER('mqm')", None);
    check("SET CHLAUTH(IN) TYPE(QMGRMAP) QMNAME(QM2) MCAUSER('shop')", Some("shop"));
    check("SET CHLAUTH(IN) TYPE(QMGRMAP) QMNAME(QM3) USERSRC(NOACCESS)", Some(""));
    let block_all = "SET CHLAUTH(IN) TYPE(QMGRMAP) QMNAME('*') USERSRC(NOACCESS)";
    check(block_all, None);
    check(&format!("{block_all}\nSET CHLAUTH(IN) TYPE(QMGRMAP) QMNAME(QM2) USERSRC(CHANNEL)"), Some(""));
    check("SET CHLAUTH('*') TYPE(BLOCKADDR) ADDRLIST('192.0.2.*')", None);
}

#[test]
fn display_shows_and_evaluates_rules() {
    let mut qm = Qm::with_settings(Settings { accounts: Arc::new(TestAccounts), ..settings() });
    qm.script(
        "DEFINE CHANNEL(T) CHLTYPE(SVRCONN)
         SET CHLAUTH(T) TYPE(ADDRESSMAP) ADDRESS('192.0.2.*') MCAUSER('ann') DESCR('the shop')
         SET CHLAUTH('T*') TYPE(USERMAP) CLNTUSER('eve') USERSRC(NOACCESS)
         SET AUTHREC OBJTYPE(QMGR) GROUP('orders') AUTHADD(CONNECT,INQ)
         SET AUTHREC PROFILE('SHOP.**') OBJTYPE(QUEUE) PRINCIPAL('ann') GROUP('orders') AUTHADD(PUT)",
    );
    let mut check = |command: &str, present: &[&str], absent: &[&str]| {
        let output = mqsc::print_outcome(&qm.mqsc(command));
        // Normalize whitespace, because column widths vary.
        let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
        for part in present {
            assert!(output.contains(part), "{command}: {part} in\n{output}");
        }
        for part in absent {
            assert!(!output.contains(part), "{command}: {part} in\n{output}");
        }
    };
    check(
        "DISPLAY CHLAUTH(T)",
        &["AMQ8878I", "CHLAUTH(T)", "ADDRESS(192.0.2.*)", "MCAUSER(ann)"],
        &["USERMAP"],
    );
    check("DISPLAY CHLAUTH(T) MATCH(ALL)", &["ADDRESSMAP", "USERMAP", "CHLAUTH(*)"], &["SYSTEM"]);
    check("DISPLAY CHLAUTH(*) TYPE(USERMAP)", &["CHLAUTH(T*)", "CLNTUSER(eve)"], &["ADDRESSMAP"]);
    let run_check = |address: &str, user: &str| {
        format!("DISPLAY CHLAUTH(T) MATCH(RUNCHECK) ADDRESS('{address}') CLNTUSER('{user}')")
    };
    check(&run_check("192.0.2.7", "bob"), &["ADDRESS(192.0.2.*)", "AMQ9783I", "MCAUSER(ann)", "let in"], &[]);
    check(
        &run_check("198.51.100.1", "eve"),
        &["CLNTUSER(eve)", "refused", "to allow it: SET CHLAUTH('T')"],
        &[],
    );
    check(
        "DISPLAY AUTHREC PROFILE(SHOP.**)",
        &["AMQ8864I", "ENTITY(ann)", "ENTITY(orders)", "AUTHLIST(PUT)"],
        &["SELF"],
    );
    check("DISPLAY AUTHREC OBJTYPE(QMGR) GROUP('orders')", &["AUTHLIST(CONNECT,INQ)"], &["ENTITY(app)"]);
    let entity = "DISPLAY ENTAUTH PRINCIPAL('ann') OBJTYPE(QUEUE) OBJNAME(SHOP.IN)";
    check(entity, &["AMQ8866I", "ENTITY(ann)", "AUTHLIST(PUT)"], &["GET"]);
    check("DISPLAY ENTAUTH PRINCIPAL('ann') OBJTYPE(QMGR)", &["AUTHLIST(CONNECT,INQ)"], &[]);
}

#[test]
fn faildlay_sets_failed_login_delay() {
    let mut qm = Qm::new();
    assert_eq!(qm.qm.fail_delay().as_secs(), 1);
    qm.script("ALTER AUTHINFO(DEV.AUTHINFO) AUTHTYPE(IDPWOS) FAILDLAY(7)");
    assert_eq!(qm.qm.fail_delay().as_secs(), 7);
}

#[test]
fn open_decisions_match_table() {
    check_table("open.tsv", |qm, row| {
        let conn = qm.connect_as(Rights::User(Chars::truncated(row.get("user"))));
        let (kind, name) = row.get("object").split_once(' ').unwrap_or((row.get("object"), ""));
        let object_type = match kind {
            "queue" => ObjectType::Q,
            "process" => ObjectType::PROCESS,
            "namelist" => ObjectType::NAMELIST,
            "qmgr" => ObjectType::Q_MGR,
            other => panic!("{other}"),
        };
        let (name, q_mgr) = name.split_once('@').unwrap_or((name, ""));
        let (alternate, dynamic) = (Chars::truncated(row.get("alternate")), "A.*");
        let od = Mqod {
            object_type,
            alternate_user_id: alternate,
            dynamic_q_name: ObjectName(Chars::truncated(dynamic)),
            version: 4,
            ..od(q_mgr, name)
        };
        let option = |name: &str| OpenOptions::from_name(name).unwrap_or_else(|| panic!("{name}"));
        let options = row.get("options").split(' ').map(option).collect();
        match qm.open_od(conn, od, options) {
            Ok(_) => "0".to_owned(),
            Err(reason) => reason.0.to_string(),
        }
    });
}

#[test]
fn command_decisions_match_table() {
    check_table("command.tsv", |qm, row| {
        let command = mqsc::read_command(row.get("command")).unwrap();
        let user = Chars::truncated(row.get("user"));
        match qm.run_step(|qm, now, batch, out| qm.run_as(user, now, &command, batch, out)) {
            Outcome::Failed(mqsc::Refusal::Reason { reason, .. }) => reason.0.to_string(),
            Outcome::Failed(refusal) => format!("{refusal:?}"),
            Outcome::Displayed(objects) => {
                let names: Vec<_> = objects.iter().map(|object| object.name.to_string()).collect();
                names.join(" ")
            }
            _ => "0".to_owned(),
        }
    });
}
