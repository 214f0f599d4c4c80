// A preloaded library that appends a line to the file $COPY_LOG for each large copy: its length, and its callers' offsets in the program.
#define _GNU_SOURCE
#include <execinfo.h>
#include <fcntl.h>
#include <link.h>
#include <stdio.h>
#include <stdlib.h>

enum { COPY_BYTES_MIN = 4096, DEPTH = 32 };

// The C library's own memmove, under a name that is not replaced here.
void *libc_memmove(void *target, const void *source, size_t length, size_t capacity) __asm__("__memmove_chk");

static int log_file = -1;

__attribute__((constructor)) static void open_log(void) {
    log_file = open(getenv("COPY_LOG"), O_WRONLY | O_CREAT | O_APPEND, 0600);
}

void *memmove(void *target, const void *source, size_t length) {
    // An unoptimised build also moves large futures through the stack.
    char *stack = __builtin_frame_address(0);
    int uses_stack = (size_t)((char *)target - stack) < 1 << 20 || (size_t)((char *)source - stack) < 1 << 20;
    if (length >= COPY_BYTES_MIN && !uses_stack && log_file >= 0) {
        void *callers[DEPTH];
        char line[DEPTH * 20];
        int depth = backtrace(callers, DEPTH), end = sprintf(line, "%zu", length);
        for (int index = 1; index < depth; index++) end += sprintf(line + end, " %zx", (size_t)callers[index] - _r_debug.r_map->l_addr);
        dprintf(log_file, "%s\n", line);
    }
    return libc_memmove(target, source, length, length);
}

void *memcpy(void *target, const void *source, size_t length) __attribute__((alias("memmove")));
