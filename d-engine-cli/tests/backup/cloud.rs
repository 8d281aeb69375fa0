//! What the binary sends to a cloud, as a mock on loopback sees it.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use crate::Store;
use crate::common::{eventually, free_address};

/// An empty bucket that responds to the first `failures` requests with 503. Returns its endpoint, and the heads of the requests.
fn mock(failures: usize) -> (String, Arc<Mutex<Vec<String>>>) {
    let (listener, heads) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Mutex<Vec<String>>>::default());
    let (endpoint, seen) = (format!("http://{}", listener.local_addr().unwrap()), Arc::clone(&heads));
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().flatten().enumerate() {
            let mut reader = BufReader::new(&stream);
            let head: Vec<_> =
                (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let len = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let _ = std::io::copy(&mut reader.take(len.unwrap_or(0)), &mut std::io::sink());
            seen.lock().unwrap().push(head.join("\n"));
            let status = if number < failures { 503 } else { 200 };
            let _ =
                write!(&stream, "HTTP/1.1 {status} X\r\nETag: \"1\"\r\nConnection: close\r\n\r\n<ListBucketResult/>");
        }
    });
    (endpoint, heads)
}

fn s3(endpoint: &str) -> Store {
    let variables = [
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_METADATA_ENDPOINT", endpoint),
        ("AWS_ACCESS_KEY_ID", "test-key-id"),
        ("AWS_SECRET_ACCESS_KEY", "test-secret"),
    ];
    Store {
        url: "s3://bucket/prod".to_owned(),
        variables: variables.map(|(name, value)| (name, value.to_owned())).into(),
    }
}

#[test]
fn uploads_carry_a_checksum_unless_that_is_turned_off() {
    for (setting, expected) in [("", true), ("none", false)] {
        let (dir, (endpoint, heads)) = (tempfile::tempdir().unwrap(), mock(0));
        let mut store = s3(&endpoint);
        store.variables.push(("AWS_CHECKSUM_ALGORITHM", setting.to_owned()));
        let _server = store.serve(dir.path(), &free_address());
        let upload = || heads.lock().unwrap().iter().find(|head| head.starts_with("PUT")).cloned();
        eventually("an upload", || upload().is_some());
        assert_eq!(upload().unwrap().contains("x-amz-checksum-sha256"), expected);
    }
}

#[test]
fn a_store_that_is_unavailable_from_the_start_is_retried() {
    let ran = s3(&mock(6).0).backup("verify", &[]);
    assert!(ran.err.contains("retrying") && ran.err.contains("holds no backup"), "{ran:?}");
}
