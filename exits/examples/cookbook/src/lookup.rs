//! Asks an HTTP service which device serves a message's customer, and waits while the service is down.

use std::time::Duration;

use mqe_exits::prelude::*;

#[derive(serde::Deserialize)]
struct Options {
    url: String,
}

#[derive(Debug)]
pub struct Lookup {
    url: String,
    client: ureq::Agent,
    unknown: Counter,
}

impl Lookup {
    pub fn new(setup: &ExitSetup) -> ExitResult<Self> {
        let Options { url } = setup.options()?;
        if !url.starts_with("http://") {
            return Err(ExitError::option("url", "must start with http://"));
        }
        let client = ureq::Agent::config_builder().timeout_global(Some(Duration::from_secs(2)));
        let unknown = setup.counter("unknown_customers", "Lookups that found no device.")?;
        Ok(Self { url, client: client.proxy(None).build().into(), unknown })
    }
}

#[async_trait]
impl ReceiveExit for Lookup {
    async fn receive(&self, _: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        let customer = message.property("customer")?.and_then(|value| value.to_string().parse::<u64>().ok());
        let Some(customer) = customer else {
            return Ok(ExitResponse::suppress("the property customer must be a number"));
        };
        let request = self.client.get(format!("{}/{customer}", self.url));
        // This client blocks, so it must leave the exit's thread for calls to overlap.
        let response = tokio::task::spawn_blocking(|| request.call()?.body_mut().read_to_string());
        match response.await.map_err(ExitError::failed)? {
            Ok(device) if message.set_device(device.trim()).is_ok() => {}
            Ok(_) => return Ok(ExitResponse::suppress("the lookup returned no device name")),
            Err(ureq::Error::StatusCode(404)) => {
                self.unknown.inc();
                return Ok(ExitResponse::suppress(format!("customer {customer} is unknown")));
            }
            Err(error) => return Ok(ExitResponse::retry(format!("the lookup failed: {error}"))),
        }
        Ok(ExitResponse::Ok)
    }
}
