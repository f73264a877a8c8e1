//! Runs the administrator scripts in `tests/cases/trigger` and checks what the queue manager does with each.
//! Trigger monitors and channels are tested elsewhere.

use std::path::PathBuf;

use mqsc::Outcome;

use super::*;

/// Creates a queue manager from `script`, with a trigger monitor on each initiation queue in `read`.
fn case(script: &str, read: &[&str]) -> World {
    let mut qm = Qm::new();
    apply(&mut qm, script);
    let (monitor, app) = (qm.connect(), qm.connect());
    let handles: Vec<i32> =
        read.iter().map(|name| qm.open(monitor, name, OpenOptions::INPUT_SHARED)).collect();
    World { qm, app, q: 0, monitor, init: handles[0] }
}

fn apply(qm: &mut Qm, name: &str) {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../tests/cases/trigger");
    let script = mqsc::read_script(name, &std::fs::read(folder.join(name)).unwrap());
    for located in script.commands {
        let command = located.command.unwrap();
        let outcome = qm.turn(|qm, now, batch, out| qm.run(now, &command, batch, out));
        assert!(matches!(outcome, Outcome::Done { .. }), "{name}: {outcome:?}");
    }
}

impl World {
    fn put_to(&mut self, queue: &str) {
        self.qm.put1(self.app, ("", queue), PutOptions::empty(), Mqmd::default()).unwrap();
    }

    fn end_unit(&mut self, committed: bool) {
        if committed {
            self.qm.commit(self.app);
        } else {
            self.qm.back(self.app);
        }
    }

    /// Drains the initiation queue and returns the text fields of each trigger message.
    fn fields(&mut self) -> Vec<[String; 6]> {
        let fields = |(_, tm): (Mqmd, Mqtm)| {
            let texts =
                [tm.process_name.text(), tm.trigger_data.text(), tm.appl_id.text(), tm.env_data.text()];
            let [process, data, appl, env] = texts;
            [tm.q_name.to_string(), process, data, appl, env, tm.user_data.text()]
        };
        self.trigger_messages().into_iter().map(fields).collect()
    }

    /// Returns the unmet condition that prevents the queue from triggering, and its explanation.
    fn diagnosis(&mut self, queue: &str) -> (Option<Condition>, String) {
        let now = self.qm.now;
        let explained = self.qm.qm.explain_trigger(now, QName::new(queue).unwrap()).unwrap();
        let unmet = explained.conditions.iter().find(|found| Some(found.condition) == explained.unmet);
        (explained.unmet, unmet.map(|unmet| unmet.found.clone()).unwrap_or_default())
    }
}

const DEFAULT: &str = "SYSTEM.DEFAULT.INITIATION.QUEUE";
const CHANNELS: &str = "SYSTEM.CHANNEL.INITQ";

#[test]
fn case_01_the_first_job_wakes_the_print_server() {
    let mut world = case("01-first-application.mqsc", &[DEFAULT]);
    world.put_to("PRINT.JOBS");
    let expected = ["PRINT.JOBS", "PRINT.START", "", "/opt/print/bin/printsrv", "-v", "tray 2"];
    assert_eq!(world.fields(), [expected]);
    let server = world.qm.connect();
    let handle = world.qm.open(server, "PRINT.JOBS", OpenOptions::INPUT_SHARED);
    world.put_to("PRINT.JOBS");
    world.put_to("PRINT.JOBS");
    assert_eq!(world.fields().len(), 0);
    assert_eq!(world.qm.drain(server, handle).len(), 3);
    world.qm.close(server, handle, CloseOptions::empty());
    for committed in [true, false] {
        world.qm.put1(world.app, ("", "PRINT.JOBS"), PutOptions::SYNCPOINT, persistent()).unwrap();
        assert_eq!(world.fields().len(), 0);
        world.end_unit(committed);
        assert_eq!(world.fields().len(), 1);
        let handle = world.qm.open(server, "PRINT.JOBS", OpenOptions::INPUT_SHARED);
        world.qm.drain(server, handle);
        world.qm.close(server, handle, CloseOptions::empty());
    }
}

#[test]
fn case_02_the_process_names_the_channel() {
    let mut world = case("02-channel-by-process.mqsc", &[CHANNELS]);
    world.put_to("QR.BAKER.ORDERS");
    assert_eq!(world.fields(), [["QX.BAKER", "PR_BAKER", "", "", "", "MILL_TO_BAKER"]]);
    let channel = world.qm.connect();
    world.qm.open(channel, "QX.BAKER", OpenOptions::INPUT_EXCLUSIVE);
    world.put_to("QR.BAKER.ORDERS");
    assert_eq!(world.fields().len(), 0, "the channel runs");
}

#[test]
fn case_03_trigdata_names_the_channel() {
    let mut world = case("03-channel-by-trigdata.mqsc", &[CHANNELS]);
    let app = world.app;
    for queue in ["BAKER", "BREWER"] {
        world.qm.put1(app, (&format!("QX.{queue}"), "ORDERS"), PutOptions::empty(), persistent()).unwrap();
    }
    let expected = [
        ["QX.BAKER", "", "MILL_TO_BAKER", "", "", ""],
        ["QX.BREWER", "PR_BREWER", "MILL_TO_BREWER", "", "", "NOT_THIS_ONE"],
    ];
    assert_eq!(world.fields(), expected);
}

#[test]
fn case_04_the_bell_rings_for_each() {
    let mut world = case("04-every-application.mqsc", &[DEFAULT]);
    (0..3).for_each(|_| world.put_to("BELL.RING"));
    let messages = world.fields();
    assert_eq!(messages.len(), 3);
    assert_eq!(messages[0], ["BELL.RING", "P_BELL", "", "/opt/bell/ring", "", "FRONT"]);
    for (committed, expected) in [(true, 3), (false, 0)] {
        for _ in 0..3 {
            world.qm.put1(world.app, ("", "BELL.RING"), PutOptions::SYNCPOINT, persistent()).unwrap();
        }
        world.end_unit(committed);
        assert_eq!(world.fields().len(), expected);
    }
}

#[test]
fn case_05_dead_letters_start_their_handler_once() {
    let mut world = case("05-dead-letter-handler.mqsc", &["YARD.INITQ"]);
    world.mqsc("DEFINE QLOCAL(FULL) MAXDEPTH(0)");
    world.put_to("YARD.DLQ");
    world.put_to("YARD.DLQ");
    let messages = world.fields();
    assert_eq!(messages.len(), 1);
    assert_eq!(
        messages[0][1..5],
        ["YARD.DEAD", "", "/opt/mq/bin/runmqdlq YARD.DLQ QMYARD < yard.rules", "&"]
    );
}

#[test]
fn case_06_names_in_small_letters_meet() {
    let mut world = case("06-redirected-output.mqsc", &[DEFAULT]);
    world.put_to("CLOCK.IN");
    let expected = ["CLOCK.IN", "CLOCK1", "", "date +%s >> /var/log/clock1.log ; echo", "", ""];
    assert_eq!(world.fields(), [expected]);
}

#[test]
fn p39_case_07_a_process_in_the_wrong_place_is_found_and_said_once() {
    let mut world = case("07-process-in-the-wrong-place.mqsc", &[DEFAULT]);
    (0..3).for_each(|_| world.put_to("LESSON.Q"));
    assert_eq!((world.fields().len(), world.qm.depth("LESSON.Q")), (0, 3));
    let warnings = world.qm.warnings.join("\n");
    assert!(warnings.lines().count() == 1 && warnings.contains("PROCESS is blank"), "{warnings}");
    let now = world.qm.now;
    let explained = world.qm.qm.explain_trigger(now, QName::new("LESSON.Q").unwrap()).unwrap();
    let process = explained.conditions.iter().find(|found| found.condition == Condition::Process).unwrap();
    assert!(!process.holds && process.found.contains("LESSON.PROC"), "{process:?}");
    assert_eq!(process.advice, "ALTER QLOCAL(LESSON.Q) PROCESS(LESSON.PROC)");
}

#[test]
fn case_08_what_the_started_program_gets_to_see() {
    let mut world = case("08-argument.mqsc", &[DEFAULT]);
    for queue in ["SHOW.FIRST", "SHOW.EVERY", "SHOW.DEPTH", "SHOW.DEPTH", "SHOW.DEPTH"] {
        world.put_to(queue);
    }
    let user_data = "two  blanks, \"quotes\", it's $(id) `id` ; touch pwned";
    let expected = [("SHOW.FIRST", "for the first"), ("SHOW.EVERY", ""), ("SHOW.DEPTH", "")]
        .map(|(queue, data)| [queue, "SHOW.ARG", data, "/opt/show/showarg", "last", user_data]);
    assert_eq!(world.fields(), expected);
    assert_eq!(world.diagnosis("SHOW.DEPTH"), (Some(Condition::TriggerOn), "NOTRIGGER".to_owned()));
}

#[test]
fn p39_case_09_each_queue_lacks_one_thing_and_the_explanation_names_it() {
    let mut world = case("09-one-condition-missing.mqsc", &["UNMET.INITQ", "UNMET.SHORT", "UNMET.FULL"]);
    world.put_to("UNMET.FULL");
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
        assert_eq!(world.diagnosis(&queue), (Some(condition), found.to_owned()), "{queue}");
        world.put_to(&queue);
        assert_eq!((world.fields().len(), world.qm.depth(&queue)), (0, 1), "{queue}");
    }
    let md = Mqmd { priority: 5, ..Mqmd::default() };
    world.qm.put1(world.app, ("", "UNMET.F"), PutOptions::empty(), md).unwrap();
    assert_eq!(world.fields().len(), 1);

    let conn = world.qm.connect();
    let dead = world.qm.open_all(conn, "UNMET.DEAD");
    for (letter, reason, init_q) in
        [("G", Reason::MSG_TOO_BIG_FOR_Q, "UNMET.SHORT"), ("H", Reason::Q_FULL, "UNMET.FULL")]
    {
        let queue = format!("UNMET.{letter}");
        world.put_to(&queue);
        let taken = world.qm.get(conn, dead, GetOptions::NO_SYNCPOINT).unwrap();
        let mut reader = Reader::new(&taken.body, Coding::NATIVE);
        let header = Mqdlh::decode(&mut reader).unwrap();
        assert_eq!((header.reason, header.dest_q_name.to_string()), (reason, init_q.to_owned()));
        assert_eq!(header.format, FormatName::TRIGGER);
        assert_eq!(trigger_of(reader.rest()).q_name.to_string(), queue);
    }
    world.mqsc("ALTER QLOCAL(UNMET.DEAD) PUT(DISABLED)");
    let before = world.qm.warnings.len();
    world.put_to("UNMET.G");
    world.put_to("UNMET.H");
    assert_eq!((world.qm.depth("UNMET.DEAD"), world.qm.qm.triggers_dropped()), (0, 2));
    assert_eq!(world.qm.warnings.len(), before + 2, "{:?}", world.qm.warnings);

    for (letter, application) in [("I", "TRN1"), ("J", "/no/such/program")] {
        world.put_to(&format!("UNMET.{letter}"));
        assert_eq!(world.fields()[0][3], application);
    }
}
