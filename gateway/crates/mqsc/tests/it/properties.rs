//! Property tests: printed definitions parse back to the same command, and no input causes a panic.

use mq_wire::pcf::{CommandId, Control, Header, Message, Operator, Parameter, ParameterId, ParameterValue};
use mq_wire::{Ccsid, Chars, ObjectName};
use mqsc::{
    Alter, Attributes, Command, Define, Name, ObjectKind, Outcome, Row, SourcePosition, Value, ValueType,
    Verb, definition, read_command, read_script, rows,
};
use proptest::prelude::*;
use proptest::sample::select;

/// Parses arbitrary bytes as a script, and checks that every error has a position inside it.
fn check_arbitrary_script(bytes: &[u8]) {
    let lines = bytes.split(|byte| *byte == b'\n').count() as u32;
    let script = read_script("fuzz", bytes);
    for error in script.errors() {
        let SourcePosition { line, column } = error.place;
        assert!((1..=lines).contains(&line) && column >= 1, "{error}");
        assert!(!error.to_string().is_empty());
    }
    for located in &script.commands {
        if let Ok(command) = &located.command {
            _ = (command.success_message(), command.without_effect());
        }
    }
}

fn value(value_type: ValueType) -> BoxedStrategy<Value> {
    match value_type {
        ValueType::Int { min, max, words } => {
            let words: Vec<_> = words.iter().map(|(_, number)| *number).chain([min, max]).collect();
            prop_oneof![min..=max, select(words)].prop_map(Value::Int).boxed()
        }
        ValueType::Text { max } => {
            // Trailing blanks are insignificant and are trimmed.
            let text = proptest::collection::vec(
                prop_oneof![select(" '+-*;(),\t".chars().collect::<Vec<_>>()), any::<char>()],
                0..=max,
            );
            text.prop_map(|text| {
                let text: String = text.into_iter().filter(|c| !matches!(c, '\n' | '\r' | '\0')).collect();
                Value::Text(text.trim_end_matches(' ').to_owned())
            })
            .boxed()
        }
        ValueType::Name => "([A-Za-z0-9./_%]{1,48})?"
            .prop_map(|name| Value::Name(ObjectName(Chars::truncated(&name))))
            .boxed(),
        ValueType::Choice([]) => Just(Value::Text("ALLCONNS".to_owned())).boxed(),
        ValueType::Choice(words) => {
            select(words.iter().map(|(keyword, _)| Value::Keyword(*keyword)).collect::<Vec<_>>()).boxed()
        }
        ValueType::Flag => any::<bool>().prop_map(Value::Flag).boxed(),
        ValueType::List { of: value_type, max } => {
            // A single blank item means the empty list, and a keyword list has at least one item.
            let up_to = |max_count| proptest::collection::vec(value(*value_type), 1..=max_count);
            let list = prop_oneof![up_to(max.min(2)), up_to(max)];
            list.prop_map(|mut items| {
                let is_blank = match items.as_slice() {
                    [Value::Text(only)] => only.trim().is_empty(),
                    [Value::Name(only)] => only.0.is_blank(),
                    _ => false,
                };
                if is_blank {
                    items.clear();
                }
                Value::List(items)
            })
            .boxed()
        }
    }
}

fn settable(kind: ObjectKind) -> Vec<&'static Row> {
    let verb = if kind == ObjectKind::QueueManager { Verb::Alter } else { Verb::Define };
    rows(kind).filter(|row| row.allows(verb) && !row.is_secret()).collect()
}

fn object() -> impl Strategy<Value = (ObjectKind, String, Vec<(&'static Row, Value)>, bool)> {
    let is_definable = |kind: &ObjectKind| kind.is_defined() || *kind == ObjectKind::QueueManager;
    let kind = select(ObjectKind::ALL.iter().copied().filter(is_definable).collect::<Vec<_>>());
    kind.prop_flat_map(|kind| {
        let settable = settable(kind);
        let max_count = settable.len().min(12);
        let rows = proptest::sample::subsequence(settable, 0..=max_count);
        let attributes = rows.prop_flat_map(|rows| {
            rows.into_iter().map(|row| (Just(row), value(row.values()))).collect::<Vec<_>>()
        });
        (Just(kind), "[A-Za-z0-9./_%]{1,20}", attributes, any::<bool>())
    })
}

proptest! {
    #[test]
    fn printed_definitions_round_trip((kind, name, values, replace) in object()) {
        let mut attributes = Attributes::new();
        for (row, value) in values {
            // Attributes that are copied to a fixed-length field reject some non-ASCII text.
            if matches!(&value, Value::Text(text) if !text.is_ascii()) && row.check(&value).is_err() {
                continue;
            }
            prop_assert_eq!(row.check(&value), Ok(()));
            attributes.set(row.attribute(), value);
        }
        let name = Name::from(mq_wire::QName::new(&name).unwrap());
        let text = definition(kind, name, &attributes, replace);
        let expected = if kind == ObjectKind::QueueManager {
            Command::Alter(Alter { kind, name: Name::BLANK, force: false, attributes })
        } else {
            Command::Define(Define { kind, name, like: None, replace, attributes })
        };
        prop_assert_eq!(read_command(&text), Ok(expected), "{}", text);
    }

    #[test]
    fn any_pcf_message_is_parsed_or_rejected(command in 0..230, parameters in proptest::collection::vec(parameter(), 0..8)) {
        let message = Message { header: Header::command(CommandId(command)), parameters };
        let responses = match mqsc::pcf::read(&message) {
            Ok((command, responses)) => responses.finish(&Outcome::done(&command)),
            Err(responses) => responses,
        };
        let last = responses.iter().filter(|response| response.header.control == Control::Last).count();
        prop_assert!(last <= 1 && responses.iter().all(|response| response.parameters.len() <= 2), "{:?}", responses);
    }

    #[test]
    fn random_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        check_arbitrary_script(&bytes);
    }

    #[test]
    fn random_words_do_not_panic(words in proptest::collection::vec(select(WORDS.to_vec()), 0..30)) {
        check_arbitrary_script(words.concat().as_bytes());
    }
}

/// Generates a parameter, usually with an id and a type that real commands use.
fn parameter() -> impl Strategy<Value = Parameter> {
    let names = select(vec![2016, 2030, 2012, 3501, 3554, 2007, 2029, 3007, 3008, 3014, 2015]);
    let numbers = prop_oneof![select(vec![20, 1511, 1017, 1103, 1110, 1006, 1016]), 1..2_000, 1_000..1_200];
    let texts = prop_oneof!["[A-Z.]{0,8}\\*?", "DIS QL\\(\\*\\)", ".{0,60}"];
    let value = prop_oneof![
        any::<i32>().prop_map(ParameterValue::Int),
        (0..10).prop_map(ParameterValue::Int),
        texts.clone().prop_map(|text| ParameterValue::Text { text, ccsid: Ccsid::DEFAULT }),
        proptest::collection::vec(0..4_000, 0..5).prop_map(ParameterValue::IntList),
        proptest::collection::vec(any::<u8>(), 0..40).prop_map(|bytes| ParameterValue::Bytes(bytes.into())),
        (0..30, any::<i32>())
            .prop_map(|(operator, value)| ParameterValue::IntFilter { operator: Operator(operator), value }),
        (0..30, texts.clone()).prop_map(|(operator, text)| ParameterValue::TextFilter {
            operator: Operator(operator),
            text,
            ccsid: Ccsid::DEFAULT,
        }),
    ];
    let named = (names, texts)
        .prop_map(|(id, text)| (id, ParameterValue::Text { text, ccsid: Ccsid::DEFAULT }))
        .prop_map(|(id, value)| Parameter { id: ParameterId(id), value });
    let numbered = (prop_oneof![numbers, 2_000..3_600], value)
        .prop_map(|(id, value)| Parameter { id: ParameterId(id), value });
    prop_oneof![named, numbered]
}

/// Fragments whose random concatenation sometimes forms a valid command.
const WORDS: &[&str] = &[
    "define ",
    "ALTER ",
    "dis ",
    "delete ",
    "end",
    "ql",
    "QMGR ",
    "chl",
    "q",
    "(a)",
    "(A*)",
    "(",
    ")",
    "'",
    "''",
    "+\n",
    "-\n",
    "\n",
    ";",
    "* ",
    " ",
    ",",
    "\t",
    "\r\n",
    "maxdepth",
    "(5)",
    "noshare ",
    "SHARE ",
    "chltype(svrconn) ",
    "descr('x') ",
    "where(",
    "GT ",
    "set ",
    "chlauth('*') ",
    "authrec ",
    "profile(a) ",
    "start ",
    "stop ",
    "ping ",
    "qstatus ",
    "usersrc(noaccess) ",
    "all ",
    "ø",
    "\u{a0}",
    "like(b) ",
    "replace ",
    "type(qlocal)",
];

#[test]
fn truncated_scripts_do_not_panic() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/cases/mqsc");
    for entry in std::fs::read_dir(folder).unwrap() {
        let bytes = std::fs::read(entry.unwrap().path()).unwrap();
        // `expected.json` is also usable as input, but it is long, so limit the length.
        let bytes = &bytes[..bytes.len().min(4_000)];
        for end in (0..bytes.len()).step_by(7) {
            check_arbitrary_script(&bytes[..end]);
        }
    }
}
