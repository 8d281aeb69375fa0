//! The files of a set of certificates.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d_engine_net::port::read_key;
use d_engine_net::{ClientCertificate, ClientTls};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const AUTHORITY_LASTS: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);
const CERTIFICATE_LASTS: Duration = Duration::from_secs(2 * 365 * 24 * 60 * 60);

const NODES: &str = "nodes-ca";
const CLIENTS: &str = "clients-ca";
const CLIENT: &str = "client";

/// A directory with the authorities, the nodes' certificates, and one for a client.
#[derive(Debug, Clone)]
pub(crate) struct CertificateSet {
    directory: PathBuf,
    renew: bool,
}

struct Authority {
    certificate: Certificate,
    key: KeyPair,
}

impl CertificateSet {
    /// Makes the files that are missing, and says which. With `renew` it replaces certificates that are there; authorities stay.
    /// Each new node certificate is also valid for the names in `also`.
    ///
    /// # Errors
    /// A file cannot be written, or one of a pair is missing.
    pub(crate) fn make(
        directory: &Path,
        hosts: &[String],
        also: &[String],
        renew: bool,
    ) -> Result<(Self, Vec<String>), String> {
        fs::create_dir_all(directory).map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
        let set = Self { directory: directory.to_owned(), renew };
        let mut made = Vec::new();
        let nodes = set.authority(NODES, "nodes", &mut made)?;
        let clients = set.authority(CLIENTS, "clients", &mut made)?;
        for host in hosts {
            let both = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            // A node is also asked from its own machine.
            let mut names = vec![host.clone()];
            names.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned).into_iter().filter(|name| name != host));
            names.extend_from_slice(also);
            set.certificate(&file_name(host), host, names, &both, &nodes, &mut made)?;
        }
        set.certificate(CLIENT, CLIENT, Vec::new(), &[ExtendedKeyUsagePurpose::ClientAuth], &clients, &mut made)?;
        Ok((set, made))
    }

    /// Writes the three files that a client needs, in place of earlier ones.
    ///
    /// # Errors
    /// A file cannot be written, or the directory has CAs of its own.
    pub(super) fn of_client(directory: &Path, issued: &ClientCertificate) -> Result<Self, String> {
        let set = Self { directory: directory.to_owned(), renew: true };
        if set.path(NODES, "key").exists() {
            return Err(format!("{} contains the files of `certs dev`; use another directory", directory.display()));
        }
        fs::create_dir_all(directory).map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
        let (ca, certificate, key) = set.client_files();
        replace(&ca, &issued.ca, false)?;
        replace(&key, &issued.key, true)?;
        replace(&certificate, &issued.certificate, false)?;
        Ok(set)
    }

    fn path(&self, name: &str, extension: &str) -> PathBuf {
        self.directory.join(format!("{name}.{extension}"))
    }

    /// The flags with which `serve` uses the certificate for `host`.
    pub(crate) fn serve_flags(&self, host: &str) -> Vec<String> {
        let name = file_name(host);
        let files = [
            ("--tls-cert", self.path(&name, "pem")),
            ("--tls-key", self.path(&name, "key")),
            ("--tls-ca", self.path(NODES, "pem")),
            ("--tls-client-ca", self.path(CLIENTS, "pem")),
        ];
        files.into_iter().flat_map(|(flag, path)| [flag.to_owned(), path.display().to_string()]).collect()
    }

    /// The lines that let the commands of a shell ask a cluster with these certificates.
    pub(crate) fn exports(&self) -> Vec<String> {
        let (ca, certificate, key) = self.client_files();
        vec![
            format!("export D_ENGINE_TLS_CA={}", ca.display()),
            format!("export D_ENGINE_TLS_CERT={} D_ENGINE_TLS_KEY={}", certificate.display(), key.display()),
        ]
    }

    /// The flags of `serve` for an etcd port with the same certificates.
    pub(crate) fn etcd_flags(&self, host: &str) -> [String; 3] {
        let name = file_name(host);
        let files = [
            ("cert", self.path(&name, "pem")),
            ("key", self.path(&name, "key")),
            ("trusted-ca", self.path(CLIENTS, "pem")),
        ];
        files.map(|(flag, path)| format!("--etcd-{flag}-file={}", path.display()))
    }

    /// The line that lets etcdctl ask such a port.
    pub(crate) fn etcd_export(&self) -> String {
        let (ca, certificate, key) = self.client_files();
        format!(
            "export ETCDCTL_CACERT={} ETCDCTL_CERT={} ETCDCTL_KEY={}",
            ca.display(),
            certificate.display(),
            key.display()
        )
    }

    pub(crate) fn client(&self) -> ClientTls {
        let (ca, certificate, key) = self.client_files();
        ClientTls::new(ca).certificate(certificate, key)
    }

    fn client_files(&self) -> (PathBuf, PathBuf, PathBuf) {
        (self.path(NODES, "pem"), self.path(CLIENT, "pem"), self.path(CLIENT, "key"))
    }

    /// The authority in the directory, or a new one.
    fn authority(&self, name: &str, whose: &str, made: &mut Vec<String>) -> Result<Authority, String> {
        let (certificate_path, key_path) = (self.path(name, "pem"), self.path(name, "key"));
        let is_there = self.pair_exists(name)?;
        let key = match is_there {
            true => KeyPair::try_from(&read_key(&key_path)?).map_err(|error| failed(&key_path, error))?,
            false => KeyPair::generate().map_err(|error| error.to_string())?,
        };
        // Two authorities never have the same name, so that messages tell them apart.
        let public = key.public_key_raw();
        let id = hex::encode(&public[public.len().saturating_sub(3)..]);
        let mut params = params(&format!("d-engine {whose} {id}"), Vec::new(), AUTHORITY_LASTS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // Of a known key this is the same authority: its name and key are all that signing takes from it.
        let certificate = params.self_signed(&key).map_err(|error| error.to_string())?;
        if !is_there {
            write(&key_path, &key.serialize_pem(), true)?;
            write(&certificate_path, &certificate.pem(), false)?;
            made.extend([format!("{name}.pem"), format!("{name}.key")]);
        }
        Ok(Authority { certificate, key })
    }

    fn certificate(
        &self,
        name: &str,
        subject: &str,
        hosts: Vec<String>,
        usages: &[ExtendedKeyUsagePurpose],
        authority: &Authority,
        made: &mut Vec<String>,
    ) -> Result<(), String> {
        let is_there = self.pair_exists(name)?;
        if is_there && !self.renew {
            return Ok(());
        }
        let key = KeyPair::generate().map_err(|error| error.to_string())?;
        let mut params = params(subject, hosts, CERTIFICATE_LASTS)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages.to_vec();
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &authority.certificate, &authority.key);
        let certificate = certificate.map_err(|error| format!("cannot create a certificate for {subject}: {error}"))?;
        for (path, text, is_secret) in
            [(self.path(name, "key"), key.serialize_pem(), true), (self.path(name, "pem"), certificate.pem(), false)]
        {
            if is_there {
                replace(&path, &text, is_secret)?;
            } else {
                write(&path, &text, is_secret)?;
            }
        }
        made.extend([format!("{name}.pem"), format!("{name}.key")]);
        Ok(())
    }

    /// Whether certificate and key are there.
    fn pair_exists(&self, name: &str) -> Result<bool, String> {
        let (certificate, key) = (self.path(name, "pem"), self.path(name, "key"));
        match (certificate.exists(), key.exists()) {
            (true, false) => Err(format!("{} exists, but its key {} is missing", certificate.display(), key.display())),
            (false, true) => {
                Err(format!("{} exists, but its certificate {} is missing", key.display(), certificate.display()))
            }
            (both, _) => Ok(both),
        }
    }
}

fn params(subject: &str, hosts: Vec<String>, lasts: Duration) -> Result<CertificateParams, String> {
    let params = CertificateParams::new(hosts);
    let mut params = params.map_err(|error| format!("invalid certificate name \"{subject}\": {error}"))?;
    params.distinguished_name.push(DnType::CommonName, subject);
    let now = date_time_ymd(1970, 1, 1) + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // The clocks of the other machines may be behind.
    (params.not_before, params.not_after) = (now - DAY, now + lasts);
    Ok(params)
}

/// An IPv6 address has colons, which some systems do not allow in file names.
fn file_name(host: &str) -> String {
    host.replace(':', "-")
}

/// Replaces a file atomically, and keeps its owner and mode, so that the node can still read it.
fn replace(path: &Path, text: &str, is_secret: bool) -> Result<(), String> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let new = PathBuf::from(new);
    // Left by a call that was interrupted, or not there at all.
    let _ = fs::remove_file(&new);
    let file = write(&new, text, is_secret)?;
    if let Ok(old) = path.metadata() {
        crate::common::owner::inherit(&file, &old);
    }
    drop(file);
    fs::rename(&new, path).map_err(|error| failed(path, error))
}

/// Writes a new file; a secret one can be read by its owner alone.
pub(super) fn write(path: &Path, text: &str, is_secret: bool) -> Result<File, String> {
    let write = || -> io::Result<File> {
        let mut options: OpenOptions = File::options();
        options.write(true).create_new(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, if is_secret { 0o600 } else { 0o644 });
        let _ = is_secret;
        let mut file = options.open(path)?;
        file.write_all(text.as_bytes())?;
        Ok(file)
    };
    write().map_err(|error| failed(path, error))
}

fn failed(path: &Path, error: impl std::fmt::Display) -> String {
    format!("{}: {error}", path.display())
}
