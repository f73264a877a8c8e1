//! Tests of options, secrets and the registration of metrics.

use super::*;
use crate::testing::setup;

#[derive(Debug, serde::Deserialize)]
struct Options {
    limit: u8,
    key: Option<Secret>,
}

#[test]
fn errors_give_line_and_column() {
    for (text, expected) in [
        ("\nlimit = 300", "options:2:9: invalid value"),
        ("limit = 1\nlimt = 2", "options:2:8: unknown option `limt`"),
        ("limt = 2", "options:1:8: unknown option `limt`; missing field `limit`"),
        ("", "options:1:1: missing field `limit`"),
        ("limit = 1\nkey = 'hunter2'", "options:2:7: cannot read the secret's file"),
    ] {
        let error = setup(text).options::<Options>().unwrap_err().to_string();
        assert!(error.starts_with(expected) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn secrets_are_read_and_masked() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let setup = setup(&format!("limit = 1\nkey = {:?}", file.path()));
    for (contents, secret) in [(&b"\xEF\xBB\xBFhush\r\n"[..], &b"hush"[..]), (b"\x80\n", b"\x80\n")] {
        std::fs::write(&file, contents).unwrap();
        let Options { limit, key } = setup.options().unwrap();
        assert_eq!((limit, format!("{key:?}")), (1, "Some(********)".to_owned()));
        assert_eq!(key.unwrap().bytes(), secret);
    }
    assert_eq!(crate::mask_secrets("?key=hush"), "?key=********");
    std::fs::write(&file, "hush \n").unwrap();
    assert!(setup.options::<Options>().unwrap_err().to_string().contains("white space"));
}

#[test]
fn metrics_are_shared_and_validated() {
    let setup = setup("");
    setup.counter("hits", "").unwrap().inc();
    assert_eq!(setup.counter("hits_total", "").unwrap().get(), 1);
    let sizes = setup.histogram("sizes", "", &[1.0, 2.0]).unwrap();
    [1.0, 5.0, f64::NAN].into_iter().for_each(|value| sizes.observe(value));
    assert_eq!(Vec::from_iter(sizes.buckets()), [(Some(1.0), 1), (Some(2.0), 0), (None, 1)]);
    assert!(setup.counter("a b", "").is_err() && setup.histogram("a", "", &[2.0, 1.0]).is_err());
}
