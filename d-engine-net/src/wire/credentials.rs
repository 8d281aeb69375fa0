//! A caller's credentials in gRPC metadata.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper::HeaderMap;
use hyper::header::HeaderValue;
use tonic::Request;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use crate::api::AccessToken;

const TOKEN_KEY: &str = "authorization";
const SCHEME: &str = "Bearer";
/// Says that a call comes from a node of the cluster. Believed on connections without TLS alone, where anybody could speak as a node
/// also by the framed protocol; with TLS the certificate says it.
const NODE_KEY: &str = "d-engine-node";

/// What a caller sends with each call or stream.
#[derive(Debug, Clone, Default)]
pub(crate) enum Credentials {
    /// Nothing.
    #[default]
    None,
    /// The token of a user.
    Token(AccessToken),
    TokenFile(std::sync::Arc<super::token_file::TokenFile>),
    /// That it is a node of the cluster: it has checked its clients' calls itself.
    Node,
}

impl Credentials {
    /// A gRPC request with them.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        match self {
            Self::None => {}
            Self::TokenFile(file) => {
                return Self::Token(file.current(|token, _| token.clone())).request(request.into_inner());
            }
            Self::Token(token) => {
                // Names and digits are always valid here.
                if let Ok(mut value) = AsciiMetadataValue::try_from(format!("{SCHEME} {}", token.reveal())) {
                    // Neither logged nor compressed by the HTTP/2 library.
                    value.set_sensitive(true);
                    request.metadata_mut().insert(TOKEN_KEY, value);
                }
            }
            Self::Node => {
                request.metadata_mut().insert(NODE_KEY, AsciiMetadataValue::from_static("1"));
            }
        }
        request
    }

    /// How often the token has changed.
    pub(crate) fn changes(&self) -> u64 {
        if let Self::TokenFile(file) = self { file.current(|_, changes| changes) } else { 0 }
    }

    /// The same metadata for plain frames: a line `name: value` for each entry.
    pub(crate) fn lines(&self) -> Vec<u8> {
        let headers = self.request(()).into_parts().0.into_headers();
        headers
            .iter()
            .flat_map(|(name, value)| [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\n"].concat())
            .collect()
    }
}

/// Reads what [`Credentials::lines`] wrote, and leaves out other entries; `None`: it is something else.
pub(crate) fn metadata_of_lines(lines: &[u8]) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for line in std::str::from_utf8(lines).ok()?.lines() {
        let (name, value) = line.split_once(": ")?;
        if let Some(name) = [TOKEN_KEY, NODE_KEY].into_iter().find(|known| *known == name) {
            let mut value = HeaderValue::from_str(value).ok()?;
            value.set_sensitive(true);
            headers.insert(name, value);
        }
    }
    Some(headers)
}

/// Whether the caller says that it is a node.
pub(crate) fn says_node(metadata: &MetadataMap) -> bool {
    metadata.contains_key(NODE_KEY)
}

/// The token that came with a call.
pub(crate) fn token_of(metadata: &MetadataMap) -> Option<String> {
    let (scheme, token) = metadata.get(TOKEN_KEY)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case(SCHEME).then(|| token.trim().to_owned())
}

/// The token that came with an HTTP request: as in gRPC, or as the password of `Basic`, for which browsers ask.
pub(crate) fn token_in(headers: &HeaderMap) -> Option<String> {
    let (scheme, value) = headers.get(TOKEN_KEY)?.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case(SCHEME) {
        return Some(value.trim().to_owned());
    }
    let basic = scheme.eq_ignore_ascii_case("Basic").then(|| BASE64_STANDARD.decode(value.trim()).ok()).flatten()?;
    let (_, password) = std::str::from_utf8(&basic).ok()?.split_once(':')?;
    Some(password.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_arrive_as_they_were_sent_and_tokens_are_marked_as_secrets() {
        let token = AccessToken::generate("app").unwrap();
        let request = Credentials::Token(token.clone()).request(());
        assert_eq!(token_of(request.metadata()).as_deref(), Some(token.reveal()));
        assert!(!says_node(request.metadata()));
        assert!(!format!("{request:?}").contains(token.reveal()), "a request may be logged");
        assert!(says_node(Credentials::Node.request(()).metadata()));
        let on_frames = |sent: Credentials| MetadataMap::from_headers(metadata_of_lines(&sent.lines()).unwrap());
        assert_eq!(token_of(&on_frames(Credentials::Token(token.clone()))).as_deref(), Some(token.reveal()));
        assert!(says_node(&on_frames(Credentials::Node)) && on_frames(Credentials::None).is_empty());
        assert_eq!(metadata_of_lines(b"grpc-encoding: gzip\n"), Some(HeaderMap::new()));
        assert_eq!(metadata_of_lines(b"no entry\n"), None);
        let mut other = MetadataMap::new();
        other.insert(TOKEN_KEY, AsciiMetadataValue::from_static("Basic YTpi"));
        assert_eq!(token_of(&other), None);
        other.insert(TOKEN_KEY, AsciiMetadataValue::from_static("bearer a.b"));
        assert_eq!(token_of(&other).as_deref(), Some("a.b"));
    }

    #[test]
    fn http_takes_a_token_as_a_browser_sends_it() {
        for (value, token) in [
            ("Bearer a.b", Some("a.b")),
            ("basic YW55Om5hbWU6YS5i", Some("name:a.b")),
            ("Basic OmEuYg==", Some("a.b")),
            ("Basic YS5i", None),
            ("Digest a.b", None),
            ("Basic ***", None),
        ] {
            let headers = HeaderMap::from_iter([(hyper::header::AUTHORIZATION, value.parse().unwrap())]);
            assert_eq!(token_in(&headers).as_deref(), token, "{value}");
        }
    }
}
