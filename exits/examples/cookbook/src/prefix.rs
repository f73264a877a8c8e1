//! Routes `ORDERS/42` to the queue `ORDERS` of the device `SHOP00042`.

use mqe_exits::prelude::*;

#[derive(Debug, serde::Deserialize)]
pub struct Prefix {
    prefix: String,
    digits: u8,
}

impl Prefix {
    pub fn new(setup: &ExitSetup) -> ExitResult<Self> {
        setup.options()
    }
}

#[async_trait]
impl ReceiveExit for Prefix {
    async fn receive(&self, _: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        let address = message.queue()?;
        let Some((queue, shop)) = address.rsplit_once('/') else { return Ok(ExitResponse::Ok) };
        let Ok(number) = shop.parse::<u32>() else {
            return Ok(ExitResponse::suppress(format!("{shop:?} is not a shop number")));
        };
        message.set_queue(queue)?;
        message.set_device(&format!("{}{number:0width$}", self.prefix, width = self.digits.into()))?;
        Ok(ExitResponse::Ok)
    }
}
