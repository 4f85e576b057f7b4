// Preloaded into a broker. Its `fdatasync` waits while the file HOLD_SYNC exists, and fails while the
// file FAIL_SYNC does. A call that waits appends a byte to HOLD_SYNC.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int file) {
    int hold = open(getenv("HOLD_SYNC"), O_WRONLY | O_APPEND);
    if (hold >= 0) {
        if (write(hold, ".", 1) != 1) abort();
        close(hold);
        while (!access(getenv("HOLD_SYNC"), F_OK)) usleep(1000);
    }
    if (!access(getenv("FAIL_SYNC"), F_OK)) return errno = EIO, -1;
    return syscall(SYS_fdatasync, file);
}
