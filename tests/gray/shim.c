/* Preloaded into a broker. The file $SHIM_FILE has two int64: the delay of a sync in ms, and the error of the wall clock in s.
 * Its connections come from $SHIM_ADDRESS, so that a packet filter can tell brokers on loopback apart.
 * The name peer-N has the address in the file of that name. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile struct { int64_t sync_ms, clock_seconds; } none, *fault = &none;
static struct sockaddr_in source = {.sin_family = AF_INET};
static int (*real_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void start(void) {
    int fd = open(getenv("SHIM_FILE"), O_RDONLY);
    fault = mmap(0, sizeof none, PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
    inet_aton(getenv("SHIM_ADDRESS"), &source.sin_addr);
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

int connect(int fd, const struct sockaddr *to, socklen_t len) {
    if (to->sa_family == AF_INET && bind(fd, (struct sockaddr *)&source, sizeof source)) return -1;
    return syscall(SYS_connect, fd, to, len);
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    char address[16] = "";
    if (name && !strncmp(name, "peer-", 5)) {
        int fd = open(name, O_RDONLY);
        ssize_t len = read(fd, address, sizeof address - 1);
        close(fd);
        if (len <= 0) return EAI_AGAIN;
        name = address;
    }
    return ((typeof(getaddrinfo) *)dlsym(RTLD_NEXT, "getaddrinfo"))(name, service, hints, found);
}

int clock_gettime(clockid_t id, struct timespec *time) {
    int result = real_clock ? real_clock(id, time) : syscall(SYS_clock_gettime, id, time);
    if (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE) time->tv_sec += fault->clock_seconds;
    return result;
}

/* No power fails here. Without real syncs, only the fault makes a disk slow. */
int fsync(int fd) {
    for (int64_t ms = 0; ms < fault->sync_ms; ms += 50) usleep(50000);
    if (fault->clock_seconds) { /* a kernel dates files with its clock */
        struct timespec times[2];
        clock_gettime(CLOCK_REALTIME, times);
        times[1] = times[0];
        futimens(fd, times);
    }
    return 0;
}

int fdatasync(int fd) { return fsync(fd); }
