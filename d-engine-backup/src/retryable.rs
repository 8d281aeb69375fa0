//! Makes object_store retry the S3 errors that are transient despite their status, 400.

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use reqwest::StatusCode;

/// The server has not received the request's body in time, or not completely.
const TRANSIENT: [&str; 2] = ["<Code>RequestTimeout</Code>", "<Code>IncompleteBody</Code>"];

#[derive(Debug)]
pub(crate) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Service(ReqwestConnector::default().connect(options)?)))
    }
}

/// Gives those errors the status 408. Only object_store can retry one part of a multipart upload.
#[derive(Debug)]
struct Service(HttpClient);

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.0.execute(request).await?;
        if response.status() != StatusCode::BAD_REQUEST {
            return Ok(response);
        }
        let (mut head, body) = response.into_parts();
        let body = body.bytes().await?;
        if TRANSIENT.iter().any(|code| String::from_utf8_lossy(&body).contains(code)) {
            head.status = StatusCode::REQUEST_TIMEOUT;
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use d_engine::config::BackupSection;
    use object_store::ObjectStoreExt as _;

    use crate::location::Location;

    /// Uploads an empty object to a server that refuses the first request with this error code.
    async fn survives(code: &'static str) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let refusal = format!("<Error><Code>{code}</Code></Error>");
            for (status, body) in [("400 Bad Request", &refusal[..]), ("200 OK", "")] {
                let (mut stream, _) = listener.accept().unwrap();
                BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
                let head = format!("Connection: close\r\nETag: \"1\"\r\nContent-Length: {}", body.len());
                write!(stream, "HTTP/1.1 {status}\r\n{head}\r\n\r\n{body}").unwrap();
            }
        });
        let mut section = BackupSection::default();
        section.url = Some("s3://bucket/prod".to_owned());
        let environment =
            [("AWS_ENDPOINT_URL", &endpoint[..]), ("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
        let location =
            Location::open(&section, environment.into_iter().map(|(name, value)| (name.into(), value.into())));
        location.unwrap().store.put(&"object".into(), Vec::<u8>::new().into()).await.is_ok()
    }

    #[tokio::test]
    async fn a_timeout_is_retried_and_a_wrong_request_is_not() {
        assert!(survives("RequestTimeout").await && survives("IncompleteBody").await);
        assert!(!survives("RequestTimeTooSkewed").await);
    }
}
