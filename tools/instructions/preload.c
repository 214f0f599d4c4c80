// A preloaded library that makes a server repeatable: its clocks read nanoseconds from the file $STEPPED_CLOCK, and its random bytes are fixed.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *clock_ns;

__attribute__((constructor)) static void map_clock(void) {
    int file = open(getenv("STEPPED_CLOCK"), O_RDONLY);
    clock_ns = mmap(NULL, sizeof *clock_ns, PROT_READ, MAP_SHARED, file, 0);
    if (clock_ns == MAP_FAILED) abort();
    close(file);
}

int clock_gettime(clockid_t id, struct timespec *time) {
    if (!clock_ns || id == CLOCK_PROCESS_CPUTIME_ID || id == CLOCK_THREAD_CPUTIME_ID) return syscall(SYS_clock_gettime, id, time);
    int64_t now_ns = *clock_ns;
    *time = (struct timespec){now_ns / 1000000000, now_ns % 1000000000};
    return 0;
}

// They seed hash tables, ids and the jitter of engine syncs.
ssize_t getrandom(void *buffer, size_t length, unsigned flags) {
    static __thread unsigned seed;
    (void)flags;
    for (size_t index = 0; index < length; index++) ((unsigned char *)buffer)[index] = rand_r(&seed);
    return length;
}

// While the clock stands still, a timer that is due in 1 ms would otherwise wake the server a thousand times per second.
int epoll_wait(int epoll, struct epoll_event *events, int count, int timeout_ms) {
    return epoll_pwait(epoll, events, count, timeout_ms > 0 ? 100 : timeout_ms, NULL);
}
