// Makes the disk, the clock and name lookups of one machine misbehave. `shim.rs` compiles this file, and nodes preload it.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

// The words of the file that CHAOS_SWITCHES names, in the order of `Switch` in `shim.rs`.
enum {
    LOADED, READ_ERRORS, READ_ONLY, OVER_QUOTA, STALLED, STALLED_DATA, DATA_ERRORS, FSYNC_DELAY_MS, LOOKUP_DELAY_MS, CLOCK_OFFSET_S,
    HANG_BEFORE_SNAPSHOT, HANG_AFTER_SNAPSHOT, FIRST_ADDRESS, SWITCHES
};

// How soon a delay in progress notices that its switch has changed.
#define POLL_INTERVAL_MS 20

static int64_t all_off[SWITCHES];
static volatile int64_t *switches = all_off;
// The directory whose files are on the machine's disk, and the machine's address.
static const char *disk, *address;

// Defines `next` as the C library's function of this name.
#define NEXT(name) \
    static __typeof__(name) *next; \
    if (!next) next = dlsym(RTLD_NEXT, #name)

__attribute__((constructor)) static void map_switches(void) {
    const char *path = getenv("CHAOS_SWITCHES");
    disk = getenv("CHAOS_DISK");
    address = getenv("CHAOS_ADDRESS");
    int file = path && disk ? open64(path, O_RDWR) : -1;
    if (file < 0) return;
    void *mapped = mmap(NULL, sizeof all_off, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
    if (mapped == MAP_FAILED) return;
    switches = mapped;
    switches[LOADED] = 1;
    // One process carries the traffic of all clusters. If their nodes starved it, every link would exceed the election timeout.
    if (address) setpriority(PRIO_PROCESS, 0, getpriority(PRIO_PROCESS, getppid()) + 5);
}

static int64_t monotonic_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * INT64_C(1000000000) + now.tv_nsec;
}

// Blocks for the number of milliseconds in this switch.
static void delay(int which) {
    if (!switches[which]) return;
    int64_t began_ns = monotonic_ns();
    for (;;) {
        int64_t left_ms = switches[which] - (monotonic_ns() - began_ns) / 1000000;
        if (left_ms <= 0) return;
        usleep(1000 * (left_ms < POLL_INTERVAL_MS ? left_ms : POLL_INTERVAL_MS));
    }
}

static int is_below_disk(const char *path) { return strncmp(path, disk, strlen(disk)) == 0; }

static int file_is_on_disk(int file) {
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && is_below_disk(path);
}

// Nodes reach their files through an open directory.
static int path_is_on_disk(const char *path) {
    int directory;
    return sscanf(path, "/proc/self/fd/%d", &directory) == 1 ? file_is_on_disk(directory) : is_below_disk(path);
}

static int file_is_data(int file) {
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && is_below_disk(path) && strstr(path, "/kv/");
}

static void wait_if_data(int file) {
    if (!switches[STALLED_DATA] || !file_is_data(file)) return;
    while (switches[STALLED_DATA]) usleep(50000);
}

static int read_fails(int file) {
    wait_if_data(file);
    if (!switches[READ_ERRORS] || !file_is_on_disk(file)) return 0;
    errno = EIO;
    return 1;
}

// Waits for the end of a stall first. The target is `path`, or else `file`.
static int write_fails(int file, const char *path) {
    wait_if_data(file);
    if (switches[DATA_ERRORS] && file_is_data(file)) {
        errno = ENOMEM;
        return 1;
    }
    if (!switches[STALLED] && !switches[READ_ONLY] && !switches[OVER_QUOTA]) return 0;
    if (!(path ? path_is_on_disk(path) : file_is_on_disk(file))) return 0;
    while (switches[STALLED]) usleep(50000);
    int error = switches[READ_ONLY] ? EROFS : switches[OVER_QUOTA] && !path ? EDQUOT : 0;
    if (error) errno = error;
    return error != 0;
}

static int fsync_fails(int file) {
    delay(FSYNC_DELAY_MS);
    return write_fails(file, NULL);
}

#define FAILS_IF(condition, type, name, parameters, arguments) \
    type name parameters { \
        NEXT(name); \
        return condition ? -1 : next arguments; \
    }

FAILS_IF(read_fails(file), ssize_t, read, (int file, void *to, size_t len), (file, to, len))
FAILS_IF(read_fails(file), ssize_t, pread, (int file, void *to, size_t len, off_t at), (file, to, len, at))
FAILS_IF(read_fails(file), ssize_t, pread64, (int file, void *to, size_t len, off64_t at), (file, to, len, at))
FAILS_IF(write_fails(file, NULL), ssize_t, write, (int file, const void *from, size_t len), (file, from, len))
FAILS_IF(write_fails(file, NULL), ssize_t, writev, (int file, const struct iovec *from, int count), (file, from, count))
FAILS_IF(write_fails(file, NULL), ssize_t, pwrite, (int file, const void *from, size_t len, off_t at), (file, from, len, at))
FAILS_IF(write_fails(file, NULL), ssize_t, pwrite64, (int file, const void *from, size_t len, off64_t at), (file, from, len, at))
FAILS_IF(write_fails(file, NULL), int, ftruncate64, (int file, off64_t len), (file, len))
FAILS_IF(fsync_fails(file), int, fsync, (int file), (file))
FAILS_IF(fsync_fails(file), int, fdatasync, (int file), (file))
FAILS_IF(write_fails(-1, path), int, unlink, (const char *path), (path))
FAILS_IF(access(path, F_OK) && write_fails(-1, path), int, mkdir, (const char *path, mode_t mode), (path, mode))

// Clears the switch, which shows that the thread has arrived, and never returns.
static void hang_if(int which) {
    if (!switches[which]) return;
    switches[which] = 0;
    for (;;) pause();
}

// A snapshot exists from the moment at which `building` is renamed to its index.
int rename(const char *from, const char *to) {
    NEXT(rename);
    if (write_fails(-1, to)) return -1;
    int keeps_snapshot = strcmp(basename(from), "building") == 0 && basename(to)[0] == '0';
    if (keeps_snapshot) hang_if(HANG_BEFORE_SNAPSHOT);
    int result = next(from, to);
    if (keeps_snapshot) hang_if(HANG_AFTER_SNAPSHOT);
    return result;
}

int open64(const char *path, int flags, ...) {
    NEXT(open64);
    va_list rest;
    va_start(rest, flags);
    mode_t mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    return (flags & O_ACCMODE) != O_RDONLY && write_fails(-1, path) ? -1 : next(path, flags, mode);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    NEXT(clock_gettime);
    int result = next(clock, now);
    if (result == 0 && clock == CLOCK_REALTIME) now->tv_sec += switches[CLOCK_OFFSET_S];
    return result;
}

// Connects from the machine's address, by which the proxies recognize it.
int connect(int file, __CONST_SOCKADDR_ARG to, socklen_t len) {
    NEXT(connect);
    struct sockaddr_in from = {.sin_family = AF_INET};
    if (address && to.__sockaddr__->sa_family == AF_INET && inet_aton(address, &from.sin_addr)) {
        bind(file, (struct sockaddr *)&from, sizeof from);
    }
    return next(file, to, len);
}

// `members.test` has the address of machine FIRST_ADDRESS, followed by those of machines 1 to 3.
int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    NEXT(getaddrinfo);
    delay(LOOKUP_DELAY_MS);
    /* With --life, each host name is a symbolic link to its IP address. */
    const char *names = getenv("CHAOS_NAMES");
    if (names && name && strstr(name, ".test")) {
        char link[4096], number[32] = {0};
        snprintf(link, sizeof link, "%s/%s", names, name);
        return readlink(link, number, sizeof number - 1) < 0 ? EAI_NONAME : next(number, service, hints, found);
    }
    if (!name || strcmp(name, "members.test") != 0) return next(name, service, hints, found);
    int first = switches[FIRST_ADDRESS], machines[] = {first, 1, 2, 3};
    for (int place = 0; place < 4; place++) {
        if (place > 0 && machines[place] == first) continue;
        char number[32];
        snprintf(number, sizeof number, "127.0.1.%d", machines[place]);
        int error = next(number, service, hints, found);
        if (error) return error;
        while (*found) found = &(*found)->ai_next;
    }
    return 0;
}
