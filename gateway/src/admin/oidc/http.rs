//! Sends requests to the provider, with limits on their time and size. Redirects are not followed.

use std::pin::Pin;
use std::time::Duration;

use anyhow::Context;
use axum::http::{Request, Response, header};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use openidconnect::url::{Position, Url};
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::settings::is_private_transport;

const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

pub(super) struct HttpClient(pub(super) mqe_tls::Connector);

#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
pub(super) struct HttpError(anyhow::Error);

impl<'c> AsyncHttpClient<'c> for HttpClient {
    type Error = HttpError;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move {
            let response = tokio::time::timeout(REQUEST_TIME_MAX, self.send(request)).await;
            let late = |_| Err(anyhow::anyhow!("no response within {} s", REQUEST_TIME_MAX.as_secs()));
            response.unwrap_or_else(late).map_err(HttpError)
        })
    }
}

impl HttpClient {
    async fn send(&self, request: HttpRequest) -> anyhow::Result<HttpResponse> {
        let url = Url::parse(&request.uri().to_string())?;
        anyhow::ensure!(is_private_transport(&url), "{url} is not an https address");
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let address = (host, url.port_or_known_default().unwrap_or_default());
        let socket =
            TcpStream::connect(address).await.with_context(|| format!("cannot connect to {host}"))?;
        let (mut parts, body) = request.into_parts();
        parts.uri = url[Position::BeforePath..Position::AfterQuery].parse()?;
        parts.headers.insert(header::HOST, url[Position::BeforeHost..Position::AfterPort].parse()?);
        let request = Request::from_parts(parts, Full::new(Bytes::from(body)));
        if url.scheme() == "https" {
            exchange(self.0.connect(socket, host, REQUEST_TIME_MAX).await?, request).await
        } else {
            exchange(socket, request).await
        }
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
) -> anyhow::Result<HttpResponse> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let response = async move {
        let (parts, body) = sender.send_request(request).await?.into_parts();
        let body =
            Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(anyhow::Error::from_boxed)?;
        Ok(Response::from_parts(parts, body.to_bytes().to_vec()))
    };
    // The connection must be polled meanwhile. Its own failure also fails the response.
    let driver = async {
        _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        response = response => response,
        never = driver => never,
    }
}
