//! Methods and standard headers as RFC 9110 defines them.

use mq_wire::FormatName;

use super::*;

#[test]
fn content_headers_reach_other_devices() {
    let service = start("");
    get_next_message(&service);
    let pass_on = |queue: &str, headers: &[&str]| {
        assert_eq!(
            call(&service, &format!("POST /v1/devices/DEV2/queues/{queue}"), headers, "hi").status,
            201
        );
        let message = call(&service, "GET messages/next?wait=30", &[], "");
        receive(&service, "DEV-1");
        message
    };
    for (queue, sent, received) in [
        ("B@DEV_1", "image/png", "image/png"),
        ("B%25DEV_1", "text/plain; charset=utf-16le", "text/plain; charset=utf-16le"),
        ("B%25DEV_1@GATE1", "text/csv; charset=ISO-8859-1", "text/csv; charset=utf-8"),
        ("B@DEV_1", "text/plain", "text/plain; charset=utf-8"),
    ] {
        assert_eq!(pass_on(queue, &[&format!("Content-Type: {sent}")]).header("content-type"), received);
    }
    let packed = pass_on("B@DEV_1", &["Content-Type: text/csv", "Content-Encoding: gzip"]);
    assert_eq!(packed.header("mq-properties"), "_http_content_encoding=gzip");
    assert_eq!(packed.header("content-type"), "application/octet-stream");
}

#[test]
fn content_type_selects_format() {
    let service = start("");
    let mut app = app(&service);
    let mut put = |content_type: &str, header, body| {
        call(&service, "POST queues/DEV.QUEUE.1", &[&format!("Content-Type: {content_type}"), header], body);
        app.drain("DEV.QUEUE.1").remove(0)
    };
    for (content_type, body, is_text) in [
        ("application/json", "grün", true),
        ("application/soap+xml", "grün", true),
        ("text/plain; charset=utf-16le", "hi", false),
        ("Text/Plain ; CHARSET=\"UTF-8\"", "grün", true),
        (r#"text/plain; a="\";charset=utf-16"; charset=utf-8"#, "grün", true),
        ("text/plain;charset=ISO-8859-1", "hi", true),
        ("text/plain;charset=ISO-8859-1", "grün", false),
        ("image/png; name=json", "hi", false),
    ] {
        let got = put(content_type, "Content-Encoding: identity", body);
        let found = (got.md.format == FormatName::STRING, &got.data[..]);
        assert_eq!(found, (is_text, body.as_bytes()), "{content_type}");
    }
    let got = put("image/png", "Mq-Properties: a=b", "hi");
    assert!(String::from_utf8_lossy(&got.data).contains("<_mqtt_content_type>image/png<"));
}

#[test]
fn refused_requests_are_explained_and_change_nothing() {
    let service = start("");
    send(&service, "DEV_1", &["one"]);
    let head = call(&service, "HEAD messages/next", &[], "");
    assert_eq!((head.status, head.header("allow")), (405, "GET"));
    assert_eq!(call(&service, "PUT queues/Q", &[], "").header("allow"), "POST");
    for (request, headers, status) in [("PUT queues/Q", 0, 405), ("GET messages/next", 30, 431)] {
        let response = call(&service, request, &vec!["X-Padding: a"; headers], "");
        assert!(response.status == status && response.body.starts_with("{\"error\":"), "{response:?}");
    }
    assert_eq!(service.device("DEV-1").unwrap()["in_doubt"], 0);
}

#[test]
fn broken_chunked_upload_is_reported() {
    let service = start("");
    let broken = begin_request(&service, "POST queues/Q", &["Transfer-Encoding: chunked"], "5\r\na");
    wait::until("the login", Duration::from_secs(60), || service.device("DEV-1"));
    broken.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_response(broken).status, 408);
    wait_for_device_details(&service, "DEV-1", "broken off");
}

#[test]
fn if_match_accepts_full_syntax() {
    let service = start("[devices]\nreleases_max = 20\n");
    send(&service, "DEV_1", &["one"]);
    for (condition, status, is_released) in [
        (r#"W/"TAG""#, 204, true),
        (r#""a,b", W/"999",, "TAG""#, 204, true),
        ("\"999\"\r\nIf-Match: \"TAG\"", 204, true),
        ("*", 204, true),
        ("TAG", 204, true),
        (r#""a,TAG,b", "999", "*""#, 204, false),
        ("unquoted", 400, false),
    ] {
        let message = get_next_message(&service);
        let header =
            format!("If-Match: {condition}").replace("TAG", message.header("etag").trim_matches('"'));
        let response =
            call(&service, &format!("POST messages/{}/release", message.header("mq-uid")), &[&header], "");
        let is_waiting = service.device("DEV-1").unwrap()["waiting"] == 1;
        assert_eq!((response.status, is_waiting), (status, is_released), "{condition}");
    }
}
