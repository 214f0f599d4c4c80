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
    page_count: u64,
    root_page: u64,
    transaction_id: u64,
}

/// An entry of a leaf.
#[derive(Debug, Clone)]
struct Element {
    is_bucket: bool,
    key: Bytes,
    value: Bytes,
}

impl<R: Read + Seek> Reader<R> {
    /// Reads the meta pages. The database occupies the first `database_bytes` of the file.
    pub fn open(mut file: R, database_bytes: u64) -> Result<Self, BoltError> {
        let first_meta = read_meta(&mut file, 0, 0, database_bytes)?;
        // The first meta page gives the offset of the second. If the first is corrupt, try every valid page size.
        let known_size = first_meta.as_ref().map(|meta| meta.page_bytes);
        let mut newest_meta = first_meta;
        for candidate_size in
            (10..=16).map(|bits| 1 << bits).filter(|&candidate_size| known_size.is_none_or(|known_size| known_size == candidate_size))
        {
            let second_meta = read_meta(&mut file, 1, candidate_size, database_bytes)?.filter(|meta| meta.page_bytes == candidate_size);
            newest_meta = match (newest_meta, second_meta) {
                (Some(a), Some(b)) => Some(if b.transaction_id > a.transaction_id { b } else { a }),
                (a, b) => a.or(b),
            };
        }
        let Meta { page_bytes, root_page, page_count, transaction_id } = newest_meta.ok_or(BoltError::NotDatabase)?;
        if page_count.checked_mul(page_bytes).is_none_or(|used_bytes| used_bytes > database_bytes) {
            return Err(BoltError::Damaged { page: 0, what: "the file is shorter than its page count" });
        }
        Ok(Self { file, page_bytes, page_count, root_page, transaction_id })
    }

    /// The id of the file's last transaction.
    pub fn transaction_id(&self) -> u64 {
        self.transaction_id
    }

    /// The names of the buckets.
    pub fn buckets(&mut self) -> Result<Vec<Bytes>, BoltError> {
        self.root_elements()?.map(|element| element.map(|element| element.key)).collect()
    }

    /// The entries of a bucket, in key order; `None` if there is no such bucket.
    pub fn bucket(&mut self, name: &[u8]) -> Result<Option<Entries<'_, R>>, BoltError> {
        let root = self.root_page;
        let mut bucket_value = None;
        for element in self.root_elements()? {
            let element = element?;
            if !element.is_bucket {
                return Err(BoltError::Damaged { page: root, what: "the root contains an element that is not a bucket" });
            }
            if element.key == name {
                bucket_value = Some(element.value);
            }
        }
        let Some(mut bucket) = bucket_value else { return Ok(None) };
        if bucket.len() < BUCKET_HEADER_BYTES {
            return Err(BoltError::Damaged { page: root, what: "a bucket header is truncated" });
        }
        let page = bucket.get_u64_le();
        bucket.advance(BUCKET_HEADER_BYTES - 8);
        let mut elements = TreeCursor::new(self, page);
        if page == 0 {
            // An inline bucket: the leaf follows the bucket header.
            let leaf = Page::parse(root, bucket)?;
            if leaf.kind != LEAF_PAGE || leaf.overflow_count != 0 {
                return Err(BoltError::Damaged { page: root, what: "an inline bucket is not a leaf" });
            }
            elements.stack = vec![StackFrame { page: leaf, next_index: 0 }];
        } else {
            elements.pending_root = Some(page);
        }
        Ok(Some(Entries(elements)))
    }

    fn root_elements(&mut self) -> Result<TreeCursor<'_, R>, BoltError> {
        let root = self.root_page;
        Ok(TreeCursor { pending_root: Some(root), ..TreeCursor::new(self, root) })
    }

    /// Reads a page with its overflow pages.
    fn read_page(&mut self, number: u64) -> Result<Page, BoltError> {
        let damaged_error = |what| BoltError::Damaged { page: number, what };
        if number < 2 || number >= self.page_count {
            return Err(damaged_error("the page number is out of range"));
        }
        // `open` has checked that all pages are within the file.
        let offset = number * self.page_bytes;
        let mut bytes = vec![0; self.page_bytes as usize];
        read_at(&mut self.file, offset, &mut bytes).map_err(|error| map_read_error(error, number))?;

        let overflow = u64::from(u32::from_le_bytes([bytes[12], bytes[13], bytes[14], bytes[15]]));
        let page_span = overflow + 1;
        if page_span > self.page_count - number || page_span * self.page_bytes > PAGE_SPAN_BYTES_MAX {
            return Err(damaged_error("its overflow count is out of range"));
        }
        bytes.resize((page_span * self.page_bytes) as usize, 0);
        self.file.read_exact(&mut bytes[self.page_bytes as usize..]).map_err(|error| map_read_error(error, number))?;

        let page = Page::parse(number, bytes.into())?;
        if page.number != number {
            return Err(damaged_error("its header has a different page number"));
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
        let root = self.0.root_page;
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
    root_page: u64,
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
    next_index: usize,
}

impl<'r, R: Read + Seek> TreeCursor<'r, R> {
    fn new(reader: &'r mut Reader<R>, root_page: u64) -> Self {
        let page_budget = reader.page_count;
        Self { reader, root_page, pending_root: None, stack: Vec::new(), page_budget, last_key: None }
    }

    fn push_page(&mut self, number: u64) -> Result<(), BoltError> {
        let damaged_error = |what| BoltError::Damaged { page: number, what };
        if self.stack.len() >= DEPTH_MAX {
            return Err(damaged_error("the tree is too deep"));
        }
        let page = self.reader.read_page(number)?;
        if page.kind != LEAF_PAGE && page.kind != BRANCH_PAGE {
            return Err(damaged_error("it is neither leaf nor branch"));
        }
        if page.kind == BRANCH_PAGE && page.element_count == 0 {
            return Err(damaged_error("a branch has no children"));
        }
        let page_span = page.overflow_count + 1;
        self.page_budget = self.page_budget.checked_sub(page_span).ok_or_else(|| damaged_error("the tree has more pages than the file"))?;
        self.stack.push(StackFrame { page, next_index: 0 });
        Ok(())
    }

    fn next_element(&mut self) -> Result<Option<Element>, BoltError> {
        if let Some(root) = self.pending_root.take() {
            self.push_page(root)?;
        }
        while let Some(frame) = self.stack.last_mut() {
            let index = frame.next_index;
            if index == frame.page.element_count {
                self.stack.pop();
                continue;
            }
            frame.next_index += 1;
            if frame.page.kind == BRANCH_PAGE {
                let child = frame.page.child(index)?;
                self.push_page(child)?;
                continue;
            }
            let element = frame.page.element(index)?;
            if self.last_key.as_ref().is_some_and(|last_key| *last_key >= element.key) {
                return Err(frame.page.damaged_error("its keys are not in order"));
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
        let step = self.next_element();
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
    element_count: usize,
    overflow_count: u64,
    bytes: Bytes,
}

impl Page {
    /// `page_number` is the page's number or, for an inline leaf, that of the containing page.
    fn parse(page_number: u64, bytes: Bytes) -> Result<Self, BoltError> {
        let damaged_error = |what| BoltError::Damaged { page: page_number, what };
        if bytes.len() < PAGE_HEADER_BYTES {
            return Err(damaged_error("the page header is truncated"));
        }
        let mut fields = &bytes[..PAGE_HEADER_BYTES];
        let (number, kind, count, overflow) = (fields.get_u64_le(), fields.get_u16_le(), fields.get_u16_le(), fields.get_u32_le());
        let element_count = usize::from(count);
        if PAGE_HEADER_BYTES + element_count * ELEMENT_BYTES > bytes.len() {
            return Err(damaged_error("its element count exceeds the page size"));
        }
        Ok(Self { number, kind, element_count, overflow_count: u64::from(overflow), bytes })
    }

    fn damaged_error(&self, what: &'static str) -> BoltError {
        BoltError::Damaged { page: self.number, what }
    }

    /// The fields of an element. The index must be in range.
    fn element_fields(&self, index: usize) -> &[u8] {
        let start = PAGE_HEADER_BYTES + index * ELEMENT_BYTES;
        &self.bytes[start..start + ELEMENT_BYTES]
    }

    fn child(&self, index: usize) -> Result<u64, BoltError> {
        let mut fields = &self.element_fields(index)[8..];
        Ok(fields.get_u64_le())
    }

    fn element(&self, index: usize) -> Result<Element, BoltError> {
        let mut fields = self.element_fields(index);
        let (flags, position, key_bytes, value_bytes) =
            (fields.get_u32_le(), fields.get_u32_le(), fields.get_u32_le(), fields.get_u32_le());
        let [position, key_bytes, value_bytes] = [position, key_bytes, value_bytes].map(|number| number as usize);
        if flags & !BUCKET_FLAG != 0 {
            return Err(self.damaged_error("an element has unknown flags"));
        }
        if key_bytes > KEY_BYTES_MAX || value_bytes > VALUE_BYTES_MAX {
            return Err(self.damaged_error("an element is too long"));
        }
        let start = PAGE_HEADER_BYTES + index * ELEMENT_BYTES + position;
        let data_start = PAGE_HEADER_BYTES + self.element_count * ELEMENT_BYTES;
        if start < data_start || start + key_bytes + value_bytes > self.bytes.len() {
            return Err(self.damaged_error("an element lies outside the page"));
        }
        let value_start = start + key_bytes;
        Ok(Element {
            is_bucket: flags == BUCKET_FLAG,
            key: self.bytes.slice(start..value_start),
            value: self.bytes.slice(value_start..value_start + value_bytes),
        })
    }
}

struct Meta {
    page_bytes: u64,
    root_page: u64,
    page_count: u64,
    transaction_id: u64,
}

/// Reads a meta page; `None` if it is not valid.
fn read_meta(file: &mut (impl Read + Seek), number: u64, page_bytes: u64, database_bytes: u64) -> Result<Option<Meta>, BoltError> {
    let offset = number * page_bytes;
    let mut page = [0; PAGE_HEADER_BYTES + META_BYTES];
    if offset + page.len() as u64 > database_bytes {
        return Ok(None);
    }
    read_at(file, offset, &mut page).map_err(|error| map_read_error(error, number))?;
    let (mut header, mut meta) = page.split_at(PAGE_HEADER_BYTES);
    let (header_page_number, kind) = (header.get_u64_le(), header.get_u16_le());
    let checksum = fnv1a(&meta[..META_BYTES - 8]);
    let (magic, version, size, _flags) = (meta.get_u32_le(), meta.get_u32_le(), meta.get_u32_le(), meta.get_u32_le());
    let (root_page, _sequence, _free, page_count, transaction_id) =
        (meta.get_u64_le(), meta.get_u64_le(), meta.get_u64_le(), meta.get_u64_le(), meta.get_u64_le());
    let page_bytes = u64::from(size);
    let is_valid =
        magic == MAGIC && version == VERSION && meta.get_u64_le() == checksum && header_page_number == number && kind == META_PAGE;
    let is_size_valid = page_bytes.is_power_of_two() && PAGE_BYTES_RANGE.contains(&page_bytes);
    Ok((is_valid && is_size_valid).then_some(Meta { page_bytes, root_page, page_count, transaction_id }))
}

fn read_at(file: &mut (impl Read + Seek), offset: u64, buffer: &mut [u8]) -> std::io::Result<()> {
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(buffer)
}

/// A premature end of file is corruption, not an I/O error.
fn map_read_error(error: std::io::Error, page: u64) -> BoltError {
    match error.kind() {
        ErrorKind::UnexpectedEof => BoltError::Damaged { page, what: "the file ends before this page" },
        _ => BoltError::Io(error),
    }
}
