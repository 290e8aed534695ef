//! Binary encoding of records, as described in `docs/internals/storage.md`.
//!
//! The format is etcd's, except that each record ends with an additional field, which is never zero. So a record with a
//! missing end can be distinguished from a damaged one.
//!
//! The checksum does not cover the type of a record. Instead, the data of one type is never valid for another type. The
//! decoder trusts no input: it checks every length, and returns a [`Fault`] for any encoding that this module does not
//! write.

use bytes::Bytes;
use crc32c::crc32c_append;

use super::record::{LogEntry, LogRecord};

/// Size of the length field before each envelope, in bytes. Frames are aligned to the same size.
pub(super) const FRAME_HEADER_BYTES: usize = 8;

const LENGTH_BITS: u32 = 56;
const PADDED: u64 = 0x80;
const END: u8 = 0x7f;
/// Field 4 with its constant value.
const END_FIELD: [u8; 2] = [0x20, END];

const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const HARD_STATE: u64 = 3;
const CHECKSUM: u64 = 4;
const PURGE: u64 = 5;
const TRUNCATE: u64 = 6;
const STAMPS: u64 = 7;

/// The last bytes of each sector of a stamped segment.
pub(super) type Stamp = [u8; 8];

/// Content of the third record of a stamped segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamps {
    /// Number of the segment. If a disk loses the first write to a reused file, the former segment's record is there.
    pub(super) sequence: u64,
    pub(super) own: Stamp,
    /// Stamp of the purged segment whose file this one reuses.
    pub(super) former: Option<Stamp>,
}

/// An encoder that appends frames to a buffer and maintains the rolling checksum.
#[derive(Debug)]
pub(super) struct Encoder {
    crc: u32,
    /// Buffer for the fields before the payload.
    fields: Vec<u8>,
}

impl Encoder {
    /// Creates an encoder. `crc` is the rolling checksum of all earlier records.
    pub(super) fn new(crc: u32) -> Self {
        Encoder { crc, fields: Vec::with_capacity(64) }
    }

    /// Returns the rolling checksum of all records so far.
    pub(super) fn crc(&self) -> u32 {
        self.crc
    }

    /// Appends the first record of a segment: the checksum of all earlier records.
    pub(super) fn checksum(&mut self, out: &mut Vec<u8>) {
        self.fields.clear();
        self.frame(out, CHECKSUM, &[]);
    }

    /// Appends the second record of a segment: the metadata.
    pub(super) fn metadata(&mut self, out: &mut Vec<u8>, metadata: &[u8]) {
        self.fields.clear();
        put_length(&mut self.fields, 1, metadata.len());
        self.frame(out, METADATA, metadata);
    }

    /// Appends the third record of a stamped segment.
    pub(super) fn stamps(&mut self, out: &mut Vec<u8>, Stamps { sequence, own, former }: Stamps) {
        let stamps = [own, former.unwrap_or_default()];
        self.fields.clear();
        put_number(&mut self.fields, 5, sequence);
        put_length(&mut self.fields, 6, size_of_val(&stamps));
        self.frame(out, STAMPS, stamps.as_flattened());
    }

    /// Appends a log record. The initial records of a segment have their own methods.
    pub(super) fn record(&mut self, out: &mut Vec<u8>, record: &LogRecord) {
        self.fields.clear();
        match record {
            LogRecord::Entry(LogEntry { index, term, kind, data }) => {
                put_number(&mut self.fields, 1, u64::from(*kind));
                put_number(&mut self.fields, 2, *term);
                put_number(&mut self.fields, 3, *index);
                put_length(&mut self.fields, 4, data.len());
                self.frame(out, ENTRY, data);
            }
            LogRecord::HardState(state) => {
                put_length(&mut self.fields, 2, state.len());
                self.frame(out, HARD_STATE, state);
            }
            LogRecord::Truncate { last_index } => {
                put_number(&mut self.fields, 1, *last_index);
                self.frame(out, TRUNCATE, &[]);
            }
            LogRecord::Purge { index, term } => {
                put_number(&mut self.fields, 1, *index);
                put_number(&mut self.fields, 2, *term);
                self.frame(out, PURGE, &[]);
            }
        }
    }

    /// Appends a frame. Its data is `self.fields`, followed by `rest`.
    fn frame(&mut self, out: &mut Vec<u8>, kind: u64, rest: &[u8]) {
        self.crc = crc32c_append(crc32c_append(self.crc, &self.fields), rest);
        let start = out.len();
        out.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
        put_number(out, 1, kind);
        put_number(out, 2, u64::from(self.crc));
        let data_bytes = self.fields.len() + rest.len();
        if data_bytes > 0 {
            put_length(out, 3, data_bytes);
            out.extend_from_slice(&self.fields);
            out.extend_from_slice(rest);
        }
        out.extend_from_slice(&END_FIELD);
        let length = out.len() - start - FRAME_HEADER_BYTES;
        let padding = length.wrapping_neg() % FRAME_HEADER_BYTES;
        let flags = if padding == 0 { 0 } else { PADDED | padding as u64 };
        let header = length as u64 | flags << LENGTH_BITS;
        out[start..start + FRAME_HEADER_BYTES].copy_from_slice(&header.to_le_bytes());
        out.resize(out.len() + padding, 0);
    }
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn put_number(out: &mut Vec<u8>, field: u8, value: u64) {
    out.push(field << 3);
    put_varint(out, value);
}

fn put_length(out: &mut Vec<u8>, field: u8, length: usize) {
    out.push(field << 3 | 2);
    put_varint(out, length as u64);
}

/// Encodes records as the writer does. Exists only for the benchmark that counts instructions.
#[cfg(feature = "instructions")]
pub(crate) fn encode(records: &[LogRecord]) -> Vec<u8> {
    let (mut encoder, mut out) = (Encoder::new(0), Vec::new());
    records.iter().for_each(|record| encoder.record(&mut out, record));
    out
}

/// The reason why bytes are not a valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fault(pub(super) &'static str);

/// A decoded record. Checksum and metadata are the first two records of every segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decoded {
    Checksum,
    Metadata(Bytes),
    Stamps(Stamps),
    Record(LogRecord),
}

/// A decoded frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) record: Decoded,
    /// The rolling checksum after this record.
    pub(super) crc: u32,
    /// Offset of the next frame.
    pub(super) next: usize,
}

/// Decodes the frame at `offset` of a segment's `bytes`. `crc` is the rolling checksum of the records before it.
/// Returns `None` if nothing was written there: the length is zero, or the file ends.
///
/// The checksum in a [`Decoded::Checksum`] record is returned but not verified. The caller must compare it with the
/// expected value.
pub(super) fn decode_frame(bytes: &[u8], offset: usize, crc: u32) -> Result<Option<Frame>, Fault> {
    let Some((envelope, padding)) = split_frame(bytes, offset)? else { return Ok(None) };
    let after = offset + FRAME_HEADER_BYTES + envelope.len();
    let padding_bytes = bytes.get(after..after + padding).ok_or(Fault("the file ends within the padding"))?;
    if padding_bytes.iter().any(|byte| *byte != 0) {
        return Err(Fault("the padding of the record is not zero"));
    }
    let (record, crc) = decode_envelope(envelope, crc)?;
    Ok(Some(Frame { record, crc, next: after + padding }))
}

/// Returns the number of bytes that [`decode_frame`] needs for the frame at the start of `bytes`, as far as they show it.
pub(super) fn needed_bytes(bytes: &[u8]) -> usize {
    let sizes = bytes.first_chunk().and_then(|header| frame_length(*header).ok());
    sizes.map_or(FRAME_HEADER_BYTES, |(length, padding)| FRAME_HEADER_BYTES + length + padding)
}

/// Returns the envelope of the frame at `offset` and the length of the padding after it.
fn split_frame(bytes: &[u8], offset: usize) -> Result<Option<(&[u8], usize)>, Fault> {
    let rest = bytes.get(offset..).unwrap_or_default();
    let Some((header, rest)) = rest.split_first_chunk::<FRAME_HEADER_BYTES>() else {
        let unwritten = rest.iter().all(|byte| *byte == 0);
        return if unwritten { Ok(None) } else { Err(Fault("the file ends within a length field")) };
    };
    if *header == [0; FRAME_HEADER_BYTES] {
        return Ok(None);
    }
    let (length, padding) = frame_length(*header)?;
    Ok(Some((rest.get(..length).ok_or(Fault("the file ends within a record"))?, padding)))
}

/// A frame whose checksum was not verified.
pub(super) struct UnverifiedFrame {
    /// Index of the entry. `None` if the record is not an entry, a fault if the index cannot be read.
    pub(super) entry_index: Result<Option<u64>, Fault>,
    /// Offset of the next frame.
    pub(super) next: usize,
}

/// Reads the frame at `offset` without verifying its checksum, so that entries after a damaged record can be counted.
pub(super) fn read_unverified(bytes: &[u8], offset: usize) -> Result<Option<UnverifiedFrame>, Fault> {
    let Some((envelope, padding)) = split_frame(bytes, offset)? else { return Ok(None) };
    let entry_index = || {
        let mut fields = Fields(envelope);
        let kind = fields.number(1)?;
        fields.number(2)?;
        if kind != ENTRY {
            return Ok(None);
        }
        let mut data = Fields(fields.bytes(3)?);
        data.number(1)?;
        data.number(2)?;
        data.number(3).map(Some)
    };
    let next = offset + FRAME_HEADER_BYTES + envelope.len() + padding;
    Ok(Some(UnverifiedFrame { entry_index: entry_index(), next }))
}

/// Returns the stamps that the third record of a segment names, without verifying any checksum.
pub(super) fn find_stamps(bytes: &[u8]) -> Option<Stamps> {
    let after = |offset| Some(read_unverified(bytes, offset).ok()??.next);
    let (envelope, _) = split_frame(bytes, after(after(0)?)?).ok()??;
    let mut fields = Fields(envelope);
    fields.number(1).ok().filter(|kind| *kind == STAMPS)?;
    fields.number(2).ok()?;
    Fields(fields.bytes(3).ok()?).stamps().ok()
}

/// Decodes a length field. Returns the lengths of the envelope and of the padding, in bytes.
pub(super) fn frame_length(header: [u8; FRAME_HEADER_BYTES]) -> Result<(usize, usize), Fault> {
    let header = u64::from_le_bytes(header);
    let flags = header >> LENGTH_BITS;
    let length = usize::try_from(header & ((1 << LENGTH_BITS) - 1)).map_err(|_| Fault("the length is impossible"))?;
    let padding = length.wrapping_neg() % FRAME_HEADER_BYTES;
    let expected = if padding == 0 { 0 } else { PADDED | padding as u64 };
    if flags != expected {
        return Err(Fault("the padding does not match the length"));
    }
    Ok((length, padding))
}

fn decode_envelope(envelope: &[u8], crc: u32) -> Result<(Decoded, u32), Fault> {
    let mut fields = Fields(envelope);
    let kind = fields.number(1)?;
    let stored = u32::try_from(fields.number(2)?).map_err(|_| Fault("the checksum has more than 32 bits"))?;
    let data = if fields.0.len() > END_FIELD.len() { fields.bytes(3)? } else { &[] };
    if fields.0 != END_FIELD {
        return Err(Fault("the record does not end where its length says"));
    }
    if kind == CHECKSUM {
        return if data.is_empty() {
            Ok((Decoded::Checksum, stored))
        } else {
            Err(Fault("a checksum record has data"))
        };
    }
    if crc32c_append(crc, data) != stored {
        return Err(Fault("the checksum does not match"));
    }
    Ok((decode_data(kind, data)?, stored))
}

fn decode_data(kind: u64, data: &[u8]) -> Result<Decoded, Fault> {
    let mut fields = Fields(data);
    let record = match kind {
        METADATA => Decoded::Metadata(Bytes::copy_from_slice(fields.bytes(1)?)),
        ENTRY => {
            let kind = u32::try_from(fields.number(1)?).map_err(|_| Fault("the kind has more than 32 bits"))?;
            let (term, index) = (fields.number(2)?, fields.number(3)?);
            let data = Bytes::copy_from_slice(fields.bytes(4)?);
            Decoded::Record(LogRecord::Entry(LogEntry { index, term, kind, data }))
        }
        HARD_STATE => Decoded::Record(LogRecord::HardState(Bytes::copy_from_slice(fields.bytes(2)?))),
        PURGE => Decoded::Record(LogRecord::Purge { index: fields.number(1)?, term: fields.number(2)? }),
        TRUNCATE => Decoded::Record(LogRecord::Truncate { last_index: fields.number(1)? }),
        STAMPS => Decoded::Stamps(fields.stamps()?),
        _ => return Err(Fault("the type of the record is unknown")),
    };
    if !fields.0.is_empty() {
        return Err(Fault("the data of the record is longer than its type allows"));
    }
    Ok(record)
}

/// Returns `true` if `available`, the first bytes of an incomplete envelope, can belong to an envelope of this
/// `length`. Missing fields are assumed to be correct.
pub(super) fn could_begin_envelope(available: &[u8], length: usize) -> bool {
    let mut fields = Fields(available);
    let head = (|| {
        fields.number(1)?;
        fields.number(2)?;
        if fields.0.first() == Some(&END_FIELD[0]) {
            return Ok(0);
        }
        fields.length(3)
    })();
    match head {
        Ok(data_bytes) => (available.len() - fields.0.len())
            .checked_add(data_bytes)
            .and_then(|bytes| bytes.checked_add(END_FIELD.len()))
            .is_some_and(|bytes| bytes == length),
        Err(fault) => fault == RAN_OUT,
    }
}

const RAN_OUT: Fault = Fault("a field ends after its record");

/// Reader of protobuf fields, which must have a fixed order.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn number(&mut self, field: u8) -> Result<u64, Fault> {
        self.tag(field << 3)?;
        self.varint()
    }

    fn bytes(&mut self, field: u8) -> Result<&'a [u8], Fault> {
        let length = self.length(field)?;
        let (bytes, rest) = self.0.split_at_checked(length).ok_or(RAN_OUT)?;
        self.0 = rest;
        Ok(bytes)
    }

    fn stamps(&mut self) -> Result<Stamps, Fault> {
        let sequence = self.number(5)?;
        let (&[own, former], []) = self.bytes(6)?.as_chunks::<8>() else {
            return Err(Fault("the stamps have a wrong length"));
        };
        Ok(Stamps { sequence, own, former: Some(former).filter(|former| *former != [0; 8]) })
    }

    fn length(&mut self, field: u8) -> Result<usize, Fault> {
        self.tag(field << 3 | 2)?;
        usize::try_from(self.varint()?).map_err(|_| Fault("the length of a field is impossible"))
    }

    fn tag(&mut self, expected: u8) -> Result<(), Fault> {
        if self.byte()? == expected { Ok(()) } else { Err(Fault("unexpected field")) }
    }

    fn varint(&mut self) -> Result<u64, Fault> {
        let mut value = 0_u64;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                break;
            }
            value |= bits << shift;
            if byte < 0x80 {
                let minimal = byte != 0 || shift == 0;
                return if minimal { Ok(value) } else { Err(Fault("varint is not in its shortest form")) };
            }
        }
        Err(Fault("a number has more than 64 bits"))
    }

    fn byte(&mut self) -> Result<u8, Fault> {
        let (byte, rest) = self.0.split_first().ok_or(RAN_OUT)?;
        self.0 = rest;
        Ok(*byte)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    fn entry(index: u64, data: &'static [u8]) -> LogRecord {
        LogRecord::Entry(LogEntry { index, term: 2, kind: 0, data: Bytes::from_static(data) })
    }

    #[test]
    fn golden_frames() {
        let mut out = Vec::new();
        let mut encoder = Encoder::new(0);
        encoder.checksum(&mut out);
        // Six bytes of envelope (type 4, checksum 0, end) and two bytes of padding.
        assert_eq!(out, [6, 0, 0, 0, 0, 0, 0, 0x82, 0x08, 4, 0x10, 0, 0x20, 0x7f, 0, 0]);

        // 0xe3069283 is the standard check value of CRC-32C.
        assert_eq!(crc32c_append(0, b"123456789"), 0xe306_9283);
        out.clear();
        encoder.record(&mut out, &entry(3, b"ab"));
        let data = [0x08, 0, 0x10, 2, 0x18, 3, 0x22, 2, b'a', b'b'];
        let crc = crc32c_append(0, &data);
        assert!(crc >= 1 << 28, "the varint below has five bytes");
        let varint = [
            crc as u8 | 0x80,
            (crc >> 7) as u8 | 0x80,
            (crc >> 14) as u8 | 0x80,
            (crc >> 21) as u8 | 0x80,
            (crc >> 28) as u8,
        ];
        let mut expected = vec![22, 0, 0, 0, 0, 0, 0, 0x82, 0x08, 2, 0x10];
        expected.extend(varint);
        expected.extend([0x1a, 10]);
        expected.extend(data);
        expected.extend([0x20, 0x7f, 0, 0]);
        assert_eq!(out, expected);
    }

    #[test]
    fn aligned_envelope_has_no_padding_flag() {
        let mut out = Vec::new();
        let lengths: Vec<u8> = (0..8)
            .map(|padding| {
                out.clear();
                Encoder::new(0).record(&mut out, &LogRecord::HardState(Bytes::from(vec![1; padding])));
                assert_eq!(out.len() % 8, 0);
                out[7]
            })
            .collect();
        assert!(lengths.contains(&0) && lengths.contains(&0x87), "{lengths:x?}");
    }

    #[test]
    fn detects_any_flipped_bit() {
        let records = [
            entry(1, b"some payload \0\0\0"),
            LogRecord::HardState(Bytes::from_static(b"\x08\x01\x10\x02")),
            LogRecord::HardState(Bytes::new()),
            LogRecord::Truncate { last_index: 0 },
            LogRecord::Purge { index: 7, term: 0 },
        ];
        for record in &records {
            let mut out = Vec::new();
            Encoder::new(9).record(&mut out, record);
            for bit in 0..out.len() * 8 {
                out[bit / 8] ^= 1 << (bit % 8);
                assert!(!matches!(decode_frame(&out, 0, 9), Ok(Some(_))), "{record:?} bit {bit}");
                out[bit / 8] ^= 1 << (bit % 8);
            }
        }
    }

    #[test]
    fn rejects_a_length_beyond_the_file() {
        let mut bytes = vec![0xf8, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0];
        bytes.extend([0; 64]);
        assert_eq!(decode_frame(&bytes, 0, 0), Err(Fault("the file ends within a record")));
    }

    fn any_record() -> impl Strategy<Value = LogRecord> {
        let data = proptest::collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from);
        prop_oneof![
            (any::<u64>(), any::<u64>(), any::<u32>(), data.clone())
                .prop_map(|(index, term, kind, data)| LogRecord::Entry(LogEntry { index, term, kind, data })),
            data.prop_map(LogRecord::HardState),
            any::<u64>().prop_map(|last_index| LogRecord::Truncate { last_index }),
            (any::<u64>(), any::<u64>()).prop_map(|(index, term)| LogRecord::Purge { index, term }),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn records_round_trip(records in proptest::collection::vec(any_record(), 1..8), crc: u32) {
            let mut out = Vec::new();
            let mut encoder = Encoder::new(crc);
            records.iter().for_each(|record| encoder.record(&mut out, record));
            let (mut offset, mut rolling) = (0, crc);
            for record in &records {
                let frame = decode_frame(&out, offset, rolling).unwrap().unwrap();
                prop_assert_eq!(frame.record, Decoded::Record(record.clone()));
                (offset, rolling) = (frame.next, frame.crc);
            }
            prop_assert_eq!(offset, out.len());
            prop_assert_eq!(decode_frame(&out, offset, rolling), Ok(None));
        }

        #[test]
        fn any_bytes_decode_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64), crc: u32) {
            let _ = decode_frame(&bytes, 0, crc);
            could_begin_envelope(&bytes, bytes.len());
            find_stamps(&bytes);
            decode_envelope(&bytes, crc).ok();
            for kind in 0..8 {
                decode_data(kind, &bytes).ok();
            }
        }
    }
}
