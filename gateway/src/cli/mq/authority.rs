//! `setmqaut`, `dspmqaut` and `dmpmqaut`: IBM MQ's authority commands, implemented with MQSC.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;

use anyhow::Context;
use clap::{ArgGroup, Args};
use mqsc::{Attribute, Command, Keyword, ObjectKind, Value, ValueType};
use user_input::escape;

use super::runmqsc::{Target, TargetArgs};
use crate::schema::full_type_name;
use crate::service::Offline;

/// The character that replaces the leading `-` of an authority to revoke, so that clap does not parse it as
/// options.
const REVOKE_PREFIX: char = '!';
/// The pseudo-authority that deletes a record.
const REMOVE: &str = "REMOVE";

#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("entity").required(true).multiple(true).args(["principals", "groups"])),
    after_help = "Example:\n  mqe-gateway setmqaut -t qmgr -p ann +connect +inq\n  mqe-gateway setmqaut -n 'SHOP.**' -t queue -g orders -all +put +get"
)]
pub(in crate::cli) struct SetArgs {
    #[command(flatten)]
    object: Object,
    /// User; can be repeated
    #[arg(short = 'p', value_name = "USER")]
    principals: Vec<String>,
    /// Group; can be repeated
    #[arg(short = 'g', value_name = "GROUP")]
    groups: Vec<String>,
    /// Authorities to grant (+put) or revoke (-put), in order; -remove deletes the record
    #[arg(value_name = "AUTHORITY", required = true, value_parser = parse_change)]
    changes: Vec<(bool, String)>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(
    mut_group("Entity", |group| group.required(true)),
    after_help = "Example:\n  mqe-gateway dspmqaut -n SHOP.ORDERS -t queue -p ann"
)]
pub(in crate::cli) struct DisplayArgs {
    #[command(flatten)]
    object: Object,
    #[command(flatten)]
    entity: Entity,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway dmpmqaut -t queue -g orders")]
pub(in crate::cli) struct DumpArgs {
    /// Show only this profile; a trailing * is a wildcard
    #[arg(short = 'n', value_name = "PROFILE", default_value = "*")]
    profile: String,
    /// Show only this type of object
    #[arg(short = 't', value_name = "TYPE", value_parser = object_type)]
    object_type: Option<Keyword>,
    #[command(flatten)]
    entity: Entity,
    /// Show only the profile and type
    #[arg(short = 'l')]
    terse: bool,
    /// Print setmqaut commands
    #[arg(short = 'a', conflicts_with = "terse")]
    commands: bool,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
struct Object {
    /// Object name or generic profile; not needed for qmgr
    #[arg(short = 'n', value_name = "PROFILE")]
    profile: Option<String>,
    /// Type of object, such as qmgr, queue, topic or channel
    #[arg(short = 't', value_name = "TYPE", value_parser = object_type)]
    object_type: Keyword,
}

#[derive(Debug, Args)]
#[group(multiple = false)]
struct Entity {
    /// User
    #[arg(short = 'p', value_name = "USER")]
    principal: Option<String>,
    /// Group
    #[arg(short = 'g', value_name = "GROUP")]
    group: Option<String>,
}

/// Returns the allowed keywords for an attribute of an authority record.
fn choices(attribute: Attribute) -> impl Iterator<Item = Keyword> {
    let words = match mqsc::row(ObjectKind::AuthorityRecord, attribute).map(mqsc::Row::values) {
        Some(ValueType::Choice(words) | ValueType::List { of: &ValueType::Choice(words), .. }) => words,
        _ => &[],
    };
    words.iter().map(|(word, _)| *word)
}

fn parse_choice(attribute: Attribute, text: &str) -> anyhow::Result<Keyword> {
    choices(attribute).find(|word| word.word().eq_ignore_ascii_case(text)).with_context(|| {
        format!("expected one of {}", choices(attribute).map(lowercase).collect::<Vec<_>>().join(", "))
    })
}

fn lowercase(word: Keyword) -> String {
    word.word().to_ascii_lowercase()
}

pub(super) fn object_type(text: &str) -> anyhow::Result<Keyword> {
    parse_choice(Attribute::OBJTYPE, full_type_name(text))
}

/// Parses `+authority` or its revocation. Returns `true` for a grant, and the authority's MQSC keyword.
fn parse_change(text: &str) -> anyhow::Result<(bool, String)> {
    let word = text.strip_prefix(['+', REVOKE_PREFIX]).context("write +put to grant, or -put to revoke")?;
    let word = if word.eq_ignore_ascii_case(REMOVE) {
        REMOVE
    } else {
        parse_choice(Attribute::AUTHADD, word)?.word()
    };
    Ok((text.starts_with('+'), word.to_owned()))
}

/// Rewrites arguments such as `-get` in a `setmqaut` command line, so that they are not parsed as `-g et`.
pub(in crate::cli) fn escape_revocations(args: Vec<OsString>) -> impl Iterator<Item = OsString> {
    let is_setmqaut = args.iter().take(2).any(|arg| Path::new(arg).ends_with("setmqaut"));
    args.into_iter().map(move |arg| {
        let removal =
            arg.to_str().and_then(|arg| arg.strip_prefix('-')).map(|word| format!("{REVOKE_PREFIX}{word}"));
        removal.filter(|removal| is_setmqaut && parse_change(removal).is_ok()).map_or(arg, OsString::from)
    })
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

impl Object {
    /// Returns the MQSC parameters that identify the object. `word` is the keyword for its name, such as
    /// `PROFILE`.
    fn parameters(&self, word: &str) -> anyhow::Result<String> {
        let name = match &self.profile {
            _ if self.object_type == Keyword::QMGR => String::new(),
            Some(profile) => format!("{word}({}) ", quoted(profile)),
            None => anyhow::bail!("-n PROFILE is required unless the type is qmgr"),
        };
        Ok(format!("{name}OBJTYPE({})", self.object_type))
    }
}

impl Entity {
    fn selected(&self) -> Option<(Attribute, &str)> {
        let principal = self.principal.as_deref().map(|name| (Attribute::PRINCIPAL, name));
        principal.or(self.group.as_deref().map(|name| (Attribute::GROUP, name)))
    }
}

/// Runs `commands` and returns their output. Runs none if any has a syntax error.
fn run(mut target: Target, commands: &[String]) -> anyhow::Result<String> {
    let mut output = Vec::new();
    let mut run_all = || {
        if let Some(errors) = commands.iter().find_map(|command| mqsc::read_command(command).err()) {
            anyhow::bail!(
                "{}",
                errors.iter().map(|error| error.mistake.to_string()).collect::<Vec<_>>().join("; ")
            );
        }
        for command in commands {
            let mut response = Vec::new();
            anyhow::ensure!(!target.run(command, &mut response)?, "{}", String::from_utf8_lossy(&response));
            output.extend(response);
        }
        Ok(())
    };
    run_all().and(target.close())?;
    Ok(String::from_utf8(output)?)
}

pub(in crate::cli) fn set(args: &SetArgs) -> anyhow::Result<()> {
    let mut record = format!("AUTHREC {}", args.object.parameters("PROFILE")?);
    for (word, names) in [("PRINCIPAL", &args.principals), ("GROUP", &args.groups)] {
        if !names.is_empty() {
            record +=
                &format!(" {word}({})", names.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(","));
        }
    }
    let mut commands = Vec::new();
    if args.changes.iter().any(|(_, word)| word == REMOVE) {
        anyhow::ensure!(args.changes.len() == 1, "-remove cannot be combined with authorities");
        commands.push(format!("DELETE {record}"));
    } else {
        for changes in args.changes.chunk_by(|one, other| one.0 == other.0) {
            let words: Vec<_> = changes.iter().map(|(_, word)| word.as_str()).collect();
            let parameter = if changes[0].0 { "AUTHADD" } else { "AUTHRMV" };
            commands.push(format!("SET {record} {parameter}({})", words.join(",")));
        }
    }
    let output = run(args.target.open("setmqaut", Offline::open)?.0, &commands)?;
    // Several commands can have the same remark.
    let mut printed = std::collections::BTreeSet::new();
    for remark in output.lines().filter(|line| !line.starts_with("AMQ") && printed.insert(*line)) {
        eprintln!("{remark}");
    }
    Ok(writeln!(io::stdout(), "The setmqaut command completed successfully.")?)
}

pub(in crate::cli) fn display(args: &DisplayArgs) -> anyhow::Result<()> {
    let (word, entity) = args.entity.selected().context("-p USER or -g GROUP is required")?;
    let command =
        format!("DISPLAY ENTAUTH {} {word}({})", args.object.parameters("OBJNAME")?, quoted(entity));
    let (target, queue_manager) = args.target.open("dspmqaut", Offline::open_read_only)?;
    let output = run(target, &[command])?;
    let list = output.rsplit_once("AUTHLIST(").and_then(|(_, rest)| rest.split(')').next());
    let list = list.context("the queue manager did not report any authorities")?.to_ascii_lowercase();
    let (mut out, object) = (io::stdout().lock(), args.object.profile.as_ref().unwrap_or(&queue_manager));
    writeln!(out, "Entity {entity} has the following authorizations for object {object}:")?;
    Ok(list
        .split(',')
        .map(str::trim)
        .filter(|word| *word != "none")
        .try_for_each(|word| writeln!(out, "\t{word}"))?)
}

pub(in crate::cli) fn dump(args: &DumpArgs) -> anyhow::Result<()> {
    let (mut target, queue_manager) = args.target.open("dmpmqaut", Offline::open_read_only)?;
    let mut records = Record::parse_all(&target.definitions("authrec", "*")?);
    target.close()?;
    records.retain(|record| {
        args.profile
            .strip_suffix('*')
            .map_or(record.profile == args.profile, |start| record.profile.starts_with(start))
            && args.object_type.is_none_or(|filter| filter == record.object_type)
            && args.entity.selected().is_none_or(|filter| filter == (record.entity_type, &record.entity))
    });
    if args.terse {
        records.dedup_by(|one, other| (&one.profile, one.object_type) == (&other.profile, other.object_type));
    }
    let mut out = io::stdout().lock();
    for record in records {
        let Record { profile, entity, .. } = &record;
        let (object_type, entity_type) =
            (lowercase(record.object_type), record.entity_type.word().to_ascii_lowercase());
        if args.commands {
            writeln!(out, "{}", record.setmqaut(&queue_manager))?;
        } else if args.terse {
            writeln!(out, "profile: {profile}, object type: {object_type}")?;
        } else {
            writeln!(
                out,
                "profile:     {profile}\nobject type: {object_type}\nentity:      {}",
                escape(entity)
            )?;
            writeln!(
                out,
                "entity type: {entity_type}\nauthority:   {}\n- - - - - - - -",
                record.granted.join(" ")
            )?;
        }
    }
    Ok(())
}

/// An authority record parsed from exported definitions.
pub(super) struct Record {
    pub(super) mqsc: String,
    pub(super) object_type: Keyword,
    profile: String,
    entity_type: Attribute,
    entity: String,
    granted: Vec<String>,
}

impl Record {
    /// Parses the authority records in exported definitions. A record that is not a valid command is reported
    /// and skipped.
    pub(super) fn parse_all(definitions: &str) -> Vec<Self> {
        let record = |located: mqsc::LocatedCommand| {
            let command = located.command.inspect_err(|errors| {
                errors.iter().for_each(|error| eprintln!("left out: {}", error.mistake));
            });
            let Command::SetAuthority(set) = command.ok()? else { return None };
            let entity_type = if set.attributes.contains(Attribute::GROUP) {
                Attribute::GROUP
            } else {
                Attribute::PRINCIPAL
            };
            let word =
                |value: &Value| if let Value::Keyword(word) = value { Some(lowercase(*word)) } else { None };
            Some(Self {
                mqsc: located.text,
                object_type: set.attributes.keyword(Attribute::OBJTYPE)?,
                profile: if set.profile == mqsc::Name::BLANK {
                    "self".to_owned()
                } else {
                    set.profile.to_string()
                },
                entity_type,
                entity: set.attributes.texts(entity_type).next()?.to_owned(),
                granted: set.attributes.list(Attribute::AUTHADD)?.iter().filter_map(word).collect(),
            })
        };
        mqsc::read_commands("definitions".into(), definitions, None).filter_map(record).collect()
    }

    /// Returns the shell command that sets the record.
    pub(super) fn setmqaut(&self, queue_manager: &str) -> String {
        let shell = |text: &str| format!("'{}'", escape(text).replace('\'', r"'\''"));
        let (profile, entity, object_type) =
            (shell(&self.profile), shell(&self.entity), lowercase(self.object_type));
        let profile =
            if self.object_type == Keyword::QMGR { String::new() } else { format!(" -n {profile}") };
        let option = if self.entity_type == Attribute::GROUP { 'g' } else { 'p' };
        format!(
            "setmqaut -m {queue_manager}{profile} -t {object_type} -{option} {entity} -all +{}",
            self.granted.join(" +")
        )
    }
}
