//! Tests of `/exchange`. `interop/tills` runs the libraries on it.

use std::collections::BTreeMap;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

use super::*;
use crate::groups::succeeds;
use crate::mqtt::proxies::read_through;

const END: &str = "item: end\n\n";

/// The headers of an item, with its data under the name `data`.
type Item = BTreeMap<String, String>;

fn parse(body: &str) -> Vec<Item> {
    let mut items = Vec::new();
    let mut rest = body.trim_start();
    while !rest.is_empty() && rest != END {
        let (head, after) = rest.split_once("\n\n").unwrap();
        let lines = head.lines().map(|line| line.split_once(": ").unwrap());
        let mut item = Item::from_iter(lines.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let (data, after) = after.split_at(item.get("length").map_or(0, |length| length.parse().unwrap()));
        item.insert("data".to_owned(), data.to_owned());
        items.push(item);
        rest = after;
    }
    items
}

#[track_caller]
fn exchange(service: &Service, query: &str, items: &[String]) -> Vec<Item> {
    let response = call(service, &format!("POST exchange?{query}"), &[], &(items.concat() + END));
    assert!([200, 204].contains(&response.status), "{response:?}");
    parse(&response.body)
}

fn values<'a>(items: &'a [Item], name: &str) -> Vec<&'a str> {
    items.iter().filter_map(|item| item.get(name)).map(String::as_str).collect()
}

fn confirm(message: &Item) -> String {
    format!("item: confirm\nmq-uid: {}\n\n", message["mq-uid"])
}

fn give_back(message: &Item) -> String {
    format!("item: return\nmq-uid: {}\nif-match: {}\n\n", message["mq-uid"], message["etag"])
}

fn put(queue: &str, sequence: u32, text: &str) -> String {
    format!(
        "item: put\nqueue: {queue}\nmq-incarnation: 2\nmq-sequence: {sequence}\nlength: {}\n\n{text}",
        text.len()
    )
}

fn drain(service: &Service, queue: &str) -> Vec<String> {
    let messages = app(service).drain(queue);
    messages.iter().map(|message| String::from_utf8(message.data.to_vec()).unwrap()).collect()
}

fn start_numbered(config: &str) -> Service {
    let service = start(config);
    assert_eq!(call(&service, "POST incarnations", &[], "").header("mq-incarnation"), "2");
    service
}

/// Sends a body that need not be text, and returns the response's head and body.
fn post_bytes(service: &Service, headers: &[&str], body: &[u8]) -> (String, Vec<u8>) {
    let length = format!("Content-Length: {}", body.len());
    let mut stream = begin_request(service, "POST exchange", &[headers, &[&length]].concat(), "");
    stream.write_all(body).unwrap();
    let head = String::from_utf8(read_through(&mut stream, b"\r\n\r\n")).unwrap();
    let mut body = Vec::new();
    stream.read_to_end(&mut body).unwrap();
    (head, body)
}

fn gzip(data: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(data).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn repeated_batch_changes_nothing_also_after_a_crash() {
    let mut service = start_numbered("");
    send(&service, "DEV_1", &["1", "2", "3", "4", "5"]);
    let first = exchange(&service, "messages=3", &[]);
    assert_eq!(values(&first, "data"), ["1", "2", "3"]);

    let items = [
        confirm(&first[0]),
        confirm(&first[1]),
        confirm(&first[2]),
        put("DEV.QUEUE.1", 1, "a"),
        put("DEV.QUEUE.1", 2, "b"),
    ];
    for repeats in [&[][..], &["verified"; 2], &["verified"; 2]] {
        let second = exchange(&service, "", &items);
        assert_eq!(values(&second, "index"), ["3", "4"]);
        assert_eq!(values(&second, "status"), ["201", "201"]);
        assert_eq!(values(&second, "mq-repeat"), repeats);
        assert_eq!(values(&second[2..], "data"), ["4", "5"]);
        kill_and_restart(&mut service);
    }
    assert_eq!(drain(&service, "DEV.QUEUE.1"), ["a", "b"]);
    // The single routes continue in order.
    assert_eq!([(); 2].map(|()| receive(&service, "DEV-1")), ["4", "5"]);
}

#[test]
fn returned_messages_can_be_replaced_and_count_towards_no_limit() {
    let service = start("[devices]\nreleases_max = 1\nnewest_only = ['PRICES']\n");
    send(&service, "DEV_1", &["first"]);
    succeeds(&service, "send DEV_1 PRICES old", "");
    send(&service, "DEV_1", &["last"]);
    let mut batch = exchange(&service, "", &[]);
    for _ in 0..12 {
        assert_eq!(values(&batch, "data"), ["first", "old", "last"]);
        batch = exchange(&service, "", &[give_back(&batch[0])]);
    }
    succeeds(&service, "send DEV_1 PRICES new", "");
    let stale = give_back(&batch[2]);
    batch = exchange(&service, "", &[confirm(&batch[0]), give_back(&batch[1])]);
    assert_eq!(values(&batch, "data"), ["last", "new"]);
    assert_eq!(values(&exchange(&service, "", &[stale]), "etag"), values(&batch, "etag"));
    assert_eq!(service.problems(), "");
}

#[test]
fn released_message_stays_ahead_of_the_rest_of_its_batch() {
    let service = start("");
    send(&service, "DEV_1", &["1", "2", "3"]);
    let batch = exchange(&service, "", &[]);
    assert_eq!(call(&service, &format!("POST messages/{}/release", batch[0]["mq-uid"]), &[], "").status, 204);
    assert_eq!(values(&exchange(&service, "", &[]), "data"), ["1", "2", "3"]);
}

#[test]
fn smaller_repeat_of_a_batch_is_not_passed_by_new_messages() {
    let service = start("");
    let long = "x".repeat(5_000);
    send(&service, "DEV_1", &["1", &long]);
    let batch = exchange(&service, "", &[]);
    send(&service, "DEV_1", &["3"]);
    assert_eq!(values(&exchange(&service, "bytes=2000", &[]), "data"), ["1"]);
    assert_eq!(values(&exchange(&service, "bytes=2000", &[confirm(&batch[0])]), "data"), [long]);
}

#[test]
fn only_the_reported_message_of_a_batch_meets_the_delivery_limit() {
    let service = start("[devices]\ndeliveries_max = 2\n");
    send(&service, "DEV_1", &["before", "poison", "after"]);
    let batch = exchange(&service, "", &[]);
    for _ in 0..8 {
        assert_eq!(exchange(&service, "", &[])[0]["data"], "before");
    }
    service.wait_until_problem("again and again to 1 device (DEV-1)");
    let failed = format!("POST messages/{}/failed", batch[1]["mq-uid"]);
    for _ in 0..2 {
        assert_eq!(values(&exchange(&service, "", &[confirm(&batch[0])]), "data"), ["poison"]);
        assert_eq!(call(&service, &failed, &["Prefer: mq-reported-failures"], "").status, 204);
    }
    assert_eq!(values(&exchange(&service, "wait=30", &[]), "data"), ["after"]);
    assert_eq!(dead_letters(&service, 1)[0].0, Reason::BACKOUT_THRESHOLD_REACHED);
}

#[test]
fn unexpected_checkpoint_does_nothing_else() {
    let service = start_numbered("");
    send(&service, "DEV_1", &["order"]);
    let batch = exchange(&service, "", &[]);
    let body = [confirm(&batch[0]), put("DEV.QUEUE.1", 1, "sale"), END.to_owned()].concat();
    for (range, status, number) in [("2-2-2", 412, "3"), ("5-9-9", 412, "3"), ("4-6-6", 200, "6")] {
        assert_eq!(get_next_message(&service).body, "order");
        assert!(drain(&service, "DEV.QUEUE.1").is_empty());
        let response = call(&service, "POST exchange", &[&format!("Mq-Checkpoint: {range}")], &body);
        assert_eq!((response.status, response.header("mq-incarnation")), (status, number));
    }
    assert_eq!(get_next_message(&service).status, 204);
    assert_eq!(drain(&service, "DEV.QUEUE.1"), ["sale"]);
}

#[test]
fn checkpoint_that_arrives_after_a_later_one_has_no_effect() {
    let service = start("");
    for (range, status, number) in
        [("new", 204, "2"), ("3-5-5", 204, "5"), ("3-3-3", 412, "6"), ("6-6-6", 204, "6")]
    {
        let response = call(&service, "POST exchange", &[&format!("Mq-Checkpoint: {range}")], "");
        assert_eq!((response.status, response.header("mq-incarnation")), (status, number));
    }
}

#[test]
fn device_that_stays_away_loses_its_batch_one_message_at_a_time() {
    let mut service = start("[devices]\nin_doubt_seconds_max = 1\n");
    let texts = Vec::from_iter((1..=100).map(|number| number.to_string()));
    send(&service, "DEV_1", &Vec::from_iter(texts.iter().map(String::as_str)));
    assert_eq!(exchange(&service, "", &[]).len(), 100);
    kill_and_restart(&mut service);
    assert_eq!(dead_letters(&service, 2), ["1", "2"].map(|text| (Reason::OUTCOME_PENDING, text.into())));
    assert_eq!(values(&exchange(&service, "", &[]), "data").last(), Some(&"100"));
}

#[test]
fn bad_items_are_refused_and_the_others_applied() {
    let service = start_numbered("[devices]\nmessage_bytes_max = 1024\n");
    let items = [
        put("DEV.QUEUE.1", 1, "first"),
        put("NO.SUCH.QUEUE", 2, "unknown"),
        put("no queue", 3, "invalid"),
        put("DEV.QUEUE.1", 4, &"x".repeat(1_025)),
        "item: confirm\nmq-uid: 7\n\n".to_owned(),
        "item: put\nqueue: DEV.QUEUE.1\npriority: 9\n\n".to_owned(),
        "item: delete\n\n".to_owned(),
        format!("item: result\nmq-message-id: {}\nlength: 7\n\napplied", "ab".repeat(24)),
        put("DEV.QUEUE.1", 5, "last"),
    ];
    let outcomes = exchange(&service, "", &items);
    assert_eq!(values(&outcomes, "status"), ["201", "422", "400", "413", "400", "400", "400", "404", "201"]);
    assert!(
        outcomes[1]["data"].contains("2085") && outcomes[5]["data"].contains("`priority`"),
        "{outcomes:?}"
    );
    assert_eq!(drain(&service, "DEV.QUEUE.1"), ["first", "last"]);
}

#[test]
fn no_put_passes_one_that_must_be_repeated() {
    let service = start_numbered("");
    crate::inputs::assert_shell(&service, "echo 'DEFINE QLOCAL(SMALL) MAXDEPTH(1)' | gw runmqsc", true, "");
    let unnumbered = "item: put\nqueue: DEV.QUEUE.1\nlength: 1\n\n4".to_owned();
    let items = [put("SMALL", 1, "1"), put("SMALL", 2, "2"), put("DEV.QUEUE.1", 3, "3"), unnumbered];
    assert_eq!(values(&exchange(&service, "", &items), "status"), ["201", "503", "503", "503"]);
    assert_eq!(drain(&service, "SMALL"), ["1"]);
    assert_eq!(values(&exchange(&service, "", &items[1..]), "status"), ["201"; 3]);

    let of_old_copy = [put("DEV.QUEUE.1", 3, "other"), put("DEV.QUEUE.1", 4, "5")];
    assert_eq!(values(&exchange(&service, "", &of_old_copy), "status"), ["409", "503"]);
    assert_eq!(drain(&service, "DEV.QUEUE.1"), ["3", "4"]);
}

#[test]
fn unusable_batch_has_no_effect() {
    let service = start_numbered("");
    let sale = put("DEV.QUEUE.1", 1, "sale");
    let too_many = String::from_iter((1..=65).map(|sequence| put("DEV.QUEUE.1", sequence, "sale"))) + END;
    let expanding = [&sale, &put("DEV.QUEUE.1", 2, &"x".repeat(4 << 20)), END].concat();
    let whole = gzip((sale.clone() + END).as_bytes());
    let compressed = "Content-Encoding: gzip";
    for (header, body, status, advice) in [
        ("Accept: */*", sale.clone().into_bytes(), "400", "cut"),
        ("Accept: */*", too_many.into_bytes(), "413", "64 puts"),
        ("Accept: */*", vec![b'\n'; 300 << 10], "413", "262144"),
        ("Mq-Checkpoint: 5", (sale + END).into_bytes(), "400", "LOWEST-SKIP-HIGHEST"),
        (compressed, gzip(expanding.as_bytes()), "413", "decompression"),
        (compressed, whole[..whole.len() - 1].to_vec(), "400", "gzip"),
        ("Content-Encoding: br", whole, "415", "br"),
    ] {
        let (head, answer) = post_bytes(&service, &[header], &body);
        assert!(
            &head[9..12] == status && String::from_utf8_lossy(&answer).contains(advice),
            "{advice} {head}"
        );
    }
    assert!(drain(&service, "DEV.QUEUE.1").is_empty());
}

#[test]
fn class_decides_whether_batches_are_compressed() {
    for compresses in [true, false] {
        let service = start_numbered(&format!(
            "[[class]]\nname = 'tills'\npattern = 'DEV*'\ncompress = {compresses}\n"
        ));
        send(&service, "DEV_1", &["order"; 5]);
        let sale = gzip((put("DEV.QUEUE.1", 1, "sale") + END).as_bytes());
        let (head, _) = post_bytes(&service, &["Content-Encoding: gzip", "Accept-Encoding: gzip;q=0"], &sale);
        assert_eq!(&head[9..12], if compresses { "200" } else { "415" });
        assert_eq!(head.contains("accept-encoding: gzip"), compresses);
        assert!(!head.contains("content-encoding"));

        let (head, body) = post_bytes(&service, &["Accept-Encoding: br, gzip"], b"");
        assert_eq!(head.contains("content-encoding: gzip"), compresses);
        let text = if compresses {
            std::io::read_to_string(GzDecoder::new(&body[..]))
        } else {
            std::io::read_to_string(&body[..])
        };
        assert_eq!(values(&parse(&text.unwrap()), "data"), ["order"; 5]);
    }
}

#[test]
fn download_is_left_to_its_own_route() {
    let service = start("");
    let long = "x".repeat(300 << 10);
    send(&service, "DEV_1", &["before", &long, "after"]);
    let batch = exchange(&service, "", &[]);
    assert_eq!(values(&batch, "data"), ["before"]);
    for _ in 0..2 {
        assert_eq!(values(&exchange(&service, "", &[confirm(&batch[0])]), "item"), ["download"]);
        assert_eq!(get_next_message(&service).body, long);
    }
    assert_eq!(receive(&service, "DEV-1"), long);
    assert_eq!(values(&exchange(&service, "", &[]), "data"), ["after"]);
}

#[test]
fn long_poll_is_never_silent_for_long_and_ends_with_a_message_or_a_newer_poll() {
    let service = start("[devices]\nlong_poll_seconds_max = 1\n");
    let begin = || {
        let mut poll = begin_request(&service, "POST exchange?wait=600", &[], "");
        read_through(&mut poll, b"\r\n\r\n1\r\n\n\r\n1\r\n\n\r\n");
        poll
    };
    let older = begin();
    let newer = begin();
    assert!(!std::io::read_to_string(older).unwrap().contains("item: message"));
    send(&service, "DEV_1", &["order"]);
    assert!(std::io::read_to_string(newer).unwrap().contains("\n\norderitem: end\n\n"));
}
