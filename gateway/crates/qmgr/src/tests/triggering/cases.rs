//! Runs the administrator scripts in `tests/cases/trigger` and checks what the queue manager does with each.
//! Trigger monitors and channels are tested elsewhere.

use std::path::PathBuf;

use mqsc::Outcome;

use super::*;

/// Creates a queue manager from `script`, with a trigger monitor on each initiation queue in `monitored`.
fn load_case(script: &str, monitored: &[&str]) -> Fixture {
    let mut qm = Qm::new();
    run_script(&mut qm, script);
    let (monitor, app) = (qm.connect(), qm.connect());
    let handles: Vec<i32> =
        monitored.iter().map(|name| qm.open(monitor, name, OpenOptions::INPUT_SHARED)).collect();
    Fixture { qm, app, q: 0, monitor, init: handles[0] }
}

fn run_script(qm: &mut Qm, name: &str) {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../tests/cases/trigger");
    let script = mqsc::read_script(name, &std::fs::read(folder.join(name)).unwrap());
    for located in script.commands {
        let command = located.command.unwrap();
        let outcome = qm.run_step(|qm, now, batch, out| qm.run(now, &command, batch, out));
        assert!(matches!(outcome, Outcome::Done { .. }), "{name}: {outcome:?}");
    }
}

impl Fixture {
    fn put_to(&mut self, queue: &str) {
        self.qm.put1(self.app, "", queue, PutOptions::empty(), Mqmd::default()).unwrap();
    }

    fn end_unit(&mut self, committed: bool) {
        if committed {
            self.qm.commit(self.app);
        } else {
            self.qm.backout(self.app);
        }
    }

    /// Drains the initiation queue and returns the text fields of each trigger message.
    fn take_trigger_fields(&mut self) -> Vec<[String; 6]> {
        let fields = |(_, tm): (Mqmd, Mqtm)| {
            let texts =
                [tm.process_name.text(), tm.trigger_data.text(), tm.appl_id.text(), tm.env_data.text()];
            let [process, data, appl, env] = texts;
            [tm.q_name.to_string(), process, data, appl, env, tm.user_data.text()]
        };
        self.take_trigger_messages().into_iter().map(fields).collect()
    }

    /// Returns the unmet condition that prevents the queue from triggering, and its explanation.
    fn diagnosis(&mut self, queue: &str) -> (Option<Condition>, String) {
        let now = self.qm.now;
        let explained = self.qm.qm.explain_trigger(now, QName::new(queue).unwrap()).unwrap();
        let unmet = explained.conditions.iter().find(|found| Some(found.condition) == explained.unmet);
        (explained.unmet, unmet.map(|unmet| unmet.found.clone()).unwrap_or_default())
    }
}

const DEFAULT_INITQ: &str = "SYSTEM.DEFAULT.INITIATION.QUEUE";
const CHANNEL_INITQ: &str = "SYSTEM.CHANNEL.INITQ";

#[test]
fn case_01_first_job_starts_print_server() {
    let mut fixture = load_case("01-first-application.mqsc", &[DEFAULT_INITQ]);
    fixture.put_to("PRINT.JOBS");
    let expected = ["PRINT.JOBS", "PRINT.START", "", "/opt/print/bin/printsrv", "-v", "tray 2"];
    assert_eq!(fixture.take_trigger_fields(), [expected]);
    let server = fixture.qm.connect();
    let handle = fixture.qm.open(server, "PRINT.JOBS", OpenOptions::INPUT_SHARED);
    fixture.put_to("PRINT.JOBS");
    fixture.put_to("PRINT.JOBS");
    assert_eq!(fixture.take_trigger_fields().len(), 0);
    assert_eq!(fixture.qm.drain(server, handle).len(), 3);
    fixture.qm.close(server, handle, CloseOptions::empty());
    for committed in [true, false] {
        fixture.qm.put1(fixture.app, "", "PRINT.JOBS", PutOptions::SYNCPOINT, persistent()).unwrap();
        assert_eq!(fixture.take_trigger_fields().len(), 0);
        fixture.end_unit(committed);
        assert_eq!(fixture.take_trigger_fields().len(), 1);
        let handle = fixture.qm.open(server, "PRINT.JOBS", OpenOptions::INPUT_SHARED);
        fixture.qm.drain(server, handle);
        fixture.qm.close(server, handle, CloseOptions::empty());
    }
}

#[test]
fn case_02_process_names_channel() {
    let mut fixture = load_case("02-channel-by-process.mqsc", &[CHANNEL_INITQ]);
    fixture.put_to("QR.BAKER.ORDERS");
    assert_eq!(fixture.take_trigger_fields(), [["QX.BAKER", "PR_BAKER", "", "", "", "MILL_TO_BAKER"]]);
    let channel = fixture.qm.connect();
    fixture.qm.open(channel, "QX.BAKER", OpenOptions::INPUT_EXCLUSIVE);
    fixture.put_to("QR.BAKER.ORDERS");
    assert_eq!(fixture.take_trigger_fields().len(), 0, "the channel runs");
}

#[test]
fn case_03_trigdata_names_channel() {
    let mut fixture = load_case("03-channel-by-trigdata.mqsc", &[CHANNEL_INITQ]);
    let app = fixture.app;
    for queue in ["BAKER", "BREWER"] {
        fixture.qm.put1(app, &format!("QX.{queue}"), "ORDERS", PutOptions::empty(), persistent()).unwrap();
    }
    let expected = [
        ["QX.BAKER", "", "MILL_TO_BAKER", "", "", ""],
        ["QX.BREWER", "PR_BREWER", "MILL_TO_BREWER", "", "", "NOT_THIS_ONE"],
    ];
    assert_eq!(fixture.take_trigger_fields(), expected);
}

#[test]
fn case_04_every_message_triggers() {
    let mut fixture = load_case("04-every-application.mqsc", &[DEFAULT_INITQ]);
    (0..3).for_each(|_| fixture.put_to("BELL.RING"));
    let messages = fixture.take_trigger_fields();
    assert_eq!(messages.len(), 3);
    assert_eq!(messages[0], ["BELL.RING", "P_BELL", "", "/opt/bell/ring", "", "FRONT"]);
    for (committed, expected) in [(true, 3), (false, 0)] {
        for _ in 0..3 {
            fixture.qm.put1(fixture.app, "", "BELL.RING", PutOptions::SYNCPOINT, persistent()).unwrap();
        }
        fixture.end_unit(committed);
        assert_eq!(fixture.take_trigger_fields().len(), expected);
    }
}

#[test]
fn case_05_dead_letters_trigger_handler_once() {
    let mut fixture = load_case("05-dead-letter-handler.mqsc", &["YARD.INITQ"]);
    fixture.mqsc("DEFINE QLOCAL(FULL) MAXDEPTH(0)");
    fixture.put_to("YARD.DLQ");
    fixture.put_to("YARD.DLQ");
    let messages = fixture.take_trigger_fields();
    assert_eq!(messages.len(), 1);
    assert_eq!(
        messages[0][1..5],
        ["YARD.DEAD", "", "/opt/mq/bin/runmqdlq YARD.DLQ QMYARD < yard.rules", "&"]
    );
}

#[test]
fn case_06_lowercase_names_resolve() {
    let mut fixture = load_case("06-redirected-output.mqsc", &[DEFAULT_INITQ]);
    fixture.put_to("CLOCK.IN");
    let expected = ["CLOCK.IN", "CLOCK1", "", "date +%s >> /var/log/clock1.log ; echo", "", ""];
    assert_eq!(fixture.take_trigger_fields(), [expected]);
}

#[test]
fn case_07_misplaced_process_is_reported_once() {
    let mut fixture = load_case("07-process-in-the-wrong-place.mqsc", &[DEFAULT_INITQ]);
    (0..3).for_each(|_| fixture.put_to("LESSON.Q"));
    assert_eq!((fixture.take_trigger_fields().len(), fixture.qm.depth("LESSON.Q")), (0, 3));
    let warnings = fixture.qm.warnings.join("\n");
    assert!(warnings.lines().count() == 1 && warnings.contains("PROCESS is blank"), "{warnings}");
    let now = fixture.qm.now;
    let explained = fixture.qm.qm.explain_trigger(now, QName::new("LESSON.Q").unwrap()).unwrap();
    let process = explained.conditions.iter().find(|found| found.condition == Condition::Process).unwrap();
    assert!(!process.holds && process.found.contains("LESSON.PROC"), "{process:?}");
    assert_eq!(process.advice, "ALTER QLOCAL(LESSON.Q) PROCESS(LESSON.PROC)");
}

#[test]
fn case_08_program_arguments_pass_unchanged() {
    let mut fixture = load_case("08-argument.mqsc", &[DEFAULT_INITQ]);
    for queue in ["SHOW.FIRST", "SHOW.EVERY", "SHOW.DEPTH", "SHOW.DEPTH", "SHOW.DEPTH"] {
        fixture.put_to(queue);
    }
    let user_data = "two  blanks, \"quotes\", it's $(id) `id` ; touch pwned";
    let expected = [("SHOW.FIRST", "for the first"), ("SHOW.EVERY", ""), ("SHOW.DEPTH", "")]
        .map(|(queue, data)| [queue, "SHOW.ARG", data, "/opt/show/showarg", "last", user_data]);
    assert_eq!(fixture.take_trigger_fields(), expected);
    assert_eq!(fixture.diagnosis("SHOW.DEPTH"), (Some(Condition::TriggerOn), "NOTRIGGER".to_owned()));
}

#[test]
fn case_09_explanation_names_unmet_condition() {
    let mut fixture =
        load_case("09-one-condition-missing.mqsc", &["UNMET.INITQ", "UNMET.SHORT", "UNMET.FULL"]);
    fixture.put_to("UNMET.FULL");
    let unmet = [
        ("A", Condition::Process, "there is no process UNMET.NOT.DEFINED"),
        ("B", Condition::InitiationQueue, "there is no queue UNMET.NO.SUCH.QUEUE"),
        ("C", Condition::Monitor, "no program has UNMET.ALONE open for input"),
        (
            "D",
            Condition::InitiationQueue,
            "UNMET.FAR is a remote queue: trigger messages go to local queues only",
        ),
        ("E", Condition::TriggerOn, "NOTRIGGER"),
        ("F", Condition::Priority, "TRIGMPRI is 5, and the message's priority is 0"),
    ];
    for (letter, condition, found) in unmet {
        let queue = format!("UNMET.{letter}");
        assert_eq!(fixture.diagnosis(&queue), (Some(condition), found.to_owned()), "{queue}");
        fixture.put_to(&queue);
        assert_eq!((fixture.take_trigger_fields().len(), fixture.qm.depth(&queue)), (0, 1), "{queue}");
    }
    let md = Mqmd { priority: 5, ..Mqmd::default() };
    fixture.qm.put1(fixture.app, "", "UNMET.F", PutOptions::empty(), md).unwrap();
    assert_eq!(fixture.take_trigger_fields().len(), 1);

    let conn = fixture.qm.connect();
    let dlq = fixture.qm.open_all(conn, "UNMET.DEAD");
    for (letter, reason, init_q) in
        [("G", Reason::MSG_TOO_BIG_FOR_Q, "UNMET.SHORT"), ("H", Reason::Q_FULL, "UNMET.FULL")]
    {
        let queue = format!("UNMET.{letter}");
        fixture.put_to(&queue);
        let taken = fixture.qm.get(conn, dlq, GetOptions::NO_SYNCPOINT).unwrap();
        let mut reader = Reader::new(&taken.body, Coding::NATIVE);
        let header = Mqdlh::decode(&mut reader).unwrap();
        assert_eq!((header.reason, header.dest_q_name.to_string()), (reason, init_q.to_owned()));
        assert_eq!(header.format, FormatName::TRIGGER);
        assert_eq!(parse_trigger(reader.rest()).q_name.to_string(), queue);
    }
    fixture.mqsc("ALTER QLOCAL(UNMET.DEAD) PUT(DISABLED)");
    let before = fixture.qm.warnings.len();
    fixture.put_to("UNMET.G");
    fixture.put_to("UNMET.H");
    assert_eq!((fixture.qm.depth("UNMET.DEAD"), fixture.qm.qm.triggers_dropped()), (0, 2));
    assert_eq!(fixture.qm.warnings.len(), before + 2, "{:?}", fixture.qm.warnings);

    for (letter, application) in [("I", "TRN1"), ("J", "/no/such/program")] {
        fixture.put_to(&format!("UNMET.{letter}"));
        assert_eq!(fixture.take_trigger_fields()[0][3], application);
    }
}
