//! The `allow-partners` exit.

use async_trait::async_trait;

use super::{ChannelContext, ChannelExit, SecurityExit, SecurityResponse};
use crate::access_list::matches;
use crate::{DataOptions, ExitError};

/// `allow-partners`: a security exit that admits only listed partners.
///
/// ```text
/// ALTER CHANNEL(SHOPS.IN) CHLTYPE(RCVR) SCYEXIT('allow-partners') SCYDATA('qmgr=SHOP*|HQ from=10.1.*')
/// ```
///
/// `qmgr` and `from` (the address) are lists separated by `|`, in which `*` matches any characters. The partner must be on
/// every list that is given. The queue manager name is reported by the partner and not verified, and a client has none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowPartners {
    q_mgrs: Option<String>,
    addresses: Option<String>,
}

impl AllowPartners {
    /// The exit's name in SCYEXIT.
    pub const KIND: &'static str = "allow-partners";

    /// Creates the exit from SCYDATA.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let (q_mgrs, addresses) = (options.take("qmgr"), options.take("from"));
        options.finish(&["qmgr", "from"])?;
        if q_mgrs.is_none() && addresses.is_none() {
            return Err(ExitError::option(
                "qmgr",
                "is required unless from is set, because any partner would be accepted",
            ));
        }
        Ok(Self { q_mgrs, addresses })
    }
}

impl ChannelExit for AllowPartners {}

#[async_trait]
impl SecurityExit for AllowPartners {
    async fn message(
        &mut self,
        channel: &ChannelContext,
        _message: &[u8],
    ) -> Result<SecurityResponse, ExitError> {
        let (partner, address) = (channel.partner.to_string(), channel.address.to_canonical().to_string());
        for (list, name) in [(&self.q_mgrs, partner), (&self.addresses, address)] {
            if let Some(list) = list
                && !list.split('|').any(|pattern| matches(pattern, &name))
            {
                return Ok(SecurityResponse::CloseChannel(format!(
                    "{name:?} does not match {list} in SCYDATA"
                )));
            }
        }
        Ok(SecurityResponse::Ok)
    }
}
