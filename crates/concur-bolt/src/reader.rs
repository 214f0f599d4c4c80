//! The bbolt file reader. The input is untrusted, so every number is validated before use.

use crate::{
    BRANCH_PAGE, BUCKET_FLAG, BUCKET_HEADER_BYTES, BoltError, ELEMENT_BYTES, KEY_BYTES_MAX, LEAF_PAGE, MAGIC, META_BYTES, META_PAGE,
    PAGE_HEADER_BYTES, VALUE_BYTES_MAX, VERSION, fnv1a,
};
use bytes::{Buf, Bytes};
use std::io::{ErrorKind, Read, Seek, SeekFrom};

/// bbolt uses the writer's OS page size: usually 4 KiB, more on some machines.
const PAGE_BYTES_RANGE: std::ops::RangeInclusive<u64> = 1024..=65536;
/// A deeper tree would hold more entries than any file can.
const DEPTH_MAX: usize = 32;
/// The maximum size of a page with its overflow pages: the largest value plus headers.
const PAGE_SPAN_BYTES_MAX: u64 = VALUE_BYTES_MAX as u64 + (1 << 20);

/// A read-only bbolt database.
#[derive(Debug)]
pub struct Reader<R> {
    file: R,
    page_bytes: u64,
    pages: u64,
    root: u64,
    transaction: u64,
}

/// An entry of a leaf.
#[derive(Debug, Clone)]
struct Element {
    is_bucket: bool,
    key: Bytes,
    value: Bytes,
}

impl<R: Read + Seek> Reader<R> {
    /// Reads the meta pages. The database occupies the first `bytes` of the file.
    pub fn open(mut file: R, bytes: u64) -> Result<Self, BoltError> {
        let first = read_meta(&mut file, 0, 0, bytes)?;
        // The first meta page gives the offset of the second. If the first is corrupt, try every valid page size.
        let known_size = first.as_ref().map(|meta| meta.page_bytes);
        let mut best = first;
        for size in (10..=16).map(|bits| 1 << bits).filter(|&size| known_size.is_none_or(|known_size| known_size == size)) {
            let second = read_meta(&mut file, 1, size, bytes)?.filter(|meta| meta.page_bytes == size);
            best = match (best, second) {
                (Some(a), Some(b)) => Some(if b.transaction > a.transaction { b } else { a }),
                (a, b) => a.or(b),
            };
        }
        let Meta { page_bytes, root, pages, transaction } = best.ok_or(BoltError::NotDatabase)?;
        if pages.checked_mul(page_bytes).is_none_or(|used| used > bytes) {
            return Err(BoltError::Damaged { page: 0, what: "the file is shorter than its page count" });
        }
        Ok(Self { file, page_bytes, pages, root, transaction })
    }

    /// The id of the file's last transaction.
    pub fn transaction(&self) -> u64 {
        self.transaction
    }

    /// The names of the buckets.
    pub fn buckets(&mut self) -> Result<Vec<Bytes>, BoltError> {
        self.root_elements()?.map(|element| element.map(|element| element.key)).collect()
    }

    /// The entries of a bucket, in key order; `None` if there is no such bucket.
    pub fn bucket(&mut self, name: &[u8]) -> Result<Option<Entries<'_, R>>, BoltError> {
        let root = self.root;
        let mut found = None;
        for element in self.root_elements()? {
            let element = element?;
            if !element.is_bucket {
                return Err(BoltError::Damaged { page: root, what: "the root contains an element that is not a bucket" });
            }
            if element.key == name {
                found = Some(element.value);
            }
        }
        let Some(mut bucket) = found else { return Ok(None) };
        if bucket.len() < BUCKET_HEADER_BYTES {
            return Err(BoltError::Damaged { page: root, what: "a bucket header is truncated" });
        }
        let page = bucket.get_u64_le();
        bucket.advance(BUCKET_HEADER_BYTES - 8);
        let mut elements = TreeCursor::new(self, page);
        if page == 0 {
            // An inline bucket: the leaf follows the bucket header.
            let leaf = Page::parse(root, bucket)?;
            if leaf.kind != LEAF_PAGE || leaf.overflow != 0 {
                return Err(BoltError::Damaged { page: root, what: "an inline bucket is not a leaf" });
            }
            elements.stack = vec![StackFrame { page: leaf, next: 0 }];
        } else {
            elements.pending_root = Some(page);
        }
        Ok(Some(Entries(elements)))
    }

    fn root_elements(&mut self) -> Result<TreeCursor<'_, R>, BoltError> {
        let root = self.root;
        Ok(TreeCursor { pending_root: Some(root), ..TreeCursor::new(self, root) })
    }

    /// Reads a page with its overflow pages.
    fn read_page(&mut self, number: u64) -> Result<Page, BoltError> {
        let damaged = |what| BoltError::Damaged { page: number, what };
        if number < 2 || number >= self.pages {
            return Err(damaged("the page number is out of range"));
        }
        // `open` has checked that all pages are within the file.
        let at = number * self.page_bytes;
        let mut header = [0; PAGE_HEADER_BYTES];
        read_at(&mut self.file, at, &mut header).map_err(|error| map_read_error(error, number))?;
        let overflow = u64::from(u32::from_le_bytes([header[12], header[13], header[14], header[15]]));
        let span = overflow + 1;
        if span > self.pages - number || span * self.page_bytes > PAGE_SPAN_BYTES_MAX {
            return Err(damaged("its overflow count is out of range"));
        }
        let mut bytes = vec![0; (span * self.page_bytes) as usize];
        read_at(&mut self.file, at, &mut bytes).map_err(|error| map_read_error(error, number))?;
        let page = Page::parse(number, bytes.into())?;
        if page.number != number {
            return Err(damaged("its header has a different page number"));
        }
        Ok(page)
    }
}

/// An iterator over the entries of one bucket. It ends after the first error.
#[derive(Debug)]
pub struct Entries<'r, R>(TreeCursor<'r, R>);

impl<R: Read + Seek> Iterator for Entries<'_, R> {
    type Item = Result<(Bytes, Bytes), BoltError>;

    fn next(&mut self) -> Option<Self::Item> {
        let root = self.0.root;
        let element = self.0.next()?;
        Some(element.and_then(|element| match element.is_bucket {
            false => Ok((element.key, element.value)),
            true => Err(BoltError::Damaged { page: root, what: "nested buckets are not supported" }),
        }))
    }
}

/// Traverses a tree without recursion.
#[derive(Debug)]
struct TreeCursor<'r, R> {
    reader: &'r mut Reader<R>,
    root: u64,
    /// The root page, until it has been entered.
    pending_root: Option<u64>,
    /// The pages from the root down, each with the index of its next element.
    stack: Vec<StackFrame>,
    /// How many more pages may be visited. A valid tree has no more pages than the file.
    page_budget: u64,
    last_key: Option<Bytes>,
}

#[derive(Debug)]
struct StackFrame {
    page: Page,
    next: usize,
}

impl<'r, R: Read + Seek> TreeCursor<'r, R> {
    fn new(reader: &'r mut Reader<R>, root: u64) -> Self {
        let page_budget = reader.pages;
        Self { reader, root, pending_root: None, stack: Vec::new(), page_budget, last_key: None }
    }

    fn enter(&mut self, number: u64) -> Result<(), BoltError> {
        let damaged = |what| BoltError::Damaged { page: number, what };
        if self.stack.len() >= DEPTH_MAX {
            return Err(damaged("the tree is too deep"));
        }
        let page = self.reader.read_page(number)?;
        if page.kind != LEAF_PAGE && page.kind != BRANCH_PAGE {
            return Err(damaged("it is neither leaf nor branch"));
        }
        if page.kind == BRANCH_PAGE && page.count == 0 {
            return Err(damaged("a branch has no children"));
        }
        let span = page.overflow + 1;
        self.page_budget = self.page_budget.checked_sub(span).ok_or_else(|| damaged("the tree has more pages than the file"))?;
        self.stack.push(StackFrame { page, next: 0 });
        Ok(())
    }

    fn step(&mut self) -> Result<Option<Element>, BoltError> {
        if let Some(root) = self.pending_root.take() {
            self.enter(root)?;
        }
        while let Some(frame) = self.stack.last_mut() {
            let at = frame.next;
            if at == frame.page.count {
                self.stack.pop();
                continue;
            }
            frame.next += 1;
            if frame.page.kind == BRANCH_PAGE {
                let child = frame.page.child(at)?;
                self.enter(child)?;
                continue;
            }
            let element = frame.page.element(at)?;
            if self.last_key.as_ref().is_some_and(|last| *last >= element.key) {
                return Err(frame.page.damaged("its keys are not in order"));
            }
            self.last_key = Some(element.key.clone());
            return Ok(Some(element));
        }
        Ok(None)
    }
}

impl<R: Read + Seek> Iterator for TreeCursor<'_, R> {
    type Item = Result<Element, BoltError>;

    fn next(&mut self) -> Option<Self::Item> {
        let step = self.step();
        if step.is_err() {
            self.stack.clear();
        }
        step.transpose()
    }
}

/// A page with its overflow pages.
#[derive(Debug)]
struct Page {
    number: u64,
    kind: u16,
    count: usize,
    overflow: u64,
    bytes: Bytes,
}

impl Page {
    /// `at` is the page's number or, for an inline leaf, that of the containing page.
    fn parse(at: u64, bytes: Bytes) -> Result<Self, BoltError> {
        let damaged = |what| BoltError::Damaged { page: at, what };
        if bytes.len() < PAGE_HEADER_BYTES {
            return Err(damaged("the page header is truncated"));
        }
        let mut fields = &bytes[..PAGE_HEADER_BYTES];
        let (number, kind, count, overflow) = (fields.get_u64_le(), fields.get_u16_le(), fields.get_u16_le(), fields.get_u32_le());
        let count = usize::from(count);
        if PAGE_HEADER_BYTES + count * ELEMENT_BYTES > bytes.len() {
            return Err(damaged("its element count exceeds the page size"));
        }
        Ok(Self { number, kind, count, overflow: u64::from(overflow), bytes })
    }

    fn damaged(&self, what: &'static str) -> BoltError {
        BoltError::Damaged { page: self.number, what }
    }

    /// The fields of an element. The index must be in range.
    fn element_fields(&self, at: usize) -> &[u8] {
        let start = PAGE_HEADER_BYTES + at * ELEMENT_BYTES;
        &self.bytes[start..start + ELEMENT_BYTES]
    }

    fn child(&self, at: usize) -> Result<u64, BoltError> {
        let mut fields = &self.element_fields(at)[8..];
        Ok(fields.get_u64_le())
    }

    fn element(&self, at: usize) -> Result<Element, BoltError> {
        let mut fields = self.element_fields(at);
        let (flags, position, key, value) = (fields.get_u32_le(), fields.get_u32_le(), fields.get_u32_le(), fields.get_u32_le());
        let [position, key, value] = [position, key, value].map(|number| number as usize);
        if flags & !BUCKET_FLAG != 0 {
            return Err(self.damaged("an element has unknown flags"));
        }
        if key > KEY_BYTES_MAX || value > VALUE_BYTES_MAX {
            return Err(self.damaged("an element is too long"));
        }
        let start = PAGE_HEADER_BYTES + at * ELEMENT_BYTES + position;
        let data_start = PAGE_HEADER_BYTES + self.count * ELEMENT_BYTES;
        if start < data_start || start + key + value > self.bytes.len() {
            return Err(self.damaged("an element lies outside the page"));
        }
        let value_start = start + key;
        Ok(Element {
            is_bucket: flags == BUCKET_FLAG,
            key: self.bytes.slice(start..value_start),
            value: self.bytes.slice(value_start..value_start + value),
        })
    }
}

struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

/// Reads a meta page; `None` if it is not valid.
fn read_meta(file: &mut (impl Read + Seek), number: u64, page_bytes: u64, bytes: u64) -> Result<Option<Meta>, BoltError> {
    let at = number * page_bytes;
    let mut page = [0; PAGE_HEADER_BYTES + META_BYTES];
    if at + page.len() as u64 > bytes {
        return Ok(None);
    }
    read_at(file, at, &mut page).map_err(|error| map_read_error(error, number))?;
    let (mut header, mut meta) = page.split_at(PAGE_HEADER_BYTES);
    let (frame, kind) = (header.get_u64_le(), header.get_u16_le());
    let checksum = fnv1a(&meta[..META_BYTES - 8]);
    let (magic, version, size, _flags) = (meta.get_u32_le(), meta.get_u32_le(), meta.get_u32_le(), meta.get_u32_le());
    let (root, _sequence, _free, pages, transaction) =
        (meta.get_u64_le(), meta.get_u64_le(), meta.get_u64_le(), meta.get_u64_le(), meta.get_u64_le());
    let page_bytes = u64::from(size);
    let valid = magic == MAGIC && version == VERSION && meta.get_u64_le() == checksum && frame == number && kind == META_PAGE;
    let is_size_valid = page_bytes.is_power_of_two() && PAGE_BYTES_RANGE.contains(&page_bytes);
    Ok((valid && is_size_valid).then_some(Meta { page_bytes, root, pages, transaction }))
}

fn read_at(file: &mut (impl Read + Seek), at: u64, buffer: &mut [u8]) -> std::io::Result<()> {
    file.seek(SeekFrom::Start(at))?;
    file.read_exact(buffer)
}

/// A premature end of file is corruption, not an I/O error.
fn map_read_error(error: std::io::Error, page: u64) -> BoltError {
    match error.kind() {
        ErrorKind::UnexpectedEof => BoltError::Damaged { page, what: "the file ends before this page" },
        _ => BoltError::Io(error),
    }
}
