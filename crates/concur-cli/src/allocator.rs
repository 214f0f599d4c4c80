//! The global allocator: mimalloc, because the simulator and the server make many small, short-lived allocations.
//!
//! [`MiMalloc`] always calls mimalloc's aligned functions, which take a slow path above 1 KiB. Nearly all layouts need only the alignment
//! that every block has.

#![allow(unsafe_code)]

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

struct Allocator;

// SAFETY: the declarations match mimalloc.h.
unsafe extern "C" {
    safe fn mi_malloc(size: usize) -> *mut u8;
    fn mi_realloc(block: *mut u8, size: usize) -> *mut u8;
}

// SAFETY: every block of mimalloc is aligned to a word, and its functions accept each other's blocks.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= align_of::<usize>() { mi_malloc(layout.size()) } else { unsafe { MiMalloc.alloc(layout) } }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        unsafe { if layout.align() <= align_of::<usize>() { mi_realloc(block, size) } else { MiMalloc.realloc(block, layout, size) } }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}
