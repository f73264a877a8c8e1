//! Tests of the in-process gateway.

use super::*;
use crate::Gateway;

async fn start(config: &str) -> Result<TestGateway, TestError> {
    Gateway::builder().start_for_test(config).await
}

#[tokio::test]
async fn concurrent_gateways_are_independent() {
    let round_trip = async |text: &'static str| {
        let mut gateway = start("[mqtt]\nlisten = '127.0.0.1:1883'").await.unwrap();
        assert_ne!(gateway.address("mqtt").unwrap().port(), 1883);
        gateway.put("ORDERS%DEV1", "GATE1", Message::new(text).with_property("shop", "7")).await.unwrap();
        let order = gateway.device_receive("DEV1").await.unwrap();
        assert_eq!(order.queue, "ORDERS");
        gateway.device_put("DEV1", "DEV.QUEUE.1", order).await.unwrap();
        let echo = gateway.get("DEV.QUEUE.1").await.unwrap();
        assert_eq!((echo.property("shop"), &*echo.data), (Some("7"), text.as_bytes()));
        gateway
    };
    let (one, two) = tokio::join!(round_trip("one"), round_trip("two"));
    one.stop().await.unwrap();
    let socket = two.listeners.iter().find(|open| open.name == "admin-socket").unwrap().address.clone();
    let data = std::path::Path::new(&socket).parent().unwrap();
    assert!(data.exists());
    drop(two);
    assert!(!data.exists());
}

#[tokio::test]
async fn reports_startup_errors() {
    assert!(matches!(start("[unknown]").await, Err(TestError::Config(_))));
    for config in ["[[exit]]\nkind = 'missing'", "[queue_manager]\nmqsc = ['missing']"] {
        let error = start(config).await.unwrap_err().to_string();
        assert!(error.contains("missing"), "{error}");
    }
}

#[tokio::test]
async fn reports_refusals_and_timeouts() {
    let mut gateway = start("[[exit]]\nkind = 'size-limit'\ndata = 'max=4'").await.unwrap();
    let refused = gateway.device_put("DEV1", "DEV.QUEUE.1", Message::new("too long")).await;
    assert!(matches!(refused, Err(TestError::Refused(_))), "{refused:?}");
    gateway.put("ORDERS%DEV1", "GATE1", Message::new("too long")).await.unwrap();
    assert!(gateway.get("DEV.DEAD.LETTER.QUEUE").await.unwrap().data.ends_with(b"too long"));
    gateway.timeout = Duration::ZERO;
    assert!(matches!(gateway.get("DEV.QUEUE.1").await, Err(TestError::Timeout)));
    assert!(matches!(gateway.device_receive("DEV1").await, Err(TestError::Timeout)));
}

#[tokio::test]
async fn state_and_messages_survive_a_reload_and_a_restart() {
    const CONFIG: &str = "[[exit]]\nkind = 'destination-rewrite'\n[[exit]]\nkind = 'deduplicate'\ndata = 'key=property:order'\n";
    let order = |text: &'static str| Message::new(text).with_property("order", text);
    let mut gateway = start(CONFIG).await.unwrap();
    for text in ["1", "2"] {
        gateway.put("ORDERS%DEV1", "GATE1", order(text)).await.unwrap();
    }
    assert_eq!(gateway.device_receive("DEV1").await.unwrap().data, "1");
    gateway.reload(&format!("{CONFIG}[[exit]]\nkind = 'size-limit'\ndata = 'max=200'")).await.unwrap();
    assert!(matches!(gateway.reload("[unknown]").await, Err(TestError::Config(_))));
    assert!(matches!(gateway.reload("[[exit]]\nkind = 'missing'").await, Err(TestError::Gateway(_))));
    for text in ["1", "3"] {
        let refused = gateway.device_put("DEV1", "DEV.QUEUE.1", Message::new(vec![0; 201])).await;
        assert!(matches!(refused, Err(TestError::Refused(_))), "{refused:?}");
        gateway.restart().await.unwrap();
        gateway.put("ORDERS%DEV1", "GATE1", order(text)).await.unwrap();
    }
    for expected in ["2", "3"] {
        assert_eq!(gateway.device_receive("DEV1").await.unwrap().data, expected);
    }
}
