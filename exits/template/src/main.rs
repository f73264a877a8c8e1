//! The standard gateway, with one additional exit and one additional undelivered rule.

use std::process::ExitCode;
use std::sync::Arc;

use my_gateway::{SmallHours, Urgent};

#[global_allocator]
static ALLOCATOR: mqe_gateway::Allocator = mqe_gateway::Allocator;

fn main() -> ExitCode {
    gateway().run_from_args()
}

fn gateway() -> mqe_gateway::GatewayBuilder {
    mqe_gateway::Gateway::builder()
        .program(env!("CARGO_PKG_NAME"), env!("CARGO_PKG_VERSION"))
        .exit_with("urgent", Urgent::new)
        .rule(SmallHours::KIND, |data| Ok(Arc::new(SmallHours::from_data(data)?)))
}

#[cfg(test)]
mod tests {
    use mqe_gateway::testing::{Message, TestError};

    const CONFIG: &str = r#"
        [[exit]]
        kind = "urgent"
        options = { keyword = "RECALL" }
        [[exit]]
        kind = "destination-rewrite"
    "#;

    #[tokio::test]
    async fn delivers_in_both_directions() -> Result<(), TestError> {
        let mut gateway = super::gateway().start_for_test(CONFIG).await?;
        gateway
            .put("ORDERS%DEV00042", "GATE1", Message::new("RECALL milk").with_property("shop", "7"))
            .await?;
        let order = gateway.device_receive("DEV00042").await?;
        assert_eq!(order.property("urgent"), Some("yes"));
        gateway.device_put("DEV00042", "DEV.QUEUE.1", order).await?;
        assert_eq!(gateway.get("DEV.QUEUE.1").await?.data, "RECALL milk");
        gateway.stop().await
    }
}
