//! The file formats found in practice, and the errors for unusable files.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::super::files::Contents;
use super::super::identity::Identity;
use super::super::now;
use super::{HOST, assert_contains, file};
use crate::tests::certificates::{Authority, Flaw};

const RSA: (&str, &str) = (include_str!("../testdata/rsa.pem"), include_str!("../testdata/rsa-pkcs1.key"));
const EC: (&str, &str) = (include_str!("../testdata/ec.pem"), include_str!("../testdata/ec-sec1.key"));

fn identity(certificates: impl AsRef<[u8]>, keys: impl AsRef<[u8]>) -> Result<(), String> {
    Identity::read(&file("c.pem", &certificates), &file("k.key", &keys), &[], now()).map(drop)
}

fn subjects(content: impl AsRef<[u8]>) -> Result<Vec<String>, String> {
    Ok(file("c.pem", &content).certificates()?.iter().map(|certificate| certificate.name()).collect())
}

fn der(pem: &str) -> Vec<u8> {
    STANDARD.decode(pem.lines().filter(|line| !line.starts_with('-')).collect::<String>()).unwrap()
}

fn block(label: &str, content: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(content))
}

/// Ways to save one PEM file.
fn variants(pem: &str) -> Vec<(&'static str, Vec<u8>)> {
    let utf16 = |unit: fn(u16) -> [u8; 2]| format!("\u{feff}{pem}").encode_utf16().flat_map(unit).collect();
    let texts = [
        ("as generated", pem.to_owned()),
        ("no final newline", pem.trim_end().to_owned()),
        ("CRLF", pem.replace('\n', "\r\n")),
        ("CR", pem.replace('\n', "\r")),
        ("BOM", format!("\u{feff}{pem}")),
        ("two BOMs", format!("\u{feff}\u{feff}{pem}")),
        ("blank lines", pem.replace('\n', "\n\n")),
        ("indented", format!("  {}", pem.replace('\n', " \n\t\u{a0}"))),
        ("text around it", format!("\n# Issuer: Müller\nsubject=CN = FRONT-END\n{pem}the end\n")),
        ("no padding", pem.replace('=', "")),
    ];
    let wide = [("UTF-16LE", utf16(u16::to_le_bytes)), ("UTF-16BE", utf16(u16::to_be_bytes))];
    texts.into_iter().map(|(name, text)| (name, text.into_bytes())).chain(wide).collect()
}

#[test]
fn keys_of_every_common_format_are_read() {
    assert_eq!(identity(RSA.0, RSA.1), Ok(()), "PKCS#1");
    assert_eq!(identity(RSA.0, RSA.1.replace("RSA ", "")), Ok(()), "PKCS#1 with the label of PKCS#8");
    assert_eq!(identity(EC.0, EC.1), Ok(()), "SEC1, after parameters");
    let short = file("k.key", EC.1).keys().unwrap().remove(0);
    assert_eq!(identity(EC.0, [short.secret_der(), b"\n"].concat()), Ok(()), "DER of under 128 bytes, and a newline");
    let (certificate, key) = Authority::new("a").sign("n", HOST, Flaw::None);
    assert_eq!(identity(&certificate, &key), Ok(()), "PKCS#8");
    assert_eq!(identity(der(&certificate), der(&key)), Ok(()), "DER");
    assert_eq!(identity(STANDARD.encode(&certificate), STANDARD.encode(&key)), Ok(()), "base64 of PEM");
    assert_eq!(identity(certificate.clone() + &key, certificate + &key), Ok(()), "both in one file");
}

#[test]
fn an_ecdsa_key_is_completed_from_its_certificate() {
    let keys = file("keys", include_str!("../testdata/openssl/incomplete.key")).keys().unwrap();
    assert_eq!(keys.len(), 4);
    for key in keys {
        assert_eq!(identity(include_str!("../testdata/openssl/good.pem"), key.secret_der()), Ok(()));
        assert_contains(&identity(EC.0, key.secret_der()).unwrap_err(), "does not fit the certificate in c.pem");
    }
}

#[test]
fn every_block_is_read_however_two_files_were_saved_and_joined() {
    let (one, two) = (Authority::new("one"), Authority::new("two"));
    let both = Ok(vec!["CN=one".to_owned(), "CN=two".to_owned()]);
    for (first, start) in variants(&one.pem()) {
        for (second, end) in variants(&two.pem()) {
            assert_eq!(subjects([start.clone(), end].concat()), both, "{first}, then {second}");
        }
    }
    let (certificate, key) = one.sign("n", HOST, Flaw::None);
    for (name, key) in variants(&key) {
        assert_eq!(identity(&certificate, key), Ok(()), "{name}");
    }
    for (name, list) in variants(&one.revoke(&[])) {
        assert_eq!(file("crl", &list).revocation_lists().unwrap().len(), 1, "{name}");
    }
    assert_eq!(subjects([der(&one.pem()), der(&two.pem()), b"\n".to_vec()].concat()), both, "DER");
    let mut ends_in_a_space = der(&two.pem());
    *ends_in_a_space.last_mut().unwrap() = b' ';
    for appended in [&b""[..], b"\n", b"\r\n", &[b'\n'; 12]] {
        let joined = [&der(&one.pem()), appended, &ends_in_a_space, appended].concat();
        assert_eq!(subjects(joined), both, "DER and {appended:?}");
    }
    let trusted = block("TRUSTED CERTIFICATE", &[der(&two.pem()), vec![0x30, 0]].concat());
    assert_eq!(subjects(one.pem() + &trusted), both, "with trust settings");
}

#[test]
fn concatenated_revocation_lists_that_each_have_a_byte_order_mark_are_all_read() {
    let lists = [Authority::new("a").revoke(&[]), Authority::new("b").revoke(&[])];
    let expected = Ok(Vec::from_iter(lists.iter().map(|list| der(list))));
    for (first, start) in variants(&lists[0]) {
        for (second, end) in variants(&lists[1]) {
            let joined = [start.clone(), end].concat();
            assert_eq!(file("crl", &joined).revocation_lists(), expected, "{first}, then {second}");
        }
    }
}

#[test]
fn an_encrypted_key_does_not_hide_the_certificate_in_its_file() {
    let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nMA==\n-----END RSA PRIVATE KEY-----\n";
    for key in [&block("ENCRYPTED PRIVATE KEY", &[0]), old] {
        assert_eq!(subjects(Authority::new("a").pem() + key).unwrap(), ["CN=a"]);
    }
}

#[test]
fn a_commented_out_certificate_is_not_trusted() {
    let old: String = Authority::new("old").pem().lines().map(|line| format!("# {line}\n")).collect();
    assert_eq!(subjects(old + &Authority::new("new").pem()).unwrap(), ["CN=new"]);
}

#[test]
fn a_damaged_block_is_an_error_even_next_to_a_good_one() {
    let (good, other) = (Authority::new("good").pem(), Authority::new("other").pem());
    let without_line = |number| other.lines().enumerate().filter(move |(index, _)| *index != number);
    let without_line = |number| without_line(number).map(|(_, line)| format!("{line}\n")).collect::<String>();
    let cases = [
        (without_line(0), "has no matching -----BEGIN line"),
        (without_line(2), "the certificate that begins on line"),
        (without_line(other.lines().count() - 1), "has no matching -----END line"),
        (other.replace("-----", "\u{2014}\u{2013}"), "is damaged"),
        (other.replace("-----", "----"), "is damaged"),
        (other.replace('\n', "\n> "), "has no matching -----END line"),
        (other.replacen('\n', "\n!", 1), "is not valid base64"),
        (other.replace('\n', " "), "not on lines of their own"),
        (other.replace('\n', ""), "not on lines of their own"),
        (other.replace('\n', "\\n"), "not on lines of their own"),
        (other.replace(' ', "\n"), "has an unknown label"),
        (other.replace("CERTIFICATE", "CERTIFICAT"), "has an unknown label"),
        (other.replace("CERTIFICATE", "PKCS7"), "openssl pkcs7 -print_certs -in c.pem -out c.pem.pem"),
        (format!("# other {}\n", other.replace('\n', " ")), "not on lines of their own"),
        (block("TRUSTED CERTIFICATE", &[der(&other), vec![0x30, 2, 0xa0, 0]].concat()), "as distrusted"),
    ];
    for (damaged, part) in cases {
        assert_contains(&subjects(good.clone() + &damaged).unwrap_err(), part);
        assert_contains(&subjects(damaged + &good).unwrap_err(), part);
    }
}

#[test]
fn no_error_contains_key_material() {
    let (certificate, key) = Authority::new("a").sign("n", HOST, Flaw::None);
    let mut errors = vec![Contents::read([Path::new(&key)]).err().unwrap()];
    for text in [key.clone(), key.replace('\n', " "), key.replace('\n', "")] {
        for at in 0..text.len() {
            for damaged in [text[..at].to_owned(), format!("{}!{}", &text[..at], &text[at + 1..])] {
                errors.extend(file("k.key", &damaged).keys().err());
                errors.extend(subjects(certificate.clone() + &damaged).err());
            }
        }
    }
    errors.sort();
    errors.dedup();
    let secret = STANDARD.encode(der(&key));
    for error in errors {
        let quotes = (0..secret.len() - 8).any(|at| error.contains(&secret[at..at + 8]));
        assert!(!quotes && error.len() < 200, "{error}");
    }
}

#[test]
fn files_of_the_wrong_kind_are_named_with_the_fix() {
    let (certificate, key) = Authority::new("a").sign("n", HOST, Flaw::None);
    let other = Authority::new("a").sign("n", HOST, Flaw::None).1;
    let encrypted = block("ENCRYPTED PRIVATE KEY", &[0]);
    let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nMA==\n-----END RSA PRIVATE KEY-----\n";
    let (request, ssh) = (block("CERTIFICATE REQUEST", &[0]), block("OPENSSH PRIVATE KEY", &[0]));
    let cases = [
        (certificate.as_bytes(), other.as_bytes(), "the key in k.key does not fit the certificate in c.pem (CN=n)"),
        (key.as_bytes(), certificate.as_bytes(), "the certificate and key files may be swapped"),
        (certificate.as_bytes(), certificate.as_bytes(), "k.key contains a certificate but no private key"),
        (certificate.as_bytes(), encrypted.as_bytes(), "openssl pkey -in k.key -out k.key.plain"),
        (certificate.as_bytes(), old.as_bytes(), "openssl pkey -in k.key -out k.key.plain"),
        (certificate.as_bytes(), ssh.as_bytes(), "k.key contains an SSH key"),
        (request.as_bytes(), key.as_bytes(), "c.pem contains a certificate signing request"),
        (&[0x30, 0x82, 4, 0x1c, 2, 1, 3], key.as_bytes(), "openssl pkcs12 -nodes -in c.pem"),
        (&[0x30, 0x80, 6, 9], key.as_bytes(), "openssl pkcs7 -inform DER -print_certs -in c.pem"),
        (&[0x30, 0x82, 4, 0x1c, 0x30], key.as_bytes(), "c.pem is not valid DER"),
        (b"", key.as_bytes(), "c.pem contains no certificate"),
    ];
    for (certificates, keys, part) in cases {
        assert_contains(&identity(certificates, keys).unwrap_err(), part);
    }
    assert_contains(&file("it's a.key", &encrypted).keys().unwrap_err(), r#"-in "it's a.key" -out"#);
    assert_contains(&Contents::read([Path::new("/no/such.pem")]).err().unwrap(), "cannot read /no/such.pem");
}
