// Fault injection library. `faults.rs` preloads it into a broker and selects the fault through a
// memory-mapped file. It is written in C because it overrides libc functions.

#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <pthread.h>
#include <sched.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) static __typeof__(name) *real; if (!real) real = dlsym(RTLD_NEXT, #name)
enum { PEERS = 9, SOCKETS = 65536, LOG_DISK = 1, ALL_DISKS = 2, LOG_FAILS = 3, LOG_FAILS_ONCE = 4 };
// The values of `stalled` that select files by their path, or threads by their name.
enum { WAL_FAILS = 5, WAL_HANGS, DATA_FAILS, DATA_HANGS, SERVING_BLOCKS, SERVING_SPINS, WAL_READ_ONLY };
// How often a hung call checks whether it may continue. Its thread must sleep nearly all the time.
enum { HANG_POLL_US = 50000 };
// The value of `seed` with which the listed peers reject connections. A lower one is the negated
// number of bytes after which each connection to them is reset.
enum { REJECTS = -1 };

static volatile struct {
    int64_t clock_s, stalled, seed, bytes_per_s, sync_delay_ms, drops_old, peers[PEERS], sync_round;
} none, *faults = &none;
// Marks sockets that have dropped data. They stay silent during the partition and are reset after.
static volatile char broken[SOCKETS];
// Marks sockets that were in use while `drops_old` was not set.
static volatile char is_old[SOCKETS];
// The bytes that each socket has sent towards its reset.
static volatile int64_t sent_bytes[SOCKETS];
// The bandwidth limit of each socket, or 0.
static volatile uint32_t limits[SOCKETS];
// Whether each file operation of a serving thread is written to stderr.
static int reports_serving_io;
// Set while this library makes file operations of its own.
static __thread int is_own_io;

__attribute__((constructor)) static void map(void) {
    faults = mmap(NULL, sizeof none, PROT_READ, MAP_SHARED, open(getenv("FAULTS"), O_RDONLY), 0);
    reports_serving_io = !!getenv("REPORTS_SERVING_IO");
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    REAL(clock_gettime);
    int result = real(clock, now);
    if (clock == CLOCK_REALTIME) now->tv_sec += faults->clock_s;
    return result;
}

static int is_serving_thread(void) {
    char thread[16] = "";
    prctl(PR_GET_NAME, thread);
    return !strncmp(thread, "serving", 7);
}

// Returns whether `path` may be on a disk that the broker uses.
static int is_on_disk(const char *path) {
    return path[0] == '/' && strncmp(path, "/proc/", 6) && strncmp(path, "/sys/", 5) && strncmp(path, "/dev/", 5) && !strstr(path, ".fault-points");
}

// Applies the current fault to a `call` on `path`. Returns -1 with `errno` set if it must fail.
static int path_fault(const char *call, const char *path) {
    if (!path || is_own_io) return 0;
    if (reports_serving_io && is_on_disk(path) && is_serving_thread())
        dprintf(2, "a serving thread has called %s on %s\n", call, path);
    int is_wal = !!strstr(path, "/data/wal"), is_data = is_wal || strstr(path, "/data/raft") || strstr(path, "/data/replicas");
    while ((is_wal && faults->stalled == WAL_HANGS) || (is_data && faults->stalled == DATA_HANGS)) usleep(HANG_POLL_US);
    return (is_wal && faults->stalled == WAL_FAILS) || (is_data && faults->stalled == DATA_FAILS) ? (errno = EIO, -1) : 0;
}

static int file_fault(const char *call, int file) {
    if (faults->stalled < WAL_FAILS && !(reports_serving_io && is_serving_thread())) return 0;
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 ? path_fault(call, path) : 0;
}

#define ON_PATH(type, name, parameters, ...) type name parameters { REAL(name); return path_fault(#name, path) ?: real(__VA_ARGS__); }
#define ON_FILE(type, name, parameters, ...) type name parameters { REAL(name); return file_fault(#name, file) ?: real(__VA_ARGS__); }
ON_PATH(int, rename, (const char *path, const char *to), path, to)
ON_PATH(int, unlink, (const char *path), path)
ON_PATH(int, mkdir, (const char *path, mode_t mode), path, mode)
ON_PATH(int, statx, (int dir, const char *path, int flags, unsigned mask, struct statx *about), dir, path, flags, mask, about)
ON_FILE(ssize_t, read, (int file, void *bytes, size_t len), file, bytes, len)
ON_FILE(ssize_t, write, (int file, const void *bytes, size_t len), file, bytes, len)
ON_FILE(ssize_t, pread64, (int file, void *bytes, size_t len, off64_t at), file, bytes, len, at)
ON_FILE(ssize_t, pwrite64, (int file, const void *bytes, size_t len, off64_t at), file, bytes, len, at)

DIR *opendir(const char *path) {
    REAL(opendir);
    return path_fault("opendir", path) ? NULL : real(path);
}

// If SYNCED names a directory, keeps a copy of the file there as it is at this sync. Inode numbers
// are reused, so the copy's name includes the file's birth time.
static void keep_synced_copy(int file) {
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    char *dir = getenv("SYNCED"), source[64], temporary[4096], copy[4096];
    struct statx about = {0};
    if (!dir || statx(file, "", AT_EMPTY_PATH, STATX_BASIC_STATS | STATX_BTIME, &about) || !S_ISREG(about.stx_mode)) return;
    snprintf(source, sizeof source, "/proc/self/fd/%d", file);
    snprintf(temporary, sizeof temporary, "%s/new", dir);
    snprintf(copy, sizeof copy, "%s/%llu-%lld-%u", dir, about.stx_ino, about.stx_btime.tv_sec, about.stx_btime.tv_nsec);
    pthread_mutex_lock(&lock);
    is_own_io = 1;
    int from = open(source, O_RDONLY), to = open(temporary, O_WRONLY | O_CREAT | O_TRUNC, 0600);
    ssize_t sent;
    while ((sent = sendfile(to, from, NULL, 1 << 30)) > 0) {}
    if (sent || close(from) || close(to) || rename(temporary, copy)) abort();
    is_own_io = 0;
    pthread_mutex_unlock(&lock);
}

// If BOOT_ID names a file, it replaces the kernel's boot id, by which the log detects a power loss.
int open64(const char *path, int flags, ...) {
    REAL(open64);
    va_list rest;
    va_start(rest, flags);
    mode_t mode = va_arg(rest, mode_t);
    va_end(rest);
    if (path_fault("open", path)) return -1;
    if (faults->stalled == WAL_READ_ONLY && strstr(path, "/data/wal") && (flags & O_ACCMODE) != O_RDONLY) return errno = EROFS, -1;
    return real(strcmp(path, "/proc/sys/kernel/random/boot_id") ? path : getenv("BOOT_ID") ?: path, flags, mode);
}

// Holds a sync until the round in which it began has ended. Round 0 holds nothing.
static void wait_for_next_round(void) {
    int64_t round = faults->sync_round;
    while (round && faults->sync_round == round) usleep(1000);
}

int fsync(int file) {
    REAL(fsync);
    if (file_fault("fsync", file)) return -1;
    wait_for_next_round();
    if (faults->sync_delay_ms) usleep(faults->sync_delay_ms * 1000);
    keep_synced_copy(file);
    return real(file);
}

int fdatasync(int file) {
    REAL(fdatasync);
    if (file_fault("fdatasync", file)) return -1;
    static _Atomic int has_failed;
    char thread[16] = "";
    if (faults->stalled) prctl(PR_GET_NAME, thread);
    while (faults->stalled == ALL_DISKS || (faults->stalled == LOG_DISK && strstr(thread, "journal"))) usleep(HANG_POLL_US);
    if ((faults->stalled == LOG_FAILS || faults->stalled == WAL_READ_ONLY) && strstr(thread, "journal")) return errno = EIO, -1;
    if (faults->stalled == LOG_FAILS_ONCE && !strcmp(thread, "journal-writer") && !has_failed++) return errno = EIO, -1;
    wait_for_next_round();
    if (faults->sync_delay_ms) usleep(faults->sync_delay_ms * 1000);
    keep_synced_copy(file);
    return real(file);
}

int close(int file) {
    REAL(close);
    broken[(unsigned)file % SOCKETS] = 0;
    is_old[(unsigned)file % SOCKETS] = 0;
    sent_bytes[(unsigned)file % SOCKETS] = 0;
    limits[(unsigned)file % SOCKETS] = 0;
    return real(file);
}

static int is_peer(const struct sockaddr_in *end) {
    for (int at = 0; at < PEERS; at++)
        if (faults->peers[at] == ((int64_t)ntohl(end->sin_addr.s_addr) << 16 | ntohs(end->sin_port))) return 1;
    return 0;
}

// Returns whether the address at one end of a socket is listed. `get_name` selects the end.
static int is_listed(int socket, __typeof__(getpeername) *get_name) {
    struct sockaddr_in end;
    socklen_t len = sizeof end;
    return faults->peers[0] && !get_name(socket, (struct sockaddr *)&end, &len) && is_peer(&end);
}

int connect(int socket, const struct sockaddr *to, socklen_t len) {
    REAL(connect);
    if (faults->seed == REJECTS && to->sa_family == AF_INET && is_peer((const struct sockaddr_in *)to))
        return errno = ECONNREFUSED, -1;
    return real(socket, to, len);
}

// Has the kernel pace the socket, so that the sender fills its buffer as on a real slow link.
static void limit_bandwidth(int socket) {
    uint32_t limit = faults->bytes_per_s;
    if (limit && !is_listed(socket, getpeername) && !is_listed(socket, getsockname)) limit = 0;
    if (limits[(unsigned)socket % SOCKETS] == limit) return;
    limits[(unsigned)socket % SOCKETS] = limit;
    uint32_t rate = limit ?: UINT32_MAX;
    setsockopt(socket, SOL_SOCKET, SO_MAX_PACING_RATE, &rate, sizeof rate);
}

// Returns 0 if the data should be sent, or else the result to fake: `len` to drop it, -1 to reset.
static ssize_t injected_result(int socket, size_t len) {
    static _Atomic uint64_t count;
    volatile char *is_broken = &broken[(unsigned)socket % SOCKETS];
    while (faults->stalled == SERVING_BLOCKS && is_serving_thread()) usleep(HANG_POLL_US);
    while (faults->stalled == SERVING_SPINS && is_serving_thread()) sched_yield();
    limit_bandwidth(socket);
    if (!faults->drops_old) is_old[(unsigned)socket % SOCKETS] = 1;
    if (!faults->bytes_per_s && is_old[(unsigned)socket % SOCKETS] && is_listed(socket, getpeername)) {
        if (!faults->seed) return *is_broken = 1, len;
        if (faults->seed == REJECTS) return *is_broken = 1, errno = ECONNRESET, -1;
        int64_t seed = faults->seed;
        if (seed < REJECTS) {
            *is_broken |= (sent_bytes[(unsigned)socket % SOCKETS] += len) > -seed;
        } else {
            uint64_t chance = (seed + count++) * 0x9e3779b97f4a7c15 >> 32;
            usleep(chance % 20000);
            *is_broken |= chance % 23 == 0;
        }
    }
    return *is_broken ? (errno = ECONNRESET, -1) : 0;
}

ssize_t send(int socket, const void *bytes, size_t len, int flags) {
    REAL(send);
    return injected_result(socket, len) ?: real(socket, bytes, len, flags);
}

static size_t sum(const struct iovec *parts, size_t count) {
    return count ? parts->iov_len + sum(parts + 1, count - 1) : 0;
}

ssize_t writev(int socket, const struct iovec *parts, int count) {
    REAL(writev);
    return injected_result(socket, sum(parts, count)) ?: real(socket, parts, count);
}

ssize_t sendmsg(int socket, const struct msghdr *message, int flags) {
    REAL(sendmsg);
    return injected_result(socket, sum(message->msg_iov, message->msg_iovlen)) ?: real(socket, message, flags);
}
