//! MQTT acknowledgements wait for the disk. A kill of the real process usually comes too late to show that.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::*;

/// A 3.1.1 CONNECT of DEV1 with a persistent session.
const CONNECT: &[u8] = b"\x10\x10\0\x04MQTT\x04\0\0\0\0\x04DEV1";

#[tokio::test]
async fn a_publication_that_is_never_synced_is_not_acknowledged() {
    for qos in [1, 2] {
        // Bound and not listening, it keeps other sockets from getting the port.
        let reserved = TcpSocket::new_v4().unwrap();
        reserved.set_reuseaddr(true).unwrap();
        reserved.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = reserved.local_addr().unwrap();
        let running = Running::start_with(|config, _| config.mqtt.listen = Some(address)).await;
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(CONNECT).await.unwrap();
        assert_eq!(client.read_u32().await.unwrap(), 0x2002_0000, "CONNACK");

        running.disk.hold(true);
        running.disk.fail_next();
        let topic = b"devices/DEV1/out/DEV.QUEUE.1";
        let head = [0x30 | qos << 1, topic.len() as u8 + 5, 0, topic.len() as u8];
        client.write_all(&[&head[..], topic, b"\0\x07x"].concat()).await.unwrap();
        let submitted = async {
            while !running.disk.has_pending() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(LONG, submitted).await.unwrap();
        // On this single thread, the connection has had its turn once the core has answered again.
        for _ in 0..3 {
            running.service.core.query(|_| ()).await.unwrap();
        }
        running.disk.hold(false);

        let mut received = Vec::new();
        tokio::time::timeout(LONG, client.read_to_end(&mut received)).await.unwrap().unwrap();
        assert_eq!(received, [0_u8; 0], "QoS {qos}");
        running.end().await;
    }
}
