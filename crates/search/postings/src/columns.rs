//! Columnar storage with one value per document, laid out so that values can be read without
//! decoding.
//!
//! ```text
//!  file     │ column │ column │ … │ for each: end of its values u32, its end u32 │ columns u32 │ documents u32 │
//!  column   │ values │ the end of each value u32, unless all have the same length │
//! ```

use std::io::{self, Write};

use crate::error::Result;
use crate::files::ChecksummedFile;

type Number = [u8; 4];

fn read(number: &Number) -> usize {
    u32::from_le_bytes(*number) as usize
}

fn encode(number: usize) -> Number {
    u32::try_from(number).expect("a layer is far smaller than 4 GiB").to_le_bytes()
}

/// A view of one column of a layer, which maps each document to a byte string.
#[derive(Clone, Copy, Default)]
pub struct Column<'l> {
    values: &'l [u8],
    /// The end offset of each document's value. Documents beyond the last offset have empty values.
    ends: &'l [Number],
    /// The fixed length of every value, used when `ends` is empty.
    width: usize,
    /// The document number of the first document in the layer.
    pub(crate) base: u32,
}

impl<'l> Column<'l> {
    #[inline]
    pub fn get(&self, document: u32) -> &'l [u8] {
        let place = (document - self.base) as usize;
        match self.ends.get(place) {
            Some(end) => &self.values[self.ends[..place].last().map_or(0, read)..read(end)],
            None => &self.values[place * self.width..][..self.width],
        }
    }

    /// Returns whether every value in the column is empty.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }
}

#[derive(Default)]
pub(crate) struct ColumnBuilder {
    values: Vec<u8>,
    ends: Vec<Number>,
}

impl ColumnBuilder {
    pub fn append(&mut self, document: u32, bytes: &[u8]) {
        self.ends.resize(document as usize, encode(self.values.len()));
        self.values.extend_from_slice(bytes);
        self.ends.push(encode(self.values.len()));
    }

    pub fn column(&self) -> Column<'_> {
        Column { values: &self.values, ends: &self.ends, ..Column::default() }
    }
}

/// The table at the end of a column file, which records the offsets of its columns.
#[derive(Default)]
pub(crate) struct ColumnTable {
    ends: Vec<[Number; 2]>,
    pub documents: u32,
}

impl ColumnTable {
    pub fn read(file: &ChecksummedFile) -> Result<ColumnTable> {
        let end = file.length().saturating_sub(8);
        let counts = file.read(end..end + 8)?.as_chunks().0;
        let table = file.read(end.saturating_sub(8 * read(&counts[0]))..end)?;
        let ends = table.as_chunks().0.as_chunks().0.to_vec();
        Ok(ColumnTable { ends, documents: read(&counts[1]) as u32 })
    }

    pub fn column_count(&self) -> usize {
        self.ends.len()
    }

    fn start_of(&self, number: usize) -> usize {
        self.ends[..number].last().map_or(0, |[_, end]| read(end))
    }

    pub fn column<'f>(&self, file: &'f ChecksummedFile, number: usize) -> Result<Column<'f>> {
        let Some([middle, end]) = self.ends.get(number) else { return Ok(Column::default()) };
        let start = self.start_of(number);
        let (values, ends) = file.read(start..read(end))?.split_at(read(middle) - start);
        let width = if ends.is_empty() { values.len() / self.documents as usize } else { 0 };
        Ok(Column { values, ends: ends.as_chunks().0, width, base: 0 })
    }

    /// Writes the next column.
    pub fn write_column<'v>(
        &mut self,
        file: &mut impl Write,
        values: impl Iterator<Item = &'v [u8]> + Clone,
    ) -> io::Result<()> {
        let mut length = 0;
        let mut width = None;
        let mut has_ends = false;
        for value in values.clone() {
            file.write_all(value)?;
            length += value.len();
            has_ends |= *width.get_or_insert(value.len()) != value.len();
        }
        let middle = self.start_of(self.ends.len()) + length;
        let mut end_of_value = 0;
        let mut end = middle;
        for value in values.take_while(|_| has_ends) {
            end_of_value += value.len();
            end += size_of::<Number>();
            file.write_all(&encode(end_of_value))?;
        }
        self.ends.push([middle, end].map(encode));
        Ok(())
    }

    pub fn write(&self, file: &mut impl Write) -> io::Result<()> {
        file.write_all(self.ends.as_flattened().as_flattened())?;
        file.write_all([self.ends.len(), self.documents as usize].map(encode).as_flattened())
    }
}
