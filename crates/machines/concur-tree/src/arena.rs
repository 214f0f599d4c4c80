//! `Arena` stores values under 32-bit indexes. It grows in chunks, so a large tree is never copied and wastes little capacity.

use std::ops::{Index, IndexMut};

const CHUNK_LEN: usize = 4096;

#[derive(Debug)]
pub(crate) struct Arena<T> {
    chunks: Vec<Vec<Option<T>>>,
    vacant: Vec<u32>,
    len: usize,
}

impl<T> Default for Arena<T> {
    fn default() -> Self {
        Self { chunks: Vec::new(), vacant: Vec::new(), len: 0 }
    }
}

impl<T> Arena<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn insert(&mut self, value: T) -> u32 {
        let index = self.vacant.pop().unwrap_or_else(|| {
            if self.len.is_multiple_of(CHUNK_LEN) {
                self.chunks.push(Vec::new());
            }
            self.chunks[self.len / CHUNK_LEN].push(None);
            self.len as u32
        });
        *self.slot(index) = Some(value);
        self.len += 1;
        index
    }

    pub(crate) fn remove(&mut self, index: u32) -> T {
        self.len -= 1;
        self.vacant.push(index);
        self.slot(index).take().expect("the index is in use")
    }

    fn slot(&mut self, index: u32) -> &mut Option<T> {
        &mut self.chunks[index as usize / CHUNK_LEN][index as usize % CHUNK_LEN]
    }
}

impl<T> Index<u32> for Arena<T> {
    type Output = T;

    fn index(&self, index: u32) -> &T {
        self.chunks[index as usize / CHUNK_LEN][index as usize % CHUNK_LEN].as_ref().expect("the index is in use")
    }
}

impl<T> IndexMut<u32> for Arena<T> {
    fn index_mut(&mut self, index: u32) -> &mut T {
        self.slot(index).as_mut().expect("the index is in use")
    }
}
