//! Builds HTTP responses.

use bytes::Bytes;
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};

use super::routes::{ROUTES, Route};

/// Words for people and scripts; a line feed follows them.
pub(in crate::server) fn text(code: StatusCode, text: impl Into<String>) -> Response<Bytes> {
    let mut text = text.into();
    if !text.ends_with('\n') {
        text.push('\n');
    }
    let mut response = of_kind("text/plain; charset=utf-8", text);
    *response.status_mut() = code;
    response
}

/// A JSON document; people read it as well.
pub(super) fn json(value: &serde_json::Value) -> Response<Bytes> {
    of_kind("application/json", format!("{value:#}\n"))
}

/// What somebody gets who opens the port in a browser, or asks for no path.
pub(super) fn index(headers: &HeaderMap) -> Response<Bytes> {
    const ABOUT: &str = "This is a d-engine node, part of a replicated key-value store. Clients read and write data \
        through the node's main port (node.listen), for example: d-engine get KEY --endpoints HOST:PORT. The following \
        HTTP endpoints are available:";
    if !takes_html(headers) {
        return text(StatusCode::OK, format!("{ABOUT}\n\n{}", super::routes::list()));
    }
    let rows = ROUTES.iter().map(|Route { path, about, .. }| format!("<dt><a href=\"{path}\">{path}</a><dd>{about}"));
    let page = format!(
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content=\"width=device-width\">\
         <title>d-engine</title><style>body{{font:1em/1.5 sans-serif;max-width:40em;margin:2em auto;padding:0 1em}}\
         :root{{color-scheme:light dark}}</style><h1>d-engine</h1><p>{ABOUT}<dl>{}</dl></html>\n",
        rows.collect::<String>()
    );
    of_kind("text/html; charset=utf-8", page)
}

/// Whether a browser asks for a page to show.
pub(super) fn takes_html(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|kinds| kinds.as_bytes().starts_with(b"text/html"))
}

/// Any other content, such as a page.
pub(super) fn of_kind(kind: &'static str, content: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(content.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
