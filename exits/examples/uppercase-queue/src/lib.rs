//! An example of a custom exit: messages for `orders` are delivered to `ORDERS`.
//!
//! MQ names are case sensitive, and applications that pass them in lower case are a common problem. The exit
//! converts the queue name in the transmission header to upper case. With the data string `devices=yes` it
//! also converts the queue manager name, which identifies the device. It can run before or after
//! `destination-rewrite`:
//!
//! ```toml
//! [[exit]]
//! kind = "uppercase-queue"
//! data = "devices=yes"
//!
//! [[exit]]
//! kind = "destination-rewrite"
//! ```

use mqe_exits::mq_wire::Chars;
use mqe_exits::{DataOptions, ExitContext, ExitError, ExitMessage, ExitResponse, ReceiveExit, async_trait};

/// Converts destination names to upper case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UppercaseQueue {
    devices: bool,
}

impl UppercaseQueue {
    /// The exit's kind in the configuration.
    pub const KIND: &'static str = "uppercase-queue";

    /// Creates the exit from its data string.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let devices = options.take_choice("devices", &[("no", false), ("yes", true)])?;
        options.finish(&["devices"])?;
        Ok(Self { devices })
    }
}

#[async_trait]
impl ReceiveExit for UppercaseQueue {
    async fn receive(
        &self,
        _cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        // Pass messages without a transmission header unchanged. The view writes changes back when dropped.
        if let Ok(mut header) = message.xqh_mut() {
            header.remote_q_name.0 = uppercase(header.remote_q_name.0);
            if self.devices {
                header.remote_q_mgr_name.0 = uppercase(header.remote_q_mgr_name.0);
            }
        }
        Ok(ExitResponse::Ok)
    }
}

fn uppercase(name: Chars<48>) -> Chars<48> {
    Chars::from_bytes(name.as_bytes().map(|b| b.to_ascii_uppercase()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mqe_exits::mq_wire::{Mqxqh, QMgrName, QName};
    use mqe_exits::{Chain, Direction, ExitConfig, InitContext, Origin, Registry, Verdict};

    use super::*;

    fn message(q: &str, q_mgr: &str) -> ExitMessage {
        let header = Mqxqh {
            remote_q_name: QName::new(q).unwrap(),
            remote_q_mgr_name: QMgrName::new(q_mgr).unwrap(),
            ..Mqxqh::default()
        };
        ExitMessage::wrap(Origin::new("GATE1.XMITQ", Direction::FromMq), &header, b"payload")
    }

    fn names(message: &ExitMessage) -> (String, String) {
        let header = message.xqh().unwrap();
        (header.remote_q_name.to_string(), header.remote_q_mgr_name.to_string())
    }

    fn pair(q: &str, q_mgr: &str) -> (String, String) {
        (q.to_owned(), q_mgr.to_owned())
    }

    /// Runs the exit on one message, without a chain, and returns the resulting names.
    async fn run_exit(data: &str, q: &str, q_mgr: &str) -> (String, String) {
        let exit = UppercaseQueue::from_data(data).unwrap();
        let mut message = message(q, q_mgr);
        let mut cx = ExitContext::new(InitContext::new(data, &[]), message.origin().clone());
        assert_eq!(exit.receive(&mut cx, &mut message).await.unwrap(), ExitResponse::Ok);
        assert_eq!(message.payload().unwrap(), b"payload");
        names(&message)
    }

    #[tokio::test]
    async fn converts_names_to_upper_case() {
        assert_eq!(run_exit("", "orders", "dev1").await, pair("ORDERS", "dev1"));
        assert_eq!(run_exit("devices=yes", "Orders", "dev1").await, pair("ORDERS", "DEV1"));
        assert_eq!(run_exit("", "ORDERS", "DEV1").await, pair("ORDERS", "DEV1"));
    }

    #[test]
    fn error_names_unknown_option() {
        let error = UppercaseQueue::from_data("device=yes").unwrap_err().to_string();
        assert_eq!(error, "option device of the exit's data: is unknown; valid options are devices");
    }

    /// Runs the exit in a chain as the gateway does, before a shipped exit.
    #[tokio::test]
    async fn works_in_a_chain() {
        let mut registry = Registry::with_shipped();
        registry
            .register(UppercaseQueue::KIND, |config| Ok(Arc::new(UppercaseQueue::from_data(&config.data)?)));
        let configs = vec![ExitConfig::new(UppercaseQueue::KIND), ExitConfig::new("destination-rewrite")];
        let gateway_names = [QMgrName::new("GATE1").unwrap()];
        let chain = Chain::start(&registry, configs, gateway_names, None).await.unwrap();
        let verdicts = chain.run(vec![message("orders%dev1", "GATE1")]).await;
        let [Verdict::Pass(message)] = verdicts.as_slice() else { panic!("{verdicts:?}") };
        assert_eq!(names(message), pair("ORDERS", "DEV1"));
        chain.term().await;
    }
}
