//! Tests of parsing MQSC text into commands or errors, and of printing outcomes and definitions.

use mq_wire::{ChannelName, QName};
use mqsc::{
    Attribute, AttributeSelection, Attributes, Command, Define, DisplayedObject, Effect, Kinds, Name,
    ObjectKind, Outcome, Pattern, Refusal, Stop, Value, definition, print_outcome, read_command, read_script,
    row,
};
use pretty_assertions::assert_eq;

/// Returns a short description of the parsed command or of its errors.
fn describe(text: &str) -> String {
    let command = match read_command(text) {
        Ok(command) => command,
        Err(errors) => {
            let errors = errors.iter();
            let errors: Vec<_> = errors
                .map(|e| format!("{} {} {}", e.place.column, e.mistake.amq(), e.mistake.word()))
                .collect();
            return errors.join(", ");
        }
    };
    let listed = |attributes: &Attributes| {
        attributes.iter().map(|(attribute, value)| format!(" {attribute}={value:?}")).collect::<String>()
    };
    match command {
        Command::Define(d) => {
            let like = d.like.map(|name| format!(" like {name}")).unwrap_or_default();
            let replace = if d.replace { " replace" } else { "" };
            format!("define {} {}{like}{replace}{}", d.kind, d.name, listed(&d.attributes))
        }
        Command::Alter(a) => {
            let force = if a.force { " force" } else { "" };
            format!("alter {} {}{force}{}", a.kind, a.name, listed(&a.attributes))
        }
        Command::Delete(d) => {
            let ignores = if d.ignore_state { " ignoring the state" } else { "" };
            format!("delete {:?} {}{}{ignores}", d.kinds, d.name, if d.purge { " purge" } else { "" })
        }
        Command::Display(d) => {
            let filter = d.filter.map(|filter| format!(" {filter:?}")).unwrap_or_default();
            let select: String =
                d.select.iter().map(|(attribute, value)| format!(" {attribute}={value:?}")).collect();
            format!("display {:?} {} {:?}{filter}{select}", d.kinds, d.pattern, d.show)
        }
        Command::Start(s) => {
            format!("start {:?} {}{}", s.what, s.name, if s.ignore_state { " ignoring" } else { "" })
        }
        Command::Stop(Stop::Channel(s)) => format!(
            "stop {} {:?} stays {} {:?} {:?}",
            s.name, s.mode, s.stays_stopped, s.queue_manager, s.connection
        ),
        Command::Stop(Stop::Other { what: target, name, .. }) => format!("stop {target:?} {name}"),
        Command::SetChannelAuth(s) => {
            format!(
                "{:?} {} {}{}",
                s.action,
                s.kind.and_then(ObjectKind::type_words).map_or("all", |(_, word)| word),
                s.profile,
                listed(&s.attributes)
            )
        }
        Command::SetAuthority(s) => {
            format!("{} {}{}", if s.delete { "delete" } else { "set" }, s.profile, listed(&s.attributes))
        }
        Command::End => "end".to_owned(),
        other => format!("{other:?}"),
    }
}

#[track_caller]
fn check(text: &str, expected: &str) {
    assert_eq!(describe(text), expected, "{text}");
}

#[test]
fn parses_define() {
    check("define qlocal(a)", "define local queue A");
    check("DEF QL('a') REPLACE", "define local queue a replace");
    check("def ql(a) noreplace like(b)", "define local queue A like B");
    check(
        "def qr(r) rname(q) rqmname('GATE1') xmitq(' ')",
        "define remote queue R RNAME=Name(\"Q\") RQMNAME=Name(\"GATE1\") XMITQ=Name(\"\")",
    );
    check("def qa(a) targq(b)", "define alias queue A TARGET=Name(\"B\")");
    check("def qm(m) deftype(permdyn)", "define model queue M DEFTYPE=Keyword(PERMDYN)");
    check(
        "def ql(a) noshare trigger maxdepth(5)",
        "define local queue A MAXDEPTH=Int(5) SHARE=Flag(false) TRIGGER=Flag(true)",
    );
    check(
        "def ql(a) descr(up) trigdata('Low')",
        "define local queue A DESCR=Text(\"UP\") TRIGDATA=Text(\"Low\")",
    );
    check(
        "def chl(C) chltype(svrconn) kaint(auto) sharecnv(1)",
        "define server-connection channel C KAINT=Int(-1) SHARECNV=Int(1)",
    );
    check(
        "def chl(C) chltype(svrconn) sendexit('a(b)','c(d)')",
        "define server-connection channel C SENDEXIT=List([Text(\"a(b)\"), Text(\"c(d)\")])",
    );
    check(
        "def chl(C) chltype(svrconn) comphdr(none,system) rcvexit(' ')",
        "define server-connection channel C COMPHDR=List([Keyword(NONE), Keyword(SYSTEM)]) RCVEXIT=List([])",
    );
}

#[test]
fn parses_alter_delete_and_display() {
    check(
        "alter qmgr force deadq(x) maxmsgl(32768)",
        "alter queue manager  force DEADQ=Name(\"X\") MAXMSGL=Int(32768)",
    );
    check("alt ql(a) put(disabled)", "alter local queue A PUT=Keyword(DISABLED)");
    check("delete ql(a) purge", "delete {LocalQueue} A purge");
    check("delete ql(a) nopurge", "delete {LocalQueue} A");
    check(
        "delete chl(a) chltable(qmgrtbl)",
        "delete {Sender, Server, Receiver, Requester, ServerConnection, ClusterReceiver, ClusterSender, TelemetryChannel, AmqpChannel} A",
    );
    check("dis ql(a)", "display {LocalQueue} A All");
    check("dis ql(a*)", "display {LocalQueue} A* Identity");
    check("dis q(*) type(qalias) all", "display {AliasQueue} * All");
    check(
        "dis queue('a.*') descr , curdepth",
        "display {LocalQueue, ModelQueue, AliasQueue, RemoteQueue} a.* Listed([DESCR, CURDEPTH])",
    );
    check("dis qmgr", "display {QueueManager} * All");
    check("dis chl(*) chltype(svrconn) mcauser", "display {ServerConnection} * Listed([MCAUSER])");
    check("end", "end");
}

#[test]
fn rejects_invalid_commands() {
    check("defi ql(a)", "1 AMQ8405 defi");
    check("define", "1 AMQ8405 DEFINE");
    check("define queue(a)", "8 AMQ8405 queue");
    check("define qmgr", "8 AMQ8405 qmgr");
    check("def ql a", "8 AMQ8405 a");
    check("def ql( )", "5 AMQ8405 ql");
    check("def ql(a-b)", "8 AMQ8424 a-b");
    check("def ql(a) maxdepth", "11 AMQ8405 MAXDEPTH");
    check("def ql(a) maxdepth()", "11 AMQ8405 MAXDEPTH");
    check("def ql(a) maxdepth(1,000)", "11 AMQ8405 MAXDEPTH");
    check("def ql(a) maxdepth(many)", "11 AMQ8405 MAXDEPTH");
    check("def ql(a) maxdepth(-1)", "11 AMQ8412 MAXDEPTH");
    check("def ql(a) maxdepth(99999999999)", "11 AMQ8412 MAXDEPTH");
    check("def ql(a) maxdepths(1)", "11 AMQ8405 maxdepths");
    check("def ql(a) rname(b)", "11 AMQ8405 RNAME");
    check("def ql(a) curdepth(1)", "11 AMQ8405 CURDEPTH");
    check("def ql(a) share noshare", "17 AMQ8411 NOSHARE");
    check("def ql(a) share(yes)", "11 AMQ8405 SHARE");
    check("def ql(a) nomaxdepth(5)", "11 AMQ8405 nomaxdepth");
    check("def qa(a) target(b) targq(c)", "21 AMQ8411 TARGQ");
    check("def ql(a) replace noreplace", "19 AMQ8411 NOREPLACE");
    check("def ql(a) put('enabled')", "11 AMQ8405 PUT");
    check("def ql(a) boqname(a-b)", "11 AMQ8424 BOQNAME");
    check("def chl(a) trptype(tcp)", "12 AMQ8405 trptype");
    check("def chl(a) chltype(receiver)", "12 AMQ8405 CHLTYPE");
    check("def chl(A23456789012345678901) chltype(svrconn)", "9 AMQ8424 A23456789012345678901");
    check("delete qr(r) purge", "14 AMQ8405 purge");
    check("dis ql(a*b)", "8 AMQ8424 a*b");
    check("dis ql(a) maxdepth(5)", "11 AMQ8405 MAXDEPTH");
    check("dis ql(a?*)", "8 AMQ8424 a?*");
    check("end now", "5 AMQ8405 now");
    check("def ql(a) +", "1 AMQ8406 ");
    check("", "1 AMQ8406 ");
    check("end\nend", "end");
    check("dis qmgr\nend", "1 AMQ8405 end");
}

#[test]
fn reports_all_errors_with_positions() {
    let script = read_script(
        "site.mqsc",
        b"* header\ndefine qlocal(a) maxdepth(x) +\n   usage(y)\n\nfoo\ndef ql(ok)\r\nend\nbar\n",
    );
    let errors: Vec<_> = script.errors().map(ToString::to_string).collect();
    assert_eq!(
        errors,
        [
            "site.mqsc:2:18: AMQ8405: MAXDEPTH: \"X\" is not a number",
            "site.mqsc:3:4: AMQ8405: USAGE: \"Y\" is not one of NORMAL, XMITQ",
            "site.mqsc:5:1: AMQ8405: \"foo\" is not a command; commands begin with ALTER, CLEAR, DEFINE, DELETE, DISPLAY, END, MOVE, PING, REFRESH, RESET, RESOLVE, SET, START or STOP",
        ]
    );
    assert_eq!(script.commands.len(), 4);
    assert_eq!(script.commands[3].command, Ok(Command::End));
}

#[test]
fn parses_all_object_kinds() {
    check(
        "def pro(p) applicid(prog) appltype(windowsnt)",
        "define process P APPLICID=Text(\"PROG\") APPLTYPE=Int(11)",
    );
    check("def nl(n) names(a,'b')", "define namelist N NAMES=List([Name(\"A\"), Name(\"b\")])");
    check("def nl(n) names( )", "define namelist N NAMES=List([])");
    check("def lstr(l) trptype(tcp) port(1414)", "define listener L PORT=Int(1414) TRPTYPE=Keyword(TCP)");
    check("def service(s) startcmd('/bin/x')", "define service S STARTCMD=Text(\"/bin/x\")");
    check(
        "def chl(a.b) chltype(sdr) conname(h(1414)) xmitq(x)",
        "define sender channel A.B CONNAME=Text(\"H(1414)\") XMITQ=Name(\"X\")",
    );
    check("def chl(a) chltype(rcvr) xmitq(x)", "26 AMQ8405 XMITQ");
    check(
        "def authinfo(a) chckclnt(none) authtype(idpwos)",
        "define authentication information object for users of this queue manager A CHCKCLNT=Keyword(NONE)",
    );
    check("alter authinfo(a) chckclnt(none)", "19 AMQ8405 chckclnt");
    check("def topic(t) topicstr('a/b')", "define topic T TOPICSTR=Text(\"a/b\")");
    check("delete pro(p) ignstate(yes)", "delete {Process} P ignoring the state");
    check("delete chl(c) chltable(clnttbl)", "delete {ClientConnection} C");
}

#[test]
fn parses_operational_commands() {
    check("clear ql(a)", "Clear { queue: \"A\" }");
    check("clear ql(a) now", "13 AMQ8405 now");
    check("move ql(a) toqlocal(b) type(add)", "Move { from: \"A\", to: \"B\", add: true }");
    check("move ql(a)", "6 AMQ8405 TOQLOCAL");
    check("ping qmgr", "PingQueueManager");
    check("ping chl(c) datalen(15)", "13 AMQ8412 DATALEN");
    check("reset chl(c)", "ResetChannel { channel: \"C\", sequence: 1 }");
    check("reset chl(c) seqnum(0)", "14 AMQ8412 SEQNUM");
    check("resolve chl(c) action(commit)", "ResolveChannel { channel: \"C\", commit: true }");
    check("resolve chl(c)", "9 AMQ8405 ACTION");
    check("start chl(c)", "start Channel C");
    check("sta lstr(l) ignstate(yes)", "start Listener L ignoring");
    check("start listener", "start Listener SYSTEM.DEFAULT.LISTENER.TCP");
    check("start chinit", "start ChannelInitiator SYSTEM.CHANNEL.INITQ");
    check("start chi initq(q)", "start ChannelInitiator Q");
    check("stop chl(c)", "stop C Quiesce stays true None None");
    check("stop chl(c) mode(force) conname('h')", "stop C Force stays false None Some(\"h\")");
    check("stop chl(c) qmname(q) status(stopped)", "stop C Quiesce stays true Some(\"Q\") None");
    check("stop lstr(l)", "stop Listener L");
    check("ref sec", "RefreshSecurity");
    check("refresh security(*) type(connauth)", "RefreshSecurity");
    check("refresh security type(all)", "18 AMQ8405 TYPE");
    check("refresh cluster(c) repos(yes)", "NoEffect { verb: Refresh, noun: \"CLUSTER\" }");
    check("suspend qmgr cluster(c)", "NoEffect { verb: Suspend, noun: \"QMGR\" }");
    check("reset qmgr type(statistics)", "ResetStatistics");
}

#[test]
fn parses_filters_and_selections() {
    let depth = "Filter { subject: Attribute(CURDEPTH), operator: Greater, operand: Number(0) }";
    check("dis ql(*) where(curdepth gt 0)", &format!("display {{LocalQueue}} * Identity {depth}"));
    check("dis ql(*) where(curdepth above 0)", "26 AMQ8569 ABOVE");
    check("dis ql(*) where(curdepth gt)", "11 AMQ8569 where");
    check("dis ql(*) where(rname eq a)", "17 AMQ8569 RNAME");
    check(
        "dis chl(*) where(chltype eq sdr)",
        "display {Sender, Server, Receiver, Requester, ServerConnection, ClientConnection, ClusterReceiver, \
         ClusterSender, TelemetryChannel, AmqpChannel} * Identity Filter { subject: Type, operator: Equal, operand: Text(\"SDR\") }",
    );
    check("dis qs(a) type(handle) all", "display {QueueHandle} A All");
    check("dis qs(a)", "display {QueueStatus} A All");
    check("dis chs(*) conname('h')", "display {ChannelStatus} * Identity CONNAME=Text(\"h\")");
    check("dis conn(*) type(all) appltag", "display {Connection, ConnectionHandle} * Listed([APPLTAG])");
    check("dis chlauth('A*') type(blockuser)", "display {BlockUser} A* All");
    check("dis authrec profile(a) objtype(queue)", "display {AuthorityRecord} A All OBJTYPE=Keyword(QUEUE)");
    check("dis pubsub", "display {} * All");
}

#[test]
fn parses_chlauth_and_authrec() {
    check(
        "set chlauth('*') type(addressmap) address('*') usersrc(noaccess) action(replace)",
        "Replace ADDRESSMAP * ADDRESS=Text(\"*\") USERSRC=Keyword(NOACCESS)",
    );
    check(
        "set chlauth(c) type(usermap) clntuser('a') mcauser('b')",
        "Add USERMAP C CLNTUSER=Text(\"a\") MCAUSER=Text(\"b\")",
    );
    check("set chlauth(c) type(usermap) clntuser('a')", "5 AMQ8405 MCAUSER");
    check("set chlauth(c) type(usermap) clntuser('a') usersrc(channel) mcauser('b')", "5 AMQ8405 MCAUSER");
    check("set chlauth(c) type(blockuser)", "5 AMQ8405 USERLIST");
    check("set chlauth(c) type(blockaddr) addrlist('1.2.3.4')", "5 AMQ8405 C");
    check("set chlauth(c) address('1')", "16 AMQ8405 address");
    check("set chlauth(c) action(removeall)", "RemoveAll all C");
    check("set chlauth(a+b) type(blockuser) userlist('x')", "13 AMQ8424 a+b");
    check(
        "set authrec profile('A.**') objtype(queue) principal('p') authadd(get,put)",
        "set A.** AUTHADD=List([Keyword(GET), Keyword(PUT)]) OBJTYPE=Keyword(QUEUE) PRINCIPAL=List([Text(\"p\")])",
    );
    check(
        "set authrec objtype(qmgr) group('g') authadd(connect)",
        "set  AUTHADD=List([Keyword(CONNECT)]) GROUP=List([Text(\"g\")]) OBJTYPE=Keyword(QMGR)",
    );
    check("set authrec objtype(queue) group('g') authadd(get)", "5 AMQ8405 PROFILE");
    check("set authrec profile(a) group('g') authadd(get)", "5 AMQ8405 OBJTYPE");
    check(
        "delete authrec profile(a) objtype(queue) group('g')",
        "delete a GROUP=List([Text(\"g\")]) OBJTYPE=Keyword(QUEUE)".replace(" a ", " A ").as_str(),
    );
}

#[test]
fn passwords_are_not_shown() {
    let mut attributes = Attributes::new();
    attributes.set(Attribute::PASSWORD, Value::Text("hush".to_owned()));
    let name = Name::from(ChannelName::new("C").unwrap());
    assert!(!definition(ObjectKind::Sender, name, &attributes, false).contains("hush"));
    let values = vec![
        (Attribute::PASSWORD, Value::Text("hush".to_owned())),
        (Attribute::USERID, Value::Text(String::new())),
    ];
    let shown = print_outcome(&Outcome::Displayed(vec![DisplayedObject {
        kind: ObjectKind::Sender,
        name,
        attributes: values,
    }]));
    assert!(shown.contains("PASSWORD(********)") && !shown.contains("hush"), "{shown}");
}

#[test]
fn attributes_without_effect_are_reported() {
    let command = read_command("alter qmgr chlauth(disabled) deadq(d) sslkeyr(k)").unwrap();
    assert_eq!(command.without_effect(), [(Attribute::SSLKEYR, Effect::Later)]);
}

fn local_queue(name: Name, attributes: Vec<(Attribute, Value)>) -> DisplayedObject {
    DisplayedObject { kind: ObjectKind::LocalQueue, name, attributes }
}

#[test]
fn outcomes_print_in_runmqsc_format() {
    let check = |outcome: Outcome, expected: &str| assert_eq!(print_outcome(&outcome), expected);
    let name = |text: &str| Name::from(QName::new(text).unwrap());
    let done = Outcome::done(&read_command("def ql(a)").unwrap());
    check(done, "AMQ8006I: IBM MQ queue created.\n");
    check(
        Outcome::Displayed(vec![
            local_queue(name("APP.Q"), vec![(Attribute::MAXDEPTH, Value::Int(100))]),
            local_queue(
                name("B"),
                vec![
                    (Attribute::DESCR, Value::Text(String::new())),
                    (Attribute::SHARE, Value::Flag(false)),
                    (Attribute::TRIGDATA, Value::Text("t".repeat(30))),
                    (Attribute::USAGE, Value::Keyword(mqsc::Keyword::XMITQ)),
                ],
            ),
        ]),
        "AMQ8409I: Display Queue details.
   QUEUE(APP.Q)                            TYPE(QLOCAL)
   MAXDEPTH(100)
AMQ8409I: Display Queue details.
   QUEUE(B)                                TYPE(QLOCAL)
   DESCR( )                                NOSHARE
   TRIGDATA(tttttttttttttttttttttttttttttt)
   USAGE(XMITQ)
",
    );
    let channel: Name = ChannelName::new("C").unwrap().into();
    check(
        Outcome::Failed(Refusal::NotFound { kind: ObjectKind::ServerConnection, name: channel }),
        "AMQ8227E: the server-connection channel C does not exist.\n",
    );
    check(Outcome::displayed(Vec::new(), Kinds::QUEUES, Pattern::ALL), "AMQ8147E: no object matches *.\n");
    let channel = Outcome::displayed(Vec::new(), Kinds::of(&[ObjectKind::ChannelStatus]), Pattern::ALL);
    check(channel, "AMQ8420E: no status of a channel matches *.\n");
}

#[test]
fn generic_names_match_by_prefix() {
    let Ok(Command::Display(display)) = read_command("dis q(APP.*) descr maxdepth") else { panic!() };
    let matches = |name: &str| display.pattern.matches(QName::new(name).unwrap().into());
    assert!(matches("APP.Q") && matches("APP.") && !matches("APQ") && !matches("app.q"));
    let shown = |kind| display.attributes(kind).collect::<Vec<_>>();
    assert_eq!(shown(ObjectKind::LocalQueue), [Attribute::DESCR, Attribute::MAXDEPTH]);
    assert_eq!(shown(ObjectKind::RemoteQueue), [Attribute::DESCR]);
    assert_eq!(display.kinds, Kinds::QUEUES);
    let Ok(Command::Display(display)) = read_command("dis q(*) where(curdepth ge 0)") else { panic!() };
    assert_eq!(
        (&display.show, display.attributes(ObjectKind::LocalQueue).count()),
        (&AttributeSelection::Identity, 1)
    );
}

#[test]
fn printed_definitions_round_trip() {
    for kind in ObjectKind::ALL.iter().copied().filter(|kind| kind.is_defined()) {
        let name: Name = QName::new("A%b/c_D.9").unwrap().into();
        let attributes: Attributes = Attributes::defaults(kind)
            .iter()
            .filter(|(attribute, _)| !row(kind, *attribute).unwrap().is_secret())
            .map(|(attribute, value)| (attribute, value.clone()))
            .collect();
        let text = definition(kind, name, &attributes, true);
        let expected = Command::Define(Define { kind, name, like: None, replace: true, attributes });
        assert_eq!(read_command(&text).as_ref(), Ok(&expected), "{text}");
    }
    let text = "DEFINE CHANNEL('C') CHLTYPE(SVRCONN) +
   REPLACE +
   DESCR('it''s') +
   SENDEXIT('a(b)','c d')
";
    let Ok(Command::Define(define)) = read_command(text) else { panic!() };
    assert_eq!(definition(define.kind, define.name, &define.attributes, true), text);
}
