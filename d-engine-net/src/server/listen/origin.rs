//! Rejects the requests that a browser sends on behalf of another site.
//!
//! A page can send a POST request to any address, and its browser then names the page's site in `Origin`. A site can also point its own
//! name at a loopback address (DNS rebinding). Its page can then read the responses, and only `Host` gives it away.

use std::convert::Infallible;
use std::net::IpAddr;

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use futures_util::future::{self, ready};
use http_body_util::{Either, Full};
use hyper::header::{HOST, ORIGIN};
use hyper::http::uri::Authority;
use hyper::{Request, Response, StatusCode};

use crate::server::http::text;

/// Probes and scrapers use whichever name leads to the port, and these pages reveal no data. Includes the paths of the etcd port.
const MONITORING: [&str; 5] = ["health", "healthz", "livez", "metrics", "readyz"];
const FOREIGN_ORIGIN: &str = "requests from the pages of another site are refused: Origin does not match Host";
const FOREIGN_HOST: &str = "a loopback port without TLS accepts only localhost or an IP address as Host; use one of \
    them in the URL, have your proxy set Host to one, or use TLS";

/// The values of `Host` that a connection accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hosts {
    /// The port has names that the node does not know, or a rebinding page cannot use the connection: it fails the TLS handshake, and
    /// browsers do not speak HTTP/2 without TLS.
    Any,
    /// Those that no site can control: IP addresses and `localhost`, with any port, because a tunnel may have another one.
    Local,
}

/// Returns the reason if the request must be rejected.
pub(super) fn check<B>(request: &Request<B>, hosts: Hosts) -> Result<(), &'static str> {
    let host = || match request.headers().get(HOST) {
        Some(host) => Some(host.as_bytes()),
        None => request.uri().authority().map(|authority| authority.as_str().as_bytes()),
    };
    if let Some(origin) = request.headers().get(ORIGIN)
        && !host().is_some_and(|host| is_origin_of(origin.as_bytes(), host))
    {
        return Err(FOREIGN_ORIGIN);
    }
    // Browsers always send a host.
    if hosts == Hosts::Local && host().is_some_and(|host| !is_local(host)) && !is_monitoring(request.uri().path()) {
        return Err(FOREIGN_HOST);
    }
    Ok(())
}

/// Returns the response of `call`, or status 403 with the reason from [`check`].
pub(super) fn respond<F, B>(
    call: Result<F, &'static str>,
) -> impl Future<Output = Result<Response<Either<B, Full<Bytes>>>, Infallible>>
where
    F: Future<Output = Result<Response<B>, Infallible>>,
{
    match call {
        Ok(call) => future::Either::Left(call.map_ok(|response| response.map(Either::Left))),
        Err(why) => {
            let response = text(StatusCode::FORBIDDEN, why).map(|body| Either::Right(Full::new(body)));
            future::Either::Right(ready(Ok(response)))
        }
    }
}

/// Accepts either scheme, because a proxy may terminate TLS.
fn is_origin_of(origin: &[u8], host: &[u8]) -> bool {
    let site = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
    site.is_some_and(|site| site.eq_ignore_ascii_case(host))
}

fn is_local(host: &[u8]) -> bool {
    Authority::try_from(host).is_ok_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name.parse::<IpAddr>().is_ok() || name.eq_ignore_ascii_case("localhost")
    })
}

fn is_monitoring(path: &str) -> bool {
    path.split('/').nth(1).is_some_and(|first| MONITORING.contains(&first))
}
