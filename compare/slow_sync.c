// Preloaded into a broker. While the file SLOW_SYNC_SWITCH exists, each sync takes DELAY_US longer.

#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int slowly(long call, int file) {
    if (!access(getenv("SLOW_SYNC_SWITCH"), F_OK)) usleep(DELAY_US);
    return syscall(call, file);
}

int fsync(int file) { return slowly(SYS_fsync, file); }

int fdatasync(int file) { return slowly(SYS_fdatasync, file); }
