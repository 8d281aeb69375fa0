//! Turns the backend's options into an [`ObjectStore`].

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use d_engine_core::{BackendOptions, Error, Result};
use object_store::aws::AmazonS3Builder;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use url::Url;

use crate::health::{Failure, Health};

pub(crate) enum Location {
    Directory(PathBuf),
    S3(Box<AmazonS3Builder>, Path),
}

impl Location {
    /// Does no I/O.
    pub(crate) fn parse(options: &BackendOptions) -> Result<Self> {
        let invalid = || Error::invalid("storage.options.url must be s3://BUCKET/PATH or file:///DIRECTORY");
        let url = Url::parse(options.require("url")?).map_err(|_| invalid())?;
        match (url.scheme(), url.host_str()) {
            _ if !is_plain(&url) => Err(invalid()),
            ("file", None) => url.to_file_path().map(Self::Directory).map_err(|()| invalid()),
            ("s3", Some(bucket)) if url.port().is_none() => {
                let path = Path::from_url_path(url.path()).map_err(|_| invalid())?;
                Ok(Self::S3(Box::new(s3(options)?.with_bucket_name(bucket)), path))
            }
            _ => Err(invalid()),
        }
    }

    pub(crate) fn connect(self, health: &Health) -> object_store::Result<Arc<dyn ObjectStore>> {
        match self {
            Self::Directory(dir) => {
                Ok(Arc::new(LocalFileSystem::new_with_prefix(dir)?.with_fsync(true).with_automatic_cleanup(true)))
            }
            Self::S3(builder, path) => {
                // Fails if the process already has a provider, which is then used.
                #[allow(deprecated, reason = "ring is the provider that the node uses too")]
                let _ = rustls::crypto::ring::default_provider().install_default();
                Ok(Arc::new(PrefixStore::new(builder.with_http_connector(Connector(health.clone())).build()?, path)))
            }
        }
    }
}

/// The key is required, because object_store would otherwise ask the instance metadata service.
fn s3(options: &BackendOptions) -> Result<AmazonS3Builder> {
    let timeout = options.parse::<NonZeroU32>("timeout_s")?.map_or(30, NonZeroU32::get);
    let timeout = Duration::from_secs(timeout.into());
    let mut client = ClientOptions::new().with_timeout(timeout);
    let mut builder = AmazonS3Builder::new()
        .with_access_key_id(word("access_key_id", options.require("access_key_id")?)?)
        .with_secret_access_key(options.require("secret_access_key")?)
        .with_region(word("region", options.get("region").unwrap_or("us-east-1"))?)
        // SlateDB checksums its tables.
        .with_unsigned_payload(true)
        // One retry hides a stale connection or a throttled request. After that, the node should know.
        .with_retry(RetryConfig { max_retries: 1, retry_timeout: timeout, ..RetryConfig::default() });
    if let Some(endpoint) = options.get("endpoint") {
        let url = Url::parse(endpoint).ok().filter(|url| matches!(url.scheme(), "http" | "https") && is_plain(url));
        let url = url.ok_or_else(|| Error::invalid("storage.options.endpoint must be http(s)://HOST[:PORT]"))?;
        let is_http = url.scheme() == "http";
        client = client.with_allow_http(is_http).with_no_system_certificates(is_http);
        builder = builder.with_endpoint(url.as_str().trim_end_matches('/'));
    }
    Ok(builder.with_client_options(client))
}

fn is_plain(url: &Url) -> bool {
    url.username().is_empty() && url.password().is_none() && url.query().is_none() && url.fragment().is_none()
}

/// Checks a value that becomes part of an HTTP header.
fn word<'a>(name: &str, value: &'a str) -> Result<&'a str> {
    if value.is_empty() || !value.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Error::invalid(format!("storage.options.{name} must be ASCII text without white space")));
    }
    Ok(value)
}

#[derive(Debug)]
struct Connector(Health);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(StatusCheck { inner, health: self.0.clone() }))
    }
}

/// Recognises a rejected request by its HTTP status, which most errors of object_store do not expose.
#[derive(Debug)]
struct StatusCheck {
    inner: HttpClient,
    health: Health,
}

#[async_trait]
impl HttpService for StatusCheck {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let method = request.method().clone();
        // An upload or a listing gets a 404 only if the bucket is missing.
        let may_be_missing = method != "PUT" && request.uri().query().is_none();
        let response = mark_timeout(self.inner.execute(request).await?).await?;
        let status = response.status();
        match status.as_u16() {
            404 if may_be_missing => {}
            // Timeouts, throttling, and the results of conditions and ranges.
            408 | 409 | 412 | 416 | 429 => {}
            301 | 400..=499 | 501 => self.health.fail(Failure::Other(format!(
                "the object store rejected a {method} request with {status}; check the bucket, its region, the \
                 access key and its permissions"
            ))),
            _ => {}
        }
        Ok(response)
    }
}

/// S3 reports a request whose body has not arrived in time as a 400. This makes it a 408, which object_store retries.
async fn mark_timeout(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    if response.status() != 400 {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let body = body.bytes().await?;
    let text = String::from_utf8_lossy(&body);
    if text.contains("<Code>RequestTimeout</Code>") || text.contains("<Code>IncompleteBody</Code>") {
        head.status = reqwest::StatusCode::REQUEST_TIMEOUT;
    }
    Ok(HttpResponse::from_parts(head, body.into()))
}
