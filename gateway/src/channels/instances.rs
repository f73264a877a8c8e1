//! Enforces a channel's connection limits: MAXINST for all clients, and MAXINSTC for one address. Further
//! connections are refused with the status that clients see as 2537, channel not available.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mq_wire::ChannelName;
use tokio_util::sync::CancellationToken;

/// The limit that was reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InstanceLimit {
    #[error("the channel has reached its MAXINST limit")]
    Channel,
    #[error("the client has reached the channel's MAXINSTC limit")]
    Client,
}

/// The open connections, counted by channel and client address.
#[derive(Debug, Clone, Default)]
pub(crate) struct InstanceCounter {
    counts: Arc<Mutex<HashMap<ChannelName, Counts>>>,
}

#[derive(Debug, Default)]
struct Counts {
    all: u32,
    by_client: HashMap<IpAddr, u32>,
    /// The tokens that disconnect each client address.
    disconnect_tokens: HashMap<IpAddr, CancellationToken>,
}

impl InstanceCounter {
    /// Counts a connection until the returned guard is dropped. Fails if a limit has been reached.
    pub(crate) fn register(
        &self,
        channel: ChannelName,
        client: IpAddr,
        all_max: u32,
        client_max: u32,
    ) -> Result<InstanceGuard, InstanceLimit> {
        let mut counts = self.lock();
        let channel_counts = counts.entry(channel).or_default();
        let client_count = channel_counts.by_client.get(&client).copied().unwrap_or_default();
        if channel_counts.all >= all_max || client_count >= client_max {
            let full =
                if channel_counts.all >= all_max { InstanceLimit::Channel } else { InstanceLimit::Client };
            if channel_counts.all == 0 {
                counts.remove(&channel);
            }
            return Err(full);
        }
        channel_counts.all += 1;
        channel_counts.by_client.insert(client, client_count + 1);
        let disconnect_requested = channel_counts.disconnect_tokens.entry(client).or_default().child_token();
        Ok(InstanceGuard { instances: self.clone(), channel, client, disconnect_requested })
    }

    /// Closes a client's current connections on a channel.
    pub(crate) fn disconnect(&self, channel: ChannelName, client: IpAddr) {
        if let Some(token) = self
            .lock()
            .get_mut(&channel)
            .and_then(|channel_counts| channel_counts.disconnect_tokens.remove(&client))
        {
            token.cancel();
        }
    }

    fn unregister(&self, channel: &ChannelName, client: &IpAddr) {
        let mut counts = self.lock();
        let Some(channel_counts) = counts.get_mut(channel) else { return };
        channel_counts.all = channel_counts.all.saturating_sub(1);
        if let Some(client_count) = channel_counts.by_client.get_mut(client) {
            *client_count = client_count.saturating_sub(1);
            if *client_count == 0 {
                channel_counts.by_client.remove(client);
                channel_counts.disconnect_tokens.remove(client);
            }
        }
        if channel_counts.all == 0 {
            counts.remove(channel);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ChannelName, Counts>> {
        // Ignore poisoning, because every update is complete before anything can panic.
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection that counts against its channel's limits until it is dropped.
#[derive(Debug)]
pub(crate) struct InstanceGuard {
    instances: InstanceCounter,
    channel: ChannelName,
    client: IpAddr,
    disconnect_requested: CancellationToken,
}

impl InstanceGuard {
    /// Waits until an operator requests that the connection be closed. Stays pending if `instance` is `None`.
    pub(crate) async fn disconnect_requested(instance: Option<&Self>) {
        match instance {
            Some(instance) => instance.disconnect_requested.cancelled().await,
            None => std::future::pending().await,
        }
    }
}

impl Drop for InstanceGuard {
    fn drop(&mut self) {
        self.instances.unregister(&self.channel, &self.client);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn enforces_channel_and_client_limits() {
        let instances = InstanceCounter::default();
        let channel: ChannelName = "DEV.APP.SVRCONN".parse().unwrap();
        let client = |last| IpAddr::from(Ipv4Addr::new(10, 0, 0, last));
        let enter = |last| instances.register(channel, client(last), 3, 2);
        let first = enter(1).unwrap();
        let _second = enter(1).unwrap();
        assert_eq!(enter(1).unwrap_err(), InstanceLimit::Client);
        let _third = enter(2).unwrap();
        assert_eq!(enter(2).unwrap_err(), InstanceLimit::Channel);
        let other: ChannelName = "DEV.ADMIN.SVRCONN".parse().unwrap();
        let _other = instances.register(other, client(1), 1, 1).unwrap();
        drop(first);
        let again = enter(1).unwrap();
        drop((again, _second, _third, _other));
        assert!(instances.lock().is_empty(), "closed connections leave no entries");
        assert_eq!(instances.register(channel, client(1), 0, 9).unwrap_err(), InstanceLimit::Channel);
        assert!(instances.lock().is_empty());
    }
}
