//! The codec for the generated gRPC code: prost with small buffers.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// Bytes with which a buffer begins. tonic's default allocates 8 KiB twice for each call, which no thread cache of an allocator
/// holds, and most messages are small.
const BUFFER_LEN: usize = 512;
/// Bytes after which a stream sends what it has encoded, as by default.
const GATHERED_LEN: usize = 32 << 10;

/// Encodes `T` and decodes `U`.
pub(crate) struct SmallBuffers<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SmallBuffers<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + Send + 'static, U: Message + Default + Send + 'static> Codec for SmallBuffers<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(BUFFER_LEN, GATHERED_LEN))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::new(BUFFER_LEN, GATHERED_LEN))
    }
}
