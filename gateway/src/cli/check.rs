//! `check`: reports problems that would prevent `run` from starting with the same options, and certificate
//! files that would make handshakes fail.
//!
//! The check changes nothing, so it misses problems that only appear when opening listeners or applying
//! scripts.

mod lengths;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use mqe_exits::Registry;
use mqe_tls::{EXPIRY_WARNING_DAYS, Expiry, Severity};
use mqsc::{Effect, LocatedCommand, UnmatchableValue};
use serde_json::json;

use super::http::ServiceArgs;
use super::mq::runmqsc::Target;
use super::run::{Settings, ensure_not_exposed, insecure_flag_warnings};
use super::{AlreadyReported, PROGRAM, owner};
use crate::core::{DEVELOPER_CHANNELS, class_overlaps, developer_warning};
use crate::net::Certificates;
use crate::remote::RemoteSettings;
use crate::schema::human;
use crate::service::{Offline, read_script_file};
use crate::settings::{Config, Location, Problem, Problems, QueueManager, suggestion};

/// The maximum number of errors shown per script (`NOTES_MAX` limits distinct notes). The rest are only
/// counted.
const ERRORS_MAX: usize = 40;
const NOTES_MAX: usize = 250;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway check --config mqe-gateway.toml --mqsc objects.mqsc")]
pub(super) struct CheckArgs {
    #[command(flatten)]
    settings: Settings,
    /// Print problems and notes as a JSON object
    #[arg(long)]
    json: bool,
}

/// The results of a configuration check.
#[derive(Debug, Default)]
struct Findings {
    /// Problems that prevent the service from starting or from completing handshakes.
    problems: Vec<Problem>,
    /// Warnings and remarks that do not fail the check.
    notes: Vec<Problem>,
    /// A summary line for each file that was read, so that the user can see what was checked.
    summaries: Vec<String>,
}

pub(super) fn run(args: &CheckArgs, registry: &Registry) -> anyhow::Result<()> {
    let findings = check(args, registry);
    let mut out = io::stdout();
    if args.json {
        let list = |found: &[Problem]| found.iter().map(as_json).collect::<Vec<_>>();
        let report = json!({ "problems": list(&findings.problems), "notes": list(&findings.notes) });
        writeln!(out, "{report}")?;
    } else {
        for problem in &findings.problems {
            eprintln!("{PROGRAM}: {problem}");
        }
        for note in &findings.notes {
            writeln!(out, "note: {note}")?;
        }
        for read in &findings.summaries {
            writeln!(out, "{}", user_input::escape(read))?;
        }
    }
    if findings.problems.is_empty() { Ok(()) } else { Err(AlreadyReported.into()) }
}

fn check(args: &CheckArgs, registry: &Registry) -> Findings {
    let (file, config, mut problems) =
        Config::examine(args.settings.location.file().as_deref(), &args.settings.overrides());
    let name =
        file.map_or_else(|| "the configuration (all defaults)".to_owned(), |file| file.display().to_string());
    problems.extend(startup_errors(&config, registry).into_iter().map(Problem::without_location));
    let mut findings = Findings { problems, ..Findings::default() };
    let mut warnings = warnings(&args.settings, &config);
    for classes in crate::device::fleet_rules(&config).iter().map(|rules| &rules.classes) {
        warnings.extend((0..classes.named.len()).flat_map(|index| class_overlaps(classes, index)));
    }
    check_certificates(&config, &mut findings, &mut warnings);
    if findings.problems.is_empty() {
        warnings.extend(startup_errors_for_service_user(&config, registry));
        warnings.extend(lengths::warnings(&args.settings, &config));
    }
    // `run` starts even if the operators file is unreadable, but then rejects every named operator's token.
    if let Err(error) = crate::admin::Operators::read(&config.store.directory) {
        warnings.push(format!("{error:#}"));
    }
    findings.summaries.push(match (findings.problems.len(), warnings.len()) {
        (0, 1..) => format!("{name}: `run` will start, but see the notes"),
        (problems, _) => format!("{name}: {}", format_verdict(problems)),
    });
    findings.notes.extend(warnings.into_iter().map(Problem::without_location));
    for script in &config.queue_manager.mqsc {
        check_script(script, &config.queue_manager, &mut findings);
    }
    findings
}

/// Returns an error if the service would not start with `config`, even though it parsed.
pub(super) fn ensure_usable(config: &Config, registry: &Registry) -> anyhow::Result<()> {
    let problems = startup_errors(config, registry).into_iter().map(Problem::without_location).collect();
    let mut findings = Findings { problems, ..Findings::default() };
    for script in config.queue_manager.mqsc.iter().filter(|_| !config.queue_manager.mqsc_continue) {
        check_script(script, &config.queue_manager, &mut findings);
    }
    if findings.problems.is_empty() { Ok(()) } else { Err(Problems(findings.problems).into()) }
}

/// Returns the reasons why `run` would refuse to start with the parsed `config`.
fn startup_errors(config: &Config, registry: &Registry) -> Vec<String> {
    let describe = |result: anyhow::Result<()>| result.err().map(|error| format!("{error:#}"));
    let mut found = Vec::new();
    found.extend(describe(crate::device::peers(config).map(drop)));
    found.extend(describe(Certificates::load(config).map(drop)));
    found.extend(describe(crate::admin::Provider::new(&config.oidc).map(drop)));
    found.extend(describe(ensure_not_exposed(config)));
    found.extend(describe(store::tools::check_format(&config.store.directory).map_err(Into::into)));
    let directory = config.store.directory.display().to_string();
    let is_replica = store::mirror::is_replica(&config.store.directory);
    if config.ha.is_on() {
        found.extend(describe(crate::ha::database(config).map(drop)));
        if !is_replica && store::tools::is_data_directory(&config.store.directory) {
            found.push(store::mirror::ReplicaError::NotImported { directory }.to_string());
        }
    } else if is_replica {
        found.push(store::StoreError::Mirrored { directory }.to_string());
    }
    let known: Vec<&str> = registry.kinds().collect();
    for (number, section) in (1..).zip(&config.exits) {
        let exit = &section.config;
        if !known.iter().any(|kind| *kind == exit.kind) {
            let (kind, hint) = (&exit.kind, suggestion(&exit.kind, known.iter().copied()));
            let expected = format!("expected one of {}{hint}", known.join(", "));
            found.push(format!("[[exit]] number {number}: unknown kind {kind:?}; {expected}"));
        } else if let Err(error) = registry.construct(section.clone()) {
            found.push(format!("[[exit]] number {number}, {}: {error}", exit.display_name()));
        }
    }
    let gateway = &config.gateway;
    if let Err(error) = registry.rule(&gateway.undelivered, &gateway.undelivered_data, Duration::ZERO) {
        found.push(format!("[gateway] undelivered: {error}"));
    }
    found.extend(describe(crate::device::fleet_rules(config).map(drop)));
    for source in &config.sources {
        if let Err(error) = RemoteSettings::from_config(config, source) {
            found.push(format!("[[source]] {}: {error:#}", config.source_name(source)));
        }
    }
    found
}

/// Repeats the startup checks as the user who owns the data directory, because root can read every file but
/// the service might not run as root.
fn startup_errors_for_service_user(config: &Config, registry: &Registry) -> Vec<String> {
    let found = owner::as_service_user(&config.store.directory, || {
        let open_error =
            |script: &PathBuf| Some(format!("{}: {}", script.display(), File::open(script).err()?));
        [startup_errors(config, registry), config.queue_manager.mqsc.iter().filter_map(open_error).collect()]
            .concat()
    });
    let Some((user, found)) = found else { return Vec::new() };
    found
        .iter()
        .map(|refusal| format!("the service will not start as user {user}, who owns its data: {refusal}"))
        .collect()
}

/// Returns warnings about settings that `run` accepts but that are unsafe.
fn warnings(settings: &Settings, config: &Config) -> Vec<String> {
    let mut warnings = insecure_flag_warnings(config);
    warnings.extend(config.routing_gap().map(|gap| gap.to_string()));
    if !config.queue_manager.listen.ip().is_loopback() {
        // The developer objects stay in the store after `dev_objects` is turned off, so query the store if
        // there is one.
        let stored = || {
            let service = ServiceArgs::new(None, &settings.location, &mqe_tls::TlsArgs::default());
            let mut target = Target::open(&service, Offline::open_read_only)?;
            let mut found = Vec::new();
            for channel in DEVELOPER_CHANNELS {
                if !target.run(&format!("DISPLAY CHANNEL({channel})"), &mut io::sink())? {
                    found.push(channel);
                }
            }
            target.close().map(|()| found)
        };
        let new = DEVELOPER_CHANNELS.into_iter().filter(|_| config.queue_manager.dev_objects);
        warnings.extend(developer_warning(&stored().unwrap_or_else(|_| new.collect())));
    }
    warnings
}

/// Checks the certificate files that can be loaded. The problems found here do not prevent `run` from
/// starting.
fn check_certificates(config: &Config, findings: &mut Findings, warnings: &mut Vec<String>) {
    let certificates = Certificates::load(config).unwrap_or_default();
    let sources = config
        .sources
        .iter()
        .filter_map(|source| RemoteSettings::from_config(config, source).ok()?.connector);
    for connector in sources.chain(crate::ha::connector(config).ok().flatten()) {
        certificates.watch("", connector);
    }
    for finding in certificates.findings() {
        match finding.severity {
            Severity::Fault => findings.problems.push(Problem::without_location(finding.to_string())),
            Severity::Note => findings.notes.push(Problem::without_location(finding.to_string())),
            _ => warnings.push(finding.to_string()),
        }
    }
    let now_s = (crate::clock::now().wall_ms / 1_000).cast_signed();
    for Expiry { file, certificate, .. } in certificates.expiries() {
        if certificate.not_after - now_s < EXPIRY_WARNING_DAYS * 86_400 {
            let (subject, date) = (&certificate.subject, certificate.expiry_date());
            let verb = if certificate.not_after < now_s { "expired" } else { "expires" };
            let advice = crate::net::renewal_advice(&certificate, &file);
            warnings.push(format!("the certificate {subject} {verb} on {date}: {advice}"));
        }
    }
}

fn check_script(file: &Path, config: &QueueManager, findings: &mut Findings) {
    let (mut commands, mut errors, mut notes) = (0, 0, 0);
    let mut noted = BTreeSet::new();
    let read = read_script_file(file, config.name, |located| {
        commands += 1;
        for error in located.command.as_ref().err().into_iter().flatten() {
            errors += 1;
            if errors <= ERRORS_MAX {
                findings.problems.push(problem_at(
                    file,
                    error.place,
                    format!("{}: {}", error.mistake.amq(), error.mistake),
                ));
            }
        }
        // Report each note once, because a dump repeats the same attributes for every object.
        for note in command_notes(&located, config.services) {
            if noted.len() == NOTES_MAX && !noted.contains(&note) {
                notes += 1;
            } else if noted.insert(note.clone()) {
                findings.notes.push(problem_at(file, located.place, note));
            }
        }
    });
    let more = |count: usize| {
        (count > 0).then(|| Problem::without_location(format!("{}: and {count} more", file.display())))
    };
    findings.problems.extend(more(errors.saturating_sub(ERRORS_MAX)));
    findings.notes.extend(more(notes));
    match read {
        Ok(()) => {
            findings.summaries.push(format!(
                "{}: {}, {}",
                file.display(),
                human::count(commands, "command"),
                format_verdict(errors)
            ));
        }
        Err(error) => findings.problems.push(Problem::without_location(format!("{error:#}"))),
    }
}

/// Returns notes on the parts of a command that are accepted but have no effect.
fn command_notes(located: &LocatedCommand, services: bool) -> Vec<String> {
    let Ok(command) = &located.command else { return Vec::new() };
    let attributes = command.rows_without_effect().filter_map(|row| {
        let when = match row.effect() {
            Effect::Later => "in this version",
            Effect::IfAllowed if services => return None,
            Effect::IfAllowed => "without services = true in [queue_manager]",
            _ => "here",
        };
        Some(format!("{} is stored and displayed, but has no effect {when}", row.word()))
    });
    let rule = UnmatchableValue::in_command(command).map(|found| format!("accepted, not enforced: {found}"));
    let insert = located
        .unfilled_insert()
        .map(|insert| format!("{insert} is an insert, and only +QMNAME+ is filled in"));
    attributes.chain(rule).chain(insert).collect()
}

fn problem_at(file: &Path, location: mqsc::SourcePosition, message: String) -> Problem {
    let count = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
    let location =
        Location { file: file.to_owned(), line: count(location.line), column: count(location.column) };
    Problem { place: Some(location), message }
}

fn format_verdict(problems: usize) -> String {
    match problems {
        0 => "no problems found".to_owned(),
        1 => "1 problem".to_owned(),
        many => format!("{many} problems"),
    }
}

fn as_json(problem: &Problem) -> serde_json::Value {
    match &problem.place {
        None => json!({ "message": problem.message }),
        Some(Location { file, line, column }) => {
            json!({ "file": file, "line": line, "column": column, "message": problem.message })
        }
    }
}
