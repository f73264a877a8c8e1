//! Compares the supported code pages with the JDK's character sets, and with the reference.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mq_wire::{Ccsid, decode_text, encode_text};

fn supported() -> impl Iterator<Item = Ccsid> {
    (1..=65_535).map(Ccsid).filter(|ccsid| ccsid.is_known())
}

#[test]
fn reference_lists_the_supported_pages() {
    let page = include_str!("../../../../gateway/docs/reference/code-pages.md");
    let section = page.split("\n## ").find(|section| section.starts_with("Supported")).unwrap();
    let listed = section.split([' ', ',']).filter_map(|word| word.parse().ok());
    assert_eq!(BTreeSet::from_iter(listed), supported().map(|ccsid| ccsid.0).collect::<BTreeSet<i32>>());
}

/// Returns whether the reference explains why the JDK's mapping for `text` is not ours.
fn is_explained(ccsid: Ccsid, bytes: &[u8], text: &str) -> bool {
    match ccsid.0 {
        864 | 942 | 949 | 954 | 5050 | 33722 => bytes.is_ascii() || text.is_ascii(),
        1392 | 5488 => text.chars().all(|character| ('\u{E5E5}'..='\u{E864}').contains(&character)),
        _ => ccsid.is_ebcdic() && ["\n", "\u{85}"].contains(&text),
    }
}

#[suite::java]
#[test]
fn pages_agree_with_the_jdk() {
    let pages = supported().filter(|ccsid| *ccsid != Ccsid::UTF_8 && !ccsid.is_utf_16());
    let args = Vec::from_iter(pages.map(|ccsid| ccsid.0.to_string()));
    let folder = tempfile::tempdir().unwrap();
    let output = crate::interop::java().run("CodePages", &args, folder.path(), Duration::from_secs(120));
    assert!(output.status.success(), "{}", output.stderr);

    let mut differences = BTreeMap::<i32, Vec<String>>::new();
    let mut compared = BTreeSet::new();
    for line in output.stdout.lines() {
        let [ccsid, direction, bytes, text] = Vec::from_iter(line.split(' '))[..] else { panic!("{line}") };
        let ccsid = Ccsid(ccsid.parse().unwrap());
        let bytes = hex::decode(bytes).unwrap();
        let text = String::from_utf8(hex::decode(text).unwrap()).unwrap();
        let agrees = match direction {
            "D" => decode_text(&bytes, ccsid).is_some_and(|found| found == text),
            _ => encode_text(&text, ccsid).is_some_and(|found| *found == bytes),
        };
        compared.insert(ccsid.0);
        if !agrees && !is_explained(ccsid, &bytes, &text) {
            differences.entry(ccsid.0).or_default().push(format!(
                "{direction} {} {}",
                hex::encode(&bytes),
                text.escape_unicode()
            ));
        }
    }
    assert!(compared.len() > 100, "{}", output.stderr);
    assert!(differences.is_empty(), "{differences:?}");
}
