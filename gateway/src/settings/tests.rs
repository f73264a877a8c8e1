//! Tests that the annotated template matches the code, and tests of parsing and its error messages.

use std::collections::BTreeSet;

use super::*;

/// The keys of an `[[exit]]` table, which are declared in the `mqe_exits` crate.
const EXIT_KEYS: &[&str] = &[
    "kind",
    "name",
    "data",
    "time_limit_ms",
    "start_limit_ms",
    "message_bytes_max",
    "on_failure",
    "retries_max",
    "state_bytes_max",
    "may_emit",
    "atomic",
    "keep_discarded",
    "direction",
    "sources",
    "queues",
    "classes",
    "concurrency",
    "options",
];

#[test]
fn annotated_template_equals_defaults() {
    let (config, problems) = Config::parse(Path::new("mqe-gateway.toml"), ANNOTATED);
    assert_eq!(problems, []);
    assert_eq!(config, Config::default());
    assert_eq!(config.conflicts(), []);
}

/// Returns the annotated template with its commented-out example tables enabled.
fn uncommented_template() -> String {
    let line = |line: &str| {
        let value = line.strip_prefix('#').filter(|rest| !rest.is_empty() && !rest.starts_with(' '));
        format!("{}\n", value.unwrap_or(line))
    };
    ANNOTATED.lines().map(line).collect()
}

#[test]
fn rejects_invalid_peers() {
    let peer = |address| format!("[[peer]]\nname = 'G'\naddress = '{address}'\nsecret_file = 's'\n");
    check("[[peer]]\nname = 'G'", "f.toml:1:1: a [[peer]] needs a name, an address and a secret_file");
    check(
        &peer("host(7414)"),
        "f.toml:1:1: [[peer]] G: \"host(7414)\" is not host:port, as in \"gate2.example.com:7414\"",
    );
    check(
        &peer("a:1,b:2"),
        "f.toml:1:1: [[peer]] G: `address` is a list, which not every device can follow; set address_for_devices",
    );
    check(
        &(peer("a:1, b:2,") + "address_for_devices = 'c:3'"),
        "f.toml:1:1: [[peer]] G: \"\" is not host:port, as in \"gate2.example.com:7414\"",
    );
    check(&peer("[::1]:7414").repeat(2), "f.toml:5:1: two peers are named G; remove one");
}

#[test]
fn template_source_section_matches_defaults() {
    let (config, problems) = Config::parse(Path::new("mqe-gateway.toml"), &uncommented_template());
    assert_eq!(problems, []);
    let [source] = &config.sources[..] else { panic!("{:?}", config.sources) };
    let connect = source.connect.clone();
    assert_eq!(*source, SourceSection { connect, ..SourceSection::default() });
}

#[test]
fn annotated_template_lists_every_key() {
    let table: toml::Table = uncommented_template().parse().unwrap();
    let mut in_file = BTreeSet::new();
    for (section, value) in &table {
        let value = value.as_array().map_or(value, |array| &array[0]);
        in_file.extend(value.as_table().unwrap().keys().map(|key| format!("{section}.{key}")));
    }
    let source_keys = ("source", SourceSection::KEYS);
    let all = sections().iter().copied().chain([
        ("exit", EXIT_KEYS),
        source_keys,
        ("peer", PeerSection::KEYS),
        ("group", GroupSection::KEYS),
        ("oidc_role", OidcRole::KEYS),
        ("listener", DeviceListener::KEYS),
        ("class", &DeviceClass::KEYS[..2]),
    ]);
    let in_code =
        all.flat_map(|(section, keys)| keys.iter().map(move |key| format!("{section}.{key}"))).collect();
    assert_eq!(in_file, in_code);

    let (_, problems) = Config::parse(Path::new("x"), "[[exit]]\nzzzzzzzz = 1");
    let expected: Vec<String> = EXIT_KEYS.iter().map(|key| format!("`{key}`")).collect();
    for key in &expected {
        assert!(problems[0].message.contains(key), "{key} is not a key of exits: {}", problems[0]);
    }
    assert_eq!(problems[0].message.matches('`').count() / 2 - 1, expected.len(), "{}", problems[0]);
}

#[test]
fn every_template_key_has_a_comment() {
    let mut commented = false;
    for line in uncommented_template().lines() {
        if line.contains(" = ") && !line.starts_with('#') {
            assert!(commented, "no comment above {line}");
        }
        commented = line.starts_with("# ");
    }
}

/// Asserts that parsing `text` reports exactly the `expected` problems, one per line.
#[track_caller]
fn check(text: &str, expected: &str) {
    let (_, problems) = Config::parse(Path::new("f.toml"), text);
    assert_eq!(Problems(problems).to_string(), expected, "{text}");
}

#[test]
fn reports_unknown_keys_and_sections() {
    check("", "");
    check(
        "[devices]\npattren = 'A*'",
        "f.toml:2:1: unknown key `pattren` in [devices], did you mean `pattern`?",
    );
    check(
        "[gateway]\nheartbeat_seconds = 3",
        "f.toml:2:1: unknown key `heartbeat_seconds` in [gateway]; it belongs in [devices]",
    );
    check("[log]\ncolour = 1", "f.toml:2:1: unknown key `colour` in [log]; expected one of format, level");
    check("[device]", "f.toml:1:2: unknown section `device`, did you mean `devices`?");
    check(
        "[zebra]",
        "f.toml:1:2: unknown section `zebra`; expected one of queue_manager, gateway, park, devices, mqtt, http, tls, store, ha, sharding, admin, oidc, log, limits, exit, source, class, group, peer, listener, oidc_role",
    );
    check("gateway = 1", "f.toml:1:11: `gateway` is a section: write [gateway] above its keys");
}

#[test]
fn reports_invalid_values() {
    check(
        "[queue_manager]\nname = 'QM 1'",
        "f.toml:2:8: [queue_manager] name: \"QM 1\" has the character ' ', but names may contain only A-Z a-z 0-9 . / _ %",
    );
    check("[queue_manager]\nname = ''", "f.toml:2:8: [queue_manager] name: the name is blank");
    check(
        "[queue_manager]\nlisten = 'localhost:1414'",
        "f.toml:2:10: [queue_manager] listen: expected an address with port such as \"127.0.0.1:1414\" or \
         \"[::1]:1414\", found the string \"localhost:1414\"; write \"127.0.0.1:1414\"",
    );
    check(
        "[queue_manager]\n\n  dev_objects = 'yes'",
        "f.toml:3:17: [queue_manager] dev_objects: expected true or false, found the string \"yes\"; write true",
    );
    check(
        "[devices]\nheartbeat_seconds = 0",
        "f.toml:2:21: [devices] heartbeat_seconds: 0 is out of range: must be from 1 to 3600",
    );
    check(
        "[devices]\nheartbeat_seconds = -5",
        "f.toml:2:21: [devices] heartbeat_seconds: -5 is out of range: must be from 1 to 3600",
    );
    check(
        "[devices]\nheartbeat_seconds = '60s'",
        "f.toml:2:21: [devices] heartbeat_seconds: expected an integer, found the string \"60s\"; write 60",
    );
    check(
        "[devices]\nonboarding = 'patern'",
        "f.toml:2:14: [devices] onboarding: \"patern\" is not one of auto, listed, pattern, open, registered, did you mean \
         `pattern`?",
    );
    check(
        "[devices]\nlisted = ['A', 7]",
        "f.toml:2:10: [devices] listed: expected the name of a queue manager, found the number 7",
    );
    check(
        "[gateway]\nseparator = '#'",
        "f.toml:2:13: [gateway] separator: invalid separator \"#\": use one of % / . _",
    );
    check(
        "[log]\nlevel = 'inf'",
        "f.toml:2:9: [log] level: \"inf\" is not one of error, warn, info, debug, trace, off, did you mean `info`?",
    );
}

#[test]
fn parses_exit_tables() {
    check("exit = []", "");
    check("exit = 1", "f.toml:1:8: `exit` must be an array of tables; start each exit with [[exit]]");
    check("[[exit]]\nkind = 'a'\nkund = 1", "f.toml:3:1: [[exit]] unknown key `kund`, did you mean `kind`?");
    check("[[exit]]\nname = 'a'", "f.toml:1:1: [[exit]] missing field `kind`");
    let (config, problems) =
        Config::parse(Path::new("x"), "[[exit]]\nkind = 'a'\n[[exit]]\nkind = 'b'\ndata = 'x=1'");
    assert_eq!(problems, []);
    assert_eq!(
        config.exits,
        [mqe_exits::ExitConfig::new("a"), mqe_exits::ExitConfig::new("b").with_data("x=1")].map(Into::into)
    );
    let (config, _) = Config::parse(Path::new("x"), "exit = []");
    assert_eq!(config.exits, []);
}

#[test]
fn problems_are_reported_in_file_order() {
    check(
        "[store]\nsegment_bytes = 1\nsise = 2\n[log]\nformat = 'xml'\n",
        "f.toml:2:17: [store] segment_bytes: 1 is out of range: must be from 1048576 to 1073741824\n\
         f.toml:3:1: unknown key `sise` in [store]; expected one of directory, segment_bytes, index_bytes_max, history_hours_max, history_bytes_max\n\
         f.toml:5:10: [log] format: \"xml\" is not one of text, json",
    );
}

#[test]
fn syntax_error_has_location() {
    let (_, problems) = Config::parse(Path::new("f.toml"), "[log]\nformat = \n");
    assert!(problems[0].to_string().starts_with("f.toml:2:"), "{}", problems[0]);
    let (_, problems) = Config::parse(Path::new("f.toml"), "[log]\nlevel = 'info'\nlevel = 'info'\n");
    assert!(problems[0].to_string().starts_with("f.toml:3:1: "), "{}", problems[0]);
}

#[test]
fn columns_count_characters_not_bytes() {
    check(
        "[log] # ä\nformat = 1",
        "f.toml:2:10: [log] format: expected \"text\" or \"json\", found the number 1",
    );
    let text = "log = { \"ä\" = 1 }";
    check(text, "f.toml:1:9: unknown key `ä` in [log]; expected one of format, level");
    check("log = { 'ä'=1, level=1 }", &{
        let first = "f.toml:1:9: unknown key `ä` in [log]; expected one of format, level\n";
        format!("{first}f.toml:1:22: [log] level: expected a level such as \"info\", found the number 1")
    });
}

#[test]
fn paths_are_relative_to_config_file() {
    let text = "[store]\ndirectory = 'd'\n[queue_manager]\nmqsc = ['a.mqsc', '/b.mqsc']";
    let (config, _) = Config::parse(Path::new("etc/mqe.toml"), text);
    assert_eq!(config.store.directory, Path::new("etc/d"));
    assert_eq!(config.queue_manager.mqsc, [Path::new("etc/a.mqsc"), Path::new("/b.mqsc")]);
}

#[test]
fn flags_override_config_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("c.toml");
    std::fs::write(
        &file,
        "[store]\ndirectory = '/a'\n[queue_manager]\nmqsc = ['/1']\nlisten = '127.0.0.1:1'",
    )
    .unwrap();
    let overrides = Overrides {
        data: Some("b".into()),
        mqsc: vec!["2".into()],
        listen_mq: Some("127.0.0.1:2".parse().unwrap()),
        no_dev_objects: true,
        ..Overrides::default()
    };
    let config = Config::load(Some(&file), &overrides).unwrap();
    assert_eq!(config.store.directory, Path::new("b"));
    assert_eq!(config.queue_manager.mqsc, [Path::new("/1"), Path::new("2")]);
    assert_eq!(config.queue_manager.listen.port(), 2);
    assert!(!config.queue_manager.dev_objects);
    assert_eq!(config.onboarding(), Onboarding::Registered);
    let config = Config::load(Some(&file), &Overrides::default()).unwrap();
    assert_eq!(config.store.directory, Path::new("/a"));
    assert_eq!(config.onboarding(), Onboarding::Pattern);
    assert_eq!(config.transmission_queue().to_string(), "GATE1");
}

#[test]
fn parses_extra_transmission_queue_patterns() {
    let read = |names: &str| {
        let text = format!("[gateway]\nfurther_transmission_queues = {names}");
        Config::parse(Path::new("x"), &text)
    };
    let (config, problems) = read(r#"["DEV*", "WEST"]"#);
    assert_eq!(problems, []);
    let value: Vec<String> = config.source_queues().further.iter().map(ToString::to_string).collect();
    assert_eq!(value, ["DEV*", "WEST"]);
    for (names, expected_error) in [
        (r#"["*"]"#, "specify a name prefix"),
        (r#"["D V*"]"#, "\"D V\""),
        (r#"["DEV**"]"#, "\"DEV*\""),
        (r#""DEV*""#, "expected a list"),
    ] {
        let (_, problems) = read(names);
        assert!(Problems(problems).to_string().contains(expected_error), "{names}");
    }
}

#[test]
fn reports_conflicting_settings() {
    let problems = |text: &str| {
        let (config, problems) = Config::parse(Path::new("x"), text);
        assert_eq!(problems, []);
        Problems(config.conflicts()).to_string()
    };
    assert_eq!(
        problems("[admin]\nlisten = '127.0.0.1:1414'"),
        "[queue_manager] and [admin] both listen on 127.0.0.1:1414; change one of the ports"
    );
    assert_eq!(problems("admin.listen = '127.0.0.1:0'\ndevices.listen = '127.0.0.1:0'"), "");
    assert!(problems("[gateway]\nname = 'QM1'").contains("both named QM1"));
    assert_eq!(
        problems("[[exit]]\nkind = 'a'\n[[exit]]\nkind = 'b'\nname = 'a'"),
        "two exits are named \"a\"; rename one"
    );
}

#[test]
fn missing_file_error_names_path() {
    let message =
        Config::load(Some(Path::new("/nowhere/f.toml")), &Overrides::default()).unwrap_err().to_string();
    assert!(message.starts_with("cannot read the configuration /nowhere/f.toml: "), "{message}");
}

#[test]
fn non_loopback_listener_is_exposed() {
    let (config, _) =
        Config::parse(Path::new("x"), "devices.listen = '0.0.0.0:7414'\nadmin.listen = '[::1]:9414'");
    assert_eq!(config.exposed(), [("devices", "0.0.0.0:7414".parse().unwrap())]);
    assert_eq!(config.onboarding(), Onboarding::Registered);
}

#[test]
fn separator_is_passed_to_rewrite_exit() {
    let data = |text: &str| {
        let (config, _) = Config::parse(Path::new("x"), text);
        config.chain().into_iter().map(|exit| exit.config.data).collect::<Vec<_>>()
    };
    assert_eq!(data(""), ["sep=%"]);
    let slash = "gateway.separator = '/'\n";
    assert_eq!(data(slash), ["sep=/"]);
    assert_eq!(data(&format!("{slash}[[exit]]\nkind = 'destination-rewrite'\ndata = 'sep=.'")), ["sep=."]);
    assert_eq!(
        data(&format!("{slash}[[exit]]\nkind = 'destination-rewrite'\ndata = 'prefix=D'")),
        ["sep=/ prefix=D"]
    );
    assert_eq!(data(&format!("{slash}[[exit]]\nkind = 'other'")), [""]);
}

#[test]
fn class_inherits_device_settings_except_totals() {
    let text = "[[class]]\nname = 'a'\npattern = 'A*'\nmessages_max = 5\n[devices]\nbytes_max = 700\ntotal_bytes_max = 9";
    let (config, problems) = Config::parse(Path::new("f.toml"), text);
    let Devices { messages_max, bytes_max, total_bytes_max, .. } = config.classes[0].devices;
    assert_eq!((problems, messages_max, bytes_max, total_bytes_max), (vec![], 5, 700, 0));
    let class_docs = ANNOTATED.split("\n\n").find(|part| part.contains("#[[class]]")).unwrap();
    for key in &DeviceClass::KEYS[1..] {
        assert!(Devices::KEYS.contains(key) && class_docs.contains(key), "{key}");
    }
    for (second, expected) in [
        ("name = 'b'", "needs a name and a pattern"),
        ("name = 'a'\npattern = 'B*'", "two classes are named"),
        ("name = 'b'\npattern = 'AB*'", "put the narrower class first"),
        ("name = 'b-c'\npattern = 'B*'", "[class] name"),
        ("name = 'b'\npattern = 'B*'\nmay_put = ['Q@']", "expected QUEUE or QUEUE@QMGR"),
        ("name = 'b'\npattern = 'B*'\ncount_max = 1", "it belongs in [devices]"),
    ] {
        let (_, problems) = Config::parse(Path::new("f.toml"), &format!("{text}\n[[class]]\n{second}"));
        assert!(matches!(&problems[..], [one] if one.message.contains(expected)), "{problems:?}");
    }
}

#[test]
fn rejects_ineffective_tls_settings() {
    for (text, expected) in [
        ("[devices]\ntls = true", "[devices] tls = true needs cert_file"),
        ("[admin]\ncert_file = 'c'", "[admin] names certificates, but lacks tls = true"),
        (
            "[devices]\ntls = true\ncert_file = 'c'\nrequire_certificate = true",
            "[devices] require_certificate needs",
        ),
        ("[queue_manager]\nrequire_tls = true", "[queue_manager] require_tls needs"),
    ] {
        let problems = Config::parse(Path::new("f.toml"), text).0.conflicts();
        assert!(problems.len() == 1 && problems[0].message.starts_with(expected), "{problems:?}");
    }
}

#[test]
fn listener_overrides_shared_certificates() {
    let text = "[tls]\ncert_file = 'c'\nkey_file = 'k'\nclient_ca_file = 'ca'\n\
                [devices]\ntls = true\ncert_file = 'own.p12'\n[admin]\ntls = true";
    let config = Config::parse(Path::new("f.toml"), text).0;
    let files = |section| config.listener_files(section).map(|files| [files.cert, files.key, files.ca]);
    assert_eq!(files("devices"), Some([Some("own.p12".into()), None, Some("ca".into())]));
    assert_eq!(files("admin"), Some([Some("c".into()), Some("k".into()), None]));
    assert_eq!(files("queue_manager"), None);
}
