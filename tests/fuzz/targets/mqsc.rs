//! Fuzzes the MQSC parser, with a script file and with an interactive session. Every error must point into
//! the input.

#![no_main]

use mqsc::{Session, read_script};

libfuzzer_sys::fuzz_target!(init: mqe_fuzz::write_seeds(seeds()), |bytes: &[u8]| {
    let text = mqsc::text(bytes);
    let lines = text.split('\n').count() as u32;
    let script = read_script("fuzz", bytes);
    for error in script.errors() {
        assert!((1..=lines).contains(&error.place.line) && error.place.column >= 1, "{error}");
        assert!(!error.to_string().is_empty());
    }
    for command in script.commands.iter().filter_map(|located| located.command.as_ref().ok()) {
        _ = (command.success_message(), command.without_effect(), mqsc::pcf::command_id(command));
    }
    let mut session = Session::new("fuzz", true);
    for line in text.lines() {
        session.line(line);
    }
    session.finish();
});

/// Returns the seeds: the test scripts in pieces of a few lines, and some further commands.
fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for directory in ["tests/cases/mqsc", "tests/cases/trigger"] {
        for script in mqe_fuzz::files(directory, "mqsc") {
            let lines: Vec<_> = script.split_inclusive(|byte| *byte == b'\n').collect();
            seeds.extend(lines.chunks(6).map(<[_]>::concat));
        }
    }
    let commands = [
        "DISPLAY QLOCAL(A*) WHERE(CURDEPTH GT 5) ALL",
        "SET CHLAUTH('*') TYPE(ADDRESSMAP) ADDRESS('10.*') USERSRC(NOACCESS)",
        "SET AUTHREC PROFILE(A.**) OBJTYPE(QUEUE) PRINCIPAL('app') AUTHADD(GET,PUT)",
        "STOP CHANNEL(A) MODE(FORCE); RESET CHANNEL(A) SEQNUM(5); RESOLVE CHANNEL(A) ACTION(COMMIT)",
    ];
    seeds.extend(commands.map(|command| command.as_bytes().to_vec()));
    seeds
}
