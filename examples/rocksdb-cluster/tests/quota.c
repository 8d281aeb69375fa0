// While the working directory has a file named over-quota, fails writes with EDQUOT: those to the database, and those to the temporary
// file with which the server probes the disk. The log keeps working, so that RocksDB is the first to fail.

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t write(int fd, const void *bytes, size_t len) {
    char link[32];
    char path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (access("over-quota", F_OK) == 0 && readlink(link, path, sizeof path - 1) > 0
        && (strstr(path, "/data/state/") || strstr(path, "/data/.tmp"))) {
        errno = EDQUOT;
        return -1;
    }
    return syscall(SYS_write, fd, bytes, len);
}
