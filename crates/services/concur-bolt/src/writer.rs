//! The bbolt file writer. It builds trees bottom-up from sorted entries, and writes each leaf and branch page as soon as it is full.

use crate::{
    BRANCH_PAGE, BUCKET_FLAG, BUCKET_HEADER_BYTES, BoltError, ELEMENT_BYTES, FREE_LIST_PAGE, KEY_BYTES_MAX, LEAF_PAGE, MAGIC, META_BYTES,
    META_PAGE, PAGE_BYTES, PAGE_HEADER_BYTES, VALUE_BYTES_MAX, VERSION, fnv1a,
};
use std::collections::BTreeMap;
use std::io::{Sink, Write};

/// Two meta pages and a free list page.
const RESERVED_PAGES: u64 = 3;
/// A bucket up to this size is stored inline.
const INLINE_BYTES_MAX: usize = PAGE_BYTES / 4;
/// The minimum number of children of a branch. bbolt relies on it when it rebalances.
const CHILDREN_MIN: usize = 2;

/// The contents of the meta pages, which are known only after a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    root_page: u64,
    page_count: u64,
}

impl Layout {
    /// The size of the file.
    pub fn bytes(self) -> u64 {
        self.page_count * PAGE_BYTES as u64
    }
}

/// Writes a bbolt file. [`measure`](Writer::measure) starts a dry run that computes the layout, which [`new`](Writer::new) needs to write
/// the real file.
#[derive(Debug)]
pub struct Writer<W: Write> {
    out: W,
    next_page: u64,
    layout: Option<Layout>,
    /// The encoded buckets by name, which become the root's leaf elements.
    buckets: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Writer<Sink> {
    /// Starts a dry run that discards its output and computes the layout.
    pub fn measure() -> Self {
        Self { out: std::io::sink(), next_page: RESERVED_PAGES, layout: None, buckets: BTreeMap::new() }
    }
}

impl<W: Write> Writer<W> {
    /// Starts a file whose layout is known. Use a buffered stream: each page is one write.
    pub fn new(mut out: W, layout: Layout) -> Result<Self, BoltError> {
        out.write_all(&encode_meta(0, 1, layout))?;
        out.write_all(&encode_meta(1, 0, layout))?;
        let mut free_list_page = encode_header(2, FREE_LIST_PAGE, 0, 0).to_vec();
        free_list_page.resize(PAGE_BYTES, 0);
        out.write_all(&free_list_page)?;
        Ok(Self { out, next_page: RESERVED_PAGES, layout: Some(layout), buckets: BTreeMap::new() })
    }

    /// Starts a bucket. Buckets may be written in any order, but their entries must be sorted by key.
    pub fn bucket(&mut self, name: &[u8]) -> BucketWriter<'_, W> {
        BucketWriter { tree: TreeBuilder::default(), last_key: None, name: name.to_vec(), writer: self }
    }

    /// Writes the root and finishes the file. The stream is neither flushed nor synced.
    pub fn finish(mut self) -> Result<(Layout, W), BoltError> {
        let mut tree = TreeBuilder::default();
        for (name, bucket) in std::mem::take(&mut self.buckets) {
            tree.put(&mut self, BUCKET_FLAG, &name, &bucket)?;
        }
        let root_page = tree.finish(&mut self)?;
        let layout = Layout { root_page, page_count: self.next_page };
        if self.layout.is_some_and(|measured_layout| measured_layout != layout) {
            return Err(BoltError::InvalidInput("the contents differ from the dry run"));
        }
        Ok((layout, self.out))
    }

    /// Writes a page with any overflow pages, and returns its number.
    fn write_page(&mut self, kind: u16, element_count: usize, contents: &[&[u8]]) -> Result<u64, BoltError> {
        let bytes = PAGE_HEADER_BYTES + contents.iter().map(|section| section.len()).sum::<usize>();
        let page_count = bytes.div_ceil(PAGE_BYTES);
        let number = self.next_page;
        let element_count = u16::try_from(element_count).map_err(|_| BoltError::InvalidInput("a page has too many elements"))?;
        self.next_page += page_count as u64;
        let mut page = Vec::with_capacity(page_count * PAGE_BYTES);
        page.extend_from_slice(&encode_header(number, kind, element_count, page_count as u32 - 1));
        contents.iter().for_each(|section| page.extend_from_slice(section));
        page.resize(page_count * PAGE_BYTES, 0);
        self.out.write_all(&page)?;
        Ok(number)
    }
}

/// Writes one bucket of a file.
#[derive(Debug)]
pub struct BucketWriter<'w, W: Write> {
    writer: &'w mut Writer<W>,
    name: Vec<u8>,
    tree: TreeBuilder,
    last_key: Option<Vec<u8>>,
}

impl<W: Write> BucketWriter<'_, W> {
    /// Adds an entry. Its key must be above all previous keys.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), BoltError> {
        if self.last_key.as_ref().is_some_and(|last_key| &last_key[..] >= key) {
            return Err(BoltError::InvalidInput("the keys are not in order"));
        }
        self.tree.put(self.writer, 0, key, value)?;
        let last_key = self.last_key.get_or_insert_default();
        last_key.clear();
        last_key.extend_from_slice(key);
        Ok(())
    }

    /// Finishes the bucket.
    pub fn finish(mut self) -> Result<(), BoltError> {
        let mut bucket = vec![0; BUCKET_HEADER_BYTES];
        if self.tree.fits_inline() {
            bucket.extend_from_slice(&encode_header(0, LEAF_PAGE, self.tree.leaf.element_count() as u16, 0));
            self.tree.leaf.contents().iter().for_each(|section| bucket.extend_from_slice(section));
        } else {
            let root = self.tree.finish(self.writer)?;
            bucket[..8].copy_from_slice(&root.to_le_bytes());
        }
        match self.writer.buckets.insert(std::mem::take(&mut self.name), bucket) {
            None => Ok(()),
            Some(_) => Err(BoltError::InvalidInput("two buckets have the same name")),
        }
    }
}

/// Builds a tree bottom-up.
#[derive(Debug, Default)]
struct TreeBuilder {
    leaf: Leaf,
    leaf_count: usize,
    /// The open branch of each level, lowest first.
    branches: Vec<Branch>,
}

impl TreeBuilder {
    fn put<W: Write>(&mut self, writer: &mut Writer<W>, flags: u32, key: &[u8], value: &[u8]) -> Result<(), BoltError> {
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Err(BoltError::InvalidInput("a key is empty or too long"));
        }
        if value.len() > VALUE_BYTES_MAX {
            return Err(BoltError::InvalidInput("a value is too long"));
        }
        if self.leaf.element_count() > 0 && self.leaf.bytes() + ELEMENT_BYTES + key.len() + value.len() > PAGE_BYTES {
            self.write_leaf(writer)?;
        }
        self.leaf.put(flags, key, value);
        Ok(())
    }

    /// Whether the tree is a single leaf that can be stored inline.
    fn fits_inline(&self) -> bool {
        self.leaf_count == 0 && self.leaf.bytes() <= INLINE_BYTES_MAX
    }

    fn write_leaf<W: Write>(&mut self, writer: &mut Writer<W>) -> Result<u64, BoltError> {
        let leaf = std::mem::take(&mut self.leaf);
        let sections = leaf.contents();
        let number = writer.write_page(LEAF_PAGE, leaf.element_count(), &[&sections[0], &sections[1]])?;
        self.leaf_count += 1;
        self.add_child(writer, 0, leaf.first_key, number)?;
        Ok(number)
    }

    /// Adds a page to its parent branch, and writes the branch if it is full.
    fn add_child<W: Write>(&mut self, writer: &mut Writer<W>, level: usize, first_key: Vec<u8>, page: u64) -> Result<(), BoltError> {
        if level == self.branches.len() {
            self.branches.push(Branch::default());
        }
        let branch = &mut self.branches[level];
        branch.children.push((first_key, page));
        let children_per_page = branch.children_per_page();
        if branch.children.len() < children_per_page + CHILDREN_MIN {
            return Ok(());
        }
        self.write_branch(writer, level, children_per_page).map(drop)
    }

    fn write_branch<W: Write>(&mut self, writer: &mut Writer<W>, level: usize, count: usize) -> Result<u64, BoltError> {
        let branch = &mut self.branches[level];
        let rest = branch.children.split_off(count);
        let children = std::mem::replace(&mut branch.children, rest);
        branch.written_page_count += 1;
        let (mut elements, mut keys) = (Vec::with_capacity(children.len() * ELEMENT_BYTES), Vec::new());
        for (i, (key, page)) in children.iter().enumerate() {
            let offset = (children.len() - i) * ELEMENT_BYTES + keys.len();
            elements.extend_from_slice(&(offset as u32).to_le_bytes());
            elements.extend_from_slice(&(key.len() as u32).to_le_bytes());
            elements.extend_from_slice(&page.to_le_bytes());
            keys.extend_from_slice(key);
        }
        let number = writer.write_page(BRANCH_PAGE, children.len(), &[&elements, &keys])?;
        let first_key = children.into_iter().next().map(|(first_key, _)| first_key).unwrap_or_default();
        self.add_child(writer, level + 1, first_key, number)?;
        Ok(number)
    }

    /// Writes the remaining pages, and returns the root's page number.
    fn finish<W: Write>(&mut self, writer: &mut Writer<W>) -> Result<u64, BoltError> {
        if self.leaf_count == 0 || self.leaf.element_count() > 0 {
            self.write_leaf(writer)?;
        }
        let mut level = 0;
        loop {
            let Branch { children, written_page_count } = &self.branches[level];
            if let ([(_, only_child)], 0) = (&children[..], written_page_count) {
                return Ok(*only_child);
            }
            // Split evenly if one page is not enough and both halves get enough children.
            let (count, children_per_page) = (children.len(), self.branches[level].children_per_page());
            if count > children_per_page && count >= 2 * CHILDREN_MIN {
                self.write_branch(writer, level, count / 2)?;
            }
            let remaining_count = self.branches[level].children.len();
            if remaining_count > 0 {
                self.write_branch(writer, level, remaining_count)?;
            }
            level += 1;
        }
    }
}

/// A leaf under construction.
#[derive(Debug, Default)]
struct Leaf {
    first_key: Vec<u8>,
    elements: Vec<(u32, u32, u32)>,
    data: Vec<u8>,
}

impl Leaf {
    fn element_count(&self) -> usize {
        self.elements.len()
    }

    fn bytes(&self) -> usize {
        PAGE_HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len()
    }

    fn put(&mut self, flags: u32, key: &[u8], value: &[u8]) {
        if self.elements.is_empty() {
            self.first_key = key.to_vec();
        }
        self.elements.push((flags, key.len() as u32, value.len() as u32));
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    /// The encoded elements, and the keys and values that follow them.
    fn contents(&self) -> [Vec<u8>; 2] {
        let (mut elements, mut data_offset) = (Vec::with_capacity(self.elements.len() * ELEMENT_BYTES), 0);
        for (i, &(flags, key_bytes, value_bytes)) in self.elements.iter().enumerate() {
            let offset = ((self.elements.len() - i) * ELEMENT_BYTES) as u32 + data_offset;
            for number in [flags, offset, key_bytes, value_bytes] {
                elements.extend_from_slice(&number.to_le_bytes());
            }
            data_offset += key_bytes + value_bytes;
        }
        [elements, self.data.clone()]
    }
}

/// A branch under construction. It buffers a few more children than fit a page, so that the last page of a level also has enough.
#[derive(Debug, Default)]
struct Branch {
    children: Vec<(Vec<u8>, u64)>,
    written_page_count: usize,
}

impl Branch {
    /// How many of the children fit into one page, but at least `CHILDREN_MIN`.
    fn children_per_page(&self) -> usize {
        let mut bytes = PAGE_HEADER_BYTES;
        let fits_in_page = |(key, _): &&(Vec<u8>, u64)| {
            bytes += ELEMENT_BYTES + key.len();
            bytes <= PAGE_BYTES
        };
        self.children.iter().take_while(fits_in_page).count().max(CHILDREN_MIN)
    }
}

fn encode_header(number: u64, kind: u16, count: u16, overflow: u32) -> [u8; PAGE_HEADER_BYTES] {
    let mut header = [0; PAGE_HEADER_BYTES];
    header[..8].copy_from_slice(&number.to_le_bytes());
    header[8..10].copy_from_slice(&kind.to_le_bytes());
    header[10..12].copy_from_slice(&count.to_le_bytes());
    header[12..].copy_from_slice(&overflow.to_le_bytes());
    header
}

fn encode_meta(number: u64, transaction: u64, layout: Layout) -> Vec<u8> {
    let mut page = encode_header(number, META_PAGE, 0, 0).to_vec();
    for word in [MAGIC, VERSION, PAGE_BYTES as u32, 0] {
        page.extend_from_slice(&word.to_le_bytes());
    }
    for number in [layout.root_page, 0, 2, layout.page_count, transaction] {
        page.extend_from_slice(&number.to_le_bytes());
    }
    let checksum = fnv1a(&page[PAGE_HEADER_BYTES..]);
    page.extend_from_slice(&checksum.to_le_bytes());
    debug_assert_eq!(page.len(), PAGE_HEADER_BYTES + META_BYTES);
    page.resize(PAGE_BYTES, 0);
    page
}
