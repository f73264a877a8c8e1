//! Tests of PCF commands and their responses over a client connection.

use mq_wire::pcf::{CommandId, Control, Header, Message, Parameter, ParameterId as P, ParameterValue};
use mq_wire::{Ccsid, Coding, CompCode, CorrelId, Encoding, FormatName, MatchOptions, MsgType, Reason};

use super::*;
use crate::audit::Actor;
use crate::core::ObjectCommand;
use crate::schema::MqscRequest;
use crate::service::objects::execute;

const CODING: Coding = Coding { ccsid: Ccsid::UTF_8, ..Coding::NATIVE };

/// An administration client.
struct Administrator {
    connection: Connection,
    responses: i32,
    reply_to: QName,
}

impl Administrator {
    async fn connect(fixture: &TestService) -> Self {
        Self::connect_on(fixture, "DEV.ADMIN.SVRCONN").await
    }

    async fn connect_on(fixture: &TestService, channel: &str) -> Self {
        let channel = channel.parse().unwrap();
        let options = ConnectOptions { channel, ..fixture.mq() };
        let mut connection = Connection::connect(&options).await.unwrap();
        let (object_name, dynamic_q_name) = (name("SYSTEM.DEFAULT.MODEL.QUEUE"), name("ANSWERS.*"));
        let od = Mqod { object_name, dynamic_q_name, ..Mqod::default() };
        let opened = connection.open(od, Mqoo::INPUT_EXCLUSIVE).await.unwrap();
        Self { connection, responses: opened.handle, reply_to: QName(opened.od.object_name.0) }
    }

    async fn put(&mut self, md: Mqmd, data: impl Into<Bytes>) -> mq_wire::MsgId {
        let od = Mqod { object_name: name("SYSTEM.ADMIN.COMMAND.QUEUE"), ..Mqod::default() };
        let pmo = Mqpmo { options: PutOptions::NO_SYNCPOINT, ..Mqpmo::default() };
        self.connection.put1(od, md, pmo, data.into()).await.unwrap().md.msg_id
    }

    fn request_md(&self) -> Mqmd {
        Mqmd {
            msg_type: MsgType::REQUEST,
            encoding: Encoding::NATIVE,
            ccsid: CODING.ccsid,
            format: FormatName::ADMIN,
            reply_to_q: self.reply_to,
            ..Mqmd::default()
        }
    }

    async fn responses(&mut self, to: mq_wire::MsgId) -> Vec<Message> {
        let mut responses = Vec::new();
        loop {
            let md = Mqmd { correl_id: CorrelId::from(to), ..Mqmd::default() };
            let gmo = Mqgmo {
                version: 2,
                options: GetOptions::WAIT | GetOptions::NO_SYNCPOINT,
                wait_interval: 60_000,
                match_options: MatchOptions::CORREL_ID,
                ..Mqgmo::default()
            };
            let message =
                self.connection.get_whole(self.responses, md, gmo).await.unwrap().expect("a response");
            assert_eq!((message.md.msg_type, message.md.format), (MsgType::REPLY, FormatName::ADMIN));
            let response = Message::decode(CODING, &message.data).unwrap();
            let is_last = response.header.control == Control::Last;
            responses.push(response);
            if is_last {
                return responses;
            }
        }
    }

    async fn execute(&mut self, command: CommandId, parameters: Vec<Parameter>) -> Vec<Message> {
        let message = Message { header: Header::command(command), parameters };
        let request_id = self.put(self.request_md(), message.encode(CODING)).await;
        self.responses(request_id).await
    }

    async fn mqsc(&mut self, text: &str) -> String {
        let parameters =
            vec![Parameter::int(P::IACF_ESCAPE_TYPE, 1), Parameter::text(P::CACF_ESCAPE_TEXT, text)];
        let responses = self.execute(CommandId::ESCAPE, parameters).await;
        let text = |response: &Message| match response.value(P::CACF_ESCAPE_TEXT) {
            Some(ParameterValue::Text { text, .. }) => format!("{text}\n"),
            other => panic!("{other:?}"),
        };
        responses.iter().map(text).collect()
    }

    async fn assert_responsive(&mut self) {
        let responses = self.execute(CommandId::PING_Q_MGR, Vec::new()).await;
        assert_eq!((responses.len(), responses[0].header.comp_code), (1, CompCode::OK));
    }
}

fn name(text: &str) -> ObjectName {
    ObjectName(Chars::truncated(text))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn executes_pcf_commands_and_responds() {
    let fixture = TestService::start().await;
    let mut admin = Administrator::connect(&fixture).await;
    admin.assert_responsive().await;

    // Define more objects than one DISPLAY step scans, and more than one unit of responses holds.
    for number in 0..1_100 {
        let define = mqsc::read_command(&format!("define qlocal(many.{number:04}) maxdepth({number})"));
        let (command, response) = (Box::new(define.unwrap()), tokio::sync::oneshot::channel().0);
        fixture
            .service
            .core
            .send(Lane::Control, Command::Object(ObjectCommand::Mqsc { command, responder: response }))
            .await
            .unwrap();
    }
    let output = admin.mqsc("define qlocal(many.1100)").await;
    assert!(output.starts_with("AMQ8006I"), "{output}");
    let all = admin.execute(CommandId::INQUIRE_Q, vec![Parameter::text(P::CA_Q_NAME, "MANY.*")]).await;
    let numbers: Vec<i32> = all.iter().map(|response| response.header.msg_seq_number).collect();
    assert_eq!(numbers, (1..=1_101).collect::<Vec<_>>());
    assert_eq!(all[77].value(P(15)), Some(&ParameterValue::Int(77)));
    // Page through the same objects with MQSC. Each response has the cursor for the next.
    let (mut request, mut displayed, mut pages) = (MqscRequest::from("display qlocal(many.*) all"), 0, 0);
    loop {
        let response = execute::run(
            &fixture.service.core,
            &fixture.service.certificates,
            &request,
            Actor::current_process(),
        )
        .await
        .unwrap();
        (displayed, pages) = (displayed + response.text.matches("QUEUE(MANY.").count(), pages + 1);
        request.after = response.after;
        if request.after.is_none() {
            break;
        }
    }
    assert!(displayed == 1_101 && pages > 1, "{displayed} in {pages}");
    let names =
        admin.execute(CommandId::INQUIRE_Q_NAMES, vec![Parameter::text(P::CA_Q_NAME, "MANY.*")]).await;
    assert!(
        matches!(names[0].value(P::CACF_Q_NAMES), Some(ParameterValue::TextList { texts, .. }) if texts.len() == 1_101)
    );

    // Moved messages keep their order and their descriptor.
    let mut put = async |text: &str| {
        let od = Mqod { object_name: name("MANY.0005"), ..Mqod::default() };
        let pmo = Mqpmo { options: PutOptions::NO_SYNCPOINT, ..Mqpmo::default() };
        let md = Mqmd { persistence: Persistence::PERSISTENT, ..Mqmd::default() };
        admin.connection.put1(od, md, pmo, Bytes::copy_from_slice(text.as_bytes())).await.unwrap();
    };
    for text in ["one", "two", "three"] {
        put(text).await;
    }
    assert!(admin.mqsc("move qlocal(many.0005) toqlocal(many.0005)").await.starts_with("AMQ8148E"));
    let full = admin.mqsc("move qlocal(many.0005) toqlocal(many.0002)").await;
    assert!(full.contains("2053"), "{full}");
    let moved = admin.mqsc("move qlocal(many.0005) toqlocal(dev.queue.1)").await;
    assert!(moved.starts_with("AMQ8740I"), "{moved}");
    assert_eq!(browse_all(&fixture, "DEV.QUEUE.1").await, ["one", "two", "three"]);
    let refused = admin.mqsc("move qlocal(many.0006) toqlocal(dev.queue.1)").await;
    assert!(refused.starts_with("AMQ8143E"), "{refused}");

    // A stopped command server leaves commands on the queue, and executes them when it is started again.
    let stopped = admin.mqsc("stop cmdserv").await;
    assert!(stopped.starts_with("AMQ5025I"), "{stopped}");
    let ping = Message { header: Header::command(CommandId::PING_Q_MGR), parameters: Vec::new() };
    let request_id = admin.put(admin.request_md(), ping.encode(CODING)).await;
    let start = execute::run(
        &fixture.service.core,
        &fixture.service.certificates,
        &"dis qmstatus cmdserv".into(),
        Actor::current_process(),
    )
    .await
    .unwrap();
    assert!(start.text.contains("CMDSERV(STOPPED)"), "{}", start.text);
    assert!(
        !execute::run(
            &fixture.service.core,
            &fixture.service.certificates,
            &"start cmdserv".into(),
            Actor::current_process()
        )
        .await
        .unwrap()
        .failed
    );
    assert_eq!(admin.responses(request_id).await.len(), 1);
    drop(admin);
    fixture.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_commands_are_rejected_or_dead_lettered() {
    let fixture = TestService::start().await;
    let mut admin = Administrator::connect(&fixture).await;
    let refused = |responses: Vec<Message>, reason: Reason| {
        assert_eq!((responses[0].header.comp_code, responses[0].header.reason), (CompCode::FAILED, reason));
    };
    let ping =
        Message { header: Header::command(CommandId::PING_Q_MGR), parameters: Vec::new() }.encode(CODING);
    let request_id = admin.put(admin.request_md(), &b"no command"[..]).await;
    refused(admin.responses(request_id).await, Reason::CCF_CFH_LENGTH_ERROR);
    let request_id = admin.put(admin.request_md(), ping.slice(..20)).await;
    refused(admin.responses(request_id).await, Reason::CCF_MSG_LENGTH_ERROR);
    let text = Mqmd { format: FormatName::STRING, ..admin.request_md() };
    let request_id = admin.put(text, &b"dis qmgr"[..]).await;
    refused(admin.responses(request_id).await, Reason::CCF_MD_FORMAT_ERROR);
    // Corrupt every third byte of a command in turn. Each corrupted command must get a response.
    let inquire = Message {
        header: Header::command(CommandId::INQUIRE_Q),
        parameters: vec![Parameter::text(P::CA_Q_NAME, "DEV.*"), Parameter::ints(P::IACF_Q_ATTRS, [3, 15])],
    };
    let bytes = inquire.encode(CODING);
    for at in (0..bytes.len()).step_by(3) {
        let mut changed = bytes.to_vec();
        changed[at] ^= 0x15;
        let request_id = admin.put(admin.request_md(), changed).await;
        assert!(!admin.responses(request_id).await.is_empty(), "byte {at}");
    }

    // A datagram cannot be replied to.
    let datagram = Mqmd { msg_type: MsgType::DATAGRAM, ..admin.request_md() };
    admin.put(datagram, ping.clone()).await;
    // The response is put to the command queue itself, where it is not a request.
    let to_itself =
        Mqmd { reply_to_q: QName(Chars::truncated("SYSTEM.ADMIN.COMMAND.QUEUE")), ..admin.request_md() };
    admin.put(to_itself, ping.clone()).await;
    let to_nowhere = Mqmd { reply_to_q: QName(Chars::truncated("NO.SUCH.QUEUE")), ..admin.request_md() };
    admin.put(to_nowhere, ping).await;
    wait_until(async || browse_all(&fixture, "DEV.DEAD.LETTER.QUEUE").await.len() == 3).await;
    admin.assert_responsive().await;
    drop(admin);
    fixture.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_runs_with_sender_authority() {
    let fixture = TestService::start().await;
    for command in [
        "define qlocal(shop.in)",
        "define qlocal(bank.in)",
        "define channel(ops) chltype(svrconn) mcauser('operator')",
        "set authrec objtype(qmgr) principal('operator') authadd(connect,inq)",
        "set authrec profile('SYSTEM.ADMIN.COMMAND.QUEUE') objtype(queue) principal('operator') authadd(put)",
        "set authrec profile('SYSTEM.DEFAULT.MODEL.QUEUE') objtype(queue) principal('operator') authadd(get,dsp)",
        "set authrec profile('SHOP.*') objtype(queue) principal('operator') authadd(dsp,chg)",
    ] {
        let response = execute::run(
            &fixture.service.core,
            &fixture.service.certificates,
            &command.into(),
            Actor::current_process(),
        )
        .await
        .unwrap();
        assert!(!response.failed, "{command}: {}", response.text);
    }
    let mut operator = Administrator::connect_on(&fixture, "OPS").await;
    let displayed = operator.mqsc("display qlocal(*)").await;
    assert!(displayed.contains("QUEUE(SHOP.IN)") && !displayed.contains("BANK.IN"), "{displayed}");
    let altered = operator.mqsc("alter qlocal(shop.in) maxdepth(9)").await;
    assert!(altered.starts_with("AMQ8008I"), "{altered}");
    let inquired = operator.execute(CommandId::INQUIRE_Q_MGR, Vec::new()).await;
    assert_eq!(inquired[0].header.reason, Reason::NOT_AUTHORIZED);
    for command in
        ["delete qlocal(shop.in)", "alter qlocal(bank.in) maxdepth(9)", "stop cmdserv", "display qmstatus"]
    {
        let refused = operator.mqsc(command).await;
        assert!(refused.starts_with("AMQ8135E"), "{command}: {refused}");
    }
    drop(operator);
    fixture.shut_down().await;
}
