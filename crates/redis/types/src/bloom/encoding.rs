//! Serialization of Bloom filters. The stored state is little-endian and doubles as the first chunk
//! of `BF.SCANDUMP`.
//!
//! ```text
//!  state   items u64 │ layers u32 │ flags u32 │ expansion u32 │ layer …
//!  layer   bytes u64 │ bits u64 │ items u64 │ error rate f64 │ bits per item f64 │ hashes u32 │ capacity u64 │ 0 u8
//! ```
//!
//! Early releases of RedisBloom used 32-bit hashes or rounded sizes to powers of two. Their filters
//! have different flags and are rejected.

use aryavarth_resp::{Command, cmd};

use super::Bloom;
use super::layer::Layer;
use crate::module::{ChunkLoader, DataType};
use crate::rdb::ModuleField::{Body, Double, Unsigned};
use crate::rdb::{ModuleField, ModuleReader};
use crate::types::TypeInfo;

/// The flags of a scalable filter with exact sizes and 64-bit hashes.
const GROWING: u32 = 0b0101;
const FIXED: u32 = GROWING | 0b1000;

impl Bloom {
    /// Returns the command that creates a filter with this state and all bits clear.
    pub fn create_command(key: &[u8], state: &[u8]) -> Command {
        cmd("BF.LOADCHUNK").arg(key).number_arg(1).arg(state)
    }

    /// Returns the `BF.LOADCHUNK` command that writes `bytes` at `offset` of a filter. The bytes
    /// must lie within a single layer. The command's cursor argument is their end offset plus one.
    pub fn build_loadchunk_command(key: &[u8], offset: usize, bytes: &[u8]) -> Command {
        cmd("BF.LOADCHUNK").arg(key).number_arg((offset + bytes.len() + 1) as u64).arg(bytes)
    }

    fn flags(&self) -> u32 {
        if self.may_grow { GROWING } else { FIXED }
    }

    fn without_layers(flags: u32, expansion: u32) -> Option<Bloom> {
        let may_grow = flags == GROWING && expansion > 0;
        (may_grow || flags == FIXED).then(|| Bloom { layers: Vec::new(), expansion, may_grow })
    }
}

impl DataType for Bloom {
    const INFO: TypeInfo = TypeInfo::new(8, "MBbloom--")
        .with_length_command("BF.CARD", "items")
        .with_summary_command("BF.INFO");
    const RDB_VERSION: u16 = 4;
    const LOADER: Option<ChunkLoader> =
        Some(ChunkLoader { create: Bloom::create_command, fill: Bloom::build_loadchunk_command });

    fn decode(state: &[u8]) -> Option<Bloom> {
        let (header, layers) = state.split_at_checked(20)?;
        let word = |at| field(header, at).map(u32::from_le_bytes);
        let mut filter = Bloom::without_layers(word(12)?, word(16)?)?;
        for layer in layers.chunks(53) {
            let number = |at| field(layer, at).map(u64::from_le_bytes);
            filter.push(Layer {
                start: 0,
                length: number(0)?.try_into().ok()?,
                items: number(16)?,
                error_rate: f64::from_bits(number(24)?),
                bits_per_item: f64::from_bits(number(32)?),
                capacity: number(44)?,
            })?;
        }
        // The remaining fields are derived from the parsed ones, so validate them by re-encoding
        // the filter.
        (!layers.is_empty() && filter.encode() == state).then_some(filter)
    }

    fn encode(&self) -> Vec<u8> {
        let mut state = self.item_count().to_le_bytes().to_vec();
        let words = [self.layers.len() as u32, self.flags(), self.expansion];
        state.extend(words.map(u32::to_le_bytes).as_flattened());
        for it in &self.layers {
            state.extend(
                [it.length as u64, it.bit_count(), it.items].map(u64::to_le_bytes).as_flattened(),
            );
            state.extend([it.error_rate, it.bits_per_item].map(f64::to_le_bytes).as_flattened());
            state.extend(it.hash_function_count().to_le_bytes());
            state.extend(it.capacity.to_le_bytes());
            state.push(0);
        }
        state
    }

    fn body_length(&self) -> usize {
        self.end()
    }

    fn read_rdb(from: &mut ModuleReader<'_, '_>) -> Option<Bloom> {
        let items = from.read_unsigned()?;
        let layers = from.read_unsigned()?;
        let mut word = || u32::try_from(from.read_unsigned()?).ok();
        let mut filter = Bloom::without_layers(word()?, word()?)?;
        for _ in 0..layers {
            let capacity = from.read_unsigned()?;
            let error_rate = from.read_double()?;
            let hashes = from.read_unsigned()?;
            let bits_per_item = from.read_double()?;
            let bits = from.read_unsigned()?;
            let power_of_two = from.read_unsigned()?;
            let length = from.read_string_into_body()?;
            let items = from.read_unsigned()?;
            let layer = Layer { start: 0, length, items, capacity, error_rate, bits_per_item };
            if (hashes, bits, power_of_two)
                != (layer.hash_function_count().into(), layer.bit_count(), 0)
            {
                return None;
            }
            filter.push(layer)?;
        }
        (from.version() == Bloom::RDB_VERSION && filter.item_count() == items).then_some(filter)
    }

    fn write_rdb(&self) -> Vec<ModuleField> {
        let header = [
            self.item_count(),
            self.layers.len() as u64,
            self.flags().into(),
            self.expansion.into(),
        ];
        let layers = self.layers.iter().flat_map(|it| {
            [
                Unsigned(it.capacity),
                Double(it.error_rate),
                Unsigned(it.hash_function_count().into()),
                Double(it.bits_per_item),
                Unsigned(it.bit_count()),
                Unsigned(0),
                Body(it.byte_range()),
                Unsigned(it.items),
            ]
        });
        header.map(Unsigned).into_iter().chain(layers).collect()
    }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}
