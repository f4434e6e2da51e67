/* Creates the TUN device `zones`, and returns each of its packets to the kernel after DELAY_MICROS: not all kernels have netem.
 * Prints a line when the device exists. Ends with its parent. */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { PACKETS_MAX = 256, PACKET_BYTES_MAX = 66000 };
static struct packet { int64_t due; ssize_t len; char bytes[PACKET_BYTES_MAX]; } queue[PACKETS_MAX];

static int64_t now_nanos(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

int main(void) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    prctl(PR_SET_TIMERSLACK, 1);
    /* With these offloads, as with a network card, brokers spend no CPU time on checksums and segmentation. */
    struct ifreq device = {.ifr_name = "zones", .ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR};
    int tun = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (tun < 0 || ioctl(tun, TUNSETIFF, &device) || ioctl(tun, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)) err(1, "/dev/net/tun");
    puts("ready");
    fflush(stdout);

    for (uint64_t received = 0, sent = 0;;) {
        struct packet *oldest = &queue[sent % PACKETS_MAX], *next = &queue[received % PACKETS_MAX];
        struct timespec wait = {.tv_nsec = oldest->due - now_nanos()};
        struct pollfd input = {.fd = tun, .events = received - sent < PACKETS_MAX ? POLLIN : 0};
        if (sent < received && wait.tv_nsec <= 0) {
            if (write(tun, oldest->bytes, oldest->len) < 0) err(1, "write");
            sent++;
        } else if (ppoll(&input, 1, sent < received ? &wait : NULL, NULL) > 0 && input.revents & POLLIN) {
            next->len = read(tun, next->bytes, sizeof next->bytes);
            next->due = now_nanos() + DELAY_MICROS * 1000;
            received += next->len > 0;
        }
    }
}
