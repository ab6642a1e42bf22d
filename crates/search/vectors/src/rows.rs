//! A table that grows in chunks, so that growth never copies or doubles a large allocation.

const CHUNK_BYTES: usize = 256 << 10;

/// A growable table of fixed-width rows. New rows are filled with default values.
pub(crate) struct Rows<T> {
    chunks: Vec<Vec<T>>,
    width: usize,
    /// A full chunk has `1 << shift` rows.
    shift: u32,
    len: u32,
}

impl<T: Default> Rows<T> {
    pub fn new(width: usize) -> Self {
        let shift = (CHUNK_BYTES / (width * size_of::<T>())).max(1).ilog2();
        Rows { chunks: Vec::new(), width, shift, len: 0 }
    }

    pub fn len(&self) -> u32 {
        self.len
    }

    pub fn grow_to(&mut self, len: u32) {
        while self.len < len {
            let (chunk, start) = self.locate(self.len);
            if chunk == self.chunks.len() {
                self.chunks.push(Vec::new());
            }
            let items = &mut self.chunks[chunk];
            if start == items.len() {
                // The first chunk grows by doubling, so that a small index uses little memory.
                let size =
                    if chunk == 0 { self.width.max(2 * start) } else { self.width << self.shift };
                items.reserve_exact(size - start);
                items.resize_with(size, T::default);
            }
            self.len += 1;
        }
    }

    #[inline]
    pub fn row(&self, row: u32) -> &[T] {
        let (chunk, start) = self.locate(row);
        &self.chunks[chunk][start..start + self.width]
    }

    pub fn row_mut(&mut self, row: u32) -> &mut [T] {
        let (chunk, start) = self.locate(row);
        &mut self.chunks[chunk][start..start + self.width]
    }

    pub fn memory_usage(&self) -> usize {
        self.chunks.len() * self.chunks.first().map_or(0, Vec::len) * size_of::<T>()
    }

    #[inline]
    fn locate(&self, row: u32) -> (usize, usize) {
        ((row >> self.shift) as usize, (row & ((1 << self.shift) - 1)) as usize * self.width)
    }
}

/// Indexing returns the first item of a row, which is convenient for single-column tables.
impl<T: Default> std::ops::Index<u32> for Rows<T> {
    type Output = T;

    #[inline]
    fn index(&self, row: u32) -> &T {
        let (chunk, start) = self.locate(row);
        &self.chunks[chunk][start]
    }
}

impl<T: Default> std::ops::IndexMut<u32> for Rows<T> {
    fn index_mut(&mut self, row: u32) -> &mut T {
        &mut self.row_mut(row)[0]
    }
}
