//! The `/ui` page: one self-contained file, which polls `/cluster.json` once a second.

use std::sync::LazyLock;

use bytes::Bytes;
use hyper::Response;
use hyper::header::{CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY};

use super::answer::of_kind;

/// In the order in which they need each other.
const SCRIPTS: [&str; 3] = [include_str!("ui/cluster.js"), include_str!("ui/plot.js"), include_str!("ui/page.js")];
/// Stands in the page where the mark of its one script belongs.
const MARK: &str = "NONCE";

static PAGE: LazyLock<String> = LazyLock::new(|| {
    let page = include_str!("ui/page.html").replace("/* page.css */", include_str!("ui/page.css"));
    page.replace("/* page.js */", &SCRIPTS.concat())
});

/// The page. The browser runs no other script in it, and loads nothing from elsewhere.
pub(super) fn page() -> Response<Bytes> {
    let mark = getrandom::u64().map_or_else(|_| String::new(), |mark| format!("{mark:016x}"));
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{mark}'; style-src 'unsafe-inline'; img-src data:; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    );
    let mut page = of_kind("text/html; charset=utf-8", PAGE.replacen(MARK, &mark, 1));
    if let Ok(policy) = HeaderValue::from_str(&policy) {
        page.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    }
    page.headers_mut().insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_everything_in_it_and_stays_small() {
        assert!(PAGE.len() < 100 << 10, "{} bytes", PAGE.len());
        assert!(!PAGE.contains("/* page"), "a part was not put in");
        // Names of XML, not addresses that anybody asks.
        let outside = PAGE.replace("http://www.w3.org/2000/svg", "");
        assert!(!outside.contains("http:") && !outside.contains("https:") && !outside.contains("src="), "{outside}");
    }

    #[test]
    fn only_the_script_of_the_page_may_run() {
        let page = page();
        let policy = page.headers()[CONTENT_SECURITY_POLICY].to_str().unwrap();
        let mark = policy.split("nonce-").nth(1).unwrap().split('\'').next().unwrap();
        let text = std::str::from_utf8(page.body()).unwrap();
        assert!(mark.len() == 16 && text.contains(&format!("nonce=\"{mark}\"")), "{policy}");
        assert_eq!(text.matches("<script").count(), 1);
    }
}
