//! A gRPC codec that protects every protobuf message with a checksum.
//!
//! ```text
//!  ┌ message, in Protocol Buffers ┐┌ CRC-32C of it, 4 bytes, little-endian ┐
//! ```
//!
//! TCP's own checksum misses about one in tens of thousands of corrupt segments. A flipped bit in
//! an entry would store a wrong value, and one in a commit index or request id would break Raft's
//! guarantees. A checksum mismatch therefore closes the stream, and the request is sent again.

use std::marker::PhantomData;

use aryavarth_base::blocking::run_blocking_in_place;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// Messages up to this many bytes are processed inline, because they can be copied and checksummed
/// in a fraction of a millisecond.
const MAX_INLINE_BYTES: usize = 1 << 20;
/// Length of a checksum in bytes.
const CHECKSUM: usize = 4;

/// A checksumming codec that encodes messages of type `T` and decodes messages of type `U`.
#[derive(Debug)]
pub(crate) struct ChecksumCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for ChecksumCodec<T, U> {
    fn default() -> ChecksumCodec<T, U> {
        ChecksumCodec(PhantomData)
    }
}

impl<T, U> Codec for ChecksumCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ChecksumEncoder<T>;
    type Decoder = ChecksumDecoder<U>;

    fn encoder(&mut self) -> ChecksumEncoder<T> {
        ChecksumEncoder { sealed: BytesMut::new(), message: PhantomData }
    }

    fn decoder(&mut self) -> ChecksumDecoder<U> {
        ChecksumDecoder(PhantomData)
    }
}

#[derive(Debug)]
pub(crate) struct ChecksumEncoder<T> {
    sealed: BytesMut,
    message: PhantomData<T>,
}

impl<T: Message> Encoder for ChecksumEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let length = message.encoded_len();
        block_in_place_if_large(length, || {
            seal(&message, &mut self.sealed);
            to.put_slice(&self.sealed);
        });
        if self.sealed.len() > MAX_REUSED_BUFFER_BYTES {
            self.sealed = BytesMut::new();
        }
        Ok(())
    }
}

/// Maximum size of the buffer that an encoder reuses.
const MAX_REUSED_BUFFER_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct ChecksumDecoder<U>(PhantomData<U>);

impl<U: Message + Default> Decoder for ChecksumDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        block_in_place_if_large(from.remaining(), || {
            open(from.copy_to_bytes(from.remaining())).map(Some)
        })
    }
}

/// Runs `work` for a message of `length` bytes. If the message is large, other tasks are handed to
/// other threads so that they are not blocked.
fn block_in_place_if_large<T>(length: usize, work: impl FnOnce() -> T) -> T {
    if length > MAX_INLINE_BYTES { run_blocking_in_place(work) } else { work() }
}

/// Replaces the contents of the output buffer with the encoded message followed by its checksum.
fn seal<T: Message>(message: &T, to: &mut BytesMut) {
    to.clear();
    to.reserve(message.encoded_len() + CHECKSUM);
    message.encode(to).expect("the buffer grows");
    let checksum = crc32c::crc32c(to);
    to.put_u32_le(checksum);
}

fn open<U: Message + Default>(mut bytes: Bytes) -> Result<U, Status> {
    let corrupt = || Status::data_loss("message with a wrong checksum");
    let length = bytes.len().checked_sub(CHECKSUM).ok_or_else(corrupt)?;
    let mut checksum = bytes.split_off(length);
    if crc32c::crc32c(&bytes) != checksum.get_u32_le() {
        tracing::warn!("corrupt message from a peer: closing the connection");
        return Err(corrupt());
    }
    U::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{EntryId, ForwardRequest};

    fn sealed(message: &impl Message) -> Bytes {
        let mut bytes = BytesMut::from(&b"of the message before"[..]);
        seal(message, &mut bytes);
        bytes.freeze()
    }

    #[test]
    fn messages_survive_their_encoding() {
        let id = EntryId { term: 3, index: 1 << 40 };
        assert_eq!(open::<EntryId>(sealed(&id)).unwrap(), id);
        let empty = EntryId::default();
        assert_eq!(sealed(&empty).len(), CHECKSUM);
        assert_eq!(open::<EntryId>(sealed(&empty)).unwrap(), empty);
        let request = ForwardRequest { body: Bytes::from(vec![7; 100_000]) };
        assert_eq!(open::<ForwardRequest>(sealed(&request)).unwrap(), request);
    }

    #[test]
    fn every_flipped_bit_and_missing_byte_is_detected() {
        let whole = sealed(&EntryId { term: 3, index: 1 << 40 });
        for bit in 0..8 * whole.len() {
            let mut corrupted = whole.to_vec();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            let error = open::<EntryId>(corrupted.into()).unwrap_err();
            assert_eq!(error.code(), tonic::Code::DataLoss, "bit {bit}");
        }
        for length in 0..whole.len() {
            assert!(open::<EntryId>(whole.slice(..length)).is_err(), "{length} bytes");
        }
    }
}
