//! An allocator that aborts at an excessive request, so that libFuzzer saves the input.
//!
//! libFuzzer's `-malloc_limit_mb` has no effect without a sanitizer, and `-rss_limit_mb` misses memory that is never written.

use std::alloc::{GlobalAlloc, Layout, System};

const ALLOCATION_BYTES_MAX: usize = 32 << 20;

#[global_allocator]
static ALLOCATOR: LimitedAllocator = LimitedAllocator;

struct LimitedAllocator;

// SAFETY: every request goes to the system's allocator unchanged, and nothing unwinds.
unsafe impl GlobalAlloc for LimitedAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        check_size(layout);
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        check_size(layout);
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

// The default `realloc` calls `alloc`, so it is checked too.
fn check_size(layout: Layout) {
    if layout.size() > ALLOCATION_BYTES_MAX {
        std::alloc::handle_alloc_error(layout);
    }
}
