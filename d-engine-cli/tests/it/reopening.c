// While the symbolic link $FAULT exists, writes to the key-value store fail with the error number that it points to.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int fails(int file) {
    char number[8] = "", link[32], path[4096] = "";
    if (readlink(getenv("FAULT"), number, sizeof number - 1) < 0) return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) < 0 || !strstr(path, "/data/kv/")) return 0;
    errno = atoi(number);
    return 1;
}

#define NEXT(name) ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))

ssize_t write(int file, const void *from, size_t len) { return fails(file) ? -1 : NEXT(write)(file, from, len); }

ssize_t pwrite64(int file, const void *from, size_t len, off64_t at) {
    return fails(file) ? -1 : NEXT(pwrite64)(file, from, len, at);
}
