//! The pages of bbolt's file format, version 2, as little-endian machines write it.
//!
//! ```text
//! page            id u64 | kind u16 | count u16 | overflow u32 | count elements | their keys and values
//! branch element  position u32 | key length u32 | child page u64
//! leaf element    flags u32 | position u32 | key length u32 | value length u32
//! bucket          root page u64 | sequence u64 | if the root is 0: a leaf page, inline
//! meta            magic u32 | version u32 | page length u32 | flags u32 | root bucket | freelist page u64 | pages u64 |
//!                 transaction u64 | FNV-1a of all before u64
//! ```
//!
//! Positions are relative to their element. Pages 0 and 1 are meta pages, and the valid one with the later transaction
//! wins. Each bucket is a B+tree, and the values of the root bucket are the other buckets.

use bytes::{Buf as _, BufMut as _};

use super::ReadError;

pub(super) const BRANCH: u16 = 0x01;
pub(super) const LEAF: u16 = 0x02;
pub(super) const META: u16 = 0x04;
pub(super) const FREELIST: u16 = 0x10;
/// The flag of a leaf element whose value is a bucket.
pub(super) const BUCKET: u32 = 0x01;
pub(super) const ELEMENT_LEN: usize = 16;
pub(super) const BUCKET_LEN: usize = 16;
pub(super) const META_PAGES: u64 = 2;
/// bbolt uses the page length of the machine that created the file.
pub(super) const PAGE_LENS: [u32; 7] = [1 << 10, 2 << 10, 4 << 10, 8 << 10, 16 << 10, 32 << 10, 64 << 10];

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// The beginning of every page.
#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub(super) id: u64,
    pub(super) kind: u16,
    pub(super) count: u16,
    /// How many of the following pages continue this one.
    pub(super) overflow: u32,
}

impl Header {
    pub(super) const LEN: usize = 16;

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.put_u64_le(self.id);
        out.put_u16_le(self.kind);
        out.put_u16_le(self.count);
        out.put_u32_le(self.overflow);
    }

    pub(super) fn decode(page: &[u8]) -> Result<Self, ReadError> {
        let mut bytes = page.get(..Self::LEN).ok_or_else(|| ReadError::damaged("a page header is truncated"))?;
        let (id, kind) = (bytes.get_u64_le(), bytes.get_u16_le());
        Ok(Self { id, kind, count: bytes.get_u16_le(), overflow: bytes.get_u32_le() })
    }
}

/// The state of the database after one transaction.
#[derive(Debug, Clone, Copy)]
pub(super) struct Meta {
    pub(super) page_len: u32,
    pub(super) root: u64,
    pub(super) freelist: u64,
    pub(super) pages: u64,
    pub(super) transaction: u64,
}

impl Meta {
    pub(super) const LEN: usize = 64;

    pub(super) fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(Self::LEN);
        for number in [MAGIC, VERSION, self.page_len, 0] {
            out.put_u32_le(number);
        }
        for number in [self.root, 0, self.freelist, self.pages, self.transaction] {
            out.put_u64_le(number);
        }
        out.put_u64_le(fnv1a(&out));
        out
    }

    /// Reads the meta of a page; `None` if the page lacks bbolt's magic number.
    pub(super) fn decode(page: &[u8]) -> Result<Option<Self>, ReadError> {
        let Some(mut bytes) = page.get(Header::LEN..Header::LEN + Self::LEN) else { return Ok(None) };
        let expected = fnv1a(&bytes[..Self::LEN - size_of::<u64>()]);
        let [magic, version, page_len, _flags] = std::array::from_fn(|_| bytes.get_u32_le());
        let [root, _sequence, freelist, pages, transaction, checksum] = std::array::from_fn(|_| bytes.get_u64_le());
        if magic == MAGIC.swap_bytes() {
            Err(ReadError::foreign("it was written on a big-endian machine; import from a running etcd server instead"))
        } else if magic != MAGIC {
            Ok(None)
        } else if checksum != expected {
            Err(ReadError::damaged("neither meta page has a valid checksum"))
        } else if version != VERSION {
            Err(ReadError::foreign(format_args!(
                "it uses bbolt format version {version}, but only version {VERSION} is \
                supported"
            )))
        } else if !PAGE_LENS.contains(&page_len) {
            Err(ReadError::damaged(format_args!("its meta page specifies an invalid page size of {page_len} bytes")))
        } else {
            Ok(Some(Self { page_len, root, freelist, pages, transaction }))
        }
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
