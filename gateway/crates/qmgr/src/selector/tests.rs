//! Tests the selector grammar with examples, and compares random expressions with a reference evaluator.

use bytes::Bytes;
use mq_wire::{CorrelId, DataDescription, Mqmd, Properties, PropertyValue};
use proptest::prelude::*;

use super::like::Pattern;
use super::*;

fn fields(mut md: Mqmd, values: &[(&str, PropertyValue)]) -> Fields {
    let mut properties = Properties::default();
    for (name, value) in values {
        properties.set(name, value.clone()).unwrap();
    }
    let (described, data) =
        mq_wire::prepend_properties(&properties, DataDescription::from_md(&md), &Bytes::new());
    described.apply_to(&mut md);
    Fields::new(md, &data)
}

/// Evaluates a selector. `None` means unknown.
fn eval_selector(text: &str, fields: &Fields) -> Option<bool> {
    let selector = MessageSelector::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
    selector.condition.evaluate_condition(&|field| fields.get(field))
}

fn string(text: &str) -> PropertyValue {
    PropertyValue::String(text.to_owned())
}

#[test]
fn example_selectors_evaluate_correctly() {
    let md = Mqmd {
        priority: 4,
        put_date: mq_wire::Chars::truncated("20200102"),
        put_time: mq_wire::Chars::truncated("03040506"),
        ..Mqmd::default()
    };
    let values = [
        ("n", PropertyValue::Int32(8)),
        ("f", PropertyValue::Float32(1.1)),
        ("s", string("it's 10%")),
        ("b", PropertyValue::Boolean(true)),
        ("größe_$", PropertyValue::Int8(1)),
        ("mcd.Type", string("order")),
    ];
    let message = fields(md, &values);
    let true_ones = [
        " ",
        "b",
        "not not b",
        "n=0x8 and n=010 and n=8L and n=8. and n=.8e1 and n=80E-1d",
        "f = 1.1f AND f <> 1.1",
        "1 + 2 * 3 - -n = 15",
        "n / 3 = 2",
        "n / 16.0 = 0.5",
        "n - 2 - 3 = 3",
        "n > -9223372036854775808",
        "s = 'it''s 10%'",
        r"s LIKE 'it_s%\%' ESCAPE '\'",
        "s NOT LIKE '%x%'",
        "s IN ('a', 'it''s 10%')",
        "n BETWEEN 8 AND 9 AND b",
        "n NOT BETWEEN x AND 7",
        "x IS NULL",
        "n IS NOT NULL",
        "x = 1 OR b",
        "b OR b AND FALSE",
        "NOT s > n",
        "größe_$ = 1",
        "usr.n = 8",
        "N IS NULL",
        "(n > 1) = TRUE",
        "JMSType = 'order' AND JMSPriority = 4",
        "JMSCorrelationID IS NULL",
        "JMSTimestamp = 1577934245060",
    ];
    let false_ones =
        ["s = 8", "s <> 8", "b = 'true'", "x = 1 AND FALSE", "n LIKE '8'", "s NOT BETWEEN 1 AND 2", "s > s"];
    let unknown_ones =
        ["x", "x = x", "NOT x > 1", "x + 1 = 1", "x NOT IN ('a')", "x NOT LIKE 'a'", "n / 0 = 1", "n"];
    for (texts, expected) in [(&true_ones[..], Some(true)), (&false_ones, Some(false)), (&unknown_ones, None)]
    {
        for text in texts {
            assert_eq!(eval_selector(text, &message), expected, "{text}");
        }
    }
}

/// The specification makes a comparison of unlike types false, and not unknown, so only a separate NOT
/// selects such a message.
#[test]
fn comparing_unlike_types_is_false() {
    let strings = ["v = 'a'", "v <> 'a'", "v IN ('a')", "v NOT IN ('a')", "v LIKE '%'", "v NOT LIKE 'a%'"];
    let numbers = [
        "v = 1",
        "v <> 1",
        "v < 1",
        "v BETWEEN 0 AND 1",
        "v NOT BETWEEN 2 AND 3",
        "-v < 0",
        "v + 1 - 1 <> 0",
    ];
    let booleans = ["v = TRUE", "v <> FALSE"];
    for (value, selectors) in [
        (PropertyValue::Int32(1), [&strings[..], &booleans]),
        (PropertyValue::Float64(1.0), [&strings[..], &booleans]),
        (PropertyValue::Boolean(true), [&strings[..], &numbers]),
        (string("1"), [&numbers[..], &booleans]),
    ] {
        let message = fields(Mqmd::default(), &[("v", value.clone())]);
        for text in selectors.concat() {
            assert_eq!(eval_selector(text, &message), Some(false), "{text} for {value:?}");
            assert_eq!(eval_selector(&format!("NOT ({text})"), &message), Some(true), "{text} for {value:?}");
            assert_eq!(eval_selector(text, &fields(Mqmd::default(), &[])), None, "{text} for NULL");
        }
    }
}

#[test]
fn syntax_errors_report_their_offset() {
    for (text, offset) in [
        ("a = = 1", 4),
        ("a = 'b", 4),
        ("a = 1 b", 6),
        ("(a = 1", 6),
        ("1", 0),
        ("'a'", 0),
        ("a + 1", 0),
        ("a = NULL", 4),
        ("a > 'b'", 4),
        ("TRUE > 0", 0),
        ("TRUE = 0", 7),
        ("FALSE <> 'false'", 9),
        ("'1' = 1", 6),
        ("a + 1 = 'b'", 8),
        ("1.5 <> TRUE", 7),
        ("(a > 1) = 1", 10),
        ("'a' + 1 = 2", 0),
        ("a AND 1", 6),
        ("1a = 1", 0),
        ("a = 09", 4),
        ("a = 1e999", 4),
        ("a = 9223372036854775808", 4),
        ("a != 1", 2),
        ("a = \"b\"", 4),
        ("a IN ()", 6),
        ("a IN (1)", 6),
        ("'a' LIKE 'a'", 0),
        ("a LIKE 'a' ESCAPE 'ab'", 18),
        ("a LIKE 'a!' ESCAPE '!'", 7),
        ("a NOT = 1", 6),
        ("a IS 1", 5),
        ("a = 1 = 1", 6),
        ("JMS_IBM_Other = 1", 0),
    ] {
        let error = MessageSelector::parse(text).unwrap_err();
        assert!(
            matches!(error, SelectorError::Syntax { offset: found, .. } if found == offset),
            "{text}: {error}"
        );
    }
}

#[test]
fn size_and_depth_limits_allow_long_chains() {
    let error = |text: String| MessageSelector::parse(&text).unwrap_err();
    assert_eq!(error(format!("s = '{}'", "x".repeat(1 << 20))), SelectorError::TooLong);
    for opening in ["(", "NOT ", "-"] {
        assert_eq!(error(opening.repeat(1_000) + "a"), SelectorError::TooDeep);
    }
    let message = fields(Mqmd::default(), &[("s", string(&"a".repeat(100_000)))]);
    for text in [
        format!("{}TRUE", "x = 1 OR ".repeat(5_000)),
        format!("{}0 = 9000", "1 + ".repeat(9_000)),
        format!("{}TRUE{}", "(".repeat(DEPTH_MAX), ")".repeat(DEPTH_MAX)),
        // A backtracking matcher would not finish.
        format!("s NOT LIKE '{}b'", "%a".repeat(10_000)),
        format!("s NOT LIKE '%{}b%'", "a".repeat(50_000)),
    ] {
        assert_eq!(eval_selector(&text, &message), Some(true));
    }
}

#[test]
fn correl_id_index_never_misses_matches() {
    let id = |text: &str| MessageSelector::parse(text).unwrap().required_correl_id();
    let bob = CorrelId(fields::id_bytes("bob"));
    for text in ["JMSCorrelationID = 'bob'", "n = 1 AND ('ID:626F62' = JMSCorrelationID AND b)"] {
        assert_eq!(id(text), Some(bob), "{text}");
    }
    for text in ["JMSCorrelationID = 'bob' OR b", "NOT JMSCorrelationID = 'bob'", "JMSCorrelationID <> 'bob'"]
    {
        assert_eq!(id(text), None, "{text}");
    }
    let named = |correl_id| fields(Mqmd { correl_id, ..Mqmd::default() }, &[("jms.Cid", string("bob"))]);
    assert_eq!(eval_selector("JMSCorrelationID = 'bob'", &named(bob)), Some(true));
    assert_eq!(eval_selector("JMSCorrelationID = 'bob'", &named(CorrelId([1; 24]))), Some(false));
    let raw = fields(Mqmd { correl_id: bob, ..Mqmd::default() }, &[]);
    assert_eq!(eval_selector("JMSCorrelationID IN ('ID:626F62')", &raw), Some(true));
}

fn reference_like(pattern: &[char], text: &[char]) -> bool {
    match (pattern, text) {
        ([], _) => text.is_empty(),
        (['%', rest @ ..], _) => (0..=text.len()).any(|skip| reference_like(rest, &text[skip..])),
        ([expected, rest @ ..], [found, text @ ..]) => {
            (*expected == '_' || expected == found) && reference_like(rest, text)
        }
        _ => false,
    }
}

fn like(pattern: &str, text: &str) -> bool {
    reference_like(&pattern.chars().collect::<Vec<_>>(), &text.chars().collect::<Vec<_>>())
}

// The reference evaluates each expression while it is generated, for a message with i = 3, d = 2.5, s = 'ab'
// and no x. Truth values are 0, 1 (unknown) and 2, so that AND is the minimum and OR the maximum.

/// Generates a numeric expression: its text, its value, and whether the value is an integer.
fn number() -> impl Strategy<Value = (String, Option<(f64, bool)>)> {
    let leaf = prop_oneof![
        (-4..5).prop_map(|n| (format!("{n}"), Some((f64::from(n), true)))),
        Just(("i".to_owned(), Some((3.0, true)))),
        Just(("d".to_owned(), Some((2.5, false)))),
        Just(("x".to_owned(), None)),
    ];
    leaf.prop_recursive(3, 8, 2, |inner| {
        (inner.clone(), 0..4_usize, inner).prop_map(|((left, a), operator, (right, b))| {
            let value = a.zip(b).and_then(|((a, a_is_integer), (b, b_is_integer))| {
                let (exact, is_integer) =
                    ([a + b, a - b, a * b, a / b][operator], a_is_integer && b_is_integer);
                // Adding zero removes a negative zero, which integers do not have.
                if is_integer {
                    exact.is_finite().then_some((exact.trunc() + 0.0, true))
                } else {
                    Some((exact, false))
                }
            });
            (format!("({left} {} {right})", ["+", "-", "*", "/"][operator]), value)
        })
    })
}

fn condition() -> impl Strategy<Value = (String, u8)> {
    let known = |truth: Option<bool>| truth.map_or(1, |truth| 2 * u8::from(truth));
    let compare = (number(), 0..6_usize, number()).prop_map(move |((left, a), operator, (right, b))| {
        let holds = |((a, _), (b, _)): ((f64, bool), (f64, bool))| {
            let order = a.partial_cmp(&b).map(|order| order as i8);
            [order == Some(0), order != Some(0), a < b, a <= b, a > b, a >= b][operator]
        };
        (
            format!("{left} {} {right}", ["=", "<>", "<", "<=", ">", ">="][operator]),
            known(a.zip(b).map(holds)),
        )
    });
    let between = (number(), number(), number()).prop_map(move |((text, value), (low, a), (high, b))| {
        let at_most =
            |a: Option<(f64, bool)>, b: Option<(f64, bool)>| known(a.zip(b).map(|(a, b)| a.0 <= b.0));
        (format!("{text} BETWEEN {low} AND {high}"), at_most(a, value).min(at_most(value, b)))
    });
    let text = (any::<bool>(), "[ab%_]{0,3}", 0..4).prop_map(move |(present, literal, form)| {
        let (name, value) = if present { ("s", Some("ab")) } else { ("x", None) };
        match form {
            0 => (format!("{name} = '{literal}'"), known(value.map(|value| value == literal))),
            1 => (format!("{name} NOT IN ('b', '{literal}')"), known(value.map(|value| value != literal))),
            2 => (format!("{name} LIKE '{literal}'"), known(value.map(|value| like(&literal, value)))),
            _ => (format!("{name} IS NULL"), known(Some(!present))),
        }
    });
    prop_oneof![compare, between, text].prop_recursive(4, 16, 3, |inner| {
        prop_oneof![
            inner.clone().prop_map(|(text, truth)| (format!("(NOT {text})"), 2 - truth)),
            (inner.clone(), inner.clone(), inner).prop_map(|((a, x), (b, y), (c, z))| {
                (format!("({a} OR NOT {b} AND {c})"), x.max((2 - y).min(z)))
            }),
        ]
    })
}

proptest! {
    #[test]
    fn evaluation_matches_reference((text, expected) in condition()) {
        let values = [("i", PropertyValue::Int16(3)), ("d", PropertyValue::Float64(2.5)), ("s", string("ab"))];
        let found = eval_selector(&text, &fields(Mqmd::default(), &values));
        prop_assert_eq!(found, [Some(false), None, Some(true)][usize::from(expected)]);
    }

    #[test]
    fn like_matches_reference(pattern in "[aä%_]{0,7}", text in "[aä]{0,7}") {
        prop_assert_eq!(Pattern::new(&pattern, None, 0).unwrap().matches(&text), like(&pattern, &text));
    }

    #[test]
    fn error_offset_is_valid_for_any_input(text in "([ '().,<>=+*/-]|[0-9exLä]|NOT|IN|LIKE|AND){0,12}") {
        if let Err(SelectorError::Syntax { offset, .. }) = MessageSelector::parse(&text) {
            prop_assert!(text.is_char_boundary(offset));
        }
    }
}
