//! The section `tls`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::TlsSection;

/// Whether connections use TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// TLS is never used.
    Off,
    /// TLS is used if the other side supports it. Intended for turning TLS on or off in a running cluster with a rolling restart.
    Optional,
    /// TLS is always used, and plaintext connections are refused.
    Required,
}

impl TlsMode {
    fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Optional => "optional",
            Self::Required => "required",
        }
    }
}

impl fmt::Display for TlsMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for TlsMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let named = |mode: &Self| mode.name().eq_ignore_ascii_case(text.trim());
        let found = [Self::Off, Self::Optional, Self::Required].into_iter().find(named);
        found.ok_or_else(|| format!("must be off, optional or required, found \"{text}\""))
    }
}

impl TlsSection {
    /// Returns `tls.mode` if it is set. Otherwise the mode is `Required` if `tls.cert` is set, and `Off` if not.
    pub fn effective_mode(&self) -> TlsMode {
        self.mode.unwrap_or(if self.cert.is_some() { TlsMode::Required } else { TlsMode::Off })
    }

    /// What is missing, as key and reason.
    pub(super) fn check(&self, problems: &mut Vec<(String, String)>) {
        let files = [("tls.cert", &self.cert), ("tls.key", &self.key), ("tls.ca", &self.ca)];
        let named: Vec<_> = files.iter().filter(|(_, file)| file.is_some()).map(|(key, _)| *key).collect();
        let is_wanted = self.effective_mode() != TlsMode::Off || self.client_ca.is_some();
        if named.len() == files.len() || (named.is_empty() && !is_wanted) {
            return;
        }
        let because = match (self.mode, named.first()) {
            (_, Some(first)) => format!("{first} is set"),
            (Some(mode), None) => format!("tls.mode is \"{mode}\""),
            (None, None) => "tls.client_ca is set".to_owned(),
        };
        for (key, _) in files.iter().filter(|(_, file)| file.is_none()) {
            let why = format!(
                "is required because {because}. TLS requires the node's certificate (tls.cert), its private key \
                 (tls.key) and the CA that signs node certificates (tls.ca); `d-engine certs dev DIR HOST` generates \
                 all three"
            );
            problems.push(((*key).to_owned(), why));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::NodeConfig;

    use super::*;

    #[test]
    fn certificates_turn_tls_on_unless_the_mode_says_otherwise() {
        let config = NodeConfig::for_dir("x");
        assert_eq!(config.tls.effective_mode(), TlsMode::Off);
        let config = config.tls("n.pem", "n.key", "ca.pem");
        config.check().unwrap();
        assert_eq!(config.tls.effective_mode(), TlsMode::Required);
        assert_eq!(config.tls_mode(TlsMode::Optional).tls.effective_mode(), TlsMode::Optional);
    }

    #[test]
    fn what_is_missing_is_named_with_the_reason() {
        let text = NodeConfig::for_dir("x").tls_mode(TlsMode::Required).check().unwrap_err().to_string();
        for part in
            ["tls.cert is required because tls.mode is \"required\"", "tls.key is", "tls.ca is", "certs dev DIR"]
        {
            assert!(text.contains(part), "missing: {part}\n{text}");
        }
        let mut config = NodeConfig::for_dir("x");
        config.tls.cert = Some("n.pem".into());
        let text = config.check().unwrap_err().to_string();
        assert!(
            text.contains("tls.key is required because tls.cert is set") && !text.contains("tls.cert is required"),
            "{text}"
        );
    }
}
