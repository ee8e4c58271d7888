/* Sets the clocks of a process back by the nanoseconds that the file named by CLOCKS_BEHIND holds, at any time. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { SECOND = 1000000000 };

static const volatile int64_t *behind;

__attribute__((constructor)) static void map_file(void)
{
    void *mapped = mmap(0, sizeof *behind, PROT_READ, MAP_SHARED, open(getenv("CLOCKS_BEHIND"), O_RDONLY | O_CLOEXEC), 0);
    if (mapped == MAP_FAILED)
        abort();
    behind = mapped;
}

int clock_gettime(clockid_t clock, struct timespec *time)
{
    int result = (int)syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && behind && (clock == CLOCK_REALTIME || clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME)) {
        int64_t nanoseconds = (int64_t)time->tv_sec * SECOND + time->tv_nsec - *behind;
        *time = (struct timespec){nanoseconds / SECOND, nanoseconds % SECOND};
    }
    return result;
}
