//! Tests of command-line parsing.

use clap::CommandFactory;

use super::*;

#[test]
fn clap_definition_is_consistent() {
    definition().debug_assert();
}

#[test]
fn accepts_valid_command_lines() {
    for line in [
        "run",
        "run --config c.toml --data d --mqsc a.mqsc --mqsc b.mqsc --mqsc-continue --no-dev-objects --insecure",
        "run --listen-mq 127.0.0.1:0 --listen-devices [::1]:0 --listen-admin 127.0.0.1:9 --log-format json",
        "init",
        "init there",
        "check --config c.toml --mqsc a --mqsc b --json",
        "status --json --admin 127.0.0.1:9414 --data d",
        "devices list --json",
        "devices show DEV1 --admin localhost:1",
        "amqsput Q",
        "amqsput ORDERS%DEV1 GATE1 --connect A/TCP/h(1) --persistent --count 3 --file f --reply-to R",
        "amqsget Q QM1 --wait 0 --count 1 --user u --password-file p",
        "amqsbcg Q QM1 --connect A/TCP/h(1) --wait 5 --count 1 --max-bytes 100 --json",
        "amqsbcg Q --id 0102",
        "mqrc 2085 --json",
        "dspmq",
        "dspmq --data d -m QM1 -o all --json",
        "install-links d --force",
        "crtmqm -u DEADQ QM1",
        "endmqm -w -i QM1",
    ] {
        let args = std::iter::once(PROGRAM).chain(line.split(' '));
        if let Err(error) = Cli::try_parse_from(args) {
            panic!("{line}: {error}");
        }
    }
}

#[test]
fn rejects_invalid_command_lines() {
    for (line, part) in [
        ("run --listen-mq 1414", "--listen-mq"),
        ("run --log-format xml", "not one of text, json"),
        ("devices", "list"),
        ("devices show", "<DEVICE>"),
        ("amqsput", "<QUEUE>"),
        ("amqsget Q --wait soon", "--wait"),
        ("amqsget Q --password-file p", "--user"),
        ("amqsput Q --password secret", "--password"),
        ("amqsbcg Q --id 0", "hexadecimal"),
        ("mqrc", "<CODE|NAME>"),
        ("dspmq -o nativeha", "-o"),
        ("install-links", "<DIR>"),
    ] {
        let args = std::iter::once(PROGRAM).chain(line.split(' '));
        let error = Cli::try_parse_from(args).unwrap_err();
        assert_eq!(error.exit_code(), 2, "{line}");
        assert!(error.to_string().contains(part), "{line}: {error}");
    }
}

#[test]
fn released_spellings_mean_the_same() {
    let parse = |line: &str| {
        let args = [PROGRAM].into_iter().chain(line.split(' ')).map(OsString::from).collect();
        format!("{:?}", Cli::parse_args(args).expect(line))
    };
    for (released, current) in [
        ("messages --queue Q DEV1 --json", "messages list DEV1 --queue Q --json"),
        ("messages list", "messages list list"),
        ("messages help", "messages list help"),
        ("messages remove --show 1-2 --raw", "messages show remove 1-2 --raw"),
        ("messages show --remove 1-2 --force --dry-run", "messages delete show 1-2 --force --dry-run"),
        ("devices remove A --mode refuse", "devices delete A --mode if-empty"),
        ("reload --remove drain", "reload --remove-unlisted drain"),
        ("users passwd ann", "users set-password ann"),
        ("users groups ann apps", "users set-groups ann apps"),
        ("sources drop hq 1-2", "sources discard hq 1-2"),
        ("exits tap --limit 2", "exits tap --rate 2"),
        ("amqsget Q --count 2", "amqsget Q --limit 2"),
        ("amqsput Q --count 2", "amqsput Q --repeat 2"),
    ] {
        assert_eq!(parse(released), parse(current));
    }
    assert!(
        Cli::parse_args(["amqsget", "messages", "QM1"].map(OsString::from).into())
            .is_ok_and(|cli| matches!(cli.command, Command::Amqsget(_)))
    );
}

#[test]
fn every_command_follows_the_conventions() {
    fn check(command: &clap::Command) {
        let (name, has) = (command.get_name(), |id| command.get_arguments().any(|arg| arg.get_id() == id));
        assert!(name != "list" || has("csv") && has("json"), "{:?}", command.get_about());
        assert!(!has("connect") || has("config"), "{name} cannot find the local service");
        for arg in command.get_arguments() {
            let mut placeholders = arg.get_value_names().unwrap_or_default().iter();
            assert!(placeholders.all(|word| word.len() > 1 || word == "N"), "{name} {}", arg.get_id());
            if has("ca") && matches!(arg.get_long(), Some("admin" | "config" | "ca" | "connect")) {
                assert_eq!(arg.get_help_heading(), Some("Connection options"), "{name} {}", arg.get_id());
            }
        }
        command.get_subcommands().for_each(check);
    }
    check(&definition());
}

#[test]
fn link_name_selects_command() {
    let parse = |args: &[&str]| Cli::parse_args(args.iter().map(OsString::from).collect());
    let check =
        |args: &[&str]| assert!(matches!(parse(args).unwrap().command, Command::Amqsget(_)), "{args:?}");
    check(&["amqsget", "Q"]);
    check(&["/opt/mqm/bin/amqsget", "Q", "--wait", "0"]);
    check(&["./mqe-gateway", "amqsget", "Q"]);
    let usage = |args: &[&str]| parse(args).unwrap_err().to_string();
    assert!(usage(&["bin/amqsget"]).contains("Usage: amqsget <QUEUE>"), "{}", usage(&["bin/amqsget"]));
    assert!(usage(&["mqe-gateway", "amqsget"]).contains("Usage: mqe-gateway amqsget <QUEUE>"));
    // Under a name that is not an IBM MQ tool, the program keeps its full command line.
    assert!(usage(&["run"]).contains("Usage: run <COMMAND>"), "{}", usage(&["run"]));
    assert!(parse(&[]).is_err());
}

#[test]
fn every_command_has_an_example() {
    fn assert_has_example(command: &clap::Command) {
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        assert!(help.contains("Example:\n  "), "no example in the help of {}", command.get_name());
        command.get_subcommands().filter(|sub| sub.get_name() != "help").for_each(assert_has_example);
    }
    assert_has_example(&Cli::command());
}

#[test]
fn multiline_error_is_joined() {
    assert_eq!(join_lines("a\n  b\n\nc"), "a; b; c");
}
