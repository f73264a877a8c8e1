//! Tests of each protocol's refusal, with and without TLS, and of the limits on misbehaving clients.

use std::net::SocketAddr;
use std::path::Path;

use mq_channel::message::{ChannelCaller, MessageChannelConfig, MessageError};
use mq_client::{ClientError, ConnectOptions, Connection, TlsOptions};
use mq_wire::{Ccsid, Reason};
use mqe::frame::{Decoded, Splitter};
use mqe_tls::issue::Authority;
use mqe_tls::{Connector, Files};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use super::*;

const LIMIT: Duration = Duration::from_secs(60);

struct Standby {
    mq: SocketAddr,
    devices: SocketAddr,
    mqtt: SocketAddr,
    http: SocketAddr,
    tls: Option<Connector>,
    stop: CancellationToken,
    task: JoinHandle<anyhow::Result<()>>,
}

impl Standby {
    fn start(config: &str, tls: Option<Connector>) -> Self {
        let (mut config, problems) = Config::parse(Path::new("standby.toml"), config);
        assert!(problems.is_empty(), "{problems:?}");
        let bind = |()| Listener::Tcp(net::listen("mq", "127.0.0.1:0".parse().unwrap()).unwrap());
        let bound = [(); 4].map(bind);
        let [mq, devices, mqtt, http] = bound.each_ref().map(|listener| listener.local_addr().unwrap());
        (config.mqtt.listen, config.http.listen) = (Some(mqtt), Some(http));
        let listeners = {
            let [mq, devices @ ..] = bound;
            Listeners {
                mq,
                devices: config.device_listeners().map(|(settings, _)| settings).zip(devices).collect(),
            }
        };
        let (certificates, stop) = (Arc::new(Certificates::load(&config).unwrap()), CancellationToken::new());
        let stopped = stop.clone();
        let task = tokio::spawn(async move { refuse(&config, listeners, certificates, stopped).await });
        Self { mq, devices, mqtt, http, tls, stop, task }
    }

    fn start_plain_and_tls() -> [Self; 2] {
        let folder = tempfile::tempdir().unwrap();
        let ca = Authority::create(folder.path()).unwrap();
        ca.server(&[]).unwrap();
        let sections =
            ["queue_manager", "devices", "mqtt", "http"].map(|name| format!("[{name}]\ntls = true\n"));
        let folder = folder.path().display();
        let config = format!(
            "[tls]\ncert_file = '{folder}/server.pem'\nkey_file = '{folder}/server.key'\n{}",
            sections.concat()
        );
        let connector = Connector::new(Files::default().with_ca(ca.ca_file())).unwrap();
        [Self::start("", None), Self::start(&config, Some(connector))]
    }

    /// Sends a request, and returns the whole response.
    async fn request(&self, address: SocketAddr, request: &[u8]) -> Vec<u8> {
        async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &[u8]) -> Vec<u8> {
            let mut response = Vec::new();
            // Send small pieces, which the standby has to reassemble. It may close the connection before the
            // last one.
            for piece in request.chunks(7) {
                let _ = stream.write_all(piece).await;
                let _ = stream.flush().await;
                tokio::task::yield_now().await;
            }
            let _ = stream.read_to_end(&mut response).await;
            response
        }
        let socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        match &self.tls {
            Some(tls) => exchange(tls.connect(socket, "localhost", LIMIT).await.unwrap(), request).await,
            None => exchange(socket, request).await,
        }
    }
}

#[tokio::test]
async fn mq_clients_get_2543() {
    for standby in Standby::start_plain_and_tls() {
        let options = ConnectOptions::new("ANY".parse().unwrap(), "127.0.0.1", standby.mq.port());
        let refused = Connection::connect_with(&options, standby.tls.map(TlsOptions::new).as_ref()).await;
        assert!(
            matches!(refused, Err(ClientError::Channel { reason: Reason::STANDBY_Q_MGR, .. })),
            "{refused:?}"
        );
    }
}

#[tokio::test]
async fn channel_partners_get_standby_status() {
    let terms = MessageChannelConfig {
        channel: "ONE.TWO".parse().unwrap(),
        qmgr_name: "ONE".parse().unwrap(),
        qmgr_id: Chars::BLANK,
        product_id: Chars::BLANK,
        ccsid: Ccsid::UTF_8,
        batch_messages: 50,
        max_msg_length: 4096,
        wrap: 999_999_999,
        heartbeat_s: 300,
        fast: false,
        secures: false,
    };
    for standby in Standby::start_plain_and_tls() {
        let now = clock::instant();
        let mut caller = ChannelCaller::new(terms.clone(), true, now, LIMIT);
        let proposal = std::iter::from_fn(|| caller.poll_output()).collect::<Vec<_>>().concat();
        let refused = caller.handle_bytes(now, &standby.request(standby.mq, &proposal).await);
        assert!(
            matches!(refused, Err(MessageError::Refused { code: StatusCode::STANDBY_Q_MGR, .. })),
            "{refused:?}"
        );
    }
}

#[tokio::test]
async fn devices_get_retry_later_error() {
    for standby in Standby::start_plain_and_tls() {
        let mut splitter = Splitter::new(1024);
        splitter.extend(&standby.request(standby.devices, &Frame::Pong.to_bytes(RequestId(1))).await);
        let (_, response) = Frame::decode(&splitter.next_frame().unwrap().unwrap()).unwrap();
        assert_eq!(response, Decoded::Frame(Frame::error(ErrorCode(10), 1_000, REASON)));
    }
}

#[tokio::test]
async fn mqtt_clients_get_server_unavailable() {
    for standby in Standby::start_plain_and_tls() {
        assert_eq!(
            standby.request(standby.mqtt, b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01D").await,
            [0x20, 2, 0, 3]
        );
        let response = standby.request(standby.mqtt, b"\x10\x0e\0\x04MQTT\x05\x02\0\0\0\0\x01D").await;
        assert_eq!((response[0], response[3]), (0x20, 0x88));
    }
}

#[tokio::test]
async fn http_requests_and_upgrades_get_503() {
    for standby in Standby::start_plain_and_tls() {
        for request in [
            "POST /v1/devices/D/queues/Q HTTP/1.1\r\nContent-Length: 5\r\n\r\nhello",
            "GET /mqtt HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
            "HEAD / HTTP/1.0\r\n\r\n",
        ] {
            let response =
                String::from_utf8(standby.request(standby.http, request.as_bytes()).await).unwrap();
            assert!(
                response.starts_with("HTTP/1.1 503 ") && response.contains("\r\nRetry-After: 1\r\n"),
                "{response}"
            );
            assert_eq!(response.contains(REASON), !request.starts_with("HEAD"));
        }
    }
}

#[tokio::test]
async fn idle_and_oversized_clients_are_closed() {
    let standby = Standby::start("[limits]\nhandshake_seconds_max = 1\n", None);
    let silent = |address| standby.request(address, b"");
    let responses =
        tokio::join!(silent(standby.mq), silent(standby.devices), silent(standby.mqtt), silent(standby.http));
    assert_eq!(responses, Default::default());

    let standby = Standby::start("", None);
    let endless = [&[b'x'; 3 * GREETING_BYTES_MAX][..], b"\r\n\r\n"].concat();
    assert_eq!(standby.request(standby.http, &endless).await, b"");
}

#[tokio::test]
async fn stop_closes_connections_and_listeners() {
    let standby = Standby::start("", None);
    let mut idle = TcpStream::connect(standby.devices).await.unwrap();
    // Connections are accepted in order, so the idle one has a task now.
    assert!(!standby.request(standby.devices, b"?").await.is_empty());
    standby.stop.cancel();
    standby.task.await.unwrap().unwrap();
    assert_eq!(idle.read(&mut [0]).await.unwrap(), 0);
    assert!(TcpStream::connect(standby.devices).await.is_err());
}
