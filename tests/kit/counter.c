// A library for LD_PRELOAD that counts allocations, their bytes, and reads of the clock in the file COUNTS. Needs glibc.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>

enum { ALLOCATIONS, BYTES, CLOCK_READS, COUNTERS };

void *__libc_malloc(size_t), *__libc_calloc(size_t, size_t), *__libc_realloc(void *, size_t);

// The loader allocates before the file is mapped.
static long early[COUNTERS], *counts = early;
static int (*real_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void start(void) {
    counts = mmap(0, sizeof early, PROT_READ | PROT_WRITE, MAP_SHARED, open(getenv("COUNTS"), O_RDWR), 0);
}

static void add(int counter, long amount) { __atomic_fetch_add(counts + counter, amount, __ATOMIC_RELAXED); }
static void allocated(size_t bytes) { add(ALLOCATIONS, 1), add(BYTES, bytes); }

void *malloc(size_t bytes) { return allocated(bytes), __libc_malloc(bytes); }
void *calloc(size_t items, size_t bytes) { return allocated(items * bytes), __libc_calloc(items, bytes); }
void *realloc(void *old, size_t bytes) { return allocated(bytes), __libc_realloc(old, bytes); }

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!real_clock) real_clock = dlsym(RTLD_NEXT, "clock_gettime");
    add(CLOCK_READS, 1);
    return real_clock(clock, time);
}
