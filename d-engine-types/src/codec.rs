//! Little-endian decoding and checksums, shared by this crate's on-disk formats.

use bytes::Bytes;

use crate::{Error, Result};

/// Computes the CRC-32 (IEEE) of the concatenated parts.
pub fn checksum(parts: &[&[u8]]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize()
}

/// Reads little-endian fields from the front of a slice. Reading past the end returns a `Corrupt` error that names the subject.
#[derive(Debug, Clone)]
pub struct Reader<'a> {
    rest: &'a [u8],
    subject: &'static str,
}

impl<'a> Reader<'a> {
    /// Creates a reader over `bytes`. `subject` describes the data in error messages.
    pub fn new(bytes: &'a [u8], subject: &'static str) -> Self {
        Self { rest: bytes, subject }
    }

    /// What errors name.
    pub(crate) fn subject(&self) -> &'static str {
        self.subject
    }

    /// Reads the next `n` bytes.
    pub fn take(&mut self, n: usize) -> Result<&'a [u8]> {
        if self.rest.len() < n {
            return Err(Error::corrupt(format!("{}: {} bytes expected, {} left", self.subject, n, self.rest.len())));
        }
        let (head, tail) = self.rest.split_at(n);
        self.rest = tail;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut out = [0; N];
        out.copy_from_slice(self.take(N)?);
        Ok(out)
    }

    /// Reads one byte.
    pub fn u8(&mut self) -> Result<u8> {
        Ok(self.array::<1>()?[0])
    }

    /// Reads a little-endian `u16`.
    pub fn u16(&mut self) -> Result<u16> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    /// Reads a little-endian `u32`.
    pub fn u32(&mut self) -> Result<u32> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    /// Reads a little-endian `u64`.
    pub fn u64(&mut self) -> Result<u64> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Reads a little-endian `u128`.
    pub fn u128(&mut self) -> Result<u128> {
        Ok(u128::from_le_bytes(self.array()?))
    }

    /// Reads a `u32` length followed by that many bytes.
    pub fn bytes(&mut self) -> Result<&'a [u8]> {
        let len = self.u32()? as usize;
        self.take(len)
    }

    /// Returns the bytes that have not been read yet.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Returns a `Corrupt` error if any bytes are left unread.
    pub fn finish(self) -> Result<()> {
        if self.rest.is_empty() {
            return Ok(());
        }
        Err(Error::corrupt(format!("{}: {} trailing bytes", self.subject, self.rest.len())))
    }
}

/// Fills in the checksum at the front of `out`.
pub fn seal(mut out: Vec<u8>) -> Bytes {
    let sum = checksum(&[&out[4..]]);
    out[..4].copy_from_slice(&sum.to_le_bytes());
    out.into()
}

/// Verifies the checksum and version of what [`seal`] returned. The reader starts after the version.
pub fn unseal<'a>(bytes: &'a [u8], subject: &'static str, known: u8) -> Result<Reader<'a>> {
    let mut reader = Reader::new(bytes, subject);
    let sum = reader.u32()?;
    let found = checksum(&[reader.rest()]);
    if found != sum {
        return Err(Error::corrupt(format!("{subject}: checksum mismatch: expected {sum:08x}, found {found:08x}")));
    }
    let version = reader.u8()?;
    if version != known {
        return Err(Error::unsupported(format!(
            "{subject} version {version}; this build supports only version {known}"
        )));
    }
    Ok(reader)
}
