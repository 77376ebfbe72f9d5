// Preloaded into a gateway, lets a test move time forward while it runs. The file CLOCK_SHIFTS has
// two 64-bit integers: the seconds to add to the wall clock alone, and to all clocks. Retention
// follows the monotonic clock, so shifted_clock.c cannot age a log.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/timex.h>
#include <time.h>
#include <unistd.h>

static const volatile struct { int64_t wall, monotonic; } *shifts;
static int (*real_clock_gettime)(clockid_t, struct timespec *);
static long (*real_syscall)(long, ...);

__attribute__((constructor)) static void load(void) {
    if (shifts) return;
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    int file = open(getenv("CLOCK_SHIFTS"), O_RDONLY);
    shifts = mmap(NULL, sizeof *shifts, PROT_READ, MAP_SHARED, file, 0);
    if (shifts == MAP_FAILED) abort();
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    load();
    int result = real_clock_gettime(clock, now);
    if (clock == CLOCK_REALTIME) now->tv_sec += shifts->wall + shifts->monotonic;
    if (clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME) now->tv_sec += shifts->monotonic;
    return result;
}

// Poses as a time server, unless the wall clock is wrong by itself.
int adjtimex(struct timex *state) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    *state = (struct timex){.time.tv_sec = now.tv_sec};
    return shifts->wall ? -1 : TIME_OK;
}

// Rust's timed waits give the kernel a deadline on the monotonic clock, which must be moved back.
long syscall(long number, ...) {
    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) arguments[i] = va_arg(list, long);
    va_end(list);
    load();
    struct timespec deadline;
    int operation = arguments[1] & ~FUTEX_PRIVATE_FLAG;
    if (number == SYS_futex && operation == FUTEX_WAIT_BITSET && arguments[3]) {
        deadline = *(struct timespec *)arguments[3];
        deadline.tv_sec -= shifts->monotonic;
        if (deadline.tv_sec < 0) deadline.tv_sec = 0;
        arguments[3] = (long)&deadline;
    }
    return real_syscall(number, arguments[0], arguments[1], arguments[2], arguments[3],
                        arguments[4], arguments[5]);
}
