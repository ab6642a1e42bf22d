// A library for LD_PRELOAD that keeps the current and the peak size of the heap in the file named
// by HEAP_COUNTERS. Resident memory would not do, because it includes Valgrind and mapped files.

#include <errno.h>
#include <fcntl.h>
#include <malloc.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

void *__libc_malloc(size_t);
void *__libc_calloc(size_t, size_t);
void *__libc_realloc(void *, size_t);
void *__libc_memalign(size_t, size_t);
void __libc_free(void *);

static struct {
    _Atomic long current;
    _Atomic long peak;
} *counters;

__attribute__((constructor)) static void map_counters(void) {
    int file = open(getenv("HEAP_COUNTERS"), O_RDWR);
    counters = mmap(NULL, sizeof *counters, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (counters == MAP_FAILED) abort();
    close(file);
}

// Counts the allocation of `block`, which may be null, and the release of `freed` bytes.
static void *count(void *block, long freed) {
    if (counters) {
        long current = counters->current += (long)malloc_usable_size(block) - freed;
        if (current > counters->peak) counters->peak = current;
    }
    return block;
}

void *malloc(size_t size) { return count(__libc_malloc(size), 0); }

void *calloc(size_t number, size_t size) { return count(__libc_calloc(number, size), 0); }

void *realloc(void *old, size_t size) {
    long old_size = malloc_usable_size(old);
    void *block = __libc_realloc(old, size);
    return count(block, block || !size ? old_size : 0);
}

int posix_memalign(void **block, size_t alignment, size_t size) {
    *block = count(__libc_memalign(alignment, size), 0);
    return *block ? 0 : ENOMEM;
}

void free(void *block) {
    count(NULL, malloc_usable_size(block));
    __libc_free(block);
}
