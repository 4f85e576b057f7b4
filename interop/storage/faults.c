// Preloaded into a broker to simulate a failing shared directory and the passing of time. It is
// written in C because it overrides libc functions.
//
// The file in FAULTS is mapped, and holds the fields of `faults`. Only paths that begin with
// FAULTY_DIRECTORY are affected.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) static __typeof__(name) *real; if (!real) real = dlsym(RTLD_NEXT, #name)

static volatile struct { int64_t hangs, fails_sync, skipped_s, injected; } none, *faults = &none;
static const char *directory;

__attribute__((constructor)) static void map(void) {
    int file = open(getenv("FAULTS"), O_RDWR);
    faults = mmap(NULL, sizeof none, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    directory = getenv("FAULTY_DIRECTORY");
}

static int is_faulty(const char *path) {
    return directory && path && !strncmp(path, directory, strlen(directory));
}

// Blocks like a hard NFS mount whose server is away.
static void hang(const char *path) {
    if (!faults->hangs || !is_faulty(path)) return;
    faults->injected++;
    while (faults->hangs) usleep(10000);
}

int statx(int at, const char *path, int flags, unsigned mask, struct statx *found) {
    REAL(statx);
    hang(path);
    return real(at, path, flags, mask, found);
}

int open64(const char *path, int flags, ...) {
    REAL(open64);
    va_list rest;
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    hang(path);
    return real(path, flags, mode);
}

int fsync(int file) {
    REAL(fsync);
    char link[32], path[4096] = "";
    struct stat found;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (faults->fails_sync && !fstat(file, &found) && S_ISDIR(found.st_mode)
        && readlink(link, path, sizeof path - 1) > 0 && is_faulty(path)) {
        faults->injected++;
        return errno = EIO, -1;
    }
    return real(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    REAL(clock_gettime);
    int result = real(clock, now);
    if (clock == CLOCK_MONOTONIC) now->tv_sec += faults->skipped_s;
    return result;
}

// Converts the absolute deadline of a futex wait back to the kernel's clock.
long syscall(long number, ...) {
    REAL(syscall);
    long word[6];
    va_list rest;
    va_start(rest, number);
    for (int at = 0; at < 6; at++) word[at] = va_arg(rest, long);
    va_end(rest);
    struct timespec deadline;
    if (number == SYS_futex && (word[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && word[3]) {
        deadline = *(struct timespec *)word[3];
        deadline.tv_sec = deadline.tv_sec > faults->skipped_s ? deadline.tv_sec - faults->skipped_s : 0;
        word[3] = (long)&deadline;
    }
    return real(number, word[0], word[1], word[2], word[3], word[4], word[5]);
}
